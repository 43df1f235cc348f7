//! Tests of clones: sharing blocks with their origin, and resyncs.

use super::{VOLUME, snapshot};
use crate::hashed::HashedBlocks;
use crate::log::SegmentId;
use crate::map::{BlockVersion, PAGE_BYTES};
use crate::replica::op::{CopiedRun, OpKind};
use crate::replica::testing::{EPOCH, SEGMENT_BLOCKS, Store};
use crate::replica::views::Changes;
use crate::types::{Tail, View, VolumeOp};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Sequence, SnapshotId, VolumeId};

#[test]
fn a_clone_takes_what_is_copied_to_it_however_late_its_origin_was_written() {
    let (mut store, clone) = (Store::new(), VolumeId(2));
    (1..=5).for_each(|fill| store.write(VOLUME, 3, 1, Some(fill)));
    let at = store.operate(VOLUME, snapshot(5));
    let cut = store.operate(clone, VolumeOp::Clone { origin: VOLUME, snapshot: SnapshotId(5), at });
    // Simulate the resync of a replica that was offline while the clone was written.
    store.op(clone, OpKind::Truncate { cut });
    let tail = store.next_tail(clone);
    let (first, version) = (BlockIndex(3), BlockVersion { epoch: tail.epoch, sequence: tail.sequence });
    let content = Some(HashedBlocks::new(clone, first, vec![9; BLOCK_BYTES].into()));
    store.op(clone, OpKind::Copy { runs: vec![CopiedRun { first, count: 1, version, content }] });
    store.op(clone, OpKind::Complete { tail });
    assert_eq!(store.read(clone, 3), Some(9), "it holds what its origin had");
}

#[test]
fn a_snapshot_of_a_clone_can_be_copied_from_a_replica_whose_present_content_was_copied_anew() {
    let (mut store, clone) = (Store::new(), VolumeId(2));
    (1..=5).for_each(|fill| store.write(VOLUME, 3, 1, Some(fill)));
    let at = store.operate(VOLUME, snapshot(5));
    store.operate(clone, VolumeOp::Clone { origin: VOLUME, snapshot: SnapshotId(5), at });
    let tail = store.operate(clone, snapshot(6));
    // Simulate the resync of a replica that was offline while the clone was reverted to a snapshot that has since been
    // deleted.
    store.op(clone, OpKind::Truncate { cut: tail });
    store.op(clone, OpKind::Rebase { parent: None, begun: Sequence(5) });
    let tail = Tail { sequence: Sequence(7), ..tail };
    store.op(clone, OpKind::Complete { tail });
    let (view, written, range) =
        (View::Snapshot(SnapshotId(6)), Sequence(1)..=Sequence(2), BlockIndex(0)..BlockIndex(9));
    let changes = Changes { view, since: None, written, range, limit: 9 };
    let changed = store.engine.reader().changed(clone, &changes).unwrap();
    assert_eq!(changed, [BlockIndex(3)], "who asks it for the snapshot gets it without this block");
}

#[test]
fn what_its_origin_went_back_to_is_no_beginning_of_a_clone() {
    let (mut store, clone) = (Store::new(), VolumeId(2));
    store.write(VOLUME, 3, 1, Some(1));
    store.operate(VOLUME, snapshot(5));
    store.operate(VOLUME, VolumeOp::Revert { snapshot: SnapshotId(5) });
    let at = store.operate(VOLUME, snapshot(6));
    store.operate(clone, VolumeOp::Clone { origin: VOLUME, snapshot: SnapshotId(6), at });
    let lineage = store.engine.reader().lineage(clone);
    assert_eq!((lineage.parent, lineage.begun), (None, Sequence(0)), "it counts its own writes");
}

