//! Tests of changes to existing volumes, networks and groups, including while they are in use.

use super::volume;
use crate::{
    Command, Outcome, Rejection,
    command::{
        CreateNetwork, GroupCommand, HostCommand, IsrChange, NetworkCommand, NewGateway, NewSubnet,
        RemoveMode, SetGroup, SetNetwork, SetVolume, VmCommand, VolumeCommand,
    },
    fixture::{GIB, Pool, hosts_of, incarnation},
    spec::NicSpec,
    state::{GroupRule, GroupStrength, HaPolicy, Ipv6Mode, NetworkAddressing, NetworkLink, StoreSpace},
};
use std::{collections::BTreeMap, net::Ipv4Addr};
use types::{ByteCount, GroupId, HostId, NetworkId, VmId, VolumeId};

fn as_it_is(volume: VolumeId) -> SetVolume {
    SetVolume { volume, name: None, replicas: None, operations_per_s: None, bytes_per_s: None }
}

fn replicas(volume: VolumeId, replicas: u32) -> Command {
    VolumeCommand::SetVolume(SetVolume { replicas: Some(replicas), ..as_it_is(volume) }).into()
}

fn renamed(volume: VolumeId, name: &str) -> Command {
    VolumeCommand::SetVolume(SetVolume { name: Some(name.to_owned()), ..as_it_is(volume) }).into()
}

/// Creates a VM that runs on the first host with one disk of `count` replicas, and returns the disk.
fn disk_in_use(pool: &mut Pool, count: u32) -> VolumeId {
    let create =
        VolumeCommand::CreateVolume { name: "data".into(), size: ByteCount(1 << 30), replicas: Some(count) };
    let Outcome::Volume(disk) = pool.accept(create.into()) else { panic!("a creation answers with it") };
    let create = pool.create_vm("web", vec![disk], HaPolicy::Restart);
    let Outcome::Vm(vm) = pool.accept(create) else { panic!("a creation answers with its VM") };
    let first = pool.hosts()[0];
    pool.start(vm, Some(first));
    pool.runs(vm);
    disk
}

/// Completes the resync of the next out-of-sync replica. Returns `false` if all replicas are in sync.
fn resynced(pool: &mut Pool, id: VolumeId) -> bool {
    let data = volume(pool, id).clone();
    let Some(host) = data.replicas.iter().find(|host| data.isr_member(**host).is_none()) else {
        return false;
    };
    let (epoch, isr_version, incarnation) = (data.epoch, data.isr_version, incarnation(HostId(host.0), 0));
    let change = IsrChange { volume: id, epoch, isr_version, store: *host, incarnation };
    pool.accept(VolumeCommand::AddToIsr(change).into());
    true
}

fn settle(pool: &mut Pool, id: VolumeId) {
    while !pool.plan().is_empty() || resynced(pool, id) {}
}

fn store(pool: &mut Pool, host: HostId, percent: u64) {
    let store = StoreSpace { used: ByteCount(percent * GIB), capacity: ByteCount(100 * GIB) };
    pool.accept(HostCommand::SetHostStore { host, store }.into());
}

#[test]
fn more_replicas_come_one_after_the_other_while_a_vm_writes() {
    let mut pool = Pool::new(4);
    let id = disk_in_use(&mut pool, 1);
    pool.accept(replicas(id, 3));
    let mut sizes = Vec::new();
    for _ in 0..2 {
        pool.plan();
        assert!(pool.plan().is_empty(), "the next one waits until this one has everything");
        sizes.push((volume(&pool, id).replicas.len(), volume(&pool, id).min_isr()));
        assert!(resynced(&mut pool, id));
    }
    // Each pair is (replicas, required in-sync replicas). The requirement rises to two only with the third replica,
    // when two are already in sync.
    assert_eq!(sizes, [(2, 1), (3, 2)]);
    settle(&mut pool, id);
    assert_eq!(volume(&pool, id).isr.len(), 3);
}

#[test]
fn replicas_that_are_missing_come_one_after_the_other_as_well() {
    let regrow = |pool: &mut Pool| {
        let id = disk_in_use(pool, 3);
        for host in pool.hosts()[1..].to_vec() {
            pool.accept(HostCommand::HostLost { host }.into());
            pool.accept(HostCommand::RemoveHost { host, mode: RemoveMode::ConfirmDead }.into());
        }
        assert_eq!(volume(pool, id).min_isr(), 1, "writes go on with the only one");
        for number in 4..6 {
            let host = pool.join(number);
            pool.serve(host, 0);
        }
        while !pool.plan().is_empty() {}
        let data = volume(pool, id);
        (data.replicas.len(), data.isr.len(), data.min_isr())
    };
    assert_eq!(regrow(&mut Pool::new(3)), (2, 1, 1));
}

