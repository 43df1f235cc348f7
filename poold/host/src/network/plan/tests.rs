//! Planner tests against a simulated kernel, which applies steps to a list of links until none is left.

use super::*;
use pool_state::state::{Ipv6Mode, Network, NetworkAddressing};
use proto::HostId;

const LAN: NetworkId = NetworkId(7);

fn ours() -> LinkOwner {
    LinkOwner { pool_id: "p1".to_owned(), host: HostId(2) }
}

fn wanted(link: NetworkLink) -> DesiredNetworks {
    wanted_in(link, "10.7.0.0/24")
}

fn wanted_in(link: NetworkLink, subnet: &str) -> DesiredNetworks {
    let subnet: Ipv4Subnet = subnet.parse().unwrap();
    let gateway = subnet.hosts().next();
    let addressing = Some(NetworkAddressing { gateway, ..NetworkAddressing::of(subnet) });
    let mut state = PoolState::default();
    let lan = Network {
        id: LAN,
        name: "lan".to_owned(),
        link,
        addressing,
        notified_ms: 0,
        ipv6: Ipv6Mode::default(),
        neighbours: Vec::new(),
        created_ms: 0,
    };
    state.networks.insert(LAN, lan);
    DesiredNetworks::of(&state, &[])
}

fn link(index: u32, name: &str) -> Link {
    Link { index, name: name.to_owned(), is_up: true, has_ipv6: true, ..Link::default() }
}

fn bridge(index: u32, name: &str) -> Link {
    Link { is_bridge: true, ..link(index, name) }
}

/// Applies one step of a network plan to a simulated list of network interfaces, as the kernel would.
fn carry_out(links: &mut Vec<Link>, step: &Step) {
    let next = links.iter().map(|link| link.index).max().unwrap_or(0) + 1;
    let mut change = |index: u32, change: &dyn Fn(&mut Link)| {
        change(links.iter_mut().find(|link| link.index == index).expect("it is there"));
    };
    match step {
        Step::AddBridge { name, address, .. } => {
            let made = Link { is_up: false, mac: Some(*address), mtu: 1500, ..bridge(next, name) };
            links.push(made);
        }
        Step::AddVlan { name, vlan, .. } => {
            let made = Link { is_up: false, vlan: Some(*vlan), ..link(next, name) };
            links.push(made);
        }
        Step::Mark { link, alias } => change(*link, &|link| link.alias.clone_from(alias)),
        Step::Isolate { name, .. } | Step::DisableIpv6 { name } => {
            let link = links.iter_mut().find(|link| link.name == *name).expect("it is there");
            link.has_ipv6 = false;
            link.filters_ipv4 |= matches!(step, Step::Isolate { .. });
        }
        Step::SetUpTap { link, address, mtu, .. } => {
            change(*link, &|link| (link.mac, link.mtu) = (Some(*address), *mtu));
        }
        Step::Enslave { link, bridge, .. } => {
            // Like the kernel, give the bridge the lowest MAC address and smallest MTU of its ports.
            let port = links.iter().find(|port| port.index == *link).expect("it is there").clone();
            let mut change = |index: u32, change: &dyn Fn(&mut Link)| {
                change(links.iter_mut().find(|link| link.index == index).expect("it is there"));
            };
            change(*link, &|link| link.master = Some(*bridge));
            change(*bridge, &|bridge| {
                (bridge.mac, bridge.mtu) = (bridge.mac.min(port.mac), bridge.mtu.min(port.mtu));
            });
        }
        Step::Up { link } => change(*link, &|link| link.is_up = true),
        Step::AddAddress { link, address, prefix_len, .. } => {
            change(*link, &|link| link.addresses.push((*address, *prefix_len)));
        }
        Step::RemoveAddress { link, address, prefix_len } => {
            change(*link, &|link| link.addresses.retain(|it| it != &(*address, *prefix_len)));
        }
        Step::Remove { link } => links.retain(|other| other.index != *link),
    }
}

fn converge(wanted: &DesiredNetworks, links: &mut Vec<Link>) -> BTreeMap<NetworkId, Problem> {
    for _ in 0..6 {
        let planned = plan(&ours(), wanted, links);
        if planned.steps.is_empty() {
            return planned.problems;
        }
        planned.steps.iter().for_each(|step| carry_out(links, step));
    }
    panic!("never at rest: {links:?}");
}

fn named<'a>(links: &'a [Link], name: &str) -> &'a Link {
    links.iter().find(|link| link.name == name).unwrap_or_else(|| panic!("no {name} in {links:?}"))
}

