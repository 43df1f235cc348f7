//! The guard, the choice of pieces, and bad requests.

use crate::client::REPOSITORY;
use crate::memory::{Call, Fault, Memory};
use crate::source::Vm;
use backup_protocol::{BackupId, FailureKind, NewBackup, PIECE_BYTES, Reply, Request};
use std::time::Instant;

#[test]
fn guard_holds_the_snapshot_back_if_a_file_is_lost_during_the_run() {
    let (start, mut client) = Memory::create();
    let (old, new) = (Vm::small(&[1, 2]), Vm::small(&[1, 3]));
    let parent = client.save(&old, old.full());
    for (folder, fault) in [("data", Fault::Drop), ("data", Fault::Truncate), ("index", Fault::Drop)] {
        let (memory, path) = (start.copy(), start.paths(folder).remove(0));
        let mut client =
            memory.interrupted(Call::Write, "/index/", move |memory| memory.damage(&path, fault));
        client.permit_ms = 0;
        let failure = client.try_save(&new, new.since(parent, &old)).unwrap_err();
        assert!(failure.cause.contains("incomplete"), "{failure:?}");
        assert_eq!(memory.paths("snapshots").len(), 1);
        client.save(&new, new.since(parent, &old));
    }
}

#[test]
fn takeover_during_a_run_stops_it() {
    let (memory, vm) = (Memory::create().0, Vm::small(&[1]));
    let take_over = |memory: Memory| drop(memory.client("theirs").call(&Request::TakeOver).unwrap());
    let failure = memory.interrupted(Call::Write, "/index/", take_over).try_save(&vm, vm.full()).unwrap_err();
    assert_eq!((failure.kind, memory.paths("snapshots").len()), (FailureKind::NotOwner, 0));
}

#[test]
fn only_pieces_that_the_parent_lacks_are_requested() {
    let mut client = Memory::create().1;
    let old = Vm::small(&[1, 2, 3, 4]);
    let parent = client.save(&old, old.full());
    let mut new = Vm::small(&[1, 9, 3, 4, 5]);
    new.0[2].part.size_bytes += 512;
    new.0[3].seeds.clear();
    let id = client.save(&new, new.since(parent, &old));
    assert_eq!(client.wanted, [(1, 1), (2, 1), (4, 1)]);
    let listed: Vec<_> = client.list().backups.iter().map(|backup| (backup.id, backup.read_bytes)).collect();
    assert_eq!(listed, [(id, 3 * 8192 + 512), (parent, 4 * 8192)]);

    let saved = client.try_save(&old, old.since(BackupId(1), &old)).unwrap();
    assert_eq!(client.wanted.len(), 4);
    assert!(saved.backup.added_bytes < 4096, "{saved:?}");
}

#[test]
fn full_read_counts_unlisted_changes() {
    let mut client = Memory::create().1;
    // The same, listed, changed, vanished, appeared, and appeared as zeros.
    let (mut old, mut new) = (Vm::small(&[1, 2, 3, 4, 5, 0]), Vm::small(&[1, 7, 8, 4, 5, 0]));
    new.0[3].seeds.clear();
    old.0[4..].iter_mut().for_each(|disk| disk.seeds.clear());
    let parent = client.save(&old, old.full());
    let backup = NewBackup { read_all: true, ..new.since(parent, &Vm::small(&[1, 2, 8, 4, 5, 0])) };
    let saved = client.try_save(&new, backup).unwrap();
    assert_eq!((saved.unlisted_changes, client.wanted.len()), (3, 5));
    client.restore(saved.backup.id, &new).unwrap();
}

#[test]
fn second_attempt_resends_nothing() {
    let ((memory, mut client), vm) = (Memory::create(), Vm::small(&[1, 2]));
    memory.failing(Call::Write, "/index/", Fault::Fail).try_save(&vm, vm.full()).unwrap_err();
    let saved = client.try_save(&vm, vm.full()).unwrap().backup;
    assert_eq!(saved.added_bytes, 0);
    client.restore(saved.id, &vm).unwrap();
}

#[test]
fn progress_flows_while_the_rate_is_limited() {
    let (mut client, vm, start) = (Memory::create().1, Vm::small(&[1]), Instant::now());
    client.bytes_per_s_max = 16384;
    client.try_save(&vm, vm.full()).unwrap();
    assert!(start.elapsed().as_millis() >= 500);
    assert_eq!(client.progress[..2], [8192; 2]);
}

#[test]
fn another_pool_finds_the_backup_and_its_settings() {
    let ((memory, mut client), vm) = (Memory::create(), Vm::small(&[1]));
    let backup = client.save(&vm, vm.full());
    client.repository = "pool".into();
    assert!(client.list().backups.is_empty());
    client.save(&vm, vm.full());
    assert_eq!(client.restore(backup, &vm).unwrap_err().kind, FailureKind::NotFound);

    let mut other = memory.client("theirs");
    let reply = other.call(&Request::Repositories).unwrap();
    assert!(matches!(reply, Reply::Repositories(paths) if paths == ["pool", REPOSITORY]));
    let reply = other.call(&Request::Manifest { repository: REPOSITORY.into(), backup }).unwrap();
    assert!(matches!(reply, Reply::Manifest { settings, .. } if settings["vcpus"] == 2));
    let reply = other.call(&Request::Size { repository: REPOSITORY.into() }).unwrap();
    let bytes = memory.paths("").iter().map(|path| memory.files()[path].len() as u64).sum::<u64>();
    assert!(matches!(reply, Reply::Size { stored_bytes } if stored_bytes == bytes));
    let listing = memory.failing(Call::Read, "/index/", Fault::Fail).list();
    assert_eq!(listing.backups[0].description, vm.full().description);
}

#[test]
fn bad_requests_are_refused() {
    let ((memory, mut client), vm) = (Memory::create(), Vm::small(&[1, 2]));
    for path in ["", "vms", "vms/", "vms/..", "vms/a/b", "/pool", "pool/data", "vms/a\n"] {
        let failure = client.call(&Request::List { repository: path.into() }).unwrap_err();
        assert_eq!(failure.kind, FailureKind::Refused, "{path:?}");
    }
    let mistakes: [fn(&mut NewBackup); 7] = [
        |backup| backup.pieces.clear(),
        |backup| backup.pieces[0].written.push(0..1),
        |backup| backup.description.parts[0].folder = "disk-1".into(),
        |backup| backup.description.parts[0].folder = "../disk".into(),
        |backup| backup.description.parts[0].size_bytes = PIECE_BYTES,
        |backup| backup.description.parts[0].size_bytes = u64::MAX,
        |backup| backup.description.parts[0].size_bytes += 1,
    ];
    for mistake in mistakes {
        let mut backup = vm.full();
        mistake(&mut backup);
        assert_eq!(client.try_save(&vm, backup).unwrap_err().kind, FailureKind::Refused);
    }
    assert!(memory.paths("snapshots").is_empty());
}

#[test]
fn large_pack_is_read_back_to_its_end() {
    let (memory, vm) = (Memory::create().0, Vm::large(2, 1));
    let mut client = memory.interrupted(Call::Read, "/data/", |memory| {
        memory.damage(&memory.paths("data")[0], Fault::Truncate);
    });
    client.save(&vm, vm.full());
}
