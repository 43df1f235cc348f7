//! Network checks for two guests on a shared bridge and on a VLAN: DHCP addresses, offloads, a TCP stream that survives
//! live migrations, and anti-spoofing.

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use std::process::Command;
use tests::guest::serial::{Guest, PATIENCE};
use tests::{Pool, wait_until};

/// The networks of each VM's NICs, in NIC order.
pub const NETWORKS: [&str; 2] = ["lan", "tagged"];

/// VLAN tag of the second network.
const VLAN: u16 = 5;

/// TCP port on which the receiving guest listens.
const PORT: u16 = 7000;

/// Feature bits that the guest's NIC driver must negotiate: checksum and segmentation offload in both directions
/// (virtio 1.2, 5.1.3).
const OFFLOADS: [(&str, usize); 4] =
    [("VIRTIO_NET_F_CSUM", 0), ("GUEST_CSUM", 1), ("GUEST_TSO4", 7), ("HOST_TSO4", 11)];

/// Creates the bridged network, which spans all hosts and is reachable by the operator.
pub fn create_lan(pool: &Pool) -> Result<()> {
    pool.connect_guests()?;
    pool.json(&["net", "create", NETWORKS[0], "--bridge", "guest0", "--subnet", "10.7.0.0/24"]).map(drop)
}

/// Creates the bridged network and the VLAN network.
pub fn create(pool: &Pool) -> Result<()> {
    create_lan(pool)?;
    let tag = VLAN.to_string();
    let tagged = ["net", "create", NETWORKS[1], "--vlan", &tag, "--uplink", "eth1"];
    pool.json(&[&tagged[..], &["--subnet", "10.8.0.0/24"]].concat()).map(drop)
}

/// Returns the addresses that the pool assigned to a VM's NICs, after checking that the guest got them by DHCP and
/// negotiated the offloads.
pub fn addresses(guest: &mut Guest<'_>) -> Result<Vec<String>> {
    let vm = guest.pool.vm(guest.name)?;
    let nics = vm["nics"].as_array().context("the VM has cards")?;
    let mut addresses = Vec::new();
    for nic in nics {
        let word = |key: &str| nic[key].as_str().with_context(|| format!("no {key} in {nic}"));
        let (ip, mac) = (word("ip")?, word("mac")?);
        let card = guest.run(&format!("grep -l {mac} /sys/class/net/*/address"))?;
        let card = card.trim_start_matches("/sys/class/net/").trim_end_matches("/address");
        guest.wait_for(&format!("ip -o addr show dev {card} | grep -q 'inet {ip}/24'"))?;
        let features = guest.run(&format!("cat /sys/class/net/{card}/device/features"))?;
        for (name, bit) in OFFLOADS {
            ensure!(
                features.as_bytes().get(bit) == Some(&b'1'),
                "the driver of {card} has no {name}: {features}"
            );
        }
        addresses.push(ip.to_owned());
    }
    ensure!(addresses.len() == NETWORKS.len(), "{} has other cards: {vm}", guest.name);
    Ok(addresses)
}

/// A TCP connection between two guests that carries consecutive numbers for as long as both run.
pub struct Stream {
    received: u64,
}

impl Stream {
    /// Starts the receiver and the sender, and checks that data arrives.
    pub fn open(from: &mut Guest<'_>, to: &mut Guest<'_>, address: &str) -> Result<Self> {
        // Keep the receiver's standard input open. At end of input `nc` would half-close the connection, and the sender
        // would then close it completely.
        to.leave_running(&format!("sh -c 'sleep 100000 | nc -l -p {PORT} > /run/got'"))?;
        to.wait_for(&format!("netstat -ltn | grep -q :{PORT}"))?;
        // Send numbered lines without ever reconnecting, so that a broken TCP connection stops the stream for good.
        let numbers = "i=0; while :; do i=$((i+1)); echo $i; sleep 0.5; done";
        from.leave_running(&format!("sh -c '({numbers}) | nc {address} {PORT}'"))?;
        let mut stream = Self { received: 0 };
        stream.check(to)?;
        Ok(stream)
    }

    /// Checks that the receiving guest keeps getting numbered lines from the other guest, with none lost or reordered.
    pub fn check(&mut self, to: &mut Guest<'_>) -> Result<()> {
        let (before, name) = (self.received, to.name);
        let more = wait_until(PATIENCE, "the stream between the guests gets on", || {
            let lines: u64 = to.run("grep -c . /run/got || true")?.parse()?;
            Ok((lines > before + 4).then_some(lines))
        });
        self.received = more.with_context(|| to.tail())?;
        // Compare the received lines with the expected numbers, except for the last line, which may be incomplete.
        let whole = self.received - 1;
        to.run(&format!("seq 1 {whole} > /run/wanted; head -n {whole} /run/got | cmp - /run/wanted"))
            .with_context(|| format!("what came to {name} is not what was sent"))?;
        Ok(())
    }

    /// Returns how many of the stream's numbered lines had been received at the last check.
    pub fn received(&self) -> u64 {
        self.received
    }
}

/// Waits until the guest can ping `address`.
pub fn wait_reachable(guest: &mut Guest<'_>, address: &str) -> Result<()> {
    guest.wait_for(&format!("ping -c 1 -W 2 {address} > /dev/null"))
}

/// Checks anti-spoofing: a guest gets no replies when it sends from an address that the pool did not assign to it.
pub fn check_anti_spoofing(guest: &mut Guest<'_>, peer: &str) -> Result<()> {
    let card = guest.run("ip -o addr show | grep 'inet 10.7.0' | cut -d' ' -f2")?;
    guest.run(&format!("ip addr add 10.7.0.99/24 dev {card}"))?;
    let (output, code) = guest.try_run(&format!("ping -c 2 -W 2 -I 10.7.0.99 {peer}"))?;
    ensure!(code != "0" && output.contains("100% packet loss"), "somebody answers a foreign name:\n{output}");
    guest.run(&format!("ip addr del 10.7.0.99/24 dev {card}"))?;
    wait_reachable(guest, peer)
}

/// Checks that, on both guests' hosts, the second network's frames have passed through a VLAN interface with the right
/// tag.
pub fn is_tagged(pool: &Pool) -> Result<()> {
    for host in 0..2 {
        let (namespace, _) = pool.namespaces(host)?;
        let output = Command::new("ip").args(["-n", &namespace, "-j", "-d", "-s", "link"]).output()?;
        let links: Vec<Value> = serde_json::from_slice(&output.stdout).context("what `ip` says")?;
        let vlans: Vec<_> = links.iter().filter(|link| link["linkinfo"]["info_kind"] == "vlan").collect();
        let [vlan] = vlans.as_slice() else { bail!("h{} has {} VLANs", host + 1, vlans.len()) };
        ensure!(
            vlan["linkinfo"]["info_data"]["id"] == VLAN && vlan["link"] == "eth1",
            "another VLAN: {vlan}"
        );
        for way in ["rx", "tx"] {
            let packets = vlan["stats64"][way]["packets"].as_u64();
            ensure!(packets.is_some_and(|count| count > 0), "no {way} packets on the VLAN: {vlan}");
        }
    }
    Ok(())
}
