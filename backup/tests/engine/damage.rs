//! Files are lost or corrupted after they were stored.

use crate::client::{Client, REPOSITORY};
use crate::memory::{Call, Fault, Memory};
use crate::source::Vm;
use backup_protocol::{BackupId, FailureKind, NewBackup};
use std::{fs, path::Path};

/// Flips a bit in the middle of each file of at least 1 MB below a path.
pub fn flip_large_files(path: &Path) {
    if let Ok(entries) = fs::read_dir(path) {
        entries.for_each(|entry| flip_large_files(&entry.unwrap().path()));
    } else if let Ok(mut data) = fs::read(path)
        && data.len() >= 1_000_000
    {
        let middle = data.len() / 2;
        data[middle] ^= 1;
        fs::write(path, data).unwrap();
    }
}

/// Returns a target with one backup, whose largest file with this prefix is damaged.
fn damaged(prefix: &str, fault: Fault) -> (Memory, Client, Vm, BackupId) {
    let ((memory, mut client), vm) = (Memory::create(), Vm::small(&[1, 2]));
    let id = client.save(&vm, vm.full());
    memory.damage(&memory.paths(prefix)[0], fault);
    (memory, client, vm, id)
}

#[test]
fn verification_names_the_affected_backup_and_the_next_run_heals_it() {
    let (_, mut client, vm, id) = damaged("data", Fault::Flip);
    let other = Vm::small(&[2]);
    let unaffected = client.save(&other, other.full());
    assert_eq!(client.restore(id, &vm).unwrap_err().kind, FailureKind::Damaged);
    let found = (0..3).filter(|slice| client.verify_slice(*slice, 3).unwrap().problem.starts_with("1 file"));
    assert_eq!(found.count(), 1);
    client.prune_twice(&[id, unaffected]);
    assert_eq!(client.verify_slice(0, u32::MAX).unwrap().damaged, [id]);
    client.save(&vm, vm.since(id, &vm));
    assert_eq!(client.wanted, [(0, 1)]);
    client.prune_twice(&[id, unaffected]);
    assert_eq!(client.verify().unwrap().problem, "");
    client.restore(id, &vm).unwrap();
}

#[test]
fn lost_data_is_sent_again_without_a_verification() {
    for (fault, permit_ms) in [(Fault::Drop, 60_000), (Fault::Truncate, 60_000), (Fault::Drop, 0)] {
        let (_, mut client, vm, id) = damaged("data", fault);
        client.permit_ms = permit_ms;
        client.save(&vm, vm.since(id, &vm));
    }
}

#[test]
fn corrupt_tree_blocks_pruning_but_not_backups() {
    let (memory, mut client, vm, id) = damaged("data", Fault::Flip);
    // This also undoes the damage to the data.
    memory.paths("data").iter().for_each(|path| memory.damage(path, Fault::Flip));
    assert_eq!(client.prune(&[id]).unwrap_err().kind, FailureKind::Damaged);
    client.save(&vm, vm.since(id, &vm));
    client.prune_twice(&[id]);
    client.restore(id, &vm).unwrap();
}

#[test]
fn index_is_rebuilt_from_the_packs() {
    for fault in [Fault::Drop, Fault::Flip] {
        let (memory, mut client, vm, id) = damaged("index", fault);
        memory.client("theirs").restore(id, &vm).unwrap();
        client.save(&vm, vm.since(id, &vm));
        assert_eq!(client.wanted, []);
        assert_eq!(client.verify().unwrap().problem, "");
    }
}

#[test]
fn corrupt_snapshot_is_listed_and_can_be_forgotten() {
    let (memory, mut client, _, id) = damaged("snapshots", Fault::Flip);
    memory.files().insert(format!("{REPOSITORY}/snapshots/notes.txt"), "notes".into());
    assert_eq!((client.list().unreadable, client.verify().unwrap().damaged), (vec![id], vec![id]));
    assert_eq!(client.prune(&[]).unwrap_err().kind, FailureKind::Damaged);
    client.forget(&[id]).unwrap();
    assert_eq!(client.prune_twice(&[]), 5);
}

