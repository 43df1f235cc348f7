//! Tests of the firewall rules in a real kernel. Every address belongs to a socket of the test, in namespaces without
//! an outside route.
//!
//! ```text
//!  guest, neighbour 10.7.0.2, .3 ── pnet7 ─┐      ┌─ lan0 192.0.2.1 ── LAN: .2 another host, .9 a server and router, .53, .54 DNS
//!  second guest 10.8.0.2 ────────── pnet8 ─┴ host ┴─ store0 198.51.100.1 ── storage: .9
//! ```

use super::*;
use crate::network::{
    kernel::Kernel,
    nat::NatNetwork,
    plan,
    sandbox::{DELIVERY, Peer, in_namespace, nft, sh, wait_up},
};
use pool_state::{
    PoolState,
    state::{Ipv6Mode, Network, NetworkAddressing, NetworkLink},
};
use proto::HostId;
use std::fs;
use tempfile::TempDir;

const LAB: NetworkId = NetworkId(7);
const METADATA: &str = "169.254.169.254";

/// The host under test, which is the test thread's network namespace.
struct Host {
    dir: TempDir,
    firewall: Firewall,
    wanted: DesiredNetworks,
    own: Peer,
    lan: Peer,
    storage: Peer,
}

fn ours() -> LinkOwner {
    LinkOwner { pool_id: "p-1".to_owned(), host: HostId(2) }
}

fn ip(text: &str) -> Ipv4Addr {
    text.parse().unwrap()
}

fn wanted(ids: &[u64]) -> DesiredNetworks {
    let mut state = PoolState::default();
    for id in ids {
        let (gateway, open) = (Some(ip(&format!("10.{id}.0.1"))), Some(Vec::new()));
        let subnet = format!("10.{id}.0.0/24").parse().unwrap();
        let network = Network {
            id: NetworkId(*id),
            name: format!("n{id}"),
            link: NetworkLink::Nat,
            addressing: Some(NetworkAddressing { gateway, open, ..NetworkAddressing::of(subnet) }),
            notified_ms: 0,
            ipv6: Ipv6Mode::default(),
            neighbours: Vec::new(),
            created_ms: 0,
        };
        state.networks.insert(network.id, network);
    }
    let mut wanted = DesiredNetworks::of(&state, &[]);
    wanted.nat.hosts = [ip("192.0.2.1"), ip("192.0.2.2")].into();
    wanted.nat.internal = [(ip("198.51.100.0"), 24)].into();
    wanted.nat.host_dns = [(ip("192.0.2.53"), 0), (ip("203.0.113.53"), 0)].into();
    wanted
}

impl Host {
    fn new() -> Self {
        fs::write(routing::SWITCH, "0").unwrap();
        let lan =
            Peer::new("lan0", &["192.0.2.9/24", "192.0.2.2/24", "192.0.2.53/24", METADATA], "192.0.2.1");
        let storage = Peer::new("store0", &["198.51.100.9/24"], "198.51.100.1");
        sh("ip link set lo up; ip address add 192.0.2.1/24 dev lan0; ip address add 198.51.100.1/24 dev store0
            ip route add default via 192.0.2.9");
        let dir = TempDir::new().unwrap();
        let firewall = Firewall::new(Routing::new(dir.path(), dir.path(), "boot-1"), dir.path());
        Self { dir, firewall, wanted: wanted(&[7, 8]), own: Peer::here(), lan, storage }
    }

    fn restart(&mut self, boot_id: &str) {
        self.firewall =
            Firewall::new(Routing::new(self.dir.path(), self.dir.path(), boot_id), self.dir.path());
    }

    /// Runs one reconciliation pass, as the daemon does.
    fn pass(&mut self) -> Findings {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
        let (links, problems) = runtime.block_on(async {
            let kernel = Kernel::connect().unwrap();
            let listed = kernel.links().await.unwrap().into();
            let (links, planned) = kernel.converge(&ours(), &self.wanted, listed).await.unwrap();
            assert_eq!(plan::plan(&ours(), &self.wanted, &links).steps, []);
            (links, planned.problems)
        });
        let findings =
            self.firewall.apply(FirewallInputs::new(&ours(), &self.wanted, &links, vec![ip("192.0.2.53")]));
        assert!(problems.is_empty() && findings.problems.is_empty(), "{problems:?} {findings:?}");
        findings
    }

    fn lab(&mut self) -> &mut NatNetwork {
        self.wanted.nat.networks.get_mut(&LAB).unwrap()
    }

    fn routes_lan_to_storage(&self) -> bool {
        self.lan.reaches(&self.storage, "198.51.100.9:7")
    }

    fn configure_forwarding(&self) {
        let folder = self.dir.path().join("etc/sysctl.d");
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("10-off.conf"), "net.ipv4.ip_forward=0\n").unwrap();
        fs::write(folder.join("20-on.conf"), "net/ipv4/ip_forward = 1\n#net.ipv4.ip_forward=0\n").unwrap();
    }
}

