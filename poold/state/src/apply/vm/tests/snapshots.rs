//! Tests of VM snapshots, which cover all disks or none despite failures, and of reverts and clones from them.

use super::clone::settle;
use crate::{
    Command, Outcome,
    command::{PoolCommand, StopReason, TakenDisk, VmCommand, VmSnapshotTaken, VolumeCommand},
    fixture::Pool,
    limits::{AUTOMATIC_SNAPSHOTS_DEPTH_MAX, VM_REVERT_KEEP_MS, VM_SNAPSHOT_ATTEMPTS_MAX, VM_SNAPSHOTS_MAX},
    reconcile::{HostAction, reconcile_vm_snapshots, reconcile_work},
    state::{DiskCloning, GuestFiles, HaPolicy, Position, SnapshotState, StopMode, VolumeWork},
};
use types::{Epoch, Sequence, TaskId, VmId, VmSnapshotId, VolumeId};

const AT: Position = Position { epoch: Epoch(1), sequence: Sequence(40) };

/// Creates a stopped VM with two disks.
fn two_disks(pool: &mut Pool) -> (VmId, [VolumeId; 2]) {
    let disks = ["data", "log"].map(|name| pool.volume(name));
    let Outcome::Vm(vm) = pool.accept(pool.create_vm("web", disks.to_vec(), HaPolicy::Restart)) else {
        panic!("a creation answers with its VM")
    };
    (vm, disks)
}

pub(super) fn running(pool: &mut Pool, vm: VmId) {
    pool.start(vm, None);
    pool.runs(vm);
}

pub(crate) fn stop(pool: &mut Pool, vm: VmId) {
    pool.accept(VmCommand::stop(vm, StopMode::Clean).into());
    let epoch = pool.epoch(vm);
    pool.accept(VmCommand::VmStopped { vm, epoch, reason: StopReason::Requested }.into());
}

fn begin(pool: &mut Pool, command: VmCommand) -> (VmSnapshotId, TaskId) {
    let Outcome::Task(task) = pool.accept(command.into()) else { panic!("it answers with its task") };
    (VmSnapshotId(task.0), task)
}

pub(super) fn take(pool: &mut Pool, vm: VmId, name: &str) -> (VmSnapshotId, TaskId) {
    begin(pool, VmCommand::snapshot(vm, name.into(), true))
}

/// Builds the report with which a VM process confirms that it has taken all disk snapshots of `snapshot`.
pub(crate) fn taken(pool: &Pool, snapshot: VmSnapshotId) -> VmSnapshotTaken {
    let due = pool.state.vm_snapshot(snapshot).expect("it is wanted");
    let epoch = pool.epoch(due.vm);
    let disks = due.parts().map(|snapshot| TakenDisk { snapshot, at: AT }).collect();
    VmSnapshotTaken { snapshot, epoch, disks, was_frozen: true, problem: String::new() }
}

/// Returns the VM snapshots that VM processes are currently asked to take.
fn due(pool: &Pool) -> Vec<VmSnapshotId> {
    let actions = pool.hosts().into_iter().flat_map(|host| reconcile_vm_snapshots(&pool.state, host));
    let snapshot = |action| match action {
        HostAction::SnapshotVm { snapshot, .. } => snapshot,
        other => panic!("{other:?} is no snapshot of a VM"),
    };
    actions.map(snapshot).collect()
}

fn shown(pool: &Pool) -> usize {
    pool.state.snapshots.values().filter(|snapshot| pool.state.is_whole(snapshot)).count()
}

