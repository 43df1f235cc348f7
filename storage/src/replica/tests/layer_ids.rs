//! Tests of layer ids in current logs and in those of release 0.1, which uses one counter for named and unnamed layers.

use super::{VOLUME, snapshot};
use crate::log::{LogEnd, LogWriter, Record, RecordKind, Survives, WriteClass, block_checksum};
use crate::map::TreeId;
use crate::replica::catalog::Catalog;
use crate::replica::checkpoint::{Checkpoints, DiskCheckpoint};
use crate::replica::files::Folder;
use crate::replica::layers::{Layer, Layers};
use crate::replica::testing::{EPOCH, Store};
use crate::replica::volume::{Snapshot, Volume};
use crate::types::{Tail, VolumeOp};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Sequence, SnapshotId, VolumeId};

const BLANK: VolumeId = VolumeId(2);

#[test]
fn volumes_keep_apart_after_a_crash_when_one_of_them_was_not_written_before_the_other_was_kept() {
    let (mut store, blank) = (Store::new(), BLANK);
    store.write(VOLUME, 0, 1, Some(1));
    store.attach(blank);
    store.operate(VOLUME, snapshot(5));
    store.write(blank, 7, 1, Some(7));
    store.operate(VOLUME, snapshot(6));
    store.write(VOLUME, 0, 2, Some(2));
    store.reopen();
    assert_eq!([0, 1].map(|block| store.read(blank, block)), [None; 2], "it holds what the other one does");
    assert_eq!(store.read(blank, 7), Some(7));
    assert_eq!([0, 1, 7].map(|block| store.read(VOLUME, block)), [Some(2), Some(2), None]);
}

#[test]
fn a_volume_that_was_blank_when_another_one_was_kept_has_an_end_after_a_crash() {
    let (mut store, blank) = (Store::new(), BLANK);
    store.write(VOLUME, 0, 1, Some(1));
    store.attach(blank);
    store.operate(VOLUME, snapshot(5));
    store.write(blank, 7, 1, Some(7));
    store.operate(blank, snapshot(6));
    store.reopen();
    let (top, layer) = store.engine.reader().look(|catalog| {
        let top = catalog.volumes[&blank].top;
        (top, catalog.layers.get(top).unwrap())
    });
    assert_ne!(layer.parent, Some(top), "it lies on itself: whoever looks for a block goes round for ever");
    assert_eq!([0, 7].map(|block| store.read(blank, block)), [None, Some(7)]);
}

/// Builds a log record of the given kind: a write of one block, or an operation that creates a layer.
fn record(volume: VolumeId, sequence: u64, layer: u64, kind: RecordKind) -> Record {
    let (first, count) = (BlockIndex(7), kind.checksums().len() as u32);
    Record { volume, layer: TreeId(layer), epoch: EPOCH, sequence: Sequence(sequence), first, count, kind }
}

fn block(volume: VolumeId, sequence: u64, fill: u8) -> (Record, Vec<u8>) {
    let data = vec![fill; BLOCK_BYTES];
    let checksums = vec![block_checksum(volume, BlockIndex(7), &data)];
    (record(volume, sequence, 0, RecordKind::Write { checksums }), data)
}

fn snapshot_record(volume: VolumeId, sequence: u64, layer: u64) -> (Record, Vec<u8>) {
    let op = VolumeOp::Snapshot { snapshot: SnapshotId(sequence) };
    (record(volume, sequence, layer, RecordKind::Op(op)), Vec::new())
}

/// Writes the records in `log` as release 0.1 would have, optionally preceded by `checkpoint`, and opens a store on the
/// result.
fn first_release(log: &[(Record, Vec<u8>)], checkpoint: Option<&Catalog>) -> Store {
    let mut store = Store::new();
    if let Some(catalog) = checkpoint {
        let checkpoints = Checkpoints::new(Folder::open(store.folder.path()).unwrap());
        checkpoints.save(&DiskCheckpoint::of(LogEnd::BEGIN, 1, catalog)).unwrap();
    }
    let mut writer = LogWriter::new(store.disk.clone(), LogEnd::BEGIN, 1);
    for (record, data) in log {
        let data: &[&[u8]] = if data.is_empty() { &[] } else { &[data] };
        writer.append(vec![record.clone()], data, WriteClass::Unrestricted, Survives::Power).unwrap();
    }
    store.reopen();
    [VOLUME, BLANK].into_iter().for_each(|volume| drop(store.attach(volume).clone()));
    store
}

