//! `cargo xtask bench network`. Without a fast KVM the guests are emulated q35 VMs, and without WireGuard the private
//! network is plain. The lab scenario `network-bench` has both.

use super::comparison::{self, ComparisonRow};
use super::q35::linux::{self, mbit_per_s};
use super::report::medians;
use super::{Environment, guest::Machine};
use crate::{build, containers::testbed::PATIENCE, install::install, machine};
use anyhow::{Context as _, Result};
use std::process::Stdio;
use tests::fabric::{has_wireguard, in_namespace, sh};
use tests::links::EchoStream;
use tests::{Accelerator, Binaries, MemoryVerification, Network, Pool, Running, debian::systems, wait_until};

/// Single runs differ by a third on a shared machine.
const RUNS: usize = 9;

/// A chunk fits one segment. The probe would drop a second one, whose retransmission would count as a gap.
const CHUNK_BYTES: usize = 64;

struct Testbed {
    pool: Pool,
    machine: Machine,
    hosts: [String; 2],
    is_encrypted: bool,
}

pub fn run(environment: &Environment) -> Result<()> {
    if !build::is_prebuilt() {
        install(&[machine::NETWORK_TOOLS, skip::tools::Q35, "iperf3 bsdtar"])?;
    }
    let builder = Pool::builder()
        .hosts(2)
        .network(Network::Namespaces)
        .memory_verification(MemoryVerification::Default);
    let (builder, machine) = match machine::linux_guests_are_missing()? {
        Some(_) => (builder.emulated(), Machine::Q35(Accelerator::Tcg)),
        None => (builder, Machine::Builtin),
    };
    let pool = builder.binaries(Binaries::in_dir(&build::programs(environment.profile())?)?).start()?;
    let hosts = [pool.namespaces(0)?.0, pool.namespaces(1)?.0];
    let testbed = Testbed { is_encrypted: has_wireguard(&hosts[0]), pool, machine, hosts };
    let mode = if testbed.is_encrypted { "--encrypted" } else { "--plain" };
    println!("machine: {machine:?}; private network: {mode}");
    testbed.pool.connect_guests()?;
    testbed.pool.run("net create lan --bridge guest0 --subnet 10.7.0.0/24")?;
    testbed.pool.run(&format!("net create back --private 10.9.0.0/24 {mode} --exit lan,ip=10.7.0.250"))?;
    let mut rows = vec![testbed.migration_gap()?, testbed.tunnel()?];
    let guests = testbed.guests().map(|more| rows.extend(more));
    comparison::print(rows);
    guests
}

fn row(what: &str, [ours, theirs]: [f64; 2], unit: &str, whose: &str) -> ComparisonRow {
    ComparisonRow {
        what: what.to_owned(),
        ours: format!("{ours:.0} {unit}"),
        theirs: format!("{theirs:.0} {unit} ({whose})"),
        ratio: format!("{:.2} ×", ours / theirs),
    }
}

impl Testbed {
    fn start_vm(&self, name: &str, options: &str, cmdline: &str) -> Result<()> {
        let model = if self.machine == Machine::Builtin { "" } else { "--nic-model virtio" };
        let line = format!(
            "vm create {name} --vcpus 1 {options} {model} {} --cmdline",
            self.machine.create_options().join(" ")
        );
        self.pool.json(&Vec::from_iter(line.split_whitespace().chain([cmdline])))?;
        self.pool.start_vm(name, Some("h1")).map(drop)
    }

    fn migration_gap(&self) -> Result<ComparisonRow> {
        self.pool.import_probe()?;
        // The probe answers once per MiB that it writes. In the lab, both hosts share one emulated CPU with it.
        let (rate, runs) = if tests::lab::lab_dir().is_some() { ("4M", 3) } else { ("128M", RUNS) };
        let gap = |name: &str, option: &str, address: [u8; 4]| -> Result<f64> {
            self.start_vm(
                name,
                &format!("--memory 32MiB --kernel probe --net {name},{option}"),
                &format!("wss=260K rate={rate} light=1 net=1"),
            )?;
            let switch = self.pool.namespaces(0)?.1;
            let mut stream = wait_until(PATIENCE, "the guest answers", || {
                EchoStream::with_chunks(&switch, (address, 7).into(), CHUNK_BYTES).map(Some)
            })?;
            // Each run is the mean of a migration away from the router and one towards it.
            let mut migrate = || {
                stream
                    .continues()
                    .and_then(|_| self.pool.run(&format!("vm migrate {name} --policy must-finish")))
                    .and_then(|_| stream.continues())
            };
            let [seconds] = medians(runs, || Ok([(migrate()? + migrate()?).as_secs_f64() / 2.0]))?;
            drop(stream);
            self.pool.run(&format!("vm stop {name} --force")).map(|_| seconds)
        };
        let theirs = gap("lan", "ip=10.7.0.9", [10, 7, 0, 9])?;
        Ok(ComparisonRow::of_times(
            "longest gap in a migration; goal: ≤ 1.2",
            gap("back", "forward=tcp/7", [10, 7, 0, 250])?,
            theirs,
            "bridge",
        ))
    }