#[test]
fn the_process_of_a_running_vm_takes_all_disks_together() {
    let mut pool = Pool::new(3);
    let (vm, disks) = two_disks(&mut pool);
    running(&mut pool, vm);
    let (id, task) = take(&mut pool, vm, "before");
    assert_eq!(pool.reject(VmCommand::snapshot(vm, "before".into(), true).into()), "NAME_TAKEN");
    assert!(due(&pool).is_empty(), "not before each disk's is wanted");
    pool.plan();
    assert_eq!(due(&pool), [id]);
    // A VM snapshot's per-disk snapshots must not be taken one by one, and are not listed until the VM snapshot is
    // complete.
    assert!(pool.hosts().into_iter().all(|host| reconcile_work(&pool.state, host).is_empty()));
    assert_eq!((pool.state.snapshots.len(), shown(&pool)), (2, 0));
    assert_eq!(pool.reject(VmCommand::DeleteVmSnapshot { snapshot: id }.into()), "SNAPSHOT_NOT_READY");
    let report = taken(&pool, id);
    pool.accept(VmCommand::VmSnapshotTaken(report.clone()).into());
    assert_eq!((pool.task_state(task), shown(&pool)), ("done", 2));
    assert_eq!(pool.reject(VmCommand::VmSnapshotTaken(report).into()), "TASK_ENDED");
    let snapshot = pool.state.resolve_vm_snapshot("web@before").expect("it is there").clone();
    assert_eq!((snapshot.id, &snapshot.guest), (id, &GuestFiles::Frozen));
    assert_eq!(snapshot.disks.iter().map(|disk| disk.volume).collect::<Vec<_>>(), disks);
    let part = snapshot.parts().next().expect("each disk has one");
    assert_eq!(pool.state.snapshot(part).unwrap().state, SnapshotState::Ready { at: AT });
    assert_eq!(pool.reject(VolumeCommand::DeleteSnapshot { snapshot: part }.into()), "SNAPSHOT_OF_VM");
    pool.accept(VmCommand::DeleteVmSnapshot { snapshot: id }.into());
    settle(&mut pool);
    assert!(pool.state.snapshots.is_empty() && pool.state.vm_snapshots.is_empty());
}

#[test]
fn after_a_crash_in_the_middle_other_snapshots_are_taken() {
    let mut pool = Pool::new(3);
    let (vm, _) = two_disks(&mut pool);
    running(&mut pool, vm);
    let (id, task) = take(&mut pool, vm, "before");
    pool.plan();
    let late = taken(&pool, id);
    // The VM process dies after snapshotting one disk. The retry must use new snapshot IDs, because for a reused ID the
    // block store would return the snapshot from before the crash.
    let expect_epoch = pool.epoch(vm);
    let cause = crate::command::RestartCause::ProcessDied;
    pool.accept(VmCommand::RestartVm { vm, expect_epoch, cause }.into());
    pool.runs(vm);
    assert_eq!(pool.reject(VmCommand::VmSnapshotTaken(late.clone()).into()), "STALE_EPOCH");
    pool.plan();
    assert_eq!(due(&pool), [id]);
    let next = taken(&pool, id);
    assert!(next.disks.iter().all(|disk| late.disks.iter().all(|old| old.snapshot != disk.snapshot)));
    pool.accept(VmCommand::VmSnapshotTaken(next).into());
    assert_eq!(pool.task_state(task), "done");
    settle(&mut pool);
    assert_eq!((pool.state.snapshots.len(), shown(&pool)), (2, 2), "the first ones are gone");
}

#[test]
fn a_snapshot_that_fails_each_time_leaves_nothing() {
    let mut pool = Pool::new(3);
    let (vm, _) = two_disks(&mut pool);
    running(&mut pool, vm);
    let (id, task) = take(&mut pool, vm, "before");
    for _ in 0..VM_SNAPSHOT_ATTEMPTS_MAX {
        pool.plan();
        assert_eq!(due(&pool), [id]);
        let problem = "a replica hangs".to_owned();
        let failed = VmSnapshotTaken { disks: Vec::new(), was_frozen: false, problem, ..taken(&pool, id) };
        pool.accept(VmCommand::VmSnapshotTaken(failed).into());
    }
    assert_eq!(pool.task_state(task), "failed");
    settle(&mut pool);
    assert!(pool.state.snapshots.is_empty() && pool.state.vm_snapshots.is_empty());
}