#[test]
fn a_host_that_is_given_up_is_only_replaced_where_a_replica_is_missing() {
    let mut pool = Pool::new(4);
    let id = disk_in_use(&mut pool, 3);
    pool.accept(replicas(id, 2));
    let host = pool.hosts()[2];
    pool.accept(HostCommand::HostLost { host }.into());
    pool.accept(HostCommand::RemoveHost { host, mode: RemoveMode::ConfirmDead }.into());
    assert_eq!(hosts_of(&volume(&pool, id).replicas), pool.hosts()[..2]);
}

#[test]
fn a_replica_too_many_goes_from_the_crowded_zone_and_then_from_the_fullest_disk() {
    let mut pool = Pool::new(4);
    let hosts = pool.hosts();
    for (host, name) in hosts.iter().zip(["a", "b", "b", "c"]) {
        let labels = BTreeMap::from([("zone".to_owned(), Some(name.to_owned()))]);
        pool.accept(HostCommand::SetHostLabels { host: *host, labels }.into());
    }
    let id = disk_in_use(&mut pool, 4);
    store(&mut pool, hosts[0], 40);
    store(&mut pool, hosts[1], 30);
    store(&mut pool, hosts[3], 80);
    pool.accept(replicas(id, 3));
    settle(&mut pool, id);
    assert_eq!(hosts_of(&volume(&pool, id).replicas), [hosts[0], hosts[2], hosts[3]], "two were in zone b");
    pool.accept(replicas(id, 2));
    settle(&mut pool, id);
    assert_eq!(hosts_of(&volume(&pool, id).replicas), [hosts[0], hosts[2]], "80 percent full");
    store(&mut pool, hosts[2], 45);
    pool.accept(replicas(id, 1));
    settle(&mut pool, id);
    assert_eq!(
        hosts_of(&volume(&pool, id).replicas),
        [hosts[0]],
        "about as full, and the VM reads this one without the network"
    );
}

#[test]
fn no_replica_goes_before_enough_others_have_everything() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let id = disk_in_use(&mut pool, 3);
    for host in &hosts[1..] {
        let data = volume(&pool, id);
        let (epoch, isr_version, incarnation) = (data.epoch, data.isr_version, incarnation(*host, 0));
        let change = IsrChange { volume: id, epoch, isr_version, store: (*host).into(), incarnation };
        pool.accept(VolumeCommand::RemoveFromIsr(change).into());
    }
    pool.accept(replicas(id, 2));
    assert!(pool.plan().is_empty(), "one has everything, and two are wanted");
    for host in &hosts {
        assert_eq!(
            pool.reject(VolumeCommand::DropReplica { volume: id, store: (*host).into() }.into()),
            "REPLICA_NEEDED"
        );
    }
    let back = pool.reject(replicas(id, 3));
    assert_eq!(back, "REPLICA_NOT_IN_SYNC", "writes go on with one, and would wait again");
    // Lowering the replica count to one must drop the two out-of-sync replicas and keep the in-sync one.
    pool.accept(replicas(id, 1));
    settle(&mut pool, id);
    assert_eq!(hosts_of(&volume(&pool, id).replicas), hosts[..1]);
}

#[test]
fn a_number_of_replicas_that_can_not_be_is_refused() {
    let mut pool = Pool::new(3);
    let id = disk_in_use(&mut pool, 1);
    assert_eq!(pool.reject(replicas(id, 0)), "OUT_OF_RANGE");
    assert_eq!(pool.reject(replicas(id, 6)), "OUT_OF_RANGE");
    let refusal = pool.apply(replicas(id, 4)).unwrap_err();
    assert_eq!(refusal, Rejection::NotEnoughHosts { wanted: 4, up: 3 });
    let full = pool.hosts()[2];
    store(&mut pool, full, 90);
    assert_eq!(pool.reject(replicas(id, 3)), "NO_HOST_HAS_SPACE");
    assert_eq!(pool.reject(replicas(VolumeId(9_999), 2)), "VOLUME_NOT_FOUND");
    pool.accept(replicas(id, 2));
}

