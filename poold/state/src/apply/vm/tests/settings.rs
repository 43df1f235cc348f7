//! Tests of changes to a VM's settings: which apply immediately, which wait for the next boot, and which resources stay
//! reserved until then.

use crate::{
    Command, Outcome, Rejection,
    command::{
        ClusterCommand, CreateNetwork, HostCommand, MigrationCommand, NetworkCommand, RestartCause, SetVm,
        StopReason, VmCommand, VolumeCommand,
    },
    fixture::{GIB, Pool},
    spec::{HaPolicy, NicSpec, Setting, TakesEffect, VmSpec},
    state::{Ipv6Mode, NetworkAddressing, NetworkLink, StopMode},
};
use types::{ByteCount, HostId, VmId, VolumeId};

/// Reboots the guest on its current host.
fn reboot(pool: &mut Pool, vm: VmId) {
    let expect_epoch = pool.epoch(vm);
    pool.accept(Command::Vm(VmCommand::RestartVm { vm, expect_epoch, cause: RestartCause::GuestReboot }));
    pool.runs(vm);
}

fn stop(pool: &mut Pool, vm: VmId) {
    pool.accept(Command::Vm(VmCommand::stop(vm, StopMode::Clean)));
    let epoch = pool.epoch(vm);
    pool.accept(Command::Vm(VmCommand::VmStopped { vm, epoch, reason: StopReason::Requested }));
}

fn change(pool: &mut Pool, vm: VmId, change: impl FnOnce(&mut VmSpec)) {
    let set = pool.set_vm(vm, change);
    assert_eq!(pool.accept(set), Outcome::Vm(vm));
}

fn refuse(pool: &mut Pool, vm: VmId, change: impl FnOnce(&mut VmSpec)) -> &'static str {
    let set = pool.set_vm(vm, change);
    pool.reject(set)
}

fn rename(pool: &Pool, vm: VmId, name: &str) -> Command {
    let Command::Vm(VmCommand::SetVm(set)) = pool.set_vm(vm, |_| {}) else { panic!("it changes a VM") };
    Command::Vm(VmCommand::SetVm(Box::new(SetVm { name: Some(name.to_owned()), ..*set })))
}

fn pending(pool: &Pool, vm: VmId) -> Vec<&'static str> {
    pool.vm(vm).pending().map(Setting::as_str).collect()
}

fn owner(pool: &Pool, volume: VolumeId) -> Option<HostId> {
    pool.state.volume(volume).unwrap().owner.map(|owner| owner.host)
}

#[test]
fn a_running_vm_has_its_new_size_from_its_next_boot_on() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let vm = pool.running_vm("web", hosts[0], HaPolicy::Restart);
    change(&mut pool, vm, |spec| (spec.vcpus, spec.memory, spec.priority) = (4, ByteCount(3 * GIB), 9));
    assert_eq!(pending(&pool, vm), ["vcpus", "memory_bytes"], "the priority counts at once");
    let machine = pool.vm(vm).running_spec();
    assert_eq!((machine.vcpus, machine.memory, pool.vm(vm).spec.priority), (2, ByteCount(2 * GIB), 9));
    // The VM's increased memory size must be reserved immediately, so that the VM still fits on its host at its next
    // boot.
    assert_eq!(pool.state.reserved_memory()[&hosts[0]], ByteCount(3 * GIB));
    reboot(&mut pool, vm);
    assert_eq!((pending(&pool, vm), pool.vm(vm).running_spec().vcpus), (vec![], 4));
    // When a running VM's memory setting is reduced, its old size must stay reserved until the next boot.
    change(&mut pool, vm, |spec| spec.memory = ByteCount(GIB));
    assert_eq!(pool.state.reserved_memory()[&hosts[0]], ByteCount(3 * GIB));
    change(&mut pool, vm, |spec| spec.memory = ByteCount(3 * GIB));
    assert_eq!((pending(&pool, vm), &pool.vm(vm).booted), (vec![], &None), "taken back");
    stop(&mut pool, vm);
    change(&mut pool, vm, |spec| spec.vcpus = 1);
    assert_eq!((pending(&pool, vm), pool.vm(vm).running_spec().vcpus), (vec![], 1));
}