#[test]
fn disks_of_a_stopped_vm_are_taken_by_their_own_processes_unless_it_starts() {
    for starts in [false, true] {
        let mut pool = Pool::new(3);
        let (vm, disks) = two_disks(&mut pool);
        let (id, task) = take(&mut pool, vm, "before");
        pool.plan();
        crate::apply::volume::tests::snapshots::open(&mut pool, disks[0]);
        let first = crate::apply::volume::tests::snapshots::done(&pool, disks[0]);
        pool.accept(first);
        assert_eq!(shown(&pool), 0, "one of two");
        if starts {
            running(&mut pool, vm);
            pool.plan();
            assert_eq!(due(&pool), [id], "both are of the new run");
        }
        settle(&mut pool);
        assert_eq!((pool.task_state(task), pool.state.snapshots.len(), shown(&pool)), ("done", 2, 2));
    }
}

#[test]
fn a_vm_that_stops_before_its_snapshot_is_taken_gets_another_one() {
    let mut pool = Pool::new(3);
    let (vm, _) = two_disks(&mut pool);
    running(&mut pool, vm);
    let (id, task) = take(&mut pool, vm, "before");
    pool.plan();
    assert_eq!(due(&pool), [id]);
    // Stop the VM before its snapshot is taken. The pool must then retry the snapshot with a separate volume process
    // for each disk.
    stop(&mut pool, vm);
    settle(&mut pool);
    assert_eq!((pool.task_state(task), pool.state.snapshots.len(), shown(&pool)), ("done", 2, 2));
}

/// Creates a stopped VM with two disks and a VM snapshot.
fn kept(pool: &mut Pool) -> (VmId, [VolumeId; 2], VmSnapshotId) {
    let (vm, disks) = two_disks(pool);
    let (id, _) = take(pool, vm, "before");
    settle(pool);
    (vm, disks, id)
}

fn revert(snapshot: VmSnapshotId, only_common: bool) -> VmCommand {
    VmCommand::RevertVm { snapshot, only_common }
}

/// Runs the planner until the snapshot `before`, which a revert takes of the VM's current state, is ready. Checks that
/// no disk is reverted earlier.
fn keep_present(pool: &mut Pool, before: VmSnapshotId, disks: [VolumeId; 2]) {
    const ROUNDS_MAX: usize = 40;
    for _ in 0..ROUNDS_MAX {
        pool.plan();
        if pool.state.vm_snapshot(before).unwrap().is_ready() {
            return;
        }
        assert!(disks.iter().all(|disk| pool.state.volume(*disk).unwrap().rewriting.is_none()));
        super::clone::owners_work(pool);
    }
    panic!("the present state is never kept");
}

#[test]
fn all_disks_go_back_together_and_the_present_state_stays_for_a_week() {
    let mut pool = Pool::new(3);
    let (vm, disks, id) = kept(&mut pool);
    running(&mut pool, vm);
    assert_eq!(pool.reject(revert(id, false).into()), "VM_NOT_STOPPED");
    stop(&mut pool, vm);
    let (before, task) = begin(&mut pool, revert(id, false));
    assert_eq!(pool.reject(VmCommand::DeleteVmSnapshot { snapshot: id }.into()), "VM_REVERTING");
    keep_present(&mut pool, before, disks);
    let works = disks.map(|disk| pool.state.volume(disk).unwrap().rewriting.expect("both at once").work);
    let parts: Vec<_> = pool.state.vm_snapshot(id).unwrap().parts().collect();
    assert_eq!(
        works.to_vec(),
        parts.iter().map(|part| VolumeWork::Revert { snapshot: *part }).collect::<Vec<_>>()
    );
    assert_eq!(pool.reject(VmCommand::start(vm, None).into()), "VOLUME_REWRITING");
    settle(&mut pool);
    assert_eq!(pool.task_state(task), "done");
    running(&mut pool, vm);
    pool.now_ms += VM_REVERT_KEEP_MS - 1;
    settle(&mut pool);
    assert!(pool.state.vm_snapshots.contains(&before));
    pool.now_ms += 1;
    settle(&mut pool);
    assert!(!pool.state.vm_snapshots.contains(&before) && pool.state.vm_snapshots.contains(&id));
}

