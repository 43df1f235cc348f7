//! Tests of resolving names, ids and prefixes to objects.

use super::*;
use crate::state::SnapshotState;
use types::{ByteCount, SnapshotId, TaskId, VolumeId};

/// Builds a state with the given volumes and snapshots. Volume ids start at 1, snapshot ids at 100.
fn state(volumes: &[(&str, &[&str])]) -> PoolState {
    let mut state = PoolState::default();
    let mut next = 100;
    for (number, (name, snapshots)) in (1..).zip(volumes) {
        let id = VolumeId(number);
        let mut volume = Volume::unused(id, name, ByteCount(4096), Vec::new(), 1, Vec::new());
        for name in *snapshots {
            let snapshot = Snapshot {
                id: SnapshotId(next),
                name: (*name).to_owned(),
                volume: id,
                size: ByteCount(4096),
                created_ms: 0,
                of_vm: None,
                delete_ms: 0,
                purpose: crate::state::SnapshotPurpose::Ordinary,
                state: SnapshotState::Taking { task: TaskId(next) },
                unclean: false,
            };
            volume.snapshots.push(snapshot.id);
            state.snapshots.insert(snapshot.id, snapshot);
            next += 1;
        }
        state.volumes.insert(id, volume);
    }
    state
}

fn refusal<T: std::fmt::Debug>(result: Result<T, Unresolved>) -> (&'static str, String, String) {
    let unresolved = result.unwrap_err();
    (unresolved.reason_code(), unresolved.to_string(), unresolved.remedy())
}

#[test]
fn a_reference_is_a_whole_name_or_id() {
    let state = state(&[("data-old", &[]), ("db", &[]), ("db1", &[])]);
    let changed = |text: &str| state.resolve_volume(text).map(|volume| volume.id).ok();
    assert_eq!(changed("db"), Some(VolumeId(2)), "an exact name is no beginning");
    assert_eq!(changed("vol-3"), Some(VolumeId(3)));
    for text in ["", "data", "d", "vol-", "vol", "1", "vol-03", "DB", "db "] {
        assert_eq!(changed(text), None, "{text:?}");
    }
    assert_eq!(
        (changed("=db"), changed("=vol-3"), changed("=data")),
        (Some(VolumeId(2)), Some(VolumeId(3)), None)
    );
    assert_eq!(state.resolve_cluster("=default"), Ok(None));
}

#[test]
fn an_id_is_no_beginning_of_another_one() {
    let names: Vec<String> = (0..36).map(|number| format!("v{number}")).collect();
    let volumes: Vec<(&str, &[&str])> = names.iter().map(|name| (name.as_str(), &[][..])).collect();
    let mut state = state(&volumes);
    state.volumes.remove(&VolumeId(3));
    assert_eq!(refusal(state.resolve_volume("vol-3")).0, "VOLUME_NOT_FOUND");
    assert_eq!(state.resolve_volume("vol-36").unwrap().id, VolumeId(36));
}

#[test]
fn what_is_not_found_names_what_was_probably_meant() {
    let state = state(&[("data-old", &[]), ("Web", &[]), ("mail", &[]), ("vm1", &[]), ("vm2", &[])]);
    for (text, remedy) in [
        ("data", "did you mean `data-old`? Use the full name"),
        ("web", "did you mean `Web`? Use the full name"),
        ("Web\r", "did you mean `Web`? Use the full name"),
        ("mial", "did you mean `mail`? Use the full name"),
        ("maill", "did you mean `mail`? Use the full name"),
        ("vm", "did you mean `vm1` or `vm2`? Use the full name"),
        ("vm3", "see `poolctl volume list`"),
        ("nothing", "see `poolctl volume list`"),
    ] {
        let (reason, message, told) = refusal(state.resolve_volume(text));
        assert_eq!((reason, told.as_str()), ("VOLUME_NOT_FOUND", remedy), "{text}");
        assert_eq!(message, format!("there is no volume `{}`", text.escape_debug()));
    }
    let long = "x".repeat(1 << 20);
    assert!(refusal(state.resolve_volume(&long)).1.len() < 200, "a refusal fits into an answer");
}

