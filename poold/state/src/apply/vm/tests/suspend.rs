//! Tests of suspend and resume: saved memory is used only once, and never with disks that have changed.

use super::{clone::settle, snapshots::taken};
use crate::{
    Command, Outcome,
    apply::host::tests::maintenance::{report, says},
    command::{
        HostCommand, MemoryStep, MigrationCommand, PoolCommand, RestartCause, StopReason, VmCommand,
        VmMemoryMoved, VolumeCommand,
    },
    fixture::Pool,
    reconcile::reconcile_vm_snapshots,
    state::{GuestFiles, HaPolicy, MemoryStage, MigrationOptions, StopMode, StoreSpace, StoredDisk},
};
use types::{
    ByteCount, HostCpu, HostId, ListenAddress, Sequence, SnapshotId, TaskId, VmId, VmSnapshotId, VolumeId,
};

fn begin(pool: &mut Pool, command: VmCommand) -> TaskId {
    let Outcome::Task(task) = pool.accept(command.into()) else { panic!("it answers with its task") };
    task
}

fn step(pool: &Pool, vm: VmId, step: MemoryStep) -> Command {
    let volume = pool.vm(vm).memory_volume().expect("it has memory in a volume");
    VmCommand::VmMemoryMoved(VmMemoryMoved { vm, epoch: pool.epoch(vm), volume, step }).into()
}

pub(crate) fn saved(pool: &Pool, vm: VmId) -> Command {
    let disks = pool.vm(vm).running_spec().volumes();
    let disks = disks.map(|volume| StoredDisk { volume, last: Sequence(41) }).collect();
    step(pool, vm, MemoryStep::Saved { disks })
}

/// Creates a VM that was suspended on the first host, and returns it with its memory volume.
fn suspended(pool: &mut Pool) -> (VmId, VolumeId) {
    let host = pool.hosts()[0];
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    let task = begin(pool, VmCommand::SuspendVm { vm });
    let memory = pool.vm(vm).memory_volume().expect("it gets one");
    let commit = saved(pool, vm);
    pool.accept(commit);
    assert_eq!((pool.task_state(task), pool.vm_state(vm)), ("done", "suspended"));
    (vm, memory)
}

fn wake(pool: &mut Pool, vm: VmId, host: Option<HostId>) -> TaskId {
    begin(pool, VmCommand::WakeVm { vm, host, discard: false })
}

fn stage(pool: &Pool, vm: VmId) -> Option<MemoryStage> {
    pool.vm(vm).memory.as_ref().map(|memory| memory.stage)
}

#[test]
fn whatever_needs_a_machine_is_refused_by_the_state_that_operators_see() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[0];
    let (asleep, _) = suspended(&mut pool);
    let broken = pool.running_vm("broken", host, HaPolicy::Restart);
    let (epoch, problem) = (pool.epoch(broken), "no such file".to_owned());
    pool.accept(VmCommand::VmFailed { vm: broken, epoch, problem }.into());
    let off = pool.stopped_vm("off", HaPolicy::Restart);
    for (vm, state, code) in [
        (asleep, "suspended", "VM_SUSPENDED"),
        (broken, "failed", "VM_HAS_FAILED"),
        (off, "stopped", "VM_IS_STOPPED"),
    ] {
        assert_eq!(pool.vm_state(vm), state);
        let name = "s".to_owned();
        for command in [
            MigrationCommand::StartMigration { vm, target: None, options: MigrationOptions::default() }
                .into(),
            VmCommand::SnapshotVmWithMemory { vm, name }.into(),
            VmCommand::PauseVm { vm }.into(),
            VmCommand::RebootVm { vm, mode: StopMode::Clean }.into(),
            VmCommand::ChangeVmLogin { vm }.into(),
        ] {
            assert_eq!(pool.reject(command), code);
        }
        assert!(pool.state.without_host(pool.vm(vm)).to_string().contains(state));
    }
}