#[test]
fn a_revert_of_a_kubernetes_node_leaves_the_volumes_of_its_pods_alone() {
    let mut pool = Pool::new(3);
    let (_, disks, id) = kept(&mut pool);
    let claim = pool.state.volumes.get_mut(&disks[1]).unwrap();
    claim.metadata.labels.insert(types::labels::CLAIM_LABEL.to_owned(), claim.name.clone());
    let (before, task) = begin(&mut pool, revert(id, false));
    keep_present(&mut pool, before, disks);
    assert_eq!(disks.map(|disk| pool.state.volume(disk).unwrap().rewriting.is_some()), [true, false]);
    settle(&mut pool);
    assert_eq!(pool.task_state(task), "done");
}

#[test]
fn when_one_disk_can_not_go_back_all_get_the_state_before() {
    let mut pool = Pool::new(3);
    let (_, disks, id) = kept(&mut pool);
    let (before, task) = begin(&mut pool, revert(id, false));
    keep_present(&mut pool, before, disks);
    let volume = pool.state.volume(disks[1]).unwrap();
    let (epoch, work) = (volume.epoch, volume.rewriting.expect("it is to go back").work);
    let problem = "the snapshot is damaged".to_owned();
    pool.accept(VolumeCommand::VolumeWorkFailed { volume: disks[1], epoch, work, problem }.into());
    assert_eq!(pool.task_state(task), "failed");
    let parts: Vec<_> = pool.state.vm_snapshot(before).unwrap().parts().collect();
    for (disk, part) in disks.iter().zip(parts) {
        let work = pool.state.volume(*disk).unwrap().rewriting.expect("both").work;
        assert_eq!(work, VolumeWork::Revert { snapshot: part });
    }
    settle(&mut pool);
    assert!(disks.iter().all(|disk| pool.state.volume(*disk).unwrap().rewriting.is_none()));
    assert!(pool.state.vm_snapshot(before).unwrap().revert.is_none());
}

#[test]
fn a_revert_names_disks_that_are_others_by_now_and_touches_none_of_them() {
    let mut pool = Pool::new(3);
    let (vm, disks, id) = kept(&mut pool);
    let new = pool.volume("new");
    let set = pool.set_vm(vm, |spec| spec.disks = vec![disks[0].into(), new.into()]);
    pool.accept(set);
    let refused = pool.apply(revert(id, false).into()).unwrap_err();
    assert_eq!(refused.reason_code(), "DISKS_CHANGED");
    let told = refused.to_string();
    assert!(told.contains("log") && told.contains("new") && refused.remedy().contains("--disks"), "{told}");
    let (_, task) = begin(&mut pool, revert(id, true));
    settle(&mut pool);
    assert_eq!(pool.task_state(task), "done");
    let set = pool.set_vm(vm, |spec| spec.disks = vec![new.into()]);
    pool.accept(set);
    assert_eq!(pool.reject(revert(id, true).into()), "DISKS_CHANGED");
}

#[test]
fn a_vm_is_made_of_a_snapshot_which_stays() {
    let mut pool = Pool::new(3);
    let (vm, _) = two_disks(&mut pool);
    running(&mut pool, vm);
    let linked = VmCommand::CloneVm { vm, name: "twin".into(), disks: DiskCloning::Linked };
    assert_eq!(pool.reject(linked.into()), "DISKS_IN_MOTION");
    let (id, _) = take(&mut pool, vm, "before");
    settle(&mut pool);
    let clone = VmCommand::CloneVmSnapshot { snapshot: id, name: "twin".into(), disks: DiskCloning::Linked };
    let (_, task) = begin(&mut pool, clone);
    assert_eq!(pool.reject(VmCommand::DeleteVmSnapshot { snapshot: id }.into()), "SNAPSHOT_IN_USE");
    settle(&mut pool);
    assert_eq!(pool.task_state(task), "done");
    assert_eq!(pool.state.resolve_vm("twin").expect("it is there").spec.disks.len(), 2);
    assert_eq!(shown(&pool), 2);
    pool.accept(VmCommand::DeleteVmSnapshot { snapshot: id }.into());
}

