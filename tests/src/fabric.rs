//! The network of a test pool: loopback addresses, or one network namespace per host, connected by a bridge.
//!
//! ```text
//!   namespace TAG-h1        namespace TAG-sw                       namespace TAG-h2
//!   eth0 10.99.0.1 ──veth── p1 ─┐                         ┌─ p2 ──veth── eth0 10.99.0.2
//!                               ├── bridge br0 10.99.0.254 ┤        poolctl runs in TAG-sw
//!                               └── bridge cut1, cut2 … during a partition
//! ```
//!
//! A partition moves ports to separate bridges: links stay up but packets are lost, as with a broken switch. `poolctl`
//! stays with the first group. All devices live in namespaces named after the run, so deleting the namespaces removes
//! everything.

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use std::io::Write as _;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::process::{Command, Stdio};

/// Port that every host listens on; hosts differ by IP address.
const PORT: u16 = 7443;

/// Number of loopback networks or ports to try before giving up, since other pools may hold some.
const LOOPBACK_TRIES: u32 = 64;

/// Port range for hosts on `::1`, below the kernel's ephemeral ports.
const IPV6_PORTS: std::ops::Range<u16> = 20_000..32_000;

/// A class of traffic between hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Traffic {
    /// gRPC between the daemons: Raft, leases, agents.
    Control,
    /// Storage traffic between volume owners and replicas.
    Storage,
    /// Live migration traffic between VM processes.
    Migration,
}

impl Traffic {
    /// Returns the nftables match expressions that select this traffic.
    pub(crate) fn matches(self) -> &'static [&'static str] {
        match self {
            Self::Control => &["meta l4proto tcp"],
            Self::Storage => &["udp dport 7443", "udp sport 7443"],
            Self::Migration => &["udp dport != 7443 udp sport != 7443"],
        }
    }
}

/// A MAC address that no interface has.
const UNUSED_MAC: &str = "02:00:00:00:00:01";

/// The kind of network that connects the hosts of a test pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    /// One loopback address in 127/8 per host. Needs no privileges.
    Loopback,
    /// Each host uses its own port on `::1`, since IPv6 has only one loopback address. Needs no privileges.
    LoopbackIpv6,
    /// One network namespace per host. Needs root and iproute2, and supports partitions.
    Namespaces,
    /// Like `Namespaces`, but the daemons listen on IPv6 addresses.
    NamespacesIpv6,
}

/// The network that connects the hosts of one test pool.
#[derive(Debug)]
pub(crate) enum Fabric {
    Loopback {
        network: u32,
    },
    LoopbackIpv6,
    /// The network of an external pool, which clients reach directly from this machine.
    External,
    Namespaces {
        tag: String,
    },
}

impl Fabric {
    /// Sets up the parts of the network that all hosts share.
    pub(crate) fn new(network: Network, tag: &str) -> Result<Self> {
        match network {
            Network::Loopback => Ok(Self::Loopback { network: free_loopback_network()? }),
            Network::LoopbackIpv6 => Ok(Self::LoopbackIpv6),
            Network::Namespaces | Network::NamespacesIpv6 => {
                check_namespaces_work()?;
                let switch = format!("{tag}-sw");
                ip(&["netns", "add", &switch])?;
                ip(&["-n", &switch, "link", "set", "lo", "up"])?;
                ip(&["-n", &switch, "link", "add", "br0", "type", "bridge"])?;
                ip(&["-n", &switch, "addr", "add", "10.99.0.254/24", "dev", "br0"])?;
                ip(&["-n", &switch, "link", "set", "br0", "up"])?;
                Ok(Self::Namespaces { tag: tag.to_owned() })
            }
        }
    }

    /// Sets up host `index` (from 0) and returns the address that it listens on.
    pub(crate) fn add_host(&self, index: usize) -> Result<SocketAddr> {
        let number = u8::try_from(index + 1).context("a test pool has at most 250 hosts")?;
        match self {
            Self::External => bail!("hosts of a pool elsewhere are not made here"),
            Self::Loopback { network } => {
                Ok(SocketAddr::from((Ipv4Addr::from_bits(network + u32::from(number)), PORT)))
            }
            Self::LoopbackIpv6 => free_ipv6_address(),
            Self::Namespaces { tag } => {
                let (switch, host, port) =
                    (format!("{tag}-sw"), host_namespace(tag, index), format!("p{number}"));
                ip(&["netns", "add", &host])?;
                ip(&[
                    "link", "add", &port, "netns", &switch, "type", "veth", "peer", "name", "eth0", "netns",
                    &host,
                ])?;
                ip(&["-n", &switch, "link", "set", &port, "master", "br0", "up"])?;
                ip(&["-n", &host, "link", "set", "lo", "up"])?;
                ip(&["-n", &host, "addr", "add", &format!("10.99.0.{number}/24"), "dev", "eth0"])?;
                ip(&["-n", &host, "link", "set", "eth0", "up"])?;
                Ok(SocketAddr::from((Ipv4Addr::new(10, 99, 0, number), PORT)))
            }
        }
    }