#[test]
fn a_vm_moves_with_the_settings_that_it_booted_with_and_with_those_that_wait() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let vm = pool.running_vm("web", hosts[0], HaPolicy::Restart);
    let (first, second) = (pool.disk(vm).id, pool.volume("second"));
    change(&mut pool, vm, |spec| (spec.vcpus, spec.disks) = (3, vec![second.into()]));
    let (migration, _) = pool.start_migration(vm, Some(hosts[1]));
    pool.finish(migration);
    assert_eq!((pool.host_of(vm), pending(&pool, vm)), (Some(hosts[1]), vec!["vcpus", "disks"]));
    assert_eq!((owner(&pool, first), owner(&pool, second)), (Some(hosts[1]), None));
    assert_eq!(pool.vm(vm).running_spec().vcpus, 2);
    // The migration target must fit both the running and the pending configuration.
    let grow = |memory| move |spec: &mut VmSpec| spec.memory = ByteCount(memory);
    change(&mut pool, vm, grow(7 * GIB));
    pool.running_vm("other", hosts[0], HaPolicy::Restart);
    let back = MigrationCommand::StartMigration { vm, target: Some(hosts[0]), options: Default::default() };
    assert_eq!(pool.reject(Command::Migration(back)), "NOT_ENOUGH_MEMORY");
}

#[test]
fn a_disk_that_is_taken_away_stays_until_the_machine_has_ended_and_one_that_is_added_waits() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    for ends in ["reboot", "stop", "lost host"] {
        let vm = pool.running_vm("web", hosts[1], HaPolicy::Restart);
        let (old, new) = (pool.disk(vm).id, pool.volume("new"));
        change(&mut pool, vm, |spec| spec.disks = vec![new.into()]);
        assert_eq!((owner(&pool, old), owner(&pool, new)), (Some(hosts[1]), None));
        for volume in [old, new] {
            assert_eq!(pool.reject(VolumeCommand::DeleteVolume { volume }.into()), "VOLUME_IN_USE");
            let other = pool.create_vm("other", vec![volume], HaPolicy::Restart);
            assert_eq!(pool.reject(other), "VOLUME_IN_USE");
        }
        let epoch = pool.state.volume(old).unwrap().epoch;
        match ends {
            "reboot" => reboot(&mut pool, vm),
            "stop" => stop(&mut pool, vm),
            _ => {
                pool.accept(Command::Host(HostCommand::HostLost { host: hosts[1] }));
                pool.plan();
                assert_ne!(pool.host_of(vm), Some(hosts[1]));
            }
        }
        let free = pool.state.volume(old).unwrap();
        assert_eq!((free.attached_to, free.owner), (None, None), "{ends}");
        // Unless the VM stopped cleanly, the detached volume's epoch must have risen, to fence any process that still
        // has it open.
        assert!(ends == "stop" || free.epoch > epoch, "{ends}");
        assert_eq!(owner(&pool, new), pool.host_of(vm), "{ends}");
        pool.accept(VolumeCommand::DeleteVolume { volume: old }.into());
        if pool.host_of(vm).is_some() {
            pool.runs(vm);
            stop(&mut pool, vm);
        }
        pool.accept(Command::Vm(VmCommand::DeleteVm { vm }));
        pool.accept(VolumeCommand::DeleteVolume { volume: new }.into());
    }
}