#[test]
fn disks_keep_their_snapshots_when_the_vm_is_deleted() {
    let mut pool = Pool::new(3);
    let (vm, disks, _) = kept(&mut pool);
    pool.accept(VmCommand::DeleteVm { vm }.into());
    assert!(pool.state.vm_snapshots.is_empty());
    for name in ["data@before", "log@before"] {
        let snapshot = pool.state.resolve_snapshot(name).expect("it is there").id;
        pool.accept(VolumeCommand::DeleteSnapshot { snapshot }.into());
    }
    settle(&mut pool);
    assert!(disks.iter().all(|disk| pool.state.snapshots_of(*disk).next().is_none()));
}

#[test]
fn the_state_before_a_revert_goes_in_time_when_its_vm_is_gone_which_can_not_go_in_the_middle() {
    let mut pool = Pool::new(3);
    let (vm, disks, id) = kept(&mut pool);
    let (before, task) = begin(&mut pool, revert(id, false));
    keep_present(&mut pool, before, disks);
    let refused = pool.apply(VmCommand::DeleteVm { vm }.into()).unwrap_err();
    assert_eq!(refused.reason_code(), "VM_DISKS_BUSY");
    assert!(refused.remedy().contains(&task.to_string()), "{}", refused.remedy());
    settle(&mut pool);
    assert_eq!(pool.task_state(task), "done");
    pool.accept(VmCommand::DeleteVm { vm }.into());
    settle(&mut pool);
    assert_eq!(pool.state.snapshots.len(), 4, "they are the disks' own now");
    pool.now_ms += VM_REVERT_KEEP_MS;
    settle(&mut pool);
    assert!(pool.state.snapshots.values().all(|snapshot| snapshot.name == "before"));
    assert_eq!(pool.state.snapshots.len(), 2);
}

#[test]
fn a_guest_that_stays_frozen_is_not_frozen_again_before_an_operator_says_so() {
    let mut pool = Pool::new(3);
    let (vm, _) = two_disks(&mut pool);
    running(&mut pool, vm);
    let epoch = pool.epoch(vm);
    pool.accept(VmCommand::VmStaysFrozen { vm, epoch }.into());
    let event = pool.state.events.iter().last().expect("an event").message.clone();
    assert!(event.contains("poolctl vm set web --freeze on"), "{event}");
    let (id, _) = take(&mut pool, vm, "before");
    let guest = |pool: &Pool, id| pool.state.vm_snapshot(id).unwrap().guest.clone();
    match guest(&pool, id) {
        GuestFiles::Running { why } => assert!(why.contains("poolctl vm set web --freeze on"), "{why}"),
        other => panic!("{other:?}"),
    }
    let set = pool.set_vm(vm, |spec| spec.no_freeze = false);
    pool.accept(set);
    assert!(pool.vm(vm).booted.is_none(), "it concerns the pool alone");
    let (id, _) = take(&mut pool, vm, "after");
    assert_eq!(guest(&pool, id), GuestFiles::ToFreeze);
}

#[test]
fn cancelling_a_revert_that_has_not_begun_changes_nothing() {
    let mut pool = Pool::new(3);
    let (_, disks, id) = kept(&mut pool);
    let (_, task) = begin(&mut pool, revert(id, false));
    pool.accept(Command::Pool(PoolCommand::CancelTask { task }));
    settle(&mut pool);
    assert!(disks.iter().all(|disk| pool.state.volume(*disk).unwrap().rewriting.is_none()));
    assert_eq!(pool.state.vm_snapshots.len(), 1);
}

