//! Tests of hot-plug and hot-unplug.

use crate::{
    Command, Outcome,
    apply::tests::volume,
    command::{
        CreateNetwork, LastSequence, MemoryStep, MigrationCommand, NetworkCommand, VmCommand, VmMemoryMoved,
    },
    fixture::Pool,
    reconcile::{DevicesDigest, HostAction, ObservedProcess, VolumesDigest, reconcile},
    spec::{NicSpec, PciBus},
    state::{HaPolicy, Holder, Ipv6Mode, NetworkLink, StoredDisk},
};
use types::{
    ByteCount, HostId, ProcessKey, ProcessState, Sequence, Subject, VmId, VolumeId,
    limits::STORED_STATE_BYTES,
};

/// Creates a running VM with a PCI bus and one disk.
fn with_bus() -> (Pool, HostId, VmId) {
    let mut pool = Pool::new(3);
    let (host, disk) = (pool.hosts()[0], pool.volume("root"));
    let create = pool.create_vm_with("web", |spec| {
        spec.disks = vec![disk.into()];
        spec.ha = HaPolicy::Restart;
        spec.pci = Some(PciBus::default());
        spec.memory_max = Some(ByteCount(2 * spec.memory.0));
    });
    let Outcome::Vm(vm) = pool.accept(create) else { panic!("a creation answers with its VM") };
    pool.start(vm, Some(host));
    pool.runs(vm);
    (pool, host, vm)
}

/// Builds a host's observation of a running VM's process that has the volumes `open` open. `is_notified` says whether
/// the process has received its device list.
fn seen(pool: &Pool, vm: VmId, open: &[VolumeId], is_notified: bool) -> ObservedProcess {
    let (key, of_vm) = (ProcessKey::vm(vm, pool.epoch(vm)), pool.vm(vm));
    let volumes: Vec<_> = of_vm.open_volumes().collect();
    ObservedProcess {
        volumes: Some(VolumesDigest::of(&pool.state, &volumes)),
        devices: is_notified.then(|| DevicesDigest::of(of_vm)),
        open: open.to_vec(),
        ..ObservedProcess::new(key, Some(ProcessState::Running))
    }
}

/// Returns the next action of the host's reconciler.
fn next(pool: &Pool, host: HostId, process: ObservedProcess) -> Option<HostAction> {
    let mut actions = reconcile(&pool.state, host, pool.now_ms, &[process]);
    assert!(actions.len() < 2, "{actions:?}");
    actions.pop()
}

fn accept(pool: &mut Pool, action: Option<HostAction>) {
    let Some(HostAction::Report(command)) = action else { panic!("{action:?} is no report") };
    pool.accept(command);
}

#[test]
fn a_disk_is_plugged_by_one_entry_and_released_by_another() {
    let (mut pool, host, vm) = with_bus();
    let root = pool.disk(vm).id;
    let data = pool.volume("data");
    let change = pool.set_vm(vm, |spec| spec.disks.push(data.into()));
    pool.accept(change);
    assert_eq!(pool.vm(vm).running_spec().disks.len(), 1);
    assert!(matches!(
        next(&pool, host, seen(&pool, vm, &[root], false)),
        Some(HostAction::SetDevices { .. })
    ));
    let plug = next(&pool, host, seen(&pool, vm, &[root], true));
    accept(&mut pool, plug);
    let owner = volume(&pool, data).owner.expect("its process opens it");
    assert_eq!((owner.holder, owner.host), (Holder::Vm(vm), host));
    assert_eq!((pool.vm(vm).booted.is_none(), pool.vm(vm).pending().count()), (true, 0));
    assert_eq!(pool.vm(vm).spec.pci.as_ref().unwrap().disks, [(root, 0), (data, 1)].into());
    assert_eq!(next(&pool, host, seen(&pool, vm, &[root, data], true)), None);

    let epoch = volume(&pool, data).epoch;
    let change = pool.set_vm(vm, |spec| spec.disks.retain(|disk| disk.volume != data));
    pool.accept(change);
    assert_eq!(next(&pool, host, seen(&pool, vm, &[root, data], true)), None, "the guest has it still");
    assert_eq!(volume(&pool, data).attached_to, Some(vm));
    let released = next(&pool, host, seen(&pool, vm, &[root], true));
    accept(&mut pool, released);
    let volume = volume(&pool, data);
    assert!(volume.attached_to.is_none() && volume.owner.is_none() && volume.epoch > epoch);
    assert!(pool.vm(vm).booted.is_none());
}