#[test]
fn a_suspended_vm_has_no_host_and_goes_on_at_another_one() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let (vm, memory) = suspended(&mut pool);
    assert_eq!((pool.host_of(vm), pool.disk(vm).owner), (None, None));
    assert_eq!(pool.state.reserved_memory().values().map(|reserved| reserved.0).sum::<u64>(), 0);
    assert_eq!(pool.reject(VmCommand::SuspendVm { vm }.into()), "VM_SUSPENDED");
    let task = wake(&mut pool, vm, Some(hosts[1]));
    assert_eq!(stage(&pool, vm), Some(MemoryStage::Loading));
    assert_eq!(pool.disk(vm).owner.map(|owner| owner.host), Some(hosts[1]));
    let epoch = pool.epoch(vm);
    // A report that the resumed VM is running must be rejected until a Raft entry has marked its saved memory as used.
    assert_eq!(pool.reject(VmCommand::VmRunning { vm, epoch }.into()), "VM_MEMORY_BUSY");
    let loaded = step(&pool, vm, MemoryStep::Loaded);
    pool.accept(loaded.clone());
    pool.accept(loaded);
    pool.runs(vm);
    assert_eq!((pool.task_state(task), pool.vm_state(vm)), ("done", "running"));
    let to = Some(hosts[2]);
    assert!(!pool.state.migration_blockers(vm, to).is_empty(), "some of its memory is in the volume");
    let read = step(&pool, vm, MemoryStep::Read);
    pool.accept(read);
    assert!(pool.state.migration_blockers(vm, to).is_empty());
    assert!(!pool.state.volumes.contains(&memory), "it goes when all was read");
}

#[test]
fn a_vm_does_not_get_its_own_memory_as_a_disk() {
    let mut pool = Pool::new(3);
    let (vm, memory) = suspended(&mut pool);
    let add = pool.set_vm(vm, |spec| spec.disks.push(memory.into()));
    assert_eq!(pool.reject(add), "VOLUME_HOLDS_MEMORY");
}

#[test]
fn a_vm_that_is_about_to_reboot_is_not_suspended_and_its_reboot_ends() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[0];
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    let reboot = begin(&mut pool, VmCommand::RebootVm { vm, mode: StopMode::Clean });
    assert_eq!(pool.reject(VmCommand::SuspendVm { vm }.into()), "VM_REBOOTING");
    assert_eq!((pool.task_state(reboot), pool.vm(vm).task), ("running", Some(reboot)));
}

#[test]
fn whoever_loses_its_host_after_its_memory_was_used_boots() {
    for is_used in [false, true] {
        let mut pool = Pool::new(3);
        let host = pool.hosts()[1];
        let (vm, memory) = suspended(&mut pool);
        wake(&mut pool, vm, Some(host));
        if is_used {
            let loaded = step(&pool, vm, MemoryStep::Loaded);
            pool.accept(loaded);
        }
        pool.accept(Command::Host(HostCommand::HostLost { host }));
        pool.plan();
        assert_ne!(pool.host_of(vm), Some(host));
        assert_eq!(stage(&pool, vm), (!is_used).then_some(MemoryStage::Loading));
        assert_eq!(pool.state.volumes.contains(&memory), !is_used);
    }
}

#[test]
fn memory_goes_to_another_host_when_the_chosen_one_can_run_nothing() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[1];
    let (vm, memory) = suspended(&mut pool);
    wake(&mut pool, vm, Some(host));
    report(&mut pool, host, Some("no /dev/kvm")).unwrap();
    let away = pool.state.relocate_stranded(pool.vm(vm)).expect("it can't go on there");
    says(&mut pool, host, away).unwrap();
    assert!(pool.host_of(vm).is_some_and(|now| now != host));
    assert_eq!(stage(&pool, vm), Some(MemoryStage::Loading));
    assert!(pool.state.volumes.contains(&memory));
}