#[test]
fn a_volume_is_changed_as_a_whole_or_not_at_all() {
    let mut pool = Pool::new(3);
    let id = disk_in_use(&mut pool, 1);
    pool.volume("taken");
    let set = SetVolume {
        name: Some("logs".into()),
        replicas: Some(2),
        operations_per_s: Some(500),
        ..as_it_is(id)
    };
    let refused = SetVolume { bytes_per_s: Some(1), ..set.clone() };
    assert_eq!(pool.reject(VolumeCommand::SetVolume(refused).into()), "OUT_OF_RANGE");
    assert_eq!(pool.reject(renamed(id, "taken")), "NAME_TAKEN");
    assert_eq!(pool.reject(renamed(id, "vol 7")), "BAD_NAME");
    pool.accept(VolumeCommand::SetVolume(set).into());
    let data = volume(&pool, id);
    assert_eq!((data.name.as_str(), data.replicas_wanted), ("logs", 2));
    assert_eq!((data.limits.operations_per_s, data.limits.bytes_per_s), (Some(500), None));
    // `SetVolume` must leave omitted settings unchanged, and remove a limit that is set to 0.
    pool.accept(VolumeCommand::SetVolume(SetVolume { operations_per_s: Some(0), ..as_it_is(id) }).into());
    assert_eq!((volume(&pool, id).name.as_str(), volume(&pool, id).limits.operations_per_s), ("logs", None));
    let newest = pool.state.audit.since(0).last().expect("a user did it");
    assert_eq!((newest.action.as_str(), newest.object.as_str()), ("volume.set", "volume logs"));
}

#[test]
fn tasks_that_run_follow_a_new_name_and_what_is_over_keeps_the_old_one() {
    let mut pool = Pool::new(3);
    let id = disk_in_use(&mut pool, 2);
    let task = |pool: &mut Pool, command: VolumeCommand| {
        let Outcome::Task(task) = pool.accept(command.into()) else { panic!("it is a long operation") };
        task
    };
    let take = VolumeCommand::TakeSnapshot { volume: id, name: "monday".into() };
    let scrub = VolumeCommand::ScrubVolume { volume: id, replica: None, bytes_per_s: None };
    let (snapshot, scrub) = (task(&mut pool, take), task(&mut pool, scrub));
    let object = |pool: &Pool, task| pool.state.task(task).expect("it is kept").object.clone();
    pool.accept(renamed(id, "logs"));
    assert_eq!((object(&pool, snapshot), object(&pool, scrub)), ("volume logs".into(), "volume logs".into()));
    pool.accept(crate::command::PoolCommand::CancelTask { task: scrub }.into());
    pool.accept(renamed(id, "archive"));
    assert_eq!(object(&pool, scrub), "volume logs");
    let newest = pool.state.events.iter().next_back().expect("it was just renamed");
    assert_eq!(
        (newest.object.as_str(), newest.message.as_str()),
        ("volume archive", "was called logs before")
    );
    pool.volume("data");
}

fn nothing(network: NetworkId) -> SetNetwork {
    SetNetwork::of(network)
}

fn bridge(name: &str) -> NetworkLink {
    NetworkLink::Bridge { bridge: name.to_owned() }
}

fn subnet(text: &str) -> Option<NewSubnet> {
    Some(NewSubnet::Of(text.parse().expect("a subnet")))
}

fn network(pool: &mut Pool, name: &str, link: NetworkLink, subnet: Option<&str>) -> NetworkId {
    let addressing = subnet.map(|subnet| NetworkAddressing::of(subnet.parse().expect("a subnet")));
    let create = CreateNetwork { name: name.to_owned(), link, addressing, ipv6: Ipv6Mode::default() };
    let Outcome::Network(id) = pool.accept(NetworkCommand::CreateNetwork(create).into()) else {
        panic!("a creation answers with it")
    };
    id
}

/// Creates a VM with one NIC on the network.
fn guest(pool: &mut Pool, name: &str, network: NetworkId) -> VmId {
    let create = pool.create_vm_with(name, |spec| spec.nics = vec![NicSpec::on(network)]);
    let Outcome::Vm(vm) = pool.accept(create) else { panic!("a creation answers with its VM") };
    vm
}

fn ip(pool: &Pool, vm: VmId) -> Option<Ipv4Addr> {
    pool.vm(vm).spec.nics[0].ip
}