#[test]
fn without_ha_a_vm_is_recovered_no_more_and_with_it_only_once_it_has_a_lease() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let (leased, free) = (
        pool.running_vm("leased", hosts[1], HaPolicy::Restart),
        pool.running_vm("free", hosts[1], HaPolicy::None),
    );
    change(&mut pool, leased, |spec| spec.ha = HaPolicy::None);
    change(&mut pool, free, |spec| spec.ha = HaPolicy::Restart);
    assert_eq!((pending(&pool, leased), pending(&pool, free)), (vec![], vec!["ha"]));
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[1] }));
    assert!(pool.plan().is_empty(), "neither may be started elsewhere");
    assert_eq!((pool.vm_state(leased), pool.vm_state(free)), ("failed", "failed"));
    let stop_of = |vm| Command::Vm(VmCommand::stop(vm, StopMode::Clean));
    assert_eq!(pool.reject(stop_of(free)), "MAY_STILL_RUN");
    pool.accept(stop_of(leased));
    assert_eq!(pool.vm_state(leased), "stopped", "its machine has ended with its lease");
    pool.accept(Command::Host(HostCommand::HostReturned { host: hosts[1] }));
    reboot(&mut pool, free);
    assert_eq!(pending(&pool, free), Vec::<&str>::new());
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[1] }));
    pool.plan();
    assert_eq!(pool.vm_state(free), "recovering");
    assert_ne!(pool.host_of(free), Some(hosts[1]));
}

#[test]
fn nothing_is_wanted_that_could_not_be_there_at_the_next_boot() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let vm = pool.running_vm("web", hosts[0], HaPolicy::Restart);
    let other = pool.running_vm("other", hosts[0], HaPolicy::Restart);
    let (taken, served) = (pool.disk(other).id, pool.volume("served"));
    let (volume, host) = (served, hosts[1]);
    let listen = "127.0.0.1:1".parse().unwrap();
    pool.accept(VolumeCommand::ServeVolume { volume, host, listen }.into());
    let cluster = ClusterCommand::CreateCluster { name: "new".into(), cpu_profile: types::CpuProfile::Host };
    let Outcome::Cluster(cluster) = pool.accept(cluster.into()) else { panic!("a cluster") };
    let grown = pool.set_vm(vm, |spec| spec.memory = ByteCount(7 * GIB));
    let refused = pool.apply(grown).unwrap_err();
    assert_eq!(refused.reason_code(), "NOT_ENOUGH_MEMORY");
    assert!(refused.remedy().contains("`poolctl vm migrate web --to h2`"), "{}", refused.remedy());
    let large = pool.set_vm(vm, |spec| spec.memory = ByteCount(9 * GIB));
    let short = Rejection::NotEnoughMemory {
        host: "h1".into(),
        needed: ByteCount(9 * GIB),
        free: ByteCount(6 * GIB),
    };
    assert_eq!(pool.apply(large), Err(short), "no host has as much");
    assert_eq!(refuse(&mut pool, vm, |spec| spec.disks.push(taken.into())), "VOLUME_IN_USE");
    assert_eq!(refuse(&mut pool, vm, |spec| spec.disks.push(served.into())), "VOLUME_SERVED");
    assert_eq!(refuse(&mut pool, vm, |spec| spec.disks.push(spec.disks[0])), "DUPLICATE_DISK");
    assert_eq!(refuse(&mut pool, vm, |spec| spec.cluster = Some(cluster)), "VM_NOT_STOPPED");
    assert_eq!(refuse(&mut pool, vm, |spec| spec.vcpus = 0), "OUT_OF_RANGE");
    let bare = |spec: &mut VmSpec| (spec.kernel, spec.disks) = (None, Vec::new());
    assert_eq!(refuse(&mut pool, vm, bare), "VM_WITHOUT_KERNEL");
    assert_eq!(pending(&pool, vm), Vec::<&str>::new());
    // A stopped VM accepts setting changes that a running VM refuses, because whether it can run is checked only when
    // it starts.
    stop(&mut pool, vm);
    change(&mut pool, vm, |spec| (spec.memory, spec.cluster) = (ByteCount(7 * GIB), Some(cluster)));
    change(&mut pool, vm, bare);
    assert_eq!(pool.reject(Command::Vm(VmCommand::start(vm, None))), "VM_WITHOUT_KERNEL");
}