    /// Gives a host and the switch IPv6 addresses, and returns the one that the host listens on.
    pub(crate) fn add_ipv6(&self, index: usize) -> Result<SocketAddr> {
        let (host, switch) = self.namespaces(index)?;
        let address = Ipv6Addr::new(0xfd99, 0, 0, 0, 0, 0, 0, u16::try_from(index + 1)?);
        ip(&["-n", &switch, "addr", "replace", "fd99::fe/64", "dev", "br0", "nodad"])?;
        ip(&["-n", &host, "addr", "add", &format!("{address}/64"), "dev", "eth0", "nodad"])?;
        Ok((address, PORT).into())
    }

    /// Creates a bridge `guest0` for VMs on a host and connects it to the guest switch, which is separate from the
    /// hosts' switch.
    pub(crate) fn add_guest_bridge(&self, index: usize) -> Result<()> {
        let Self::Namespaces { tag } = self else {
            bail!("only a pool in namespaces has bridges for guests")
        };
        let (switch, host) = (guest_switch(tag), host_namespace(tag, index));
        if ip(&["-n", &switch, "link", "show", "dev", GUEST_SWITCH]).is_err() {
            ip(&["-n", &switch, "link", "add", "name", GUEST_SWITCH, "type", "bridge"])?;
            ip(&["-n", &switch, "addr", "add", GUEST_SWITCH_ADDRESS, "dev", GUEST_SWITCH])?;
            ip(&["-n", &switch, "link", "set", "dev", GUEST_SWITCH, "up"])?;
        }
        let port = format!("g{}", index + 1);
        ip(&[
            "link", "add", "name", &port, "netns", &switch, "type", "veth", "peer", "name", "eth1", "netns",
            &host,
        ])?;
        ip(&["-n", &switch, "link", "set", "dev", &port, "master", GUEST_SWITCH, "up"])?;
        ip(&["-n", &host, "link", "add", "name", "guest0", "type", "bridge"])?;
        ip(&["-n", &host, "link", "set", "dev", "guest0", "up"])?;
        ip(&["-n", &host, "link", "set", "dev", "eth1", "master", "guest0", "up"])
    }

    /// Returns the network namespace names of a host and of the guest switch.
    pub(crate) fn namespaces(&self, index: usize) -> Result<(String, String)> {
        let Self::Namespaces { tag } = self else { bail!("a pool on loopback has no namespaces") };
        Ok((host_namespace(tag, index), guest_switch(tag)))
    }

    /// Returns a command that runs `program` in a host's network.
    pub(crate) fn at_host(&self, index: usize, program: &std::path::Path) -> Command {
        match self {
            Self::Loopback { .. } | Self::LoopbackIpv6 | Self::External => Command::new(program),
            Self::Namespaces { tag } => in_namespace(&host_namespace(tag, index), program),
        }
    }

    /// Returns a command that runs `program` in the operator's network.
    pub(crate) fn at_operator(&self, program: &std::path::Path) -> Command {
        match self {
            Self::Loopback { .. } | Self::LoopbackIpv6 | Self::External => Command::new(program),
            Self::Namespaces { tag } => in_namespace(&format!("{tag}-sw"), program),
        }
    }

    /// Partitions the network into groups of hosts. The operator stays connected to the first group.
    pub(crate) fn cut(&self, groups: &[&[usize]]) -> Result<()> {
        let Self::Namespaces { tag } = self else { bail!("only a pool in namespaces can be cut") };
        let switch = format!("{tag}-sw");
        for (group, hosts) in groups.iter().enumerate() {
            let bridge = if group == 0 { "br0".to_owned() } else { format!("cut{group}") };
            if group > 0 && ip(&["-n", &switch, "link", "show", &bridge]).is_err() {
                ip(&["-n", &switch, "link", "add", &bridge, "type", "bridge"])?;
                ip(&["-n", &switch, "link", "set", &bridge, "up"])?;
            }
            for host in *hosts {
                ip(&["-n", &switch, "link", "set", &format!("p{}", host + 1), "master", &bridge])?;
            }
        }
        Ok(())
    }