#[test]
fn letters_of_another_keyboard_and_quotes_are_shown_with_the_name_that_was_meant() {
    let state = state(&[("mail", &[])]);
    for (text, message) in [
        ("m\u{430}il", "there is no volume `m\\u{430}il`"),
        ("'mail'", "there is no volume `'mail'`"),
        ("“mail”", "there is no volume `“mail”`"),
    ] {
        let (_, told, remedy) = refusal(state.resolve_volume(text));
        assert_eq!((told.as_str(), remedy.as_str()), (message, "did you mean `mail`? Use the full name"));
    }
}

#[test]
fn a_name_that_several_volumes_snapshots_have_hits_none_of_them() {
    let state = state(&[("db1", &["nightly", "monday"]), ("db2", &["nightly"])]);
    let refused = (
        "AMBIGUOUS_REFERENCE",
        "`nightly` is a snapshot of db1 and db2".to_owned(),
        "write db1@nightly".to_owned(),
    );
    assert_eq!(refusal(state.resolve_snapshot("nightly")), refused);
    assert_eq!(refusal(state.resolve_snapshot("=nightly")), refused);
    let id = |text: &str| state.resolve_snapshot(text).map(|snapshot| snapshot.id.0).ok();
    assert_eq!(
        [id("db1@nightly"), id("db2@nightly"), id("monday"), id("snap-102")],
        [Some(100), Some(102), Some(101), Some(102)]
    );
}

#[test]
fn a_snapshot_is_not_hit_by_the_beginning_of_its_name_or_of_its_volumes() {
    let state = state(&[("v", &["day-10"]), ("v12", &["monday"])]);
    let (reason, message, remedy) = refusal(state.resolve_snapshot("v@day-1"));
    assert_eq!((reason, message.as_str()), ("SNAPSHOT_NOT_FOUND", "volume v has no snapshot `day-1`"));
    assert_eq!(remedy, "did you mean `day-10`? Use the full name");
    assert_eq!(refusal(state.resolve_snapshot("v1@monday")).0, "VOLUME_NOT_FOUND");
    assert_eq!(refusal(state.resolve_snapshot("v12@mo")).0, "SNAPSHOT_NOT_FOUND");
    assert_eq!(refusal(state.resolve_snapshot("v@monday")).2, "see `poolctl snapshot list --volume v`");
}

#[test]
fn a_volume_and_a_snapshot_are_told_apart() {
    let state = state(&[("data", &["monday"]), ("new", &[])]);
    let told = |text| refusal(state.resolve_snapshot(text));
    assert_eq!(told("data").1, "`data` is a volume, not a snapshot");
    assert_eq!(told("data").2, "write VOLUME@SNAPSHOT, such as data@monday");
    assert_eq!(told("new").2, "write VOLUME@SNAPSHOT, such as new@monday");
    let (_, message, remedy) = refusal(state.resolve_volume("data@monday"));
    assert_eq!(message, "`data@monday` is a snapshot's name, not a volume's");
    assert_eq!(remedy, "for the snapshot see `poolctl snapshot --help`; for the whole volume write `data`");
}

#[test]
fn where_one_objects_name_is_another_ones_id_neither_is_chosen() {
    let state = state(&[("vol-2", &[]), ("data", &[])]);
    let (reason, _, remedy) = refusal(state.resolve_volume("vol-2"));
    assert_eq!((reason, remedy.as_str()), ("AMBIGUOUS_REFERENCE", "write vol-1 or data"));
}

#[test]
fn users_and_clusters_are_whole_names_too() {
    let state = PoolState::default();
    assert_eq!(state.resolve_user("admin").unwrap().name, "admin");
    assert_eq!(refusal(state.resolve_user("Admin")).2, "did you mean `admin`? Use the full name");
    assert_eq!(state.resolve_cluster("default"), Ok(None));
    assert_eq!(refusal(state.resolve_cluster("def")).0, "CLUSTER_NOT_FOUND");
}