#[test]
fn disks_of_a_stopped_vm_stay_as_they_are_until_all_are_kept() {
    let mut pool = Pool::new(3);
    let (vm, disks, id) = kept(&mut pool);
    let host = pool.hosts()[0];
    let serve = |volume| {
        let listen = "127.0.0.1:10809".parse().expect("an address");
        Command::Volume(VolumeCommand::ServeVolume { volume, host, listen })
    };
    let part = pool.state.vm_snapshot(id).unwrap().parts().next().expect("each disk has one");
    let (_, task) = take(&mut pool, vm, "next");
    let changes: [Command; 3] =
        [revert(id, false).into(), VolumeCommand::RevertVolume { snapshot: part }.into(), serve(disks[1])];
    for change in changes {
        let refused = pool.apply(change).unwrap_err();
        assert_eq!(refused.reason_code(), "VM_DISKS_BUSY");
        assert!(refused.to_string().contains("vm web") && refused.remedy().contains(&task.to_string()));
    }
    settle(&mut pool);
    assert_eq!(pool.task_state(task), "done");

    // No other snapshot or revert can start during a revert.
    let (_, task) = begin(&mut pool, revert(id, false));
    let other = VmCommand::snapshot(vm, "other".into(), true);
    assert_eq!(pool.reject(other.clone().into()), "VM_DISKS_BUSY");
    assert_eq!(pool.reject(revert(id, false).into()), "VM_DISKS_BUSY");
    settle(&mut pool);
    assert_eq!(pool.task_state(task), "done");

    // An NBD client can write at any time, so a served disk blocks VM snapshots and clones.
    pool.accept(serve(disks[1]));
    assert_eq!(pool.reject(other.into()), "VOLUME_SERVED");
    let clone = VmCommand::CloneVm { vm, name: "twin".into(), disks: DiskCloning::Linked };
    assert_eq!(pool.reject(clone.into()), "VOLUME_SERVED");
}

#[test]
fn a_stopped_vm_needs_no_agent_for_files_that_stand_still() {
    let mut pool = Pool::new(3);
    let (vm, _) = two_disks(&mut pool);
    let set = pool.set_vm(vm, |spec| spec.no_freeze = true);
    pool.accept(set);
    let (id, _) = take(&mut pool, vm, "before");
    settle(&mut pool);
    assert_eq!(pool.state.vm_snapshot(id).unwrap().guest, GuestFiles::Frozen);
}

#[test]
fn a_vm_without_disks_has_nothing_to_keep() {
    let mut pool = Pool::new(3);
    let create = pool.create_vm("bare", Vec::new(), HaPolicy::Restart);
    let Outcome::Vm(vm) = pool.accept(create) else { panic!("a creation answers with its VM") };
    let take = VmCommand::snapshot(vm, "before".into(), true);
    let refused = pool.apply(take.into()).unwrap_err();
    assert_eq!(refused.reason_code(), "VM_WITHOUT_DISKS");
    assert!(refused.remedy().contains("poolctl vm set bare --add-disk"), "{}", refused.remedy());
}

#[test]
fn a_vm_that_was_started_meanwhile_does_not_go_back() {
    let mut pool = Pool::new(3);
    let (vm, disks, id) = kept(&mut pool);
    let (before, task) = begin(&mut pool, revert(id, false));
    running(&mut pool, vm);
    pool.plan();
    pool.accept(VmCommand::VmSnapshotTaken(taken(&pool, before)).into());
    assert_eq!(pool.task_state(task), "failed", "it runs");
    settle(&mut pool);
    assert!(disks.iter().all(|disk| pool.state.volume(*disk).unwrap().rewriting.is_none()));
    assert!(pool.state.vm_snapshot(before).unwrap().is_ready(), "what was kept is of use");
}