#[test]
fn before_the_commit_the_vm_runs_on_whatever_happens() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[0];
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    let epoch = pool.epoch(vm);
    let task = begin(&mut pool, VmCommand::SuspendVm { vm });
    assert_eq!(begin(&mut pool, VmCommand::SuspendVm { vm }), task, "asked for again it is the same");
    assert_eq!(pool.reject(VmCommand::PauseVm { vm }.into()), "VM_MEMORY_BUSY");
    let (late, problem) = (saved(&pool, vm), "no space".to_owned());
    let failed = step(&pool, vm, MemoryStep::NotSaved { problem });
    pool.accept(failed);
    assert_eq!((pool.task_state(task), pool.vm_state(vm)), ("failed", "running"));
    assert_eq!(pool.reject(late), "VM_OTHER_MEMORY", "its process was told to go on");
    let task = begin(&mut pool, VmCommand::SuspendVm { vm });
    pool.accept(Command::Pool(PoolCommand::CancelTask { task }));
    assert_eq!((pool.task_state(task), pool.vm_state(vm), pool.epoch(vm)), ("cancelled", "running", epoch));
    assert_eq!(pool.state.volumes.values().count(), 1, "nothing is left of either");
    // The VM's process dies during the suspend.
    let task = begin(&mut pool, VmCommand::SuspendVm { vm });
    let cause = RestartCause::ProcessDied;
    pool.accept(VmCommand::RestartVm { vm, expect_epoch: epoch, cause }.into());
    assert_eq!((pool.task_state(task), stage(&pool, vm)), ("failed", None));
    pool.runs(vm);
}

#[test]
fn a_guest_does_not_stand_still_for_a_suspend_that_can_not_be_committed() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[0];
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    let task = begin(&mut pool, VmCommand::SuspendVm { vm });
    let without_disks = step(&pool, vm, MemoryStep::Saved { disks: Vec::new() });
    pool.accept(without_disks);
    assert_eq!((pool.task_state(task), stage(&pool, vm), pool.vm_state(vm)), ("failed", None, "running"));
}

/// Checks that a VM snapshot's disk snapshots time out quickly, because the guest is paused for them. The memory save
/// before them may take an hour, since the guest keeps running.
#[test]
fn a_guest_whose_disks_can_not_be_kept_with_its_memory_goes_on_soon() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[0];
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    let task = begin(&mut pool, VmCommand::SnapshotVmWithMemory { vm, name: "early".into() });
    pool.plan();
    let stands = saved(&pool, vm);
    pool.accept(stands);
    assert_eq!(stage(&pool, vm), Some(MemoryStage::Standing));
    pool.now_ms += pool.state.settings.timing.migration_step_ms;
    pool.plan();
    assert_eq!((pool.task_state(task), stage(&pool, vm), pool.vm_state(vm)), ("failed", None, "running"));
}