    /// Measures between veth ports of the bridges, since a guest would be the bottleneck.
    fn tunnel(&self) -> Result<ComparisonRow> {
        let (network, keys) = (self.pool.run("net show back")?, self.pool.dir().display());
        let (bridge, mtu) = (
            network["id"].as_str().context("the network has an ID")?.replace("net-", "pnet"),
            &network["mtu"],
        );
        sh(&self.hosts[0], &format!("umask 77; wg genkey > {keys}/1.key; wg genkey > {keys}/2.key"))?;
        for (host, (own, peer)) in self.hosts.iter().zip([(1, 2), (2, 1)]) {
            if self.is_encrypted {
                sh(host, &format!("ip link add wg9 mtu 1440 up type wireguard; ip address add 10.97.0.{own}/24 dev wg9
                    wg set wg9 private-key {keys}/{own}.key listen-port 51820
                    wg set wg9 peer $(wg pubkey < {keys}/{peer}.key) endpoint 10.99.0.{peer}:51820 allowed-ips 10.97.0.{peer}"))?;
            }
            let underlay = if self.is_encrypted { 97 } else { 99 };
            sh(host, &format!("ip link add manual up type bridge
                ip link add vx9 mtu {mtu} master manual up type vxlan id 9 dstport 4789 remote 10.{underlay}.0.{peer}"))?;
            for (bridge, address) in [("manual", "10.96.0."), (&bridge, "10.9.0.20")] {
                sh(host, &format!("ip link add a-{bridge} mtu {mtu} master {bridge} up type veth peer name b-{bridge} mtu {mtu}
                    ip link set b-{bridge} up; ip address add {address}{own}/24 dev b-{bridge}"))?;
            }
        }
        let _server = Running(
            in_namespace(&self.hosts[1], "iperf3".as_ref()).arg("--server").stdout(Stdio::null()).spawn()?,
        );
        let rates = medians(RUNS, || Ok([self.rate("10.9.0.202", &[])?, self.rate("10.96.0.2", &[])?]))?;
        Ok(row("TCP on a private network; goal: ≥ 0.95", rates, "Mbit/s", "set up by hand"))
    }

    fn rate(&self, address: &str, flags: &[&str]) -> Result<f64> {
        wait_until(PATIENCE, "iperf3 answers", || mbit_per_s(&self.hosts[0], address, flags).map(Some))
    }

    fn guests(&self) -> Result<[ComparisonRow; 3]> {
        let (files, [ours, theirs], host) = (systems::build("iperf")?, linux::ADDRESSES, &self.hosts[0]);
        for name in ["linux", "initrd"] {
            self.pool.json(&["image", "import", name, &files.join(name).to_string_lossy()])?;
        }
        sh(host, "ip address add 10.7.0.1/24 dev guest0")?;
        self.start_vm(
            "iperf",
            &format!("--memory 512MiB --kernel linux --initrd initrd --net lan,ip={ours}"),
            &linux::cmdline(ours),
        )?;
        self.rate(ours, &[])?;
        linux::create_tap(host)?;
        let reference =
            if self.machine == Machine::Builtin { Machine::Q35(Accelerator::Kvm) } else { self.machine };
        let qemu = linux::start_plain(&self.pool, host, reference, &files)?;
        let tcp = |what, flags: &[&str]| {
            // An emulated guest takes seconds to reach a steady rate.
            let flags = &[flags, &["--omit", "3", "--time", "4"]].concat();
            medians(RUNS, || Ok([self.rate(ours, flags)?, self.rate(theirs, flags)?]))
                .map(|it| row(what, it, "Mbit/s", "qemu, tap"))
        };
        let (to, from) =
            (tcp("TCP to a guest; goal: ≥ 1.0", &[])?, tcp("TCP from a guest; goal: ≥ 1.0", &["--reverse"])?);
        drop(qemu);
        // The matching rule is the last, and all others match the port.
        let misses: String = (0..62).map(|number| format!("--in udp/5201,from=192.0.2.{number} ")).collect();
        self.pool
            .run(&format!("firewall create long --in tcp/5201,from=10.0.0.0/8 {misses}--in udp/5201"))?;
        let packets = |sets: &str| -> Result<f64> {
            self.pool.run(&format!("vm set iperf --firewall {sets}"))?;
            Ok(self.rate(ours, &["--udp", "--bitrate", "0", "--length", "64", "--reverse"])? * 1e6
                / (64.0 * 8.0))
        };
        Ok([
            to,
            from,
            row(
                "packets with 64 rules; goal: ≥ 0.9",
                medians(RUNS, || Ok([packets("long")?, packets("none")?]))?,
                "/s",
                "no rules",
            ),
        ])
    }
}