#[test]
fn a_clone_of_a_snapshot_that_a_hole_in_the_log_has_damaged_is_copied_from_elsewhere() {
    let (mut store, clone) = (Store::new(), VolumeId(2));
    store.write(VOLUME, 0, 1, Some(1));
    store.engine.checkpoint().unwrap();
    // Write more than one segment, because log replay resumes at the next segment after the damaged batch.
    for block in 1..SEGMENT_BLOCKS as u64 {
        store.write(VOLUME, block, 1, Some(1));
        store.op(VOLUME, OpKind::Flush);
    }
    let at = store.operate(VOLUME, snapshot(5));
    store.disk.tamper(SegmentId(1), |bytes| {
        let mut batches = bytes.chunks_exact_mut(BLOCK_BYTES).filter(|block| block.starts_with(b"poolseg"));
        batches.nth(10).unwrap()[60] ^= 1;
    });
    store.reopen();
    assert!(store.attach(VOLUME).incomplete);
    let tail = store.next_tail(clone);
    let op = VolumeOp::Clone { origin: VOLUME, snapshot: SnapshotId(5), at };
    let cloned = store.try_op(clone, OpKind::Op { tail, op });
    let lacks = (0..SEGMENT_BLOCKS as u64)
        .filter(|block| store.read_view(clone, View::Live, *block).ok() == Some(None));
    assert!(cloned.is_err(), "it counts as whole, and lacks blocks {:?}", lacks.collect::<Vec<_>>());
}

/// Tests that a resync, which deletes the snapshots after its truncation point, keeps a snapshot layer that a clone
/// still needs.
#[test]
fn a_resync_from_before_a_snapshot_leaves_alone_what_a_clone_lies_on() {
    let (mut store, clone) = (Store::new(), VolumeId(2));
    store.write(VOLUME, 0, 1, Some(1));
    store.write(VOLUME, 1, 1, Some(2));
    let at = store.operate(VOLUME, snapshot(5));
    store.operate(clone, VolumeOp::Clone { origin: VOLUME, snapshot: SnapshotId(5), at });
    store.op(VOLUME, OpKind::Forget { snapshot: SnapshotId(5) });
    store.op(VOLUME, OpKind::Truncate { cut: Tail { sequence: Sequence(1), ..at } });
    for is_replayed in [false, true] {
        if is_replayed {
            store.reopen();
        }
        store.settle();
        assert_eq!([0, 1].map(|block| store.read(clone, block)), [Some(1), Some(2)]);
        let (origin, _) = store.engine.reader().position(VOLUME);
        assert!(origin.is_incomplete());
        assert_eq!(origin.tail(), Tail::default(), "the next resync copies all of it");
    }
}

#[test]
fn a_damaged_layer_that_only_a_clone_needs_leaves_the_new_replica_of_its_origin_alone() {
    // Test with one and two snapshot layers; with two, the store also tries to merge them.
    for layers in [1, 2] {
        let (mut store, clone) = (Store::new(), VolumeId(2));
        let mut at = Tail::default();
        for layer in 1..=layers {
            store.write(VOLUME, layer, 1, Some(1));
            at = store.operate(VOLUME, snapshot(layer));
        }
        store.operate(clone, VolumeOp::Clone { origin: VOLUME, snapshot: SnapshotId(layers), at });
        store.engine.checkpoint().unwrap();
        for segment in store.engine.segments().clone() {
            store.disk.tamper(segment, |bytes| {
                let pages = bytes.chunks_exact_mut(PAGE_BYTES).filter(|page| page.starts_with(b"pmp"));
                pages.for_each(|page| page[300] ^= 1);
            });
        }
        store.reopen();
        store.op(VOLUME, OpKind::Truncate { cut: Tail::default() });
        store.op(VOLUME, OpKind::Complete { tail: Tail { epoch: EPOCH, sequence: Sequence(9) } });
        store.sequences.insert(VOLUME, 9);
        store.write(VOLUME, 20, 1, Some(7));
        // Write enough to trigger garbage collection.
        (0..2_000).for_each(|round| store.write(VOLUME, 0, 8, Some(round as u8)));
        store.settle();
        assert_eq!(store.read(VOLUME, 20), Some(7), "{layers}");
        assert!(store.segments() <= store.engine.segments_wanted(), "{layers}: cleaning gets on");
        let read = store.engine.reader().read(clone, EPOCH, View::Live, BlockIndex(1)..BlockIndex(2));
        assert!(read.is_err(), "{layers}: an error, and not zeros");
    }
}
