//! Tests of networks and NICs: addresses are unique, and nothing that is in use can be deleted.

use crate::{
    Command, Outcome,
    command::{CreateNetwork, NetworkCommand, NewRange, SetNetwork, VmCommand},
    features::OLDEST,
    fixture::Pool,
    state::{
        HaPolicy, HostAddress, HostNetwork, HostRoute, Ipv6Mode, Neighbour, NetworkAddressing, NetworkFault,
        NetworkLink, NicSpec, Unready,
    },
};
use std::{collections::BTreeSet, net::Ipv4Addr};
use types::{HostId, MacAddress, NetworkId, VmId};

fn addressing(subnet: &str) -> NetworkAddressing {
    NetworkAddressing::of(subnet.parse().unwrap())
}

fn create(name: &str, link: NetworkLink, addressing: Option<NetworkAddressing>) -> Command {
    let ipv6 = Ipv6Mode::default();
    NetworkCommand::CreateNetwork(CreateNetwork { name: name.to_owned(), link, addressing, ipv6 }).into()
}

fn bridge(name: &str) -> NetworkLink {
    NetworkLink::Bridge { bridge: name.to_owned() }
}

fn network(pool: &mut Pool, command: Command) -> NetworkId {
    match pool.accept(command) {
        Outcome::Network(network) => network,
        other => panic!("{other:?}"),
    }
}

fn vm_on(pool: &Pool, name: &str, nets: &[NetworkId]) -> Command {
    pool.create_vm_with(name, |spec| spec.nics = nets.iter().copied().map(NicSpec::on).collect())
}

fn nics(pool: &Pool, vm: VmId) -> Vec<NicSpec> {
    pool.state.vms.get(&vm).unwrap().spec.nics.clone()
}