/// Creates a namespace that stands in for a guest on a network's bridge.
fn guest(network: u8, last: u8) -> Peer {
    let port = format!("port{network}-{last}");
    let guest = Peer::new(&port, &[&format!("10.{network}.0.{last}/24")], &format!("10.{network}.0.1"));
    sh(&format!("ip link set {port} master pnet{network}"));
    wait_up(&[&format!("pnet{network}")]);
    guest
}

#[test]
fn nat_makes_no_open_router_and_forwarding_ends_with_the_last_network() {
    in_namespace(|| {
        let mut host = Host::new();
        host.pass();
        let (web, neighbour, other) = (guest(7, 2), guest(7, 3), guest(8, 2));
        assert!(web.reaches(&host.lan, "192.0.2.9:7") && web.reaches(&neighbour, "10.7.0.3:7"));
        assert!(host.own.reaches(&web, "10.7.0.2:7"));
        assert!(!host.routes_lan_to_storage());
        assert!(!host.lan.reaches(&web, "10.7.0.2:7") && !other.reaches(&web, "10.7.0.2:7"));
        assert!(!web.reaches(&host.storage, "198.51.100.9:7"));

        // Check that an administrator's own port forward, and a bridge that the pool didn't create, keep working.
        nft(
            "table ip own { chain pre { type nat hook prerouting priority dstnat; udp dport 8 dnat to 10.7.0.2; }\n}",
        );
        assert!(host.lan.reaches_as(&web, "192.0.2.1:8", "10.7.0.2:8"));
        let [left, right] =
            [2, 3].map(|n| Peer::new(&format!("b{n}"), &[&format!("10.9.0.{n}/24")], "10.9.0.1"));
        sh("ip link add br0 up type bridge; ip link set b2 master br0; ip link set b3 master br0");
        host.pass();
        assert!(left.reaches(&right, "10.9.0.3:7"));

        nft("flush ruleset");
        assert!(host.routes_lan_to_storage(), "only the table keeps them apart");
        host.pass();
        assert!(!host.routes_lan_to_storage());

        host.restart("boot-1");
        host.wanted = wanted(&[7]);
        host.pass();
        assert!(web.reaches(&host.lan, "192.0.2.9:7") && !host.routes_lan_to_storage());
        host.restart("boot-1");
        host.wanted = wanted(&[]);
        host.pass();
        assert!(!routing::is_on());
        assert_eq!(sh("nft list ruleset"), "");
    });
}

#[test]
fn guests_reach_hosts_and_metadata_addresses_only_where_they_are_opened() {
    in_namespace(|| {
        let mut host = Host::new();
        host.pass();
        let web = guest(7, 2);
        let reached = |host: &Host| {
            [
                web.reaches(&host.own, "10.7.0.1:7"),
                web.reaches(&host.own, "192.0.2.1:7"),
                web.reaches(&host.lan, "192.0.2.2:7"),
                web.reaches(&host.storage, "198.51.100.9:7"),
                web.reaches(&host.lan, &format!("{METADATA}:7")),
            ]
        };
        assert_eq!(reached(&host), [false; 5]);
        host.lab().open =
            Some(["10.7.0.1", METADATA, "192.0.2.2-192.0.2.4"].map(|it| it.parse().unwrap()).into());
        host.pass();
        assert_eq!(reached(&host), [true, false, true, false, true]);
        // A network created by an earlier release is not isolated from the hosts.
        host.lab().open = None;
        host.pass();
        assert_eq!(reached(&host), [true, true, true, true, false]);

        host.lab().open = Some(Vec::new());
        host.lab().dns = vec![ip("10.7.0.1"), ip("192.0.2.2"), ip(METADATA)];
        host.pass();
        assert_eq!(reached(&host), [false; 5]);
        assert!(web.reaches(&host.own, "10.7.0.1:53") && web.reaches(&host.lan, "192.0.2.2:53"));
        assert!(web.reaches(&host.lan, &format!("{METADATA}:53")) && !web.reaches(&host.own, "192.0.2.1:53"));
    });
}