#[test]
fn a_network_that_is_changed_has_nothing_of_before() {
    let vlan = |uplink: &str, vlan| wanted(NetworkLink::Vlan { uplink: uplink.to_owned(), vlan });
    let mut links = vec![link(2, "eth1"), link(3, "eth2")];
    for (uplink, index, tag) in [("eth1", 2, 5), ("eth1", 2, 6), ("eth2", 3, 6)] {
        assert!(converge(&vlan(uplink, tag), &mut links).is_empty());
        let port = named(&links, "pvlan7");
        assert_eq!((port.vlan, port.is_up), (Some(Vlan { uplink: index, tag }), true));
        assert_eq!(port.master, Some(named(&links, "pnet7").index));
    }
    let mut links = Vec::new();
    for subnet in ["10.7.0.0/24", "10.8.0.0/24", "10.8.0.0/23"] {
        assert!(converge(&wanted_in(NetworkLink::Nat, subnet), &mut links).is_empty());
        let subnet: Ipv4Subnet = subnet.parse().unwrap();
        let gateway = subnet.hosts().next().unwrap();
        assert_eq!(named(&links, "pnet7").addresses, [(gateway, subnet.prefix_len())]);
    }
    // Reconciliation keeps an address that an operator has added to the bridge.
    let other = (Ipv4Addr::new(10, 99, 0, 1), 24);
    links[0].addresses.push(other);
    assert!(converge(&wanted_in(NetworkLink::Nat, "10.8.0.0/23"), &mut links).is_empty());
    assert!(links[0].addresses.contains(&other));
}

#[test]
fn a_vlan_gets_its_bridge_and_goes_with_its_network() {
    let vlan = wanted(NetworkLink::Vlan { uplink: "eth1".to_owned(), vlan: 5 });
    let mut links = vec![link(1, "lo"), link(2, "eth1")];
    assert!(converge(&vlan, &mut links).is_empty());
    let (net, port) = (named(&links, "pnet7"), named(&links, "pvlan7"));
    assert!(net.is_bridge && net.is_up && port.is_up && port.master == Some(net.index));
    assert!([net, port].iter().all(|link| !link.has_ipv6 && link.filters_ipv4));
    assert!(named(&links, "eth1").has_ipv6, "the uplink is the host's");
    assert_eq!((net.alias.as_str(), port.alias.as_str()), ("pool p1 host-2", "pool p1 host-2"));
    assert!(converge(&DesiredNetworks::default(), &mut links).is_empty());
    assert_eq!(links.len(), 2, "the operator's links stay");
}

#[test]
fn nat_has_the_gateway_on_its_bridge_and_what_is_taken_away_comes_back() {
    let nat = wanted(NetworkLink::Nat);
    let mut links = vec![link(1, "lo")];
    assert!(converge(&nat, &mut links).is_empty());
    assert_eq!(named(&links, "pnet7").addresses, [(Ipv4Addr::new(10, 7, 0, 1), 24)]);
    assert_eq!(nat.nat.networks[&LAN].bridge, "pnet7");
    links[1].addresses.clear();
    links[1].is_up = false;
    assert!(converge(&nat, &mut links).is_empty());
    assert!(links[1].is_up && links[1].addresses.len() == 1);
    assert!(converge(&wanted(NetworkLink::Private), &mut links).is_empty());
    assert!(links[1].addresses.is_empty());
}

#[test]
fn what_an_operator_must_do_is_a_problem_and_touches_nothing() {
    let on_bridge = wanted(NetworkLink::Bridge { bridge: "br0".to_owned() });
    let mut links = vec![link(1, "lo")];
    assert_eq!(converge(&on_bridge, &mut links)[&LAN], Problem::NoBridge("br0".to_owned()));
    links.push(link(2, "br0"));
    assert_eq!(converge(&on_bridge, &mut links)[&LAN], Problem::NotABridge("br0".to_owned()));
    let vlan = wanted(NetworkLink::Vlan { uplink: "eth1".to_owned(), vlan: 5 });
    assert_eq!(converge(&vlan, &mut links)[&LAN], Problem::NoUplink("eth1".to_owned()));
    let foreign = Link { alias: "somebody's".to_owned(), ..bridge(9, "pnet7") };
    let mut links = vec![foreign];
    assert_eq!(converge(&vlan, &mut links)[&LAN], Problem::Foreign("pnet7".to_owned()));
    assert!(converge(&DesiredNetworks::default(), &mut links).is_empty());
    assert_eq!(links.len(), 1, "what is not ours is not removed");
}