/// Builds the catalog that a checkpoint would hold for the given volumes, each unwritten and with one layer.
fn checkpoint_of(volumes: &[(VolumeId, u64)], last: u64) -> Catalog {
    let layers = volumes.iter().map(|(id, tree)| (TreeId(*tree), Layer::base(*id)));
    let mut catalog = Catalog { layers: Layers::new(layers, last), ..Catalog::default() };
    catalog.volumes.extend(volumes.iter().map(|(id, tree)| (*id, Volume::new(TreeId(*tree)))));
    catalog
}

#[test]
fn volumes_in_a_log_of_the_first_release_keep_apart() {
    // `VOLUME` starts on layer 1 and `BLANK` on layer 2, neither of which appears in a log record. The snapshots of
    // `VOLUME` create layers 3 and 4.
    let log = [
        block(VOLUME, 1, 1),
        snapshot_record(VOLUME, 2, 3),
        block(BLANK, 1, 5),
        snapshot_record(VOLUME, 3, 4),
        block(VOLUME, 4, 2),
        snapshot_record(BLANK, 2, 5),
    ];
    let blank = checkpoint_of(&[(VOLUME, 1), (BLANK, 2)], 2);
    for checkpoint in [None, Some(&blank), Some(&checkpoint_of(&[(VOLUME, 1)], 1))] {
        let mut store = first_release(&log, checkpoint);
        for _ in 0..2 {
            assert_eq!((store.read(VOLUME, 7), store.read(BLANK, 7)), (Some(2), Some(5)));
            assert_eq!([2, 3].map(|snapshot| store.read_snapshot(VOLUME, snapshot, 7)), [Some(1); 2]);
            assert_eq!(store.read_snapshot(BLANK, 2, 7), Some(5));
            assert_eq!(
                [VOLUME, BLANK].map(|volume| store.read(volume, 9)),
                [None; 2],
                "each chain has an end"
            );
            store.engine.checkpoint().unwrap();
            store.reopen();
        }
    }
}

#[test]
fn what_the_first_release_adds_to_a_store_of_ours_keeps_apart() {
    let mut store = Store::new();
    store.write(VOLUME, 7, 1, Some(1));
    store.engine.checkpoint().unwrap();
    let (end, next) = (store.engine.log.end(), store.engine.log.next_segment());
    // Append log records as release 0.1 would. That release numbers new layers from the highest layer id that it finds:
    // the blank volume's layer gets the next id, and the snapshot's the one after.
    let highest = store.engine.reader().look(|catalog| catalog.layers.iter().map(|(tree, _)| tree.0).max());
    let highest = highest.unwrap();
    let mut writer = LogWriter::new(store.disk.clone(), end, next);
    for (record, data) in [block(BLANK, 1, 5), snapshot_record(VOLUME, 2, highest + 1), block(VOLUME, 3, 2)] {
        let data: &[&[u8]] = if data.is_empty() { &[] } else { &[&data] };
        writer.append(vec![record], data, WriteClass::Unrestricted, Survives::Power).unwrap();
    }
    store.reopen();
    store.attach(VOLUME);
    store.attach(BLANK);
    assert_eq!((store.read(VOLUME, 7), store.read(BLANK, 7)), (Some(2), Some(5)));
    assert_eq!(store.read_snapshot(VOLUME, 2, 7), Some(1));
}

#[test]
fn replicas_that_the_first_release_has_mixed_are_copied_anew_and_others_stay() {
    let (apart, clone) = (VolumeId(3), VolumeId(4));
    let mut mixed = checkpoint_of(&[(VOLUME, 4), (BLANK, 4), (apart, 3), (clone, 5)], 5);
    let on_it = Layer { parent: Some(TreeId(4)), ..Layer::base(clone) };
    mixed.layers.add(TreeId(5), on_it);
    let mut store = first_release(&[], Some(&mixed));
    for _ in 0..2 {
        assert_eq!([VOLUME, BLANK, clone].map(|volume| store.attach(volume).incomplete), [true; 3]);
        assert!(!store.attach(apart).incomplete);
        store.reopen();
    }
}

#[test]
fn a_volume_that_lies_on_itself_has_an_end_and_loses_the_snapshot_that_was_overwritten() {
    let mut looped = checkpoint_of(&[(VOLUME, 4)], 4);
    looped.layers.add(TreeId(4), Layer { parent: Some(TreeId(4)), ..Layer::base(VOLUME) });
    let tail = Tail { epoch: EPOCH, sequence: Sequence(1) };
    let volume = looped.volumes.get_mut(&VOLUME).unwrap();
    volume.snapshots.insert(SnapshotId(9), Snapshot { tail, tree: TreeId(4) });
    let mut store = first_release(&[block(VOLUME, 1, 1)], Some(&looped));
    assert_eq!([7, 9].map(|block| store.read(VOLUME, block)), [Some(1), None]);
    assert!(store.attach(VOLUME).lineage.snapshots.is_empty());
}
