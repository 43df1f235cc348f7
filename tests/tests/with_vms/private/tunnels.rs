//! The tunnels between hosts. Veth ports on the bridges take the place of guests, so that the lab can run three hosts.

use super::support::*;
use anyhow::Result;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};
use tests::fabric::{has_wireguard, sh};
use tests::links::{Sniffer, echo, within};
use tests::wait::{PATIENCE, wait_for};
use tests::{Link, Network, Pool, in_turn};

/// The byte that fills the datagrams.
const FILL: u8 = 0x5a;
/// Size of the IPv4 and UDP headers.
const HEADER_BYTES: usize = 28;

/// A private network with an echo server on each host.
struct Mesh {
    pool: Pool,
    mtu: usize,
    is_encrypted: bool,
}

fn server(host: usize) -> SocketAddr {
    ([10, 8, 0, 100 + host as u8], 7).into()
}

impl Mesh {
    fn start(hosts: usize, underlay: Network) -> Result<Self> {
        let pool = start(builder(hosts).network(underlay))?;
        create_network(&pool, "back", "10.8.0.0/24 --exit none --router-host h1")?;
        let mtu = serde_json::from_value(pool.run("net show back")?["mtu"].take())?;
        for host in 0..hosts {
            echo(&plug_veth(&pool, host, server(host).ip())?, &server(host).to_string())?;
        }
        Ok(Self { is_encrypted: has_wireguard(&switch(&pool)?), pool, mtu })
    }

    /// Returns whether a datagram of the largest size gets from one host to another and back.
    fn echoes(&self, from: usize, to: usize) -> Result<bool> {
        let socket = within(&self.pool.namespaces(from)?.0, || Ok(UdpSocket::bind("0.0.0.0:0")?))?;
        socket.set_read_timeout(Some(Duration::from_secs(2)))?;
        let mut payload = vec![FILL; self.mtu - HEADER_BYTES];
        socket.send_to(&payload, server(to))?;
        Ok(socket.recv(&mut payload).is_ok_and(|length| length == payload.len()))
    }

    fn wait_connected(&self, after: &str) -> Result<()> {
        let began = Instant::now();
        for (from, to) in (0..self.pool.hosts().len()).flat_map(|from| (0..from).map(move |to| (from, to))) {
            wait_for(PATIENCE, &format!("{after}: host {from} reaches host {to}"), || self.echoes(from, to))?;
        }
        eprintln!("{after}: connected after {:.1?}", began.elapsed());
        Ok(())
    }

    /// Asserts that the largest datagram exactly fills one frame of the switch, and is readable there only if plain.
    fn check_wire(&self) -> Result<()> {
        const ALL_TYPES: u16 = 3;
        const FULL_FRAME_BYTES: usize = 1514;
        let sniffer = Sniffer::open(&switch(&self.pool)?, ALL_TYPES)?;
        let (mut full, mut readable) = (0, 0);
        wait_for(PATIENCE, "the switch sees full frames", || {
            let echoes = self.echoes(0, 1)?;
            for frame in std::iter::from_fn(|| sniffer.next().ok()?).take(200) {
                full += usize::from(frame.len() == FULL_FRAME_BYTES);
                readable += usize::from(frame.ends_with(&[FILL; 64]));
            }
            Ok(echoes && full >= 20)
        })?;
        assert_eq!(readable == 0, self.is_encrypted);
        let counters = sh(&self.pool.namespaces(0)?.0, "grep Ip6FragCreates /proc/net/snmp6")?;
        assert_eq!(counters.split_whitespace().last(), Some("0"));
        Ok(())
    }
}

#[test]
#[ignore = "waits for link probes: `cargo xtask test --long`"]
fn tunnels_survive_a_dead_daemon_a_reboot_and_a_failed_link_but_not_a_removal() -> Result<()> {
    let _turn = in_turn();
    let mesh = Mesh::start(3, Network::Namespaces)?;
    let (pool, last) = (&mesh.pool, mesh.pool.host(2));
    mesh.wait_connected("creation")?;
    mesh.check_wire()?;

    let script = "ip netns exec $(ip link | grep -m1 -o 'poold-.*-overlay') wg show all public-key";
    let key = || mesh.is_encrypted.then(|| sh(&pool.namespaces(2)?.0, script)).transpose();
    let old_key = key()?;
    last.kill9_daemon()?;
    mesh.wait_connected("a dead daemon")?;
    // As in a reboot, the host loses its tunnel and its key.
    sh(
        &pool.namespaces(2)?.0,
        "for name in $(ip link | grep -o 'poold-.*-overlay'); do ip netns delete $name; done",
    )?;
    sh(&pool.namespaces(2)?.0, "ip link delete $(ip link | grep -o 'povl[0-9]*') || true")?;
    assert!(!mesh.echoes(0, 2)?);
    last.start_daemon()?;
    mesh.wait_connected("a reboot")?;
    assert_eq!(key()? != old_key, mesh.is_encrypted, "{old_key:?}");

    pool.wait_hosts_up()?;
    pool.add_spare_link()?;
    for link in [Link::Main, Link::Spare] {
        pool.set_link(1, link, false)?;
        mesh.wait_connected(&format!("a failure of link {link:?}"))?;
        pool.set_link(1, link, true)?;
    }

    // Without its daemon, the removed host keeps its side of the tunnels.
    last.kill9_daemon()?;
    pool.wait_host_state("h3", "lost", PATIENCE)?;
    pool.run("host remove h3 --force")?;
    wait_for(PATIENCE, "only the removed host is shut out", || {
        Ok(!mesh.echoes(2, 0)? && !mesh.echoes(2, 1)? && mesh.echoes(0, 1)?)
    })
}

#[test]
fn hosts_with_ipv6_addresses_carry_full_frames() -> Result<()> {
    let _turn = in_turn();
    let mesh = Mesh::start(2, Network::NamespacesIpv6)?;
    assert_eq!(mesh.mtu, if mesh.is_encrypted { 1370 } else { 1430 });
    mesh.wait_connected("creation")?;
    mesh.check_wire()
}