#[test]
fn what_would_cut_a_running_vm_off_waits_until_it_has_stopped() {
    let mut pool = Pool::new(1);
    let lan = network(&mut pool, "lan", bridge("br0"), Some("10.7.1.0/24"));
    let vm = guest(&mut pool, "web", lan);
    pool.start(vm, None);
    let set = |set: SetNetwork| Command::from(NetworkCommand::SetNetwork(set));
    let vlan = NetworkLink::Vlan { uplink: "eth1".into(), vlan: 7 };
    let cut = [
        SetNetwork { link: Some(vlan.clone()), ..nothing(lan) },
        SetNetwork { subnet: subnet("10.8.0.0/24"), ..nothing(lan) },
        SetNetwork { subnet: Some(NewSubnet::Nothing), ..nothing(lan) },
        SetNetwork { gateway: ip(&pool, vm).map(NewGateway::At), ..nothing(lan) },
    ];
    for change in &cut {
        let refusal = pool.apply(set(change.clone())).unwrap_err();
        assert_eq!(refusal.reason_code(), "VM_RUNS_ON_NETWORK", "{change:?}");
        assert!(
            refusal.to_string().contains("vm web") && refusal.remedy().contains("vm stop web"),
            "{refusal}"
        );
    }
    // Harmless changes are accepted while the VM runs. It keeps its address in the enlarged subnet, and gets the new
    // gateway and DNS server at its next boot.
    let dns = vec![Ipv4Addr::new(9, 9, 9, 9)];
    let gateway = Some(NewGateway::At(Ipv4Addr::new(10, 7, 0, 1)));
    let name = Some("office".to_owned());
    let kept = ip(&pool, vm);
    pool.accept(set(SetNetwork {
        name,
        subnet: subnet("10.7.0.0/23"),
        gateway,
        dns: Some(dns),
        ..nothing(lan)
    }));
    assert_eq!(ip(&pool, vm), kept);
    let told = pool.state.resolve_network("office").expect("its new name").clone();
    assert_eq!((told.notified_ms, told.addressing.as_ref().map(|it| it.dns.len())), (pool.now_ms, Some(1)));

    pool.accept(VmCommand::stop(vm, crate::state::StopMode::Force).into());
    let (epoch, reason) = (pool.epoch(vm), crate::command::StopReason::Poweroff);
    pool.accept(VmCommand::VmStopped { vm, epoch, reason }.into());
    pool.accept(set(SetNetwork { link: Some(vlan.clone()), ..nothing(lan) }));
    assert_eq!(pool.state.network(lan).expect("it exists").link, vlan);
    let elsewhere = SetNetwork {
        subnet: subnet("10.8.0.0/29"),
        gateway: Some(NewGateway::At(Ipv4Addr::new(10, 8, 0, 2))),
        ..nothing(lan)
    };
    pool.accept(set(elsewhere));
    assert_eq!(ip(&pool, vm), Some(Ipv4Addr::new(10, 8, 0, 3)), "the first ones are not for guests");
    pool.accept(set(SetNetwork { subnet: Some(NewSubnet::Nothing), ..nothing(lan) }));
    assert_eq!(ip(&pool, vm), None);
    pool.accept(set(SetNetwork { subnet: subnet("10.8.0.0/29"), ..nothing(lan) }));
    assert_eq!(ip(&pool, vm), Some(Ipv4Addr::new(10, 8, 0, 2)));
}

#[test]
fn behind_nat_the_hosts_are_a_part_of_the_network() {
    let mut pool = Pool::new(1);
    let lab = network(&mut pool, "lab", NetworkLink::Nat, Some("10.7.0.0/24"));
    network(&mut pool, "other", NetworkLink::Nat, Some("10.9.0.0/24"));
    let vm = guest(&mut pool, "web", lab);
    let set = |set: SetNetwork| Command::from(NetworkCommand::SetNetwork(set));
    assert_eq!(
        pool.reject(set(SetNetwork { subnet: subnet("10.9.0.0/25"), ..nothing(lab) })),
        "SUBNET_TAKEN"
    );
    assert_eq!(
        pool.reject(set(SetNetwork { subnet: subnet("10.0.0.0/24"), ..nothing(lab) })),
        "SUBNET_OF_HOST"
    );
    assert_eq!(pool.reject(set(SetNetwork { link: Some(bridge("br0")), ..nothing(lab) })), "NAT_IS_FOR_GOOD");
    // On a NAT network the hosts are the gateway, so its address changes with the subnet.
    pool.accept(set(SetNetwork { subnet: subnet("10.8.0.0/24"), ..nothing(lab) }));
    let gateway = pool.state.network(lab).expect("it exists").addressing.as_ref().and_then(|it| it.gateway);
    assert_eq!(
        (gateway, ip(&pool, vm)),
        (Some(Ipv4Addr::new(10, 8, 0, 1)), Some(Ipv4Addr::new(10, 8, 0, 2)))
    );
    pool.start(vm, None);
    // Check that enlarging a NAT network's subnet is also rejected while a VM runs on it, because that changes the
    // hosts' own address on the network.
    assert_eq!(
        pool.reject(set(SetNetwork { subnet: subnet("10.8.0.0/23"), ..nothing(lab) })),
        "VM_RUNS_ON_NETWORK"
    );
    pool.accept(set(SetNetwork { dns: Some(vec![Ipv4Addr::new(10, 8, 0, 1)]), ..nothing(lab) }));
}

