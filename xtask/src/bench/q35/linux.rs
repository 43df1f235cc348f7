//! A Linux guest's boot time and its TCP throughput to the host, beside plain QEMU with a tap and no vhost.

use super::{Options, PATIENCE, medians};
use crate::bench::comparison::ComparisonRow;
use crate::bench::guest::Machine;
use crate::bench::qemu;
use ::tests::fabric::{in_namespace, ip};
use ::tests::wait::wait_for;
use ::tests::{Pool, Running, debian::systems, output};
use anyhow::{Context as _, Result};
use serde_json::Value;
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

const VM: &str = "iperf";
/// The first address of the pool's network, and the address of the plain guest.
pub const ADDRESSES: [&str; 2] = ["10.7.0.2", "10.8.0.2"];
const READY: &str = "Server listening";

pub fn cmdline(address: &str) -> String {
    format!("console=ttyS0 quiet no_timer_check address={address}")
}

/// Measures the boot, and both directions of TCP.
pub(super) fn measure(pool: &Pool, machine: Machine, options: &Options) -> Result<[ComparisonRow; 3]> {
    let (files, (namespace, _)) = (systems::build("iperf")?, pool.namespaces(0)?);
    create_vm(pool, machine, &files)?;
    create_tap(&namespace)?;
    let [ours, theirs] = medians(options.pairs as usize, || {
        let begun = Instant::now();
        start_in_pool(pool)?;
        let ours = begun.elapsed();
        pool.json(&["vm", "stop", VM, "--force"])?;
        let begun = Instant::now();
        let _plain = start_plain(pool, &namespace, machine, &files)?;
        Ok([ours.as_secs_f64(), begun.elapsed().as_secs_f64()])
    })?;
    let boot = ComparisonRow::of_times("boot of Linux; goal: ≤ 1.1", ours, theirs, "qemu");
    start_in_pool(pool)?;
    let _plain = start_plain(pool, &namespace, machine, &files)?;
    let row = |direction: &str, flags: &[&str]| -> Result<ComparisonRow> {
        let run = |address| mbit_per_s(&namespace, address, flags);
        let [ours, theirs] =
            medians(options.pairs as usize, || Ok([run(ADDRESSES[0])?, run(ADDRESSES[1])?]))?;
        Ok(ComparisonRow {
            what: format!("TCP {direction} the guest; goal: ≥ 0.9"),
            ours: format!("{ours:.0} Mbit/s"),
            theirs: format!("{theirs:.0} Mbit/s (qemu, tap)"),
            ratio: format!("{:.2} ×", ours / theirs),
        })
    };
    let rows = [boot, row("to", &[])?, row("from", &["--reverse"])?];
    pool.json(&["vm", "stop", VM, "--force"])?;
    Ok(rows)
}

fn create_vm(pool: &Pool, machine: Machine, files: &Path) -> Result<()> {
    for name in ["linux", "initrd"] {
        pool.json(&["image", "import", name, &files.join(name).to_string_lossy()])?;
    }
    pool.json(&["net", "create", "lan", "--nat", "10.7.0.0/24"])?;
    let create =
        ["vm", "create", VM, "--vcpus", "1", "--memory", "512MiB", "--net", "lan", "--nic-model", "virtio"];
    let boot = ["--kernel", "linux", "--initrd", "initrd", "--cmdline", &cmdline(ADDRESSES[0])];
    pool.json(&[&create[..], &boot, machine.create_options()].concat()).map(drop)
}

fn start_in_pool(pool: &Pool) -> Result<()> {
    pool.start_vm(VM, Some("h1"))?;
    let console = ::tests::Follower::open(pool, VM)?;
    wait_for(PATIENCE, "Linux boots; a slow nested KVM needs --tcg", || Ok(console.text().contains(READY)))
}

pub fn create_tap(namespace: &str) -> Result<()> {
    for line in [
        "link add plain up type bridge",
        "address add 10.8.0.1/24 dev plain",
        "tuntap add plain-tap mode tap",
        "link set plain-tap master plain up",
    ] {
        ip(&["-n", namespace].into_iter().chain(line.split(' ')).collect::<Vec<_>>())?;
    }
    Ok(())
}

pub fn start_plain(pool: &Pool, namespace: &str, machine: Machine, files: &Path) -> Result<Running> {
    let console = pool.dir().join("iperf.console");
    std::fs::write(&console, "")?;
    let mut command = in_namespace(namespace, Path::new("qemu-system-x86_64"));
    command.args(qemu::machine_arguments(machine)).args(["-m", "512", "-append", &cmdline(ADDRESSES[1])]);
    command.arg("-kernel").arg(files.join("linux")).arg("-initrd").arg(files.join("initrd"));
    command.args(["-serial", &format!("file:{}", console.display())]);
    command.args(["-netdev", "tap,id=net,ifname=plain-tap,script=no,downscript=no,vhost=off"]);
    command.args(["-device", "virtio-net-pci,netdev=net,romfile=,bus=bridge,addr=0x11"]);
    let qemu = Running(command.stdin(Stdio::null()).spawn().context("start qemu-system-x86_64")?);
    wait_for(PATIENCE, "Linux boots in plain QEMU", || {
        Ok(std::fs::read_to_string(&console).is_ok_and(|text| text.contains(READY)))
    })?;
    Ok(qemu)
}

pub fn mbit_per_s(namespace: &str, address: &str, flags: &[&str]) -> Result<f64> {
    let mut client = in_namespace(namespace, Path::new("iperf3"));
    client.args(["--client", address, "--time", "2", "--json"]).args(flags);
    let report: Value = serde_json::from_str(&output::run(&mut client, PATIENCE)?.ok()?.stdout)?;
    let bits = report["end"]["sum_received"]["bits_per_second"].as_f64();
    Ok(bits.with_context(|| format!("iperf3 failed: {}", report["error"]))? / 1e6)
}