    /// Drops all packets from host index `from` to host index `to`, until [`Fabric::mend`] is called.
    pub(crate) fn cut_one_way(&self, from: usize, to: usize) -> Result<()> {
        let Self::Namespaces { tag } = self else { bail!("only a pool in namespaces can be cut") };
        let (name, address) = (host_namespace(tag, from), host_address(to)?);
        // A static neighbour entry with an unused MAC address makes the packets vanish, as on a one-way link.
        ip(&[
            "-n",
            &name,
            "neigh",
            "replace",
            &address,
            "lladdr",
            UNUSED_MAC,
            "dev",
            "eth0",
            "nud",
            "permanent",
        ])
    }

    /// Undoes every [`Fabric::cut_one_way`] whose sender is host `from`.
    pub(crate) fn mend(&self, from: usize) -> Result<()> {
        let Self::Namespaces { tag } = self else { return Ok(()) };
        ip(&["-n", &host_namespace(tag, from), "neigh", "flush", "dev", "eth0", "nud", "permanent"])
    }

    /// Drops the packets to and from a host that match one of the nftables expressions. They are dropped at the
    /// receiver, so the sender gets no error.
    pub(crate) fn drop_packets(
        &self,
        index: usize,
        hosts: usize,
        table: &str,
        matches: &[&str],
    ) -> Result<()> {
        let Self::Namespaces { tag } = self else { bail!("only a pool in namespaces can be cut") };
        let victim = host_address(index)?;
        for at in 0..hosts {
            let from = if at == index { String::new() } else { format!("ip saddr {victim} ") };
            let rules: String = matches.iter().map(|rule| format!("{from}{rule} drop\n")).collect();
            let chain = "type filter hook input priority 0; policy accept;";
            nft(
                &host_namespace(tag, at),
                &format!("table ip {table} {{\nchain in {{\n{chain}\n{rules}}}\n}}\n"),
            )?;
        }
        Ok(())
    }

    /// Removes the filter that [`Fabric::drop_packets`] installed on a host, if there is one.
    pub(crate) fn lift(&self, index: usize, table: &str) -> Result<()> {
        let Self::Namespaces { tag } = self else { return Ok(()) };
        // Create the table first, so that deleting it succeeds even if it did not exist.
        nft(&host_namespace(tag, index), &format!("table ip {table}\ndelete table ip {table}\n"))
    }

    /// Limits a host's bandwidth in each direction; `None` removes the limit. `queue` is the longest wait of a packet,
    /// such as `8ms`.
    pub(crate) fn limit(&self, index: usize, kbit_per_s: Option<u64>, queue: &str) -> Result<()> {
        let Self::Namespaces { tag } = self else { bail!("only a pool in namespaces has links to limit") };
        let ends = [
            (host_namespace(tag, index), "eth0".to_owned()),
            (format!("{tag}-sw"), format!("p{}", index + 1)),
        ];
        for (name, device) in &ends {
            let Some(rate) = kbit_per_s else {
                // Ignore the error: `tc` fails if no limit is set.
                command("tc", &["-n", name, "qdisc", "del", "dev", device, "root"]).ok();
                continue;
            };
            let rate = format!("{rate}kbit");
            let shape = ["root", "tbf", "rate", &rate, "burst", "64kb", "latency", queue];
            command("tc", &[&["-n", name, "qdisc", "replace", "dev", device][..], &shape].concat())?;
        }
        Ok(())
    }

    /// Deletes the pool's network namespaces, if it has any.
    pub(crate) fn remove(&self) {
        if let Self::Namespaces { tag } = self {
            remove_namespaces(tag);
        }
    }
}

/// Name of the bridge that acts as the guest switch.
const GUEST_SWITCH: &str = "guests0";

/// Address of the guest switch, in the subnet that tests assign to guests.
const GUEST_SWITCH_ADDRESS: &str = "10.7.0.254/24";

/// Returns the namespace of the guest switch, which it shares with the hosts' switch.
fn guest_switch(tag: &str) -> String {
    format!("{tag}-sw")
}

fn host_namespace(tag: &str, index: usize) -> String {
    format!("{tag}-h{}", index + 1)
}

/// Returns a command that runs `program` in the network namespace `name`.
#[must_use]
pub fn in_namespace(name: &str, program: &std::path::Path) -> Command {
    // `nsenter` execs the program, so the child's pid is the program's pid.
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{name}")).arg("--").arg(program);
    // An HTTP proxy configured on the developer's machine is unreachable from the namespace.
    command.env("no_proxy", "*");
    command
}