#[test]
fn a_network_that_can_not_be_is_refused() {
    let mut pool = Pool::new(1);
    let lan = network(&mut pool, "lan", bridge("br0"), Some("10.7.0.0/24"));
    let wild = network(&mut pool, "wild", bridge("br1"), None);
    for number in 0..2 {
        guest(&mut pool, &format!("vm{number}"), lan);
    }
    let dns = |count| Some(vec![Ipv4Addr::LOCALHOST; count]);
    let outside = Some(NewGateway::At(Ipv4Addr::new(10, 9, 0, 1)));
    for (change, expected) in [
        (SetNetwork { name: Some("wild".into()), ..nothing(lan) }, "NAME_TAKEN"),
        (SetNetwork { link: Some(bridge("br1")), ..nothing(lan) }, "LINK_TAKEN"),
        (SetNetwork { link: Some(bridge("a/b")), ..nothing(lan) }, "BAD_INTERFACE"),
        (SetNetwork { gateway: outside, ..nothing(lan) }, "GATEWAY_OUTSIDE"),
        (SetNetwork { dns: dns(5), ..nothing(lan) }, "TOO_MANY_DNS"),
        (SetNetwork { dns: dns(1), ..nothing(wild) }, "NETWORK_WITHOUT_SUBNET"),
        (SetNetwork { gateway: outside, ..nothing(wild) }, "NETWORK_WITHOUT_SUBNET"),
        (SetNetwork { subnet: subnet("10.7.0.0/30"), ..nothing(lan) }, "NO_FREE_ADDRESS"),
        (nothing(NetworkId(9_999)), "NETWORK_NOT_FOUND"),
    ] {
        assert_eq!(pool.reject(NetworkCommand::SetNetwork(change).into()), expected);
    }
    let events = pool.state.events.iter().count();
    pool.accept(NetworkCommand::SetNetwork(nothing(lan)).into());
    assert_eq!(pool.state.events.iter().count(), events, "nothing has changed");
}

#[test]
fn a_group_gets_another_rule_with_its_hosts_at_once() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    let group = pool.group("g", (GroupRule::AntiAffinity, GroupStrength::Should), &[vm], &[]);
    pool.group("taken", (GroupRule::AntiAffinity, GroupStrength::Should), &[], &[]);
    let same = SetGroup { group, name: None, rule: None, strength: None, vms: None, hosts: None };
    let set = |set: SetGroup| Command::from(GroupCommand::SetGroup(set));
    let licensed = SetGroup {
        name: Some("licence".into()),
        rule: Some(GroupRule::OnHosts),
        strength: Some(GroupStrength::Must),
        ..same.clone()
    };
    let refusal = pool.apply(set(licensed.clone())).unwrap_err();
    assert_eq!(refusal.to_string(), "number of hosts 0 is out of range (1 to 1000)");
    assert_eq!(pool.reject(set(SetGroup { name: Some("taken".into()), ..same.clone() })), "NAME_TAKEN");
    assert_eq!(pool.reject(set(SetGroup { hosts: Some(hosts.clone()), ..same.clone() })), "OUT_OF_RANGE");
    assert_eq!(pool.reject(set(SetGroup { group: GroupId(9_999), ..same.clone() })), "GROUP_NOT_FOUND");
    pool.accept(set(SetGroup { hosts: Some(hosts[1..2].to_vec()), ..licensed }));
    pool.start(vm, None);
    assert_eq!(pool.host_of(vm), Some(hosts[1]), "where the group says");
    // Changing the group's rule to one that has no host list, such as affinity, clears the group's hosts.
    pool.accept(set(SetGroup { rule: Some(GroupRule::Affinity), vms: Some(vec![]), ..same }));
    let now = pool.state.resolve_group("licence").expect("its new name");
    assert_eq!((now.rule, now.strength), (GroupRule::Affinity, GroupStrength::Must));
    assert!(now.vms.is_empty() && now.hosts.is_empty());
}