#[test]
fn lost_key_or_configuration_stops_backups_until_verification_restores_it() {
    for (prefix, fault) in [("keys", Fault::Drop), ("keys", Fault::Flip), ("config", Fault::Drop)] {
        let (memory, mut client, vm, id) = damaged(prefix, fault);
        let before = memory.files().clone();
        assert_eq!(client.try_save(&vm, vm.full()).unwrap_err().kind, FailureKind::Damaged);
        client.restore(id, &vm).unwrap();
        assert!(*memory.files() == before);
        assert_eq!(client.verify().unwrap().problem, "1 file was missing or corrupt; no backup is affected");
        client.save(&vm, vm.full());
    }
}

#[test]
fn renamed_repository_opens_and_never_gets_another_key() {
    let (memory, mut client, vm, id) = damaged("config", Fault::Drop);
    let files = std::mem::take(&mut *memory.files());
    client.repository = "vms/renamed".into();
    memory
        .files()
        .extend(files.into_iter().map(|(path, data)| (path.replace(REPOSITORY, "vms/renamed"), data)));
    client.restore(id, &vm).unwrap();
    memory.files().retain(|path, _| !path.contains("/keys/"));
    let before = memory.files().clone();
    assert_eq!(client.verify().unwrap_err().kind, FailureKind::Damaged);
    assert!(*memory.files() == before);
}

#[test]
fn unreachable_or_foreign_target_is_not_repaired() {
    let (memory, _, _, id) = damaged("data", Fault::Flip);
    let before = memory.paths("");
    let unmounted = memory.copy().interrupted(Call::List, "/snapshots", |memory| memory.files().clear());
    let away = memory.failing(Call::Read, "/data/", Fault::Fail);
    for mut client in [unmounted, away, memory.failing(Call::List, "", Fault::Omit("/data/"))] {
        assert_eq!(client.verify().unwrap_err().kind, FailureKind::Unavailable);
    }
    assert_eq!(memory.client("theirs").verify().unwrap().damaged, [id]);
    assert_eq!(memory.paths(""), before);
}

#[test]
fn failed_repair_still_reports_the_damage() {
    let (memory, _, _, id) = damaged("data", Fault::Flip);
    for (call, fault) in [(Call::Write, Fault::Fail), (Call::Remove, Fault::Drop)] {
        let failure = memory.failing(call, "", fault).verify().unwrap_err();
        assert!(
            failure.kind == FailureKind::Damaged && failure.cause.contains(&id.to_string()),
            "{failure:?}"
        );
    }
}

#[test]
fn read_error_of_single_files_is_damage_until_it_ends() {
    let (memory, vm, id) = crate::prune::half_used();
    memory.failing(Call::Read, "/index/", Fault::IoError).restore(id, &vm).unwrap();
    let pack = memory.paths("data").remove(0);
    let mut client =
        memory.faulty(move |call, path| (call == Call::Read && path == pack).then_some(Fault::IoError));
    assert_eq!(client.verify().unwrap().damaged, [id]);
    client.prune_twice(&[id]);
    assert_eq!(memory.client("ours").verify().unwrap().problem, "");
}

#[test]
fn full_read_does_not_inherit_corruption() {
    for permit_ms in [0, 60_000] {
        let (_, mut client, vm, id) = damaged("data", Fault::Flip);
        client.permit_ms = permit_ms;
        client.save(&vm, NewBackup { read_all: true, ..vm.since(id, &vm) });
    }
}

#[test]
fn throttled_read_is_not_damage_and_removes_nothing() {
    for folder in ["/data/", "/index/", "/snapshots/", "/keys/"] {
        let (memory, vm, id) = crate::prune::half_used();
        let files = || ["data", "index", "snapshots", "keys"].map(|folder| memory.paths(folder));
        let before = files();
        let mut client = memory.faulty(move |call, path| {
            (call == Call::Read && path.contains(folder)).then_some(Fault::Throttle)
        });
        for result in [client.verify().map(drop), client.prune(&[id]).map(drop), client.restore(id, &vm)] {
            assert_eq!(result.unwrap_err().kind, FailureKind::Unavailable, "{folder}");
        }
        assert_eq!(files(), before, "{folder}");
        let mut client = memory.client("ours");
        client.prune_twice(&[id]);
        client.restore(id, &vm).unwrap();
    }
}