#[test]
fn disks_of_a_suspended_vm_stay_as_it_knows_them() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[0];
    let (vm, memory) = suspended(&mut pool);
    let (volume, size) = (pool.disk(vm).id, ByteCount(2 << 30));
    let listen: ListenAddress = "127.0.0.1:10809".parse().expect("an address");
    let serve = |volume| VolumeCommand::ServeVolume { volume, host, listen: listen.clone() };
    assert_eq!(pool.reject(VolumeCommand::ResizeVolume { volume, size }.into()), "VM_SUSPENDED");
    assert_eq!(pool.reject(serve(volume).into()), "VM_SUSPENDED");
    assert_eq!(pool.reject(serve(memory).into()), "VOLUME_HOLDS_MEMORY");
    let take = |volume| VolumeCommand::TakeSnapshot { volume, name: "monday".into() };
    assert_eq!(pool.reject(take(memory).into()), "VOLUME_HOLDS_MEMORY");
    assert_eq!(pool.reject(VolumeCommand::DeleteVolume { volume: memory }.into()), "VOLUME_IN_USE");
    assert_eq!(pool.reject(VmCommand::DeleteVm { vm }.into()), "VM_SUSPENDED");
    // Snapshotting a suspended VM's disk, e.g. for a backup, consumes a write sequence number. The disk's last sequence
    // number, recorded with the saved memory, may therefore advance.
    let before = pool.vm(vm).memory.clone().expect("it is suspended").disks[0].last;
    let snapshot = SnapshotId(begin_snapshot(&mut pool, take(volume)).0);
    settle(&mut pool);
    assert!(pool.state.snapshot(snapshot).expect("it is taken").taken_at().is_some());
    let after = pool.vm(vm).memory.clone().expect("it is suspended").disks[0].last;
    assert!(after >= before, "{before} {after}");
    assert_eq!(pool.reject(VolumeCommand::RevertVolume { snapshot }.into()), "VM_SUSPENDED");
    // A suspended VM can be snapshotted too, but its file systems can't be frozen, so the snapshot lacks data that the
    // guest has not flushed.
    let task = begin(&mut pool, VmCommand::snapshot(vm, "tuesday".into(), true));
    settle(&mut pool);
    let guest = pool.state.vm_snapshot(VmSnapshotId(task.0)).expect("it is taken").guest.clone();
    assert_eq!(guest, GuestFiles::Running { why: "the VM is suspended".into() });
    assert_eq!(pool.vm_state(vm), "suspended");
}

fn begin_snapshot(pool: &mut Pool, take: VolumeCommand) -> TaskId {
    let Outcome::Task(task) = pool.accept(take.into()) else { panic!("it answers with its task") };
    task
}

#[test]
fn memory_is_discarded_only_when_somebody_says_so() {
    let mut pool = Pool::new(3);
    let (vm, memory) = suspended(&mut pool);
    assert_eq!(pool.reject(VmCommand::stop(vm, StopMode::Clean).into()), "VM_SUSPENDED");
    // Check that a failed resume leaves the VM suspended.
    wake(&mut pool, vm, None);
    let (epoch, problem) = (pool.epoch(vm), "a disk has changed".to_owned());
    pool.accept(VmCommand::VmFailed { vm, epoch, problem }.into());
    assert_eq!((pool.vm_state(vm), pool.host_of(vm)), ("suspended", None));
    assert_eq!(pool.vm(vm).problem.as_deref(), Some("a disk has changed"));
    begin(&mut pool, VmCommand::stop(vm, StopMode::Force));
    assert_eq!((pool.vm_state(vm), pool.state.volumes.contains(&memory)), ("stopped", false));
    assert_eq!(pool.reject(VmCommand::WakeVm { vm, host: None, discard: true }.into()), "VM_NOT_SUSPENDED");
    let mut pool = Pool::new(3);
    let (vm, _) = suspended(&mut pool);
    begin(&mut pool, VmCommand::WakeVm { vm, host: None, discard: true });
    assert_eq!(stage(&pool, vm), None);
    pool.runs(vm);
}