/// Deletes all namespaces of a run. Errors are ignored; the next run cleans up.
pub(crate) fn remove_namespaces(tag: &str) {
    let prefix = format!("{tag}-");
    let names = std::fs::read_dir("/run/netns").into_iter().flatten().flatten();
    for name in names.filter_map(|entry| entry.file_name().into_string().ok()) {
        if name.starts_with(&prefix) {
            remove_daemon_namespaces(&name);
            ip(&["netns", "delete", &name]).ok();
        }
    }
}

/// Checks the prerequisites for network namespaces; the error names the missing one.
fn check_namespaces_work() -> Result<()> {
    skip::check(skip::Need::Root).context("create network namespaces; run the command with sudo")?;
    Ok(skip::check_tools("ip nsenter nft")?)
}

/// Returns the IP address of the host with this index in its namespace.
fn host_address(index: usize) -> Result<String> {
    let number = u8::try_from(index + 1).context("a test pool has at most 250 hosts")?;
    Ok(Ipv4Addr::new(10, 99, 0, number).to_string())
}

/// Loads the nftables ruleset `text` in a namespace.
///
/// # Errors
/// Fails if `nft` is not installed or rejects the ruleset.
pub fn nft(namespace: &str, text: &str) -> Result<()> {
    let mut command = in_namespace(namespace, std::path::Path::new("nft"));
    command.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().context("start `nft`; is nftables installed?")?;
    child.stdin.take().context("it was given a pipe")?.write_all(text.as_bytes())?;
    let output = child.wait_with_output()?;
    if !output.status.success() {
        bail!("nft in {namespace}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

/// Runs `ip` with the given arguments, such as `-n NAMESPACE link show`.
///
/// # Errors
/// Fails if `ip` is not installed or exits with an error; the message includes its standard error.
pub fn ip(arguments: &[&str]) -> Result<()> {
    command("ip", arguments)
}

fn command(program: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program).args(arguments).output();
    let output = output.with_context(|| format!("start `{program}`; is iproute2 installed?"))?;
    if !output.status.success() {
        bail!("{program} {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

/// Finds an unused /24 in 127/8. Each pool takes a whole /24, so checking the first address is enough.
pub(crate) fn free_loopback_network() -> Result<u32> {
    static NEXT: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
    for _ in 0..LOOPBACK_TRIES {
        let turn = NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        // 127.64.0.0/10 holds 16384 /24 networks. Derive the choice from the pid, so that concurrent test runs differ.
        let slot = (std::process::id().wrapping_mul(LOOPBACK_TRIES) + turn) % 16384;
        let network = Ipv4Addr::new(127, 64, 0, 0).to_bits() + (slot << 8);
        let first = (Ipv4Addr::from_bits(network + 1), PORT);
        if TcpListener::bind(first).is_ok() && UdpSocket::bind(first).is_ok() {
            return Ok(network);
        }
    }
    bail!("no free loopback network in {LOOPBACK_TRIES} tries; are other pools running?")
}

/// Finds a port of `::1` that is free for both TCP and UDP. The pid spreads concurrent runs over the ports.
fn free_ipv6_address() -> Result<SocketAddr> {
    static NEXT: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
    let count = u32::from(IPV6_PORTS.end - IPV6_PORTS.start);
    for _ in 0..LOOPBACK_TRIES {
        let turn = NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let place = std::process::id().wrapping_mul(LOOPBACK_TRIES).wrapping_add(turn) % count;
        let port = IPV6_PORTS.start + u16::try_from(place)?;
        let address = SocketAddr::from((Ipv6Addr::LOCALHOST, port));
        if TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok() {
            return Ok(address);
        }
    }
    bail!("no free port of ::1 in {LOOPBACK_TRIES} tries; does this machine have IPv6?")
}

/// Removes the routers and the overlay of a host, which outlive its daemon.
fn remove_daemon_namespaces(host: &str) {
    let print = |arguments: &[&str]| {
        Command::new("ip")
            .args(arguments)
            .output()
            .map(|it| String::from_utf8_lossy(&it.stdout).into_owned())
            .unwrap_or_default()
    };
    // A namespace gets an ID in the host's when a link to it is listed, and keeps it after that link is deleted.
    print(&["-n", host, "link"]);
    let listed = print(&["-n", host, "netns", "list"]);
    for (name, _) in
        listed.lines().filter(|line| line.starts_with("poold-")).filter_map(|line| line.split_once(" (id"))
    {
        for pid in print(&["netns", "pids", name]).lines().filter_map(|pid| pid.parse().ok()) {
            nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGKILL).ok();
        }
        ip(&["netns", "delete", name]).ok();
        std::fs::remove_dir_all(format!("/run/poold-routers/{name}")).ok();
    }
}

/// Runs a shell script in a network namespace, and returns its output.
///
/// # Errors
/// A command fails.
pub fn sh(namespace: &str, script: &str) -> Result<String> {
    // The lab's shell would prefer its built-in `ip`.
    let aliased = format!("alias ip={}\n{script}", skip::program("ip").display());
    let output = in_namespace(namespace, std::path::Path::new("sh")).args(["-ec", &aliased]).output()?;
    anyhow::ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns whether the kernel has WireGuard.
#[must_use]
pub fn has_wireguard(namespace: &str) -> bool {
    ip(&["-n", namespace, "link", "add", "trial", "type", "wireguard"])
        .and_then(|()| ip(&["-n", namespace, "link", "delete", "trial"]))
        .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::run;
    use crate::wait::{PATIENCE, wait_for};
    use std::path::Path;
    use std::time::Duration;

    /// Returns whether host 1 can connect to the listener on host 2.
    fn connects(fabric: &Fabric) -> bool {
        let mut command = fabric.at_host(0, Path::new("bash"));
        run(command.args(["-c", "exec 3<>/dev/tcp/10.99.0.2/7443"]), Duration::from_millis(600))
            .is_ok_and(|output| output.code == 0)
    }

    #[test]
    fn a_cut_keeps_hosts_apart_until_it_heals() {
        let fabric = Fabric::new(Network::Namespaces, &format!("ptfab{:x}", std::process::id())).unwrap();
        for host in 0..2 {
            fabric.add_host(host).unwrap();
        }
        // Bind a listener in host 2's namespace from a separate thread, so that the test thread stays outside.
        let path = format!("/run/netns/ptfab{:x}-h2", std::process::id());
        let listener = std::thread::spawn(move || {
            nix::sched::setns(std::fs::File::open(path).unwrap(), nix::sched::CloneFlags::CLONE_NEWNET)
                .unwrap();
            TcpListener::bind(("10.99.0.2", PORT)).unwrap()
        });
        let listener = listener.join().unwrap();
        wait_for(PATIENCE, "hosts reach each other", || Ok(connects(&fabric))).unwrap();
        fabric.cut(&[&[0], &[1]]).unwrap();
        assert!(!connects(&fabric), "the cut lets packets through");
        fabric.cut(&[&[0, 1]]).unwrap();
        wait_for(PATIENCE, "hosts reach each other again", || Ok(connects(&fabric))).unwrap();
        fabric.cut_one_way(0, 1).unwrap();
        assert!(!connects(&fabric), "one direction is cut and packets get through");
        fabric.mend(0).unwrap();
        wait_for(PATIENCE, "both directions work again", || Ok(connects(&fabric))).unwrap();
        // A filter drops only the selected traffic, and only until it is removed.
        fabric.drop_packets(0, 2, "cut1", Traffic::Storage.matches()).unwrap();
        fabric.drop_packets(0, 2, "cut2", Traffic::Migration.matches()).unwrap();
        wait_for(PATIENCE, "only two kinds of traffic are lost", || Ok(connects(&fabric))).unwrap();
        fabric.drop_packets(0, 2, "cut3", Traffic::Control.matches()).unwrap();
        assert!(!connects(&fabric), "what should be lost gets through");
        (0..2).for_each(|host| fabric.lift(host, "cut3").unwrap());
        wait_for(PATIENCE, "control gets through again", || Ok(connects(&fabric))).unwrap();
        fabric.drop_packets(0, 2, "lossy", &["numgen random mod 100 <= 99"]).unwrap();
        assert!(!connects(&fabric), "everything is lost and something gets through");
        (0..2).for_each(|host| fabric.lift(host, "lossy").unwrap());
        // Throttle the link to almost nothing, then remove the limit.
        fabric.limit(0, Some(1), "200ms").unwrap();
        fabric.limit(0, None, "200ms").unwrap();
        wait_for(PATIENCE, "the limit is lifted", || Ok(connects(&fabric))).unwrap();
        drop(listener);
        fabric.remove();
        assert!(!Path::new(&format!("/run/netns/ptfab{:x}-h2", std::process::id())).exists());
    }
}
