//! Pins, removal and pruning.

use crate::client::REPOSITORY;
use crate::memory::{Call, Fault, Memory};
use crate::source::Vm;
use backup_protocol::{BackupId, FailureKind, Request};

/// Returns a target with one backup, which uses half of the data.
pub fn half_used() -> (Memory, Vm, BackupId) {
    let (memory, mut client) = Memory::create();
    let (old, new) = (Vm::small(&[1, 2]), Vm::small(&[1]));
    let parent = client.save(&old, old.full());
    let kept = client.save(&new, new.since(parent, &old));
    client.forget(&[parent]).unwrap();
    (memory, new, kept)
}

#[test]
fn packs_are_removed_by_a_later_prune_after_the_grace_period() {
    let (memory, vm, kept) = half_used();
    let (mut client, pack) = (memory.client("ours"), memory.paths("data").remove(0));
    client.prune(&[kept]).unwrap();
    client
        .call(&Request::Prune { repository: REPOSITORY.into(), expected: vec![kept], grace_ms: 3_600_000 })
        .unwrap();
    assert!(memory.files().contains_key(&pack));
    assert!(client.prune(&[kept]).unwrap() < 2 * 8192);
    client.restore(kept, &vm).unwrap();
}

#[test]
fn nothing_remains_of_a_failed_first_attempt() {
    let ((memory, mut client), vm) = (Memory::create(), Vm::small(&[1]));
    memory.failing(Call::Write, "/index/", Fault::Fail).try_save(&vm, vm.full()).unwrap_err();
    memory.damage(&memory.paths("data")[0], Fault::Truncate);
    assert_eq!((client.prune_twice(&[]), memory.paths("").len()), (0, 0));
    client.save(&vm, vm.full());
}

#[test]
fn pinned_backup_fails_the_whole_request() {
    let (memory, vm, kept) = half_used();
    let mut client = memory.client("ours");
    let all = [client.save(&vm, vm.full()), kept, BackupId(1)];
    assert_eq!(client.set_pinned(BackupId(1), true).unwrap_err().kind, FailureKind::NotFound);
    client.set_pinned(kept, true).unwrap();
    assert_eq!(client.forget(&all).unwrap_err().kind, FailureKind::Refused);
    assert_eq!(client.list().backups.iter().map(|backup| backup.pinned).collect::<Vec<_>>(), [true, false]);
    for (call, fault) in [(Call::List, Fault::Omit("")), (Call::Read, Fault::Drop)] {
        memory.failing(call, "/pins", fault).forget(&all).unwrap_err();
    }
    client.set_pinned(kept, false).unwrap();
    memory.failing(Call::Remove, "", Fault::Drop).forget(&all).unwrap_err();
    client.forget(&all).unwrap();
    assert_eq!(client.prune_twice(&[]), 0);
}

#[test]
fn removal_needs_a_permit_and_ownership() {
    let (memory, _, kept) = half_used();
    let mut client = memory.client("ours");
    client.prune(&[kept]).unwrap();
    let before = memory.paths("");
    client.permit_ms = 0;
    assert_eq!(client.forget(&[kept]).unwrap_err().kind, FailureKind::Unavailable);
    assert_eq!(client.prune(&[kept]).unwrap_err().kind, FailureKind::Unavailable);
    let take_over = |memory: Memory| drop(memory.client("theirs").call(&Request::TakeOver).unwrap());
    let failure = memory.interrupted(Call::List, "/snapshots", take_over).forget(&[kept]).unwrap_err();
    assert_eq!((failure.kind, memory.paths("")), (FailureKind::NotOwner, before));
}

#[test]
fn old_pack_stays_if_its_copy_has_become_corrupt() {
    let (memory, vm, kept) = half_used();
    let mut client = memory.client("ours");
    client.prune(&[kept]).unwrap();
    memory.damage(&memory.paths("data")[1], Fault::Flip);
    client.prune_twice(&[kept]);
    client.restore(kept, &vm).unwrap();
}

#[test]
fn backup_that_appears_late_keeps_its_marked_packs() {
    let (memory, vm, kept) = half_used();
    let path = memory.paths("snapshots").remove(0);
    let snapshot = memory.files().remove_entry(&path);
    memory.client("ours").prune(&[]).unwrap();
    let mut client = memory.interrupted(Call::Read, "/unused", |memory| memory.files().extend(snapshot));
    assert_eq!(client.prune(&[]).unwrap_err().kind, FailureKind::Unavailable);
    client.prune_twice(&[]);
    client.restore(kept, &vm).unwrap();
}

#[test]
fn stale_process_does_not_report_a_backup_whose_packs_were_pruned() {
    let (memory, _, kept) = half_used();
    let vm = Vm::small(&[5]);
    let mut stale = memory.interrupted(Call::Write, "/snapshots/", move |memory| {
        memory.client("ours").prune_twice(&[kept]);
    });
    assert_eq!(stale.try_save(&vm, vm.full()).unwrap_err().kind, FailureKind::Unavailable);
}

#[test]
fn backup_during_the_removal_of_packs_does_not_use_them() {
    let (memory, _, kept) = half_used();
    memory.client("ours").prune(&[kept]).unwrap();
    let mut client = memory.interrupted(Call::Write, "/index/", |memory| {
        let vm = Vm::small(&[1, 2]);
        memory.client("ours").save(&vm, vm.full());
    });
    client.prune(&[kept]).unwrap();
    assert_eq!((client.verify().unwrap().damaged, client.list().backups.len()), (vec![], 2));
}

#[test]
fn space_is_freed_on_a_target_that_has_no_room_for_an_index() {
    let ((memory, mut client), [old, new]) = (Memory::create(), [Vm::small(&[1, 2, 3]), Vm::small(&[4])]);
    let [forgotten, kept] = [&old, &new].map(|vm| client.save(vm, vm.full()));
    client.forget(&[forgotten]).unwrap();
    let (target, pack) = (memory.clone(), memory.paths("data").remove(0));
    let mut full = memory.faulty(move |call, path| {
        (call == Call::Write && path.contains("/index/") && target.files().contains_key(&pack))
            .then_some(Fault::Fail)
    });
    full.prune(&[kept]).unwrap_err();
    assert!(full.prune(&[kept]).unwrap() < 2 * 8192);
    client.restore(kept, &new).unwrap();
}