#[test]
fn queries_for_the_name_server_of_another_host_go_to_that_of_this_host() {
    in_namespace(|| {
        let mut host = Host::new();
        host.pass();
        let web = guest(7, 2);
        assert!(web.reaches_as(&host.lan, "203.0.113.53:53", "192.0.2.53:53"));
        host.lab().dns = vec![ip("203.0.113.53")];
        host.pass();
        assert!(!web.reaches_as(&host.lan, "203.0.113.53:53", "192.0.2.53:53"));
    });
}

#[test]
fn a_host_that_is_meant_to_route_keeps_routing() {
    in_namespace(|| {
        let mut host = Host::new();
        host.pass();
        // Simulate a reboot after which another program has enabled IP forwarding.
        nft("flush ruleset");
        host.restart("boot-2");
        host.pass();
        assert!(host.routes_lan_to_storage() && !host.lan.reaches(&guest(7, 2), "10.7.0.2:7"));
        fs::write(routing::SWITCH, "0").unwrap();
        assert!(host.pass().is_limiting && routing::is_on());
        // Once the administrator configures the host as a router, IP forwarding must stay on after the last NAT network
        // is deleted.
        host.configure_forwarding();
        host.wanted = wanted(&[]);
        host.pass();
        assert!(host.routes_lan_to_storage());
    });
}

#[test]
fn containers_that_came_later_keep_their_forwarding() {
    in_namespace(|| {
        let mut host = Host::new();
        host.pass();
        let container = Peer::new("veth1", &["172.17.0.2/16"], "172.17.0.1");
        sh(
            "ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0; ip link set veth1 master docker0",
        );
        host.wanted = wanted(&[]);
        assert!(host.pass().is_limiting);
        assert!(container.reaches(&host.lan, "192.0.2.9:7") && !host.routes_lan_to_storage());
        sh("ip link delete docker0");
        assert!(!host.pass().is_limiting && !routing::is_on());
    });
}