#[test]
fn a_clone_leaves_a_snapshot_alone_whose_vm_is_deleted_meanwhile() {
    for ends in [false, true] {
        let mut pool = Pool::new(3);
        let (vm, _, id) = kept(&mut pool);
        let clone =
            VmCommand::CloneVmSnapshot { snapshot: id, name: "twin".into(), disks: DiskCloning::Linked };
        let (_, task) = begin(&mut pool, clone);
        pool.accept(VmCommand::DeleteVm { vm }.into());
        if !ends {
            pool.accept(Command::Pool(PoolCommand::CancelTask { task }));
        }
        settle(&mut pool);
        assert_eq!(pool.task_state(task), if ends { "done" } else { "cancelled" });
        for name in ["data@before", "log@before"] {
            assert!(pool.state.resolve_snapshot(name).is_ok(), "{name}");
        }
    }
}

#[test]
fn a_vm_has_a_limit_of_its_own_and_says_so() {
    let mut pool = Pool::new(3);
    let (vm, _) = two_disks(&mut pool);
    for number in 0..VM_SNAPSHOTS_MAX {
        take(&mut pool, vm, &format!("number-{number}"));
    }
    let next = VmCommand::snapshot(vm, "next".into(), true);
    let refused = pool.apply(next.into()).unwrap_err();
    assert_eq!(refused.reason_code(), "TOO_MANY_SNAPSHOTS");
    assert!(refused.to_string().contains("vm web") && refused.remedy().contains("poolctl vm snapshots web"));
}

#[test]
fn automatic_snapshots_give_way_oldest_first_and_never_prevent_a_revert() {
    let mut pool = Pool::new(3);
    let (vm, disks, id) = kept(&mut pool);
    let revert_once = |pool: &mut Pool| {
        let (before, task) = begin(pool, revert(id, false));
        settle(pool);
        assert_eq!(pool.task_state(task), "done");
        before
    };
    let automatic = |pool: &Pool| -> Vec<VmSnapshotId> {
        pool.state.snapshots_of_vm(vm).filter(|it| it.delete_ms != 0).map(|it| it.id).collect()
    };
    let take_until = |pool: &mut Pool, count: usize| {
        for number in pool.state.snapshots_of_vm(vm).filter(|it| it.delete_ms == 0).count()..count {
            take(pool, vm, &format!("number-{number}"));
            settle(pool);
        }
    };
    take_until(&mut pool, AUTOMATIC_SNAPSHOTS_DEPTH_MAX - 3);
    let before: Vec<VmSnapshotId> = (0..5).map(|_| revert_once(&mut pool)).collect();
    assert_eq!(automatic(&pool), before[2..]);
    assert_eq!(pool.state.volume(disks[0]).unwrap().snapshots.len(), AUTOMATIC_SNAPSHOTS_DEPTH_MAX);

    take_until(&mut pool, VM_SNAPSHOTS_MAX);
    assert_eq!(automatic(&pool), before[4..], "the last revert can still be undone");
    let last = revert_once(&mut pool);
    assert_eq!(automatic(&pool), [last]);
}

#[test]
fn no_disk_goes_back_under_a_vm_that_runs_without_the_one_that_failed() {
    let mut pool = Pool::new(3);
    let (vm, disks, id) = kept(&mut pool);
    let (before, task) = begin(&mut pool, revert(id, false));
    keep_present(&mut pool, before, disks);
    let [(volume, epoch, work), other] = disks.map(|disk| {
        let volume = pool.state.volume(disk).unwrap();
        (disk, volume.epoch, volume.rewriting.expect("both go back").work)
    });
    pool.accept(VolumeCommand::VolumeWorkDone { volume, epoch, work, at: AT }.into());
    let set = pool.set_vm(vm, |spec| spec.disks = vec![disks[0].into()]);
    pool.accept(set);
    running(&mut pool, vm);
    let ((volume, epoch, work), problem) = (other, "the snapshot is damaged".to_owned());
    pool.accept(VolumeCommand::VolumeWorkFailed { volume, epoch, work, problem }.into());
    assert_eq!(pool.task_state(task), "failed");
    assert!(disks.iter().all(|disk| pool.state.volume(*disk).unwrap().rewriting.is_none()));
    assert!(pool.state.vm_snapshot(before).unwrap().revert.is_none());
}