#[test]
fn a_disk_that_is_released_during_a_move_stays_until_that_is_over() {
    let (mut pool, host, vm) = with_bus();
    let root = pool.disk(vm).id;
    let change = pool.set_vm(vm, |spec| spec.disks.clear());
    pool.accept(change);
    let released = next(&pool, host, seen(&pool, vm, &[], true));
    let target = pool.hosts()[1];
    pool.start_migration(vm, Some(target));
    // Deliver the host's report that the guest released the disk, which was in flight when the migration started.
    accept(&mut pool, released);
    assert_eq!(volume(&pool, root).attached_to, Some(vm));
    assert_eq!(pool.vm(vm).running_spec().disks.len(), 1);
}

#[test]
fn a_pulled_disk_has_no_place_and_stays_the_vms_until_it_is_closed() {
    let (mut pool, host, vm) = with_bus();
    let root = pool.disk(vm).id;
    let change = pool.set_vm(vm, |spec| spec.disks.clear());
    pool.accept(change);
    pool.accept(VmCommand::ForceUnplugVmDevices { vm }.into());
    assert!(pool.vm(vm).running_spec().pci.as_ref().unwrap().disks.is_empty());
    assert_eq!(volume(&pool, root).attached_to, Some(vm));
    let released = next(&pool, host, seen(&pool, vm, &[], true));
    accept(&mut pool, released);
    assert_eq!(volume(&pool, root).attached_to, None);
}

#[test]
fn a_pulled_disk_that_is_wanted_again_comes_back_when_it_is_closed() {
    let (mut pool, host, vm) = with_bus();
    let root = pool.disk(vm).id;
    let change = pool.set_vm(vm, |spec| spec.disks.clear());
    pool.accept(change);
    pool.accept(VmCommand::ForceUnplugVmDevices { vm }.into());
    let change = pool.set_vm(vm, |spec| spec.disks = vec![root.into()]);
    pool.accept(change);
    assert_eq!(next(&pool, host, seen(&pool, vm, &[root], true)), None, "its process has it open still");
    let released = next(&pool, host, seen(&pool, vm, &[], true));
    accept(&mut pool, released);
    assert_eq!(volume(&pool, root).attached_to, Some(vm));
    let plug = next(&pool, host, seen(&pool, vm, &[], true));
    accept(&mut pool, plug);
    assert_eq!(pool.vm(vm).running_spec().pci.as_ref().unwrap().disks, [(root, 0)].into());
}

#[test]
fn a_vm_moves_without_what_it_has_given_back() {
    // A migration's commit must be accepted even if it lists a force-removed disk that was still open when the
    // migration started.
    for (is_pulled, is_notified) in [(false, false), (true, false), (true, true)] {
        let (mut pool, _, vm) = with_bus();
        let (root, target) = (pool.disk(vm).id, pool.hosts()[1]);
        let change = pool.set_vm(vm, |spec| spec.disks.clear());
        pool.accept(change);
        if is_pulled {
            pool.accept(VmCommand::ForceUnplugVmDevices { vm }.into());
        }
        let migration = pool.copying(vm, target);
        let workload = pool.state.workload(Subject::Vm(vm)).unwrap();
        assert_eq!(workload.disks().is_empty(), is_pulled, "what its target is to build");
        let last = LastSequence { volume: root, sequence: Sequence(41) };
        let last_sequences = if is_notified { vec![last] } else { Vec::new() };
        pool.accept(Command::Migration(MigrationCommand::MigrationCommit { migration, last_sequences }));
        let disk = volume(&pool, root);
        assert_eq!((pool.host_of(vm), disk.attached_to, disk.owner), (Some(target), None, None));
        assert!(pool.vm(vm).running_spec().disks.is_empty());
    }
}