#[test]
fn a_snapshot_with_memory_brings_a_vm_back_to_the_moment_again_and_again() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[0];
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    let task = begin(&mut pool, VmCommand::SnapshotVmWithMemory { vm, name: "early".into() });
    let (id, memory) = (VmSnapshotId(task.0), pool.vm(vm).memory_volume().expect("it gets one"));
    pool.plan();
    assert_eq!(reconcile_vm_snapshots(&pool.state, host), [], "its memory comes first");
    let commit = saved(&pool, vm);
    pool.accept(commit);
    assert_eq!((stage(&pool, vm), pool.host_of(vm)), (Some(MemoryStage::Standing), Some(host)));
    assert_eq!(reconcile_vm_snapshots(&pool.state, host).len(), 1);
    let report = taken(&pool, id);
    pool.accept(VmCommand::VmSnapshotTaken(report).into());
    assert_eq!((pool.task_state(task), stage(&pool, vm), pool.vm_state(vm)), ("done", None, "running"));
    assert_eq!(pool.reject(VolumeCommand::DeleteVolume { volume: memory }.into()), "VOLUME_HOLDS_MEMORY");
    for _ in 0..2 {
        pool.accept(VmCommand::stop(vm, StopMode::Force).into());
        let (epoch, reason) = (pool.epoch(vm), StopReason::Requested);
        pool.accept(VmCommand::VmStopped { vm, epoch, reason }.into());
        let generation = pool.state.generation_of(pool.vm(vm));
        begin(&mut pool, VmCommand::RevertVm { snapshot: id, only_common: false });
        settle(&mut pool);
        assert_ne!(pool.state.generation_of(pool.vm(vm)), generation, "it would make the same keys again");
        assert_eq!(pool.vm_state(vm), "suspended");
        let disks = pool.vm(vm).memory.clone().expect("it goes on with it").disks;
        assert_eq!(disks.iter().map(|disk| disk.volume).collect::<Vec<_>>(), [pool.disk(vm).id]);
        assert_eq!(pool.reject(VmCommand::DeleteVmSnapshot { snapshot: id }.into()), "VM_MEMORY_BUSY");
        wake(&mut pool, vm, None);
        for step_of in [MemoryStep::Loaded, MemoryStep::Read] {
            let report = step(&pool, vm, step_of);
            pool.accept(report);
        }
        pool.runs(vm);
        assert!(pool.state.volumes.contains(&memory), "the next revert needs it, too");
    }
    pool.accept(VmCommand::DeleteVmSnapshot { snapshot: id }.into());
    assert!(!pool.state.volumes.contains(&memory));
}

#[test]
fn settings_that_change_while_it_is_suspended_wait_for_its_next_boot() {
    let mut pool = Pool::new(3);
    let (vm, _) = suspended(&mut pool);
    let change = pool.set_vm(vm, |spec| spec.vcpus = 4);
    pool.accept(change);
    wake(&mut pool, vm, None);
    assert_eq!((pool.vm(vm).running_spec().vcpus, pool.vm(vm).spec.vcpus), (2, 4));
}

#[test]
fn memory_that_would_fill_a_disk_is_not_written() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[0];
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    let needed = pool.vm(vm).running_spec().memory.0;
    let leave = |pool: &mut Pool, free: u64| {
        let store = StoreSpace { used: ByteCount(needed), capacity: ByteCount(needed + free) };
        pool.accept(HostCommand::SetHostStore { host, store }.into());
    };
    leave(&mut pool, needed - 1);
    assert_eq!(pool.reject(VmCommand::SuspendVm { vm }.into()), "NO_ROOM_FOR_MEMORY");
    let with_memory = VmCommand::SnapshotVmWithMemory { vm, name: "early".into() };
    assert_eq!(pool.reject(with_memory.into()), "NO_ROOM_FOR_MEMORY");
    assert_eq!((pool.vm_state(vm), pool.state.volumes.values().count()), ("running", 1));
    leave(&mut pool, needed);
    begin(&mut pool, VmCommand::SuspendVm { vm });
}

#[test]
fn a_suspended_vm_goes_on_where_the_processor_is_as_it_was_whatever_its_host_has_now() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let set = |pool: &mut Pool, host, tsc_khz| {
        let cpu = HostCpu { tsc_khz, ..HostCpu::default() };
        pool.accept(HostCommand::SetHostCpu { host, cpu }.into());
    };
    for (host, tsc_khz) in hosts.iter().zip([2_000_000, 2_000_000, 3_000_000]) {
        set(&mut pool, *host, tsc_khz);
    }
    let (vm, _) = suspended(&mut pool);
    set(&mut pool, hosts[0], 3_000_000);
    for host in [hosts[0], hosts[2]] {
        let wake = VmCommand::WakeVm { vm, host: Some(host), discard: false };
        assert_eq!(pool.reject(wake.into()), "TSC_MISMATCH");
    }
    wake(&mut pool, vm, None);
    assert_eq!(pool.host_of(vm), Some(hosts[1]));
}