#[test]
fn taps_are_put_on_their_bridge_and_another_pools_links_are_left() {
    let mut on_bridge = wanted(NetworkLink::Bridge { bridge: "br0".to_owned() });
    let nic = MacAddress([0x0a, 1, 2, 3, 4, 5]);
    let wish = Tap { network: LAN, address: tap_address(nic) };
    on_bridge.taps.insert("pv1-1-0".to_owned(), wish);
    on_bridge.taps.insert("pv2-1-0".to_owned(), wish);
    let other = Link { alias: "pool p2 host-2".to_owned(), ..bridge(5, "pnet9") };
    // The kernel gives a new tap a random MAC address and the default MTU.
    let random = Some(MacAddress([0x02, 0, 0, 0, 0, 1]));
    let tap = Link { is_up: false, mac: random, mtu: 1500, ..link(4, "pv1-1-0") };
    let uplink = Some(MacAddress([0x3c, 0, 0, 0, 0, 9]));
    let lan = Link { mac: uplink, mtu: 9000, ..bridge(3, "br0") };
    let mut links = vec![lan.clone(), tap, other];
    assert!(converge(&on_bridge, &mut links).is_empty());
    assert_eq!(named(&links, "br0"), &lan, "whoever speaks to the host notices nothing");
    assert_eq!(named(&links, "pv1-1-0").mac, Some(MacAddress([0xfe, 1, 2, 3, 4, 5])));
    assert!(named(&links, "pv1-1-0").is_up && !named(&links, "pv1-1-0").has_ipv6);
    assert_eq!(named(&links, "pv1-1-0").master, Some(3));
    named(&links, "pnet9");
}

#[test]
fn a_network_behind_nat_never_takes_what_the_host_needs() {
    let mut nat = wanted(NetworkLink::Nat);
    let lan = Link { addresses: vec![(Ipv4Addr::new(10, 7, 0, 5), 16)], ..link(2, "eth0") };
    let routed = Link {
        addresses: vec![(Ipv4Addr::new(10, 0, 0, 5), 8)],
        gateways: vec![Ipv4Addr::new(10, 7, 0, 254).into()],
        ..link(2, "eth0")
    };
    for uplink in [lan, routed] {
        let mut links = vec![uplink.clone()];
        assert!(matches!(converge(&nat, &mut links)[&LAN], Problem::SubnetInUse { .. }));
        assert_eq!(links, std::slice::from_ref(&uplink), "nothing is made");
        // If the host gets an address in a conflicting subnet later, e.g. by DHCP, the NAT bridge must lose its address
        // until the conflict is gone.
        let mut links = vec![link(2, "eth0")];
        assert!(converge(&nat, &mut links).is_empty());
        links[0] = uplink;
        assert!(matches!(converge(&nat, &mut links)[&LAN], Problem::SubnetInUse { .. }));
        assert!(named(&links, "pnet7").addresses.is_empty());
        links[0] = link(2, "eth0");
        assert!(converge(&nat, &mut links).is_empty());
        assert_eq!(named(&links, "pnet7").addresses.len(), 1);
    }
    nat.hosts.insert(Ipv4Addr::new(10, 7, 0, 9));
    assert!(converge(&nat, &mut vec![link(2, "eth0")])[&LAN].to_string().contains("a host of the pool"));
}

#[test]
fn a_vlan_never_takes_the_frames_of_the_host() {
    let vlan = |vlan| wanted(NetworkLink::Vlan { uplink: "eth0".to_owned(), vlan });
    let port = Link { master: Some(3), ..link(2, "eth0") };
    let bond = Link { master: Some(4), ..link(3, "bond0") };
    for carrier in [2, 3, 4] {
        let own = Link { vlan: Some(Vlan { uplink: carrier, tag: 20 }), ..link(50, "mgmt") };
        let mut links = vec![port.clone(), bond.clone(), bridge(4, "br0")];
        assert!(converge(&vlan(20), &mut links).is_empty());
        // Add the host's own interface for the same VLAN after the pool has created its port, as can also happen after
        // an upgrade.
        links.push(own);
        let problem = converge(&vlan(20), &mut links).remove(&LAN).unwrap();
        assert!(problem.to_string().contains("the frames of this host's interface mgmt"), "{problem}");
        assert!(links.iter().all(|link| link.name != "pvlan7"), "{links:?}");
        assert!(converge(&vlan(21), &mut links).is_empty());
        named(&links, "pvlan7");
    }
}

#[test]
fn a_network_has_the_smallest_mtu_on_its_way_out() {
    let mtu = |link, links: &[Link]| crate::network::report::mtus(&wanted(link), links).get(&LAN).copied();
    let own = Link { mtu: 9000, ..bridge(3, "pnet7") };
    let port = |mtu| Link { mtu, master: Some(3), ..link(2, "eth0") };
    let vlan = || NetworkLink::Vlan { uplink: "eth1".to_owned(), vlan: 5 };
    assert_eq!(mtu(vlan(), std::slice::from_ref(&own)), None);
    assert_eq!(mtu(vlan(), &[own.clone(), port(9000), Link { is_tap: true, ..port(1500) }]), Some(9000));
    assert_eq!(mtu(vlan(), &[own.clone(), port(1500)]), Some(1500));
    let uplink = |mtu| Link { mtu, gateways: vec![[192, 0, 2, 1].into()], ..link(2, "eth0") };
    assert_eq!(mtu(NetworkLink::Nat, &[own.clone(), uplink(1450)]), Some(1450));
    assert_eq!(mtu(NetworkLink::Nat, &[own, uplink(9000)]), Some(1500));
}