#[test]
fn a_network_interface_comes_and_goes_in_the_same_way() {
    let (mut pool, host, vm) = with_bus();
    let root = pool.disk(vm).id;
    let link = NetworkLink::Bridge { bridge: "br0".into() };
    let create = CreateNetwork { name: "lan".into(), link, addressing: None, ipv6: Ipv6Mode::default() };
    let Outcome::Network(lan) = pool.accept(Command::Network(NetworkCommand::CreateNetwork(create))) else {
        panic!("a creation answers with its network")
    };
    let change = pool.set_vm(vm, |spec| spec.nics.push(NicSpec::on(lan)));
    pool.accept(change);
    let plug = next(&pool, host, seen(&pool, vm, &[root], true));
    accept(&mut pool, plug);
    let mac = pool.vm(vm).running_spec().nics[0].mac.expect("its address is chosen");
    assert!(pool.vm(vm).booted.is_none());
    let change = pool.set_vm(vm, |spec| spec.nics.clear());
    pool.accept(change);
    let with_card = ObservedProcess { nics: vec![mac], ..seen(&pool, vm, &[root], true) };
    assert_eq!(next(&pool, host, with_card), None, "the guest has it still");
    let released = next(&pool, host, seen(&pool, vm, &[root], true));
    accept(&mut pool, released);
    assert!(pool.vm(vm).running_spec().nics.is_empty());
}

#[test]
fn memory_is_there_when_its_last_whole_block_is() {
    let (mut pool, host, vm) = with_bus();
    let (root, boot) = (pool.disk(vm).id, pool.vm(vm).spec.memory);
    let wanted = ByteCount(boot.0 + (3 << 20));
    let change = pool.set_vm(vm, |spec| spec.memory = wanted);
    pool.accept(change);
    let with = |pool: &Pool, memory| ObservedProcess { memory, ..seen(pool, vm, &[root], true) };
    assert_eq!(next(&pool, host, with(&pool, boot)), None);
    let grown = next(&pool, host, with(&pool, ByteCount(boot.0 + (2 << 20))));
    accept(&mut pool, grown);
    assert_eq!((pool.vm(vm).running_spec().memory, pool.vm(vm).boot_memory()), (wanted, boot));
    assert!(pool.vm(vm).booted.is_none());
}

#[test]
fn a_pulled_network_interface_takes_no_tap_of_another() {
    let (mut pool, host, vm) = with_bus();
    let root = pool.disk(vm).id;
    let link = NetworkLink::Bridge { bridge: "br0".into() };
    let create = CreateNetwork { name: "lan".into(), link, addressing: None, ipv6: Ipv6Mode::default() };
    let Outcome::Network(lan) = pool.accept(Command::Network(NetworkCommand::CreateNetwork(create))) else {
        panic!("a creation answers with its network")
    };
    let change = pool.set_vm(vm, |spec| spec.nics = vec![NicSpec::on(lan), NicSpec::on(lan)]);
    pool.accept(change);
    for _ in 0..2 {
        let plug = next(&pool, host, seen(&pool, vm, &[root], true));
        accept(&mut pool, plug);
    }
    let numbers = |pool: &Pool| -> Vec<usize> {
        pool.vm(vm).running_spec().plugged_nics().map(|(number, _)| number).collect()
    };
    assert_eq!(numbers(&pool), [0, 1]);
    // Remove the first NIC from the spec. The second NIC moves to the front of the list while the guest has yet to
    // release the removed one.
    let change = pool.set_vm(vm, |spec| {
        spec.nics.remove(0);
    });
    pool.accept(change);
    pool.accept(VmCommand::ForceUnplugVmDevices { vm }.into());
    assert_eq!((pool.vm(vm).running_spec().nics.len(), numbers(&pool)), (2, vec![1]));
}

#[test]
fn without_a_bus_a_disk_comes_with_the_next_boot() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[0];
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    let (root, data) = (pool.disk(vm).id, pool.volume("data"));
    let change = pool.set_vm(vm, |spec| {
        spec.disks.push(data.into());
        spec.pci = Some(PciBus::default());
    });
    pool.accept(change);
    assert_eq!(next(&pool, host, seen(&pool, vm, &[root], false)), None);
    let pending: Vec<_> = pool.vm(vm).pending().map(|setting| setting.as_str()).collect();
    assert_eq!(pending, ["disks", "bus"]);
}