#[test]
fn a_vm_gets_another_name_at_once_unless_somebody_has_it() {
    let mut pool = Pool::new(1);
    let host = pool.hosts()[0];
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    pool.stopped_vm("db", HaPolicy::Restart);
    for (name, code) in [("db", "NAME_TAKEN"), ("no/slash", "BAD_NAME")] {
        let set = rename(&pool, vm, name);
        assert_eq!(pool.reject(set), code);
    }
    for name in ["web", "www"] {
        let set = rename(&pool, vm, name);
        pool.accept(set);
        assert_eq!((pool.vm(vm).name.as_str(), pending(&pool, vm)), (name, vec![]));
    }
}

#[test]
fn a_change_made_from_other_settings_is_refused_and_may_come_again_under_its_id() {
    let mut pool = Pool::new(1);
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    let stale = pool.set_vm(vm, |spec| spec.vcpus = 7);
    change(&mut pool, vm, |spec| spec.priority = 3);
    let request_id = Some("r-1".to_owned());
    let mut entry = crate::Entry { request_id, ..pool.entry(stale) };
    let refused = pool.apply_entry(&entry).unwrap_err();
    assert_eq!(refused.reason_code(), "VM_SETTINGS_CHANGED");
    entry.command = pool.set_vm(vm, |spec| spec.vcpus = 7);
    assert_eq!(pool.apply_entry(&entry), Ok(Outcome::Vm(vm)));
    assert_eq!((pool.vm(vm).spec.vcpus, pool.vm(vm).spec.priority), (7, 3));
}

#[test]
fn interfaces_keep_their_addresses_and_nobody_gets_those_that_a_machine_has() {
    let mut pool = Pool::new(1);
    let host = pool.hosts()[0];
    let addressing = Some(NetworkAddressing::of("10.7.0.0/24".parse().unwrap()));
    let link = NetworkLink::Bridge { bridge: "br0".into() };
    let create = CreateNetwork { name: "lan".into(), link, addressing, ipv6: Ipv6Mode::default() };
    let Outcome::Network(lan) = pool.accept(Command::Network(NetworkCommand::CreateNetwork(create))) else {
        panic!("a network")
    };
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    change(&mut pool, vm, |spec| spec.nics = vec![NicSpec::on(lan), NicSpec::on(lan)]);
    reboot(&mut pool, vm);
    let [first, second] = pool.vm(vm).spec.nics.clone().try_into().unwrap();
    change(&mut pool, vm, |spec| spec.nics = vec![second.clone()]);
    assert_eq!(pool.vm(vm).spec.nics, vec![second]);
    // The fixture's invariants check that new NICs don't reuse the addresses of the running VM's NICs.
    change(&mut pool, vm, |spec| spec.nics.push(NicSpec::on(lan)));
    assert!(!pool.vm(vm).spec.nics.contains(&first));
    change(&mut pool, vm, |spec| spec.nics = vec![first.clone()]);
    assert_eq!(pool.vm(vm).spec.nics, [first], "it has it still");
    change(&mut pool, vm, |spec| spec.nics.clear());
    let delete = Command::Network(NetworkCommand::DeleteNetwork { network: lan });
    assert_eq!(pool.reject(delete.clone()), "NETWORK_IN_USE");
    reboot(&mut pool, vm);
    pool.accept(delete);
}

#[test]
fn a_new_vm_needs_a_valid_hostname() {
    let mut pool = Pool::new(1);
    let named = |name: &str| pool.create_vm_with("named", |spec| spec.hostname = Some(name.to_owned()));
    let (good, bad) = (named("www"), named("no/slash"));
    assert_eq!(pool.reject(bad), "BAD_NAME");
    pool.accept(good);
}

#[test]
fn a_change_names_what_differs_and_when_it_counts() {
    let (one, other) =
        (VmSpec::default(), VmSpec { vcpus: 2, priority: 1, ha: HaPolicy::None, ..VmSpec::default() });
    let expected = [
        (Setting::Vcpus, TakesEffect::NextBoot),
        (Setting::Ha, TakesEffect::Now),
        (Setting::HaPriority, TakesEffect::Now),
    ];
    assert_eq!(one.changes(&other), expected);
    assert_eq!(other.changes(&one)[1], (Setting::Ha, TakesEffect::NextBoot), "its machine has no lease");
    assert_eq!(one.changes(&one), []);
}