fn made(outcome: Outcome) -> VmId {
    match outcome {
        Outcome::Vm(vm) => vm,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_card_brings_its_hardware_address_along_unless_another_one_has_it() {
    let mut pool = Pool::new(1);
    let wild = network(&mut pool, create("wild", bridge("br1"), None));
    let own = Some(MacAddress([0, 0x50, 0x56, 0, 0, 1]));
    let with_own = |pool: &Pool, name: &str| {
        pool.create_vm_with(name, |spec| spec.nics = vec![NicSpec { mac: own, ..NicSpec::on(wild) }; 2])
    };
    let create = with_own(&pool, "first");
    let first = made(pool.accept(create));
    let create = with_own(&pool, "second");
    let second = made(pool.accept(create));
    let macs: Vec<_> = [first, second].iter().flat_map(|vm| nics(&pool, *vm)).map(|nic| nic.mac).collect();
    assert_eq!(macs[0], own);
    assert_eq!(macs.iter().collect::<BTreeSet<_>>().len(), 4, "{macs:?}");
}

#[test]
fn every_card_has_addresses_of_its_own_until_the_network_is_full() {
    let mut pool = Pool::new(1);
    // Use a subnet with six host addresses. The first and the gateway are never allocated, which leaves four for
    // guests.
    let lan = NetworkAddressing { gateway: Some(Ipv4Addr::new(10, 7, 0, 3)), ..addressing("10.7.0.0/29") };
    let lan = network(&mut pool, create("lan", bridge("br0"), Some(lan)));
    let wild = network(&mut pool, create("wild", bridge("br1"), None));
    let (mut macs, mut ips) = (BTreeSet::new(), BTreeSet::new());
    for number in 0..4 {
        let create = vm_on(&pool, &format!("vm{number}"), &[lan, wild]);
        let vm = made(pool.accept(create));
        let cards = nics(&pool, vm);
        assert_eq!((cards[0].network, cards[1].network, cards[1].ip), (lan, wild, None));
        ips.insert(cards[0].ip.unwrap());
        for card in cards {
            assert_eq!(card.mac.unwrap().0[0] & 3, 2, "locally administered, for one receiver");
            macs.insert(card.mac);
        }
    }
    let expected: BTreeSet<_> = [2, 4, 5, 6].map(|last| Ipv4Addr::new(10, 7, 0, last)).into();
    assert_eq!((macs.len(), ips), (8, expected));
    let create = vm_on(&pool, "late", &[lan]);
    assert_eq!(pool.reject(create), "NO_FREE_ADDRESS");
}

#[test]
fn a_deleted_vm_gives_its_address_back_and_frees_its_network() {
    let mut pool = Pool::new(1);
    let lan = network(&mut pool, create("lan", NetworkLink::Nat, Some(addressing("10.7.0.0/30"))));
    assert_eq!(
        pool.state.network(lan).unwrap().addressing.as_ref().unwrap().gateway,
        Some(Ipv4Addr::new(10, 7, 0, 1))
    );
    let create = vm_on(&pool, "one", &[lan]);
    let vm = made(pool.accept(create));
    assert_eq!(
        pool.reject(Command::Network(NetworkCommand::DeleteNetwork { network: lan })),
        "NETWORK_IN_USE"
    );
    pool.accept(Command::Vm(VmCommand::DeleteVm { vm }));
    let create = vm_on(&pool, "two", &[lan]);
    let again = made(pool.accept(create));
    assert_eq!(nics(&pool, again)[0].ip, Some(Ipv4Addr::new(10, 7, 0, 2)));
    pool.accept(Command::Vm(VmCommand::DeleteVm { vm: again }));
    pool.accept(Command::Network(NetworkCommand::DeleteNetwork { network: lan }));
    let create = vm_on(&pool, "three", &[lan]);
    assert_eq!(pool.reject(create), "NETWORK_NOT_FOUND");
}

#[test]
fn what_makes_no_sense_is_refused_with_its_reason() {
    let mut pool = Pool::new(1);
    network(&mut pool, create("lan", bridge("br0"), None));
    let vlan = |uplink: &str, vlan| NetworkLink::Vlan { uplink: uplink.to_owned(), vlan };
    let outside =
        NetworkAddressing { gateway: Some(Ipv4Addr::new(10, 8, 0, 1)), ..addressing("10.7.0.0/24") };
    let crowded = NetworkAddressing { dns: vec![Ipv4Addr::LOCALHOST; 5], ..addressing("10.7.0.0/24") };
    for (command, expected) in [
        (create("lan", bridge("br9"), None), "NAME_TAKEN"),
        (create("net-7", bridge("br9"), None), "BAD_NAME"),
        (create("two", bridge("br0"), None), "LINK_TAKEN"),
        (create("two", bridge("a/b"), None), "BAD_INTERFACE"),
        (create("two", bridge("sixteen-letters-"), None), "BAD_INTERFACE"),
        (create("two", vlan("eth1", 0), None), "BAD_VLAN"),
        (create("two", vlan("eth1", 4095), None), "BAD_VLAN"),
        (create("two", vlan("", 7), None), "BAD_INTERFACE"),
        (create("two", NetworkLink::Nat, None), "NAT_WITHOUT_SUBNET"),
        (create("two", vlan("eth1", 7), Some(outside)), "GATEWAY_OUTSIDE"),
        (create("two", NetworkLink::Nat, Some(crowded)), "TOO_MANY_DNS"),
    ] {
        assert_eq!(pool.reject(command), expected);
    }
    let lan = pool.state.resolve_network("lan").unwrap().id;
    let create = vm_on(&pool, "many", &[lan; 9]);
    assert_eq!(pool.reject(create), "TOO_MANY_CARDS");
}

#[test]
fn networks_behind_nat_have_subnets_of_their_own() {
    let nat = |name: &str, subnet: &str| create(name, NetworkLink::Nat, Some(addressing(subnet)));
    let mut pool = Pool::new(2);
    pool.accept(nat("lab", "10.7.0.0/24"));
    for subnet in ["10.7.0.0/24", "10.7.0.128/25", "10.0.0.0/8"] {
        let refusal = pool.apply(nat("two", subnet)).unwrap_err();
        assert_eq!(refusal.reason_code(), "SUBNET_TAKEN", "{subnet}");
        assert!(refusal.to_string().contains("network lab"), "{refusal}");
    }
    pool.accept(nat("two", "10.7.1.0/24"));
    // A bridged network can't overlap a NAT subnet either, because hosts route that subnet to their own guests.
    assert_eq!(pool.reject(create("wire", bridge("br0"), Some(addressing("10.7.0.0/23")))), "SUBNET_TAKEN");
    // Two bridged networks may have the same subnet.
    pool.accept(create("one-wire", bridge("br0"), Some(addressing("10.9.0.0/24"))));
    pool.accept(create("another", bridge("br1"), Some(addressing("10.9.0.0/24"))));
}

#[test]
fn a_network_behind_nat_leaves_the_hosts_their_own_addresses() {
    let mut pool = Pool::new(2);
    let address = pool.state.host(pool.hosts()[1]).unwrap().address.clone();
    let address: std::net::SocketAddrV4 = address.parse().unwrap();
    let subnet = format!("{}/24", address.ip());
    let refusal = pool.apply(create("lab", NetworkLink::Nat, Some(addressing(&subnet)))).unwrap_err();
    assert_eq!(refusal.reason_code(), "SUBNET_OF_HOST", "{refusal}");
}

/// Applies a host's report of its addresses and of the pool networks that are not ready on it.
fn report(pool: &mut Pool, host: HostId, network: HostNetwork) {
    pool.accept(NetworkCommand::HostNetwork { host, network }.into());
}

fn host_network() -> HostNetwork {
    HostNetwork {
        addresses: vec![HostAddress {
            link: "br0".into(),
            ip: [192, 168, 1, 2].into(),
            prefix_len: 24,
            mtu: 1500,
        }],
        routes: vec![HostRoute { link: "wg0".into(), to: [172, 16, 0, 0].into(), prefix_len: 12 }],
        gateways: vec![[192, 168, 1, 1].into()],
        dns: vec![[10, 53, 0, 1].into(), [192, 168, 1, 3].into()],
        ..HostNetwork::default()
    }
}

#[test]
fn a_network_behind_nat_takes_nothing_that_a_host_has_or_needs() {
    let mut pool = Pool::new(2);
    let host = pool.hosts()[1];
    report(&mut pool, host, host_network());
    for (subnet, taken) in [
        ("192.168.1.128/25", "192.168.1.2/24 of br0"),
        ("192.168.0.0/16", "192.168.1.2/24 of br0"),
        ("172.20.0.0/24", "the route 172.16.0.0/12 by wg0"),
        ("10.53.0.0/24", "the name server 10.53.0.1"),
    ] {
        let refusal = pool.apply(create("lab", NetworkLink::Nat, Some(addressing(subnet)))).unwrap_err();
        assert_eq!(refusal.reason_code(), "SUBNET_OF_HOST");
        assert_eq!(refusal.to_string(), format!("{subnet} overlaps with {taken} on host h2"));
    }
    pool.accept(create("lab", NetworkLink::Nat, Some(addressing("10.7.0.0/24"))));
}

#[test]
fn on_the_hosts_own_lan_vms_get_what_no_host_has_or_needs() {
    let mut pool = Pool::new(1);
    let host = pool.hosts()[0];
    report(&mut pool, host, host_network());
    let lan = NetworkAddressing {
        dns: vec![Ipv4Addr::new(192, 168, 1, 4)],
        excluded: vec!["192.168.1.5-192.168.1.9".parse().unwrap()],
        ..addressing("192.168.1.0/24")
    };
    let lan = network(&mut pool, create("lan", bridge("br0"), Some(lan)));
    let create = vm_on(&pool, "web", &[lan, lan]);
    let web = made(pool.accept(create));
    let ips =
        |pool: &Pool, vm| nics(pool, vm).iter().map(|nic| nic.ip.unwrap().octets()[3]).collect::<Vec<_>>();
    assert_eq!(ips(&pool, web), [10, 11]);
    // After an address range is set, new NICs get addresses from it, while existing NICs keep theirs.
    let range = Some(NewRange::Of("192.168.1.200-192.168.1.201".parse().unwrap()));
    pool.accept(NetworkCommand::SetNetwork(SetNetwork { range, ..SetNetwork::of(lan) }).into());
    assert_eq!(ips(&pool, web), [10, 11]);
    let create = vm_on(&pool, "db", &[lan, lan]);
    let db = made(pool.accept(create));
    assert_eq!(ips(&pool, db), [200, 201]);
    let create = vm_on(&pool, "late", &[lan]);
    assert_eq!(pool.reject(create), "NO_FREE_ADDRESS");
    let range = Some(NewRange::Of("192.168.2.1".parse().unwrap()));
    let outside = NetworkCommand::SetNetwork(SetNetwork { range, ..SetNetwork::of(lan) });
    assert_eq!(pool.reject(outside.into()), "RANGE_OUTSIDE");
}

#[test]
fn a_vm_that_boots_where_somebody_has_its_address_gets_another() {
    let mut pool = Pool::new(1);
    let lan = network(&mut pool, create("lan", bridge("br0"), Some(addressing("10.7.0.0/29"))));
    let create = vm_on(&pool, "web", &[lan]);
    let web = made(pool.accept(create));
    let mac = MacAddress([0x52, 0x54, 0, 0, 0, 1]);
    let found = |last: &[u8]| last.iter().map(|it| Neighbour { ip: [10, 7, 0, *it].into(), mac }).collect();
    let in_use = |pool: &Pool, last: &[u8]| {
        let (epoch, network) = (pool.epoch(web), lan);
        Command::from(NetworkCommand::AddressInUse { vm: web, epoch, network, found: found(last) })
    };
    let early = in_use(&pool, &[2]);
    assert_eq!(pool.reject(early), "VM_IS_STOPPED");
    pool.start(web, None);
    let ip = |pool: &Pool| nics(pool, web)[0].ip.map(|ip| ip.octets()[3]);
    assert_eq!((ip(&pool), pool.state.next_addresses(lan, 9).len()), (Some(2), 4));
    let report = in_use(&pool, &[2, 3]);
    pool.accept(report);
    assert_eq!(ip(&pool), Some(4));
    let told = pool.state.events.of_revision(pool.state.revision).last().unwrap().message.clone();
    assert_eq!(told, "10.7.0.2 belongs to 52:54:00:00:00:01, outside the pool; vm web gets 10.7.0.4");
    // New NICs get never-used addresses first, then addresses that machines outside the pool were seen using earlier.
    let create = vm_on(&pool, "db", &[lan; 3]);
    let db = made(pool.accept(create));
    assert_eq!(nics(&pool, db).iter().map(|nic| nic.ip.unwrap().octets()[3]).collect::<Vec<_>>(), [5, 6, 2]);
    let last = in_use(&pool, &[4]);
    pool.accept(last);
    assert_eq!(ip(&pool), Some(4), "better than no VM");
}

#[test]
fn vms_come_only_where_none_of_their_networks_is_missing() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let lan = network(&mut pool, create("lan", bridge("br0"), None));
    let unready = |fault| {
        let reason = "there is no bridge br0".to_owned();
        HostNetwork { unready: [(lan, Unready { fault, reason })].into(), ..HostNetwork::default() }
    };
    report(&mut pool, hosts[0], unready(NetworkFault::Missing));
    report(&mut pool, hosts[1], unready(NetworkFault::Degraded));
    let create = vm_on(&pool, "web", &[lan]);
    let web = made(pool.accept(create));
    let refusal = pool.apply(VmCommand::start(web, Some(hosts[0])).into()).unwrap_err();
    assert_eq!(refusal.to_string(), "network lan is missing at host h1: there is no bridge br0");
    pool.start(web, None);
    assert_eq!(pool.host_of(web), Some(hosts[2]), "where it is as it should be");
    pool.runs(web);
    let to = |pool: &Pool, host| pool.state.migration_blockers(web, Some(host)).len();
    assert_eq!((to(&pool, hosts[0]), to(&pool, hosts[1])), (1, 0));
    assert_eq!(pool.state.migration_target(web), Ok(hosts[1]), "better than none");
    // The VM's network goes missing on its last possible failover host: the VM keeps running, but can't fail over.
    report(&mut pool, hosts[1], unready(NetworkFault::Missing));
    assert_eq!(pool.host_of(web), Some(hosts[2]));
    let worst = crate::capacity::worst_case(&pool.state, &[], 1);
    assert_eq!((worst.hosts, worst.unplaced), (vec![hosts[2]], vec![web]));
    let told = crate::explain::explain(&pool.state, pool.vm(web));
    let h1 = told.hosts.iter().find(|verdict| verdict.host == hosts[0]).unwrap();
    assert_eq!(h1.reasons, ["network lan is missing at host h1: there is no bridge br0"]);
    report(&mut pool, hosts[1], HostNetwork::default());
    assert!(crate::capacity::worst_case(&pool.state, &[], 1).unplaced.is_empty());
    let told = pool.state.events.iter().next_back().unwrap().message.clone();
    assert_eq!(told, "ready at host h2 again");
    let problem = |pool: &Pool| crate::explain::problem(&pool.state, pool.vm(web), pool.now_ms);
    assert_eq!(problem(&pool), None);
    report(&mut pool, hosts[2], unready(NetworkFault::Missing));
    let told = problem(&pool).expect("nobody reaches it");
    assert_eq!(told, "its network lan is missing at host h3: there is no bridge br0");
    assert!(crate::explain::explain(&pool.state, pool.vm(web)).reasons.contains(&told));
}

#[test]
fn a_vm_that_boots_where_its_network_has_gone_goes_elsewhere() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let lan = network(&mut pool, create("lan", bridge("br0"), None));
    let create = pool.create_vm_with("web", |spec| {
        spec.nics = vec![NicSpec::on(lan)];
        spec.ha = HaPolicy::Restart;
    });
    let web = made(pool.accept(create));
    pool.start(web, Some(hosts[0]));
    assert_eq!(pool.state.relocate_stranded(pool.vm(web)), None);
    let unready = Unready { fault: NetworkFault::Missing, reason: "there is no bridge br0".into() };
    report(&mut pool, hosts[0], HostNetwork { unready: [(lan, unready)].into(), ..HostNetwork::default() });
    let away = pool.state.relocate_stranded(pool.vm(web)).expect("the other host has it");
    let entry = crate::Entry { principal: hosts[0].to_string(), ..pool.entry(away) };
    pool.apply_entry(&entry).unwrap();
    assert_eq!(pool.host_of(web), Some(hosts[1]));
}