#[test]
fn a_host_that_0_2_left_open_is_closed_unless_it_routes_for_others() {
    let masquerade = |table: &str, subnet: &str| {
        let rule = format!("type nat hook postrouting priority srcnat; ip saddr {subnet} masquerade");
        nft(&format!("table ip {table} {{\nchain postrouting {{\n{rule}\n}}\n}}"));
    };
    for other_use in ["", "sysctl", "vpn"] {
        in_namespace(|| {
            let mut host = Host::new();
            fs::write(routing::SWITCH, "1").unwrap();
            masquerade("pool_p_1_2", "10.7.0.0/24");
            sh("ip link add pnet7 up type bridge; ip link set pnet7 alias 'pool p-1 host-2'
                if [ -d /proc/sys/net/ipv6 ]; then ip address add fd00::1/64 dev pnet7; fi");
            match other_use {
                "sysctl" => host.configure_forwarding(),
                "vpn" => masquerade("vpn", "10.200.0.0/24"),
                _ => {}
            }
            host.pass();
            assert_eq!(sh("ip -6 address show dev pnet7; ip -6 address show dev pnet8"), "");
            assert_eq!(host.routes_lan_to_storage(), !other_use.is_empty(), "{other_use}");
            host.restart("boot-1");
            host.wanted = wanted(&[]);
            host.pass();
            assert_eq!(routing::is_on(), !other_use.is_empty(), "{other_use}");
        });
    }
}

#[test]
fn the_host_is_not_present_on_a_bridge_where_it_has_no_address() {
    in_namespace(|| {
        let mut host = Host::new();
        host.lab().open = None;
        host.pass();
        // Imitate a VLAN network's bridge by removing this bridge's IP address, since not every kernel can create
        // VLANs. Give the guest a static neighbour entry for the bridge's MAC address.
        let machine = guest(7, 2);
        sh("ip address flush dev pnet7");
        let mac = ours().gateway_address("pnet7");
        machine.run(|| sh(&format!("ip neighbour add 10.7.0.1 lladdr {mac} dev eth0")));
        assert!(!machine.reaches(&host.own, "192.0.2.1:7"));
        fs::write("/proc/sys/net/ipv4/conf/all/rp_filter", "0").unwrap();
        fs::write("/proc/sys/net/ipv4/conf/pnet7/rp_filter", "0").unwrap();
        assert!(machine.delivers(&host.own, "192.0.2.1:7", "192.0.2.1:7").is_some(), "the kernel's default");
    });
}

#[test]
fn the_forward_chain_of_docker_and_ufw_is_opened_and_another_one_is_reported() {
    for iptables in ["iptables-nft", "iptables-legacy"] {
        in_namespace(|| {
            let mut host = Host::new();
            host.pass();
            let (web, neighbour) = (guest(7, 2), guest(7, 3));
            let works =
                |host: &Host| web.reaches(&host.lan, "192.0.2.9:7") && web.reaches(&neighbour, "10.7.0.3:7");
            for change in ["-P FORWARD DROP", "-F FORWARD", "-I FORWARD -j REJECT"] {
                sh(&format!("{iptables} {change}"));
                assert!(!works(&host), "{iptables} {change}");
                if iptables == "iptables-legacy" {
                    // iptables-legacy sends no change notification, so force the firewall to be checked again.
                    host.firewall.last = None;
                }
                assert_eq!(host.pass().drops, BTreeMap::new());
                assert!(works(&host), "{iptables} {change}");
            }
            assert!(!web.reaches(&host.lan, "192.0.2.2:7"), "the blocks still hold");

            nft("table inet own { chain filter { type filter hook forward priority 0; policy drop; }\n}");
            let finding = host.pass().drops.remove(&LAB).unwrap();
            assert!(finding.contains("`inet own filter`") && !works(&host), "{finding}");
            sh(finding.split('`').nth(3).unwrap());
            assert!(!host.pass().drops.contains_key(&LAB) && works(&host));

            host.wanted = wanted(&[]);
            host.pass();
            let rules = sh(&format!("{iptables} -S FORWARD"));
            assert_eq!(rules, "-P FORWARD DROP\n-A FORWARD -j REJECT --reject-with icmp-port-unreachable\n");
        });
    }
}

#[test]
fn a_steady_udp_flow_follows_the_changes_of_its_forward() {
    in_namespace(|| {
        let mut host = Host::new();
        host.pass();
        let bind = |peer: &Peer| peer.bind("0.0.0.0:7");
        let (client, servers) = (bind(&host.lan), [2, 3].map(|last| (last, bind(&guest(7, last)))));
        servers.iter().for_each(|(_, server)| server.set_read_timeout(Some(DELIVERY)).unwrap());
        let receiver = || {
            client.send_to(b"request", "192.0.2.1:7").unwrap();
            servers.iter().find(|(_, server)| server.recv(&mut [0; 8]).is_ok())
        };
        for (target, restarts) in
            [(Some(2), false), (Some(3), false), (None, false), (Some(2), true), (None, true)]
        {
            let old = receiver();
            if restarts {
                host.restart("boot-1");
            }
            let forward = target.map(|last| (LAB, [10, 7, 0, last].into(), "udp/7".parse().unwrap()));
            host.wanted.nat.forwards = Vec::from_iter(forward);
            host.pass();
            if let Some((_, server)) = old {
                server.send_to(b"late answer", "192.0.2.9:7").unwrap();
            }
            assert_eq!(receiver().map(|(last, _)| *last), target, "restarts: {restarts}");
        }
    });
}

#[test]
fn a_daemon_restart_keeps_the_udp_flows_of_the_administrators_own_rules() {
    in_namespace(|| {
        let mut host = Host::new();
        host.pass();
        nft(
            "table ip own { chain pre { type nat hook prerouting priority dstnat; udp dport 70 dnat to 10.7.0.2:7; }; }",
        );
        let bind = |peer: &Peer| peer.bind("0.0.0.0:7");
        let (client, server) = (bind(&host.lan), bind(&guest(7, 2)));
        [&client, &server].iter().for_each(|it| it.set_read_timeout(Some(DELIVERY)).unwrap());
        client.send_to(b"request", "192.0.2.1:70").unwrap();
        let (_, sender) = server.recv_from(&mut [0; 8]).unwrap();
        host.restart("boot-1");
        host.pass();
        server.send_to(b"answer", sender).unwrap();
        assert_eq!(client.recv_from(&mut [0; 8]).unwrap().1.port(), 70);
    });
}