/// Returns the command by which the VM's process reports that it has saved its memory while `disks` were attached.
fn saved(pool: &Pool, vm: VmId, disks: &[VolumeId]) -> Command {
    let volume = pool.vm(vm).memory_volume().expect("it gets one");
    let disks = disks.iter().map(|volume| StoredDisk { volume: *volume, last: Sequence(7) }).collect();
    let step = MemoryStep::Saved { disks };
    VmCommand::VmMemoryMoved(VmMemoryMoved { vm, epoch: pool.epoch(vm), volume, step }).into()
}

#[test]
fn a_machine_is_suspended_with_its_room_for_memory_and_gets_no_devices_meanwhile() {
    let (mut pool, host, vm) = with_bus();
    let (root, data) = (pool.disk(vm).id, pool.volume("data"));
    let (boot, max) = (pool.vm(vm).spec.memory, pool.vm(vm).spec.memory_max.expect("it has room"));
    let grown = ByteCount(boot.0 + (64 << 20));
    let change = pool.set_vm(vm, |spec| {
        spec.memory = grown;
        spec.disks.push(data.into());
    });
    pool.accept(change);
    let epoch = pool.epoch(vm);
    pool.accept(VmCommand::VmMemory { vm, epoch, memory: grown }.into());
    pool.accept(VmCommand::SuspendVm { vm }.into());
    let memory = pool.vm(vm).memory_volume().expect("it gets one");
    assert!(volume(&pool, memory).size.0 >= max.0 + STORED_STATE_BYTES);
    // The VM process must get its device list before it saves the guest's memory. The pending disk hot-plug must not
    // happen during the save.
    let step = |is_notified| next(&pool, host, seen(&pool, vm, &[root], is_notified));
    assert!(matches!(step(false), Some(HostAction::SetDevices { .. })));
    assert!(matches!(step(true), Some(HostAction::SaveMemory { .. })));
    pool.accept(VmCommand::PlugVmDisk { vm, epoch, volume: data }.into());
    assert_eq!(pool.vm(vm).running_spec().disks.len(), 1);
    let commit = saved(&pool, vm, &[root]);
    pool.accept(commit);
    assert_eq!(pool.vm_state(vm), "suspended");
    assert_eq!((pool.vm(vm).boot_memory(), pool.vm(vm).running_spec().memory), (boot, grown));
    pool.accept(VmCommand::WakeVm { vm, host: None, discard: true }.into());
    assert_eq!(pool.vm(vm).boot_memory(), grown, "it boots with what is wanted");
}

#[test]
fn a_disk_that_the_guest_has_let_go_of_is_no_part_of_a_suspended_vm() {
    let (mut pool, _, vm) = with_bus();
    let root = pool.disk(vm).id;
    let change = pool.set_vm(vm, |spec| spec.disks.clear());
    pool.accept(change);
    pool.accept(VmCommand::SuspendVm { vm }.into());
    // Report the memory as saved without the removed disk, although the process never reported that the guest released
    // that disk.
    let commit = saved(&pool, vm, &[]);
    pool.accept(commit);
    assert_eq!((pool.vm_state(vm), volume(&pool, root).attached_to), ("suspended", None));
    assert!(pool.vm(vm).running_spec().disks.is_empty());
}

#[test]
fn a_disk_that_was_pulled_just_before_is_no_part_of_a_suspended_vm() {
    let (mut pool, _, vm) = with_bus();
    let root = pool.disk(vm).id;
    let change = pool.set_vm(vm, |spec| spec.disks.clear());
    pool.accept(change);
    pool.accept(VmCommand::ForceUnplugVmDevices { vm }.into());
    pool.accept(VmCommand::SuspendVm { vm }.into());
    let commit = saved(&pool, vm, &[root]);
    pool.accept(commit);
    assert_eq!((pool.vm_state(vm), volume(&pool, root).attached_to), ("suspended", None));
    let memory = pool.vm(vm).memory.as_ref().expect("it is kept");
    assert!(memory.disks.is_empty() && pool.vm(vm).running_spec().disks.is_empty());
}