#[test]
fn hardware_addresses_differ_between_pools_and_stay_the_same_for_the_same() {
    let mac = |pool_id: &str| {
        let mut pool = Pool::new(1);
        pool.state.settings.pool_id = pool_id.to_owned();
        let lan = network(&mut pool, create("lan", bridge("br0"), None));
        let create = vm_on(&pool, "web", &[lan]);
        let vm = made(pool.accept(create));
        nics(&pool, vm)[0].mac.unwrap()
    };
    let [one, again, other] = ["a", "a", "b"].map(mac);
    assert_eq!(one, again);
    let differing = one.0.iter().zip(other.0).filter(|(one, other)| **one != *other).count();
    assert!(one.0[0] == 0x0a && differing >= 3, "{one} {other}");
}

#[test]
fn a_nat_network_is_isolated_from_level_6_on_and_an_older_one_on_request() {
    let nat = |name, subnet| create(name, NetworkLink::Nat, Some(addressing(subnet)));
    let set =
        |network, open| NetworkCommand::SetNetwork(SetNetwork { open, ..SetNetwork::of(network) }).into();
    let open = |pool: &Pool, id| pool.state.network(id).unwrap().addressing.clone().unwrap().open;
    let ranges = |count| Some(vec!["192.0.2.1".parse().unwrap(); count]);
    let opened = || Some(NetworkAddressing { open: ranges(1), ..addressing("10.9.0.0/24") });
    let mut pool = Pool::at_level(1, 5);
    let old = network(&mut pool, nat("old", "10.7.0.0/24"));
    let mtus = HostNetwork { mtus: [(old, 1450)].into(), ..HostNetwork::default() };
    let mtu_report = NetworkCommand::HostNetwork { host: pool.hosts()[0], network: mtus };
    pool.state.settings.feature_level = OLDEST;
    pool.accept(mtu_report.into());
    assert_eq!(pool.state.network_mtu(old), Some(1450));
    let new = network(&mut pool, nat("new", "10.8.0.0/24"));
    pool.accept(set(old, None));
    assert_eq!((open(&pool, old), open(&pool, new)), (None, ranges(0)));
    pool.accept(set(old, ranges(1)));
    pool.accept(set(old, None));
    assert_eq!(open(&pool, old), ranges(1));
    assert_eq!(pool.reject(set(old, ranges(33))), "TOO_MANY_OPEN");
    assert_eq!(pool.reject(create("lan", bridge("br0"), opened())), "OPEN_WITHOUT_NAT");
    let lan = network(&mut pool, create("lan", bridge("br0"), None));
    assert_eq!(pool.reject(set(lan, ranges(0))), "OPEN_WITHOUT_NAT");
}
