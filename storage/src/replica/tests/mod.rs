//! Tests of snapshots, checkpoints, corruption and full disks on an in-memory store.

use super::BlockVersion;
use super::inventory::{Condition, ReplicaProgress};
use super::op::{CopiedRun, OpKind};
use super::testing::{EPOCH, RamDisk, SEGMENT_BLOCKS, Store};
use crate::hashed::HashedBlocks;
use crate::log::SegmentId;
use crate::map::{CHECKPOINT_PAGES_MAX, LEAF_BLOCKS};
use crate::safety::Rule;
use crate::types::{Tail, View, VolumeOp};
use bytes::Bytes;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Sequence, SnapshotId, VolumeId};

mod clones;
mod crowded;
mod deep;
mod deferred_reads;
mod disk;
mod full;
mod incomplete;
mod journals;
mod large;
mod layer_ids;
mod resumes;
mod thin;

const VOLUME: VolumeId = VolumeId(1);

fn snapshot(id: u64) -> VolumeOp {
    VolumeOp::Snapshot { snapshot: SnapshotId(id) }
}

fn delete(id: u64) -> VolumeOp {
    VolumeOp::DeleteSnapshot { snapshot: SnapshotId(id) }
}

#[test]
fn a_snapshot_keeps_what_is_overwritten() {
    let mut store = Store::new();
    store.write(VOLUME, 0, 4, Some(1));
    store.operate(VOLUME, snapshot(5));
    store.write(VOLUME, 1, 1, Some(2));
    store.write(VOLUME, 2, 1, None);
    for _ in 0..2 {
        let now = [0, 1, 2, 3].map(|block| store.read(VOLUME, block));
        assert_eq!(now, [Some(1), Some(2), None, Some(1)]);
        let then = [0, 1, 2, 3, 9].map(|block| store.read_snapshot(VOLUME, 5, block));
        assert_eq!(then, [Some(1), Some(1), Some(1), Some(1), None]);
        store.reopen();
    }
    assert!(
        store.read_view(VOLUME, View::Snapshot(SnapshotId(6)), 0).is_err(),
        "an unknown one is not served"
    );
    let reader = store.engine.reader();
    let all = || BlockIndex(0)..BlockIndex(99);
    let written = Sequence(0)..=Sequence::MAX;
    let since = Some(SnapshotId(5));
    let changes = super::Changes { view: View::Live, since, written, range: all(), limit: 9 };
    let changed = reader.changed(VOLUME, &changes).unwrap();
    assert_eq!(changed, [BlockIndex(1), BlockIndex(2)]);
    assert_eq!(reader.allocated(VOLUME, View::Live, all(), 9).unwrap(), [0, 1, 3].map(BlockIndex));
}

#[test]
fn snapshots_go_in_any_order_and_their_space_comes_back() {
    for order in [[1, 2, 3], [3, 2, 1], [2, 1, 3], [2, 3, 1]] {
        let mut store = Store::new();
        store.write(VOLUME, 0, 8, Some(10));
        for id in 1..=3 {
            store.operate(VOLUME, snapshot(id));
            store.write(VOLUME, id, 1, Some(10 + id as u8));
        }
        for (at, id) in order.into_iter().enumerate() {
            store.operate(VOLUME, delete(id));
            store.settle();
            assert_eq!([0, 1, 2, 3].map(|block| store.read(VOLUME, block)), [10, 11, 12, 13].map(Some));
            for left in &order[at + 1..] {
                let expected = (1..=3).map(|block| if block < *left { 10 + block as u8 } else { 10 });
                let found = (1..=3).map(|block| store.read_snapshot(VOLUME, *left, block).unwrap());
                assert!(found.eq(expected), "snapshot {left} after {id} of {order:?}");
            }
            if at == 1 {
                store.reopen();
            }
        }
        store.engine.checkpoint().unwrap();
        let (live, layers) =
            store.engine.reader().look(|catalog| (catalog.maps.live_total(), catalog.layers.iter().count()));
        // With all snapshots deleted, only eight data blocks and one page for each level of the block map remain live.
        assert_eq!((live, layers), (8 + 5, 1), "{order:?}");
    }
}

#[test]
fn a_revert_brings_back_what_was_and_a_clone_shares_it() {
    let (mut store, clone) = (Store::new(), VolumeId(2));
    store.write(VOLUME, 0, 3, Some(1));
    let at = store.operate(VOLUME, snapshot(5));
    store.write(VOLUME, 0, 2, Some(2));
    store.operate(VOLUME, VolumeOp::Revert { snapshot: SnapshotId(5) });
    store.write(VOLUME, 1, 1, Some(3));
    store.operate(clone, VolumeOp::Clone { origin: VOLUME, snapshot: SnapshotId(5), at });
    store.write(clone, 2, 1, Some(4));
    store.operate(VOLUME, delete(5));
    store.settle();
    for _ in 0..3 {
        assert_eq!([0, 1, 2].map(|block| store.read(VOLUME, block)), [1, 3, 1].map(Some));
        assert_eq!([0, 1, 2].map(|block| store.read(clone, block)), [1, 1, 4].map(Some));
        store.engine.checkpoint().unwrap();
        store.reopen();
    }
    store.engine.delete(VOLUME, (), &mut |(), _| {}).unwrap();
    store.settle();
    assert_eq!([0, 1, 2].map(|block| store.read(clone, block)), [1, 1, 4].map(Some));
    store.engine.delete(clone, (), &mut |(), _| {}).unwrap();
    store.settle();
    store.engine.checkpoint().unwrap();
    assert_eq!(store.engine.reader().look(|catalog| catalog.maps.live_total()), 0);
}

#[test]
fn a_clone_of_a_snapshot_that_is_another_one_here_is_copied_from_elsewhere() {
    let mut store = Store::new();
    store.write(VOLUME, 0, 3, Some(1));
    let at = store.operate(VOLUME, snapshot(5));
    let other = Tail { sequence: at.sequence.next(), ..at };
    let tail = Tail { epoch: EPOCH, sequence: Sequence(1) };
    let op = VolumeOp::Clone { origin: VOLUME, snapshot: SnapshotId(5), at: other };
    assert!(store.try_op(VolumeId(2), OpKind::Op { tail, op }).is_err());
    store.reopen();
    assert!(store.attach(VolumeId(2)).incomplete, "it holds nothing that counts");
}

#[test]
fn a_store_that_cannot_sync_tells_nobody_and_is_over() {
    let mut store = Store::new();
    store.write(VOLUME, 0, 1, Some(1));
    let session = store.attach(VOLUME).session;
    store.disk.sync_fails.store(true, Ordering::Relaxed);
    let mut completion = 0;
    let op = super::Op { volume: VOLUME, session, kind: OpKind::Flush, waiter: () };
    store.engine.gather(op, &mut |(), _| completion += 1).unwrap();
    assert!(store.engine.commit(&mut |(), _| completion += 1).is_err());
    assert_eq!(completion, 0, "nobody is told that it is durable");
    store.disk.sync_fails.store(false, Ordering::Relaxed);
    let again = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| store.engine.checkpoint()));
    assert!(again.is_err(), "a sync is not tried again: the kernel may have dropped what it could not write");
}

#[test]
fn a_damaged_promise_takes_one_replica_out_and_no_other() {
    let (mut store, other) = (Store::new(), VolumeId(2));
    store.write(VOLUME, 0, 1, Some(1));
    store.write(other, 0, 1, Some(2));
    std::fs::write(store.folder.path().join(VOLUME.to_string()), "9 0123456789abcdef").unwrap();
    store.reopen();
    assert!(store.attach(VOLUME).incomplete);
    assert_eq!(store.attach(VOLUME).tail, Tail::default());
    assert!(!store.attach(other).incomplete);
    // Attaching rewrote the corrupt file with the promised epoch, but the replica must still be incomplete after a
    // restart.
    store.reopen();
    assert!(store.attach(VOLUME).incomplete);
    assert_eq!(store.read(other, 0), Some(2));
}

#[test]
fn a_volume_of_which_everything_lay_in_a_hole_of_the_log_is_no_empty_one() {
    let (mut store, other) = (Store::new(), VolumeId(2));
    store.write(other, 0, 1, Some(1));
    store.op(other, OpKind::Flush);
    let hole = store.engine.log.end();
    store.write(VOLUME, 0, 1, Some(2));
    store.op(VOLUME, OpKind::Flush);
    store.write(other, 1, 1, Some(3));
    store.op(other, OpKind::Flush);
    store.disk.tamper(hole.segment.unwrap(), |bytes| bytes[usize::try_from(hole.offset).unwrap() + 60] ^= 1);
    store.reopen();
    assert!(store.attach(VOLUME).incomplete, "it counts as whole, and would be copied to others");
}

#[test]
fn nothing_counts_of_a_replica_whose_resync_began_in_a_hole_of_the_log() {
    let (mut store, other) = (Store::new(), VolumeId(2));
    store.write(VOLUME, 0, 1, Some(1));
    let tail = store.operate(VOLUME, snapshot(5));
    store.write(VOLUME, 0, 1, Some(2));
    store.op(VOLUME, OpKind::Flush);
    let hole = store.engine.log.end();
    store.op(VOLUME, OpKind::Truncate { cut: Tail::default() });
    while store.engine.log.segment() == hole.segment {
        store.write(other, 0, 8, Some(3));
    }
    // The `Truncate` record above is corrupted below. Replaying this `Freeze` without it would put later writes into
    // the snapshot.
    store.op(VOLUME, OpKind::Freeze { snapshot: SnapshotId(5), tail });
    store.op(other, OpKind::Flush);
    store.disk.tamper(hole.segment.unwrap(), |bytes| bytes[usize::try_from(hole.offset).unwrap() + 60] ^= 1);
    store.reopen();
    let attached = store.attach(VOLUME);
    assert_eq!((attached.tail, attached.incomplete), (Tail::default(), true));
}

#[test]
fn a_hole_in_the_log_takes_the_replicas_out_that_may_be_in_it() {
    let without = |is_checked: bool| {
        let mut store = Store::new();
        store.write(VOLUME, 0, 1, Some(1));
        store.engine.checkpoint().unwrap();
        for round in 0..40 {
            store.write(VOLUME, 1, 4, Some(round));
            store.op(VOLUME, OpKind::Flush);
        }
        // Corrupt the header of a batch in the middle of the log.
        let segment = SegmentId(1);
        let mut is_turned = false;
        store.disk.tamper(segment, |bytes| {
            let mut batches =
                bytes.chunks_exact_mut(BLOCK_BYTES).filter(|block| block.starts_with(b"poolseg"));
            is_turned = batches.nth(10).map(|block| block[60] ^= 1).is_some();
        });
        assert!(is_turned);
        if is_checked {
            store.reopen()
        } else {
            Rule::GapIsDistrusted.taken_out(|| store.reopen())
        }
        let (tail, incomplete) = (store.attach(VOLUME).tail, store.attach(VOLUME).incomplete);
        if is_checked {
            store.reopen();
            assert!(store.attach(VOLUME).incomplete, "as long as nobody has copied it anew");
        }
        (tail.sequence, incomplete)
    };
    let (tail, incomplete) = without(true);
    assert!(incomplete && tail >= Sequence(1) && tail < Sequence(41), "{tail} {incomplete}");
    assert!(!without(false).1, "an old state counts as whole");
}

#[test]
fn both_copies_of_the_checkpoint_must_be_damaged_to_lose_it() {
    let mut store = Store::new();
    store.write(VOLUME, 0, 1, Some(1));
    store.engine.checkpoint().unwrap();
    let spoil = |store: &Store, name| std::fs::write(store.folder.path().join(name), [7; 99]).unwrap();
    spoil(&store, "checkpoint");
    store.reopen();
    assert_eq!(store.read(VOLUME, 0), Some(1));
    spoil(&store, "checkpoint.copy");
    let folder = || super::Folder::open(store.folder.path()).unwrap();
    let opened = super::Engine::<()>::open(
        store.disk.clone(),
        super::Promises::new(folder()),
        super::Checkpoints::new(folder()),
    );
    let error = opened.err().map(|error| error.to_string()).unwrap_or_default();
    assert!(error.contains("both copies") && error.contains("remove the store's directory"), "{error}");
}

#[test]
fn a_damaged_page_of_the_map_takes_its_replica_out_and_no_other() {
    let (mut store, other) = (Store::new(), VolumeId(2));
    store.write(VOLUME, 0, 1, Some(1));
    store.engine.checkpoint().unwrap();
    let pages_end = store.engine.log.end();
    store.write(other, 0, 1, Some(2));
    store.engine.checkpoint().unwrap();
    let end = usize::try_from(pages_end.offset).unwrap();
    store.disk.tamper(pages_end.segment.unwrap(), |bytes| {
        let mut pages = bytes[..end].chunks_exact_mut(BLOCK_BYTES).filter(|block| block.starts_with(b"pmp"));
        pages.next().unwrap()[300] ^= 1;
    });
    store.reopen();
    let blocks = BlockIndex(0)..BlockIndex(1);
    let read = store.engine.reader().read(VOLUME, EPOCH, View::Live, blocks);
    assert_eq!(read.map(drop), Err(super::WriteRefused::Superseded), "nothing, and not zeros");
    let tail = store.next_tail(VOLUME);
    let write = OpKind::Write { tail, first: BlockIndex(1), count: 1, content: None };
    assert!(store.try_op(VOLUME, write).is_err(), "the write is not acknowledged");
    assert_eq!(store.read(other, 0), Some(2));
    store.reopen();
    let cut = Tail::default();
    store.op(VOLUME, OpKind::Truncate { cut });
    store.op(VOLUME, OpKind::Complete { tail: Tail { epoch: EPOCH, sequence: Sequence(9) } });
    store.sequences.insert(VOLUME, 9);
    store.write(VOLUME, 0, 1, Some(7));
    store.settle();
    assert_eq!(store.read(VOLUME, 0), Some(7), "copied anew it is as good as any");
}

#[test]
fn a_repair_takes_what_matches_and_nothing_else() {
    let mut store = Store::new();
    store.write(VOLUME, 3, 2, Some(7));
    store.operate(VOLUME, snapshot(5));
    store.write(VOLUME, 3, 1, Some(8));
    assert_eq!(store.disk.damage(&[7; BLOCK_BYTES]), 2);
    let repair =
        |fill| OpKind::Repair { first: BlockIndex(3), data: Bytes::from(vec![fill; 2 * BLOCK_BYTES]) };
    store.op(VOLUME, repair(9));
    assert!(store.read_view(VOLUME, View::Snapshot(SnapshotId(5)), 3).is_err());
    store.op(VOLUME, repair(7));
    for _ in 0..2 {
        assert_eq!([3, 4].map(|block| store.read_snapshot(VOLUME, 5, block)), [Some(7); 2]);
        assert_eq!(store.read(VOLUME, 3), Some(8), "what has changed since stays");
        store.reopen();
    }
    let verified = store.engine.reader().verify(VOLUME, EPOCH, View::Live, BlockIndex(0)..BlockIndex(9), 9);
    let verified = verified.unwrap().unwrap();
    assert_eq!((verified.checked, verified.damaged), (1, Vec::new()));
}

#[test]
fn a_block_that_two_layers_have_is_repaired_in_both() {
    let mut store = Store::new();
    store.write(VOLUME, 3, 1, Some(7));
    let cut = store.operate(VOLUME, snapshot(5));
    store.write(VOLUME, 3, 1, Some(8));
    // Simulate a resync that invalidates the block's latest write and copies its pre-snapshot version, so that two
    // layers hold the same data.
    store.op(VOLUME, OpKind::Truncate { cut });
    let version = BlockVersion { epoch: EPOCH, sequence: Sequence(1) };
    let block = BlockIndex(3);
    let content = Some(HashedBlocks::new(VOLUME, block, vec![7; BLOCK_BYTES].into()));
    let run = CopiedRun { first: block, count: 1, version, content };
    store.op(VOLUME, OpKind::Copy { runs: vec![run] });
    store.op(VOLUME, OpKind::Complete { tail: cut });
    assert_eq!(store.disk.damage(&[7; BLOCK_BYTES]), 2);
    let data = Bytes::from(vec![7; BLOCK_BYTES]);
    store.op(VOLUME, OpKind::Repair { first: BlockIndex(3), data });
    for _ in 0..2 {
        assert_eq!((store.read(VOLUME, 3), store.read_snapshot(VOLUME, 5, 3)), (Some(7), Some(7)));
        store.reopen();
    }
}

#[test]
fn every_way_back_from_a_full_disk_works() {
    let mut store = Store::new();
    store.disk.segments_max.store(40, Ordering::Relaxed);
    let mut block = 0;
    let full = loop {
        let tail = store.next_tail(VOLUME);
        let first = BlockIndex(block);
        let content = Some(HashedBlocks::new(VOLUME, first, vec![1; 8 * BLOCK_BYTES].into()));
        let write = OpKind::Write { tail, first, count: 8, content };
        if let Err(refused) = store.try_op(VOLUME, write) {
            break refused;
        }
        block += 8;
    };
    assert!(full.contains("full: true"), "{full}");
    assert!(block as usize > 30 * SEGMENT_BLOCKS, "most of it can be used");
    *store.sequences.get_mut(&VOLUME).unwrap() -= 1;
    // A full disk still accepts discards, which free space.
    for first in (0..block).step_by(64) {
        store.write(VOLUME, first, 64, None);
    }
    store.settle();
    // The discards don't free every segment yet: the store keeps the volume's recent writes, since other replicas may
    // need them.
    assert!(store.segments() < 40);
    store.engine.delete(VOLUME, (), &mut |(), _| {}).unwrap();
    store.settle();
    store.engine.checkpoint().unwrap();
    store.settle();
    store.engine.checkpoint().unwrap();
    assert!(store.segments() <= 6, "{} segments of nothing", store.segments());
    store.write(VolumeId(2), 0, 8, Some(2));
    assert_eq!(store.read(VolumeId(2), 0), Some(2));
}

#[derive(Debug, Clone)]
enum Step {
    Write { first: u64, count: u32, fill: Option<u8> },
    Snapshot,
    Delete(usize),
    Revert(usize),
    Checkpoint,
    Reopen,
    Settle,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        10 => (0_u64..300, 1_u32..20, proptest::option::weighted(0.8, 1_u8..255))
            .prop_map(|(first, count, fill)| Step::Write { first, count, fill }),
        2 => Just(Step::Snapshot),
        2 => (0_usize..8).prop_map(Step::Delete),
        1 => (0_usize..8).prop_map(Step::Revert),
        1 => Just(Step::Checkpoint),
        1 => Just(Step::Reopen),
        1 => Just(Step::Settle),
    ];
    proptest::collection::vec(step, 1..120)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Checks that each snapshot keeps its content, by comparing it with a `BTreeMap` model that was copied when the
    /// snapshot was taken.
    #[test]
    fn snapshots_are_copies(steps in steps()) {
        let mut store = Store::new();
        // Attach first, because a volume that was never attached can't be read.
        store.attach(VOLUME);
        let mut live: BTreeMap<u64, u8> = BTreeMap::new();
        let mut kept: BTreeMap<u64, BTreeMap<u64, u8>> = BTreeMap::new();
        let mut next = 1;
        let pick = |kept: &BTreeMap<u64, BTreeMap<u64, u8>>, at: usize| kept.keys().nth(at % kept.len().max(1)).copied();
        for step in steps {
            match step {
                Step::Write { first, count, fill } => {
                    store.write(VOLUME, first, count, fill);
                    for block in first..first + u64::from(count) {
                        match fill {
                            Some(fill) => live.insert(block, fill),
                            None => live.remove(&block),
                        };
                    }
                }
                Step::Snapshot => {
                    store.operate(VOLUME, snapshot(next));
                    kept.insert(next, live.clone());
                    next += 1;
                }
                Step::Delete(at) => if let Some(id) = pick(&kept, at) {
                    store.operate(VOLUME, delete(id));
                    kept.remove(&id);
                },
                Step::Revert(at) => if let Some(id) = pick(&kept, at) {
                    store.operate(VOLUME, VolumeOp::Revert { snapshot: SnapshotId(id) });
                    live = kept[&id].clone();
                },
                Step::Checkpoint => store.engine.checkpoint().unwrap(),
                Step::Reopen => store.reopen(),
                Step::Settle => store.settle(),
            }
        }
        for _ in 0..2 {
            for block in 0..320 {
                prop_assert_eq!(store.read(VOLUME, block), live.get(&block).copied());
                for (id, then) in &kept {
                    prop_assert_eq!(store.read_snapshot(VOLUME, *id, block), then.get(&block).copied());
                }
            }
            store.engine.checkpoint().unwrap();
            store.reopen();
        }
    }
}

#[test]
fn a_checkpoint_of_many_pages_holds_nobody_up() {
    // Write one block per leaf until a checkpoint is due, which dirties far more pages than fit in one batch.
    let mut store = Store::at_level_6(RamDisk::with_segments(1024));
    let most = 4 * (CHECKPOINT_PAGES_MAX * BLOCK_BYTES) as u64;
    let (mut writes, mut ahead) = (0, 0);
    while store.engine.checkpointed_at.is_none() {
        let before = store.disk.written.load(Ordering::Relaxed);
        store.write(VOLUME, writes * LEAF_BLOCKS, 1, Some(writes as u8 | 1));
        let written = store.disk.written.load(Ordering::Relaxed) - before;
        assert!(written <= most, "{written} bytes by one commit");
        ahead += u32::from(store.engine.writeback_steps_left.is_some());
        writes += 1;
    }
    assert!(ahead > 8, "{ahead} steps for {writes} pages");
    store.reopen();
    for block in (0..writes).step_by(97) {
        assert_eq!(store.read(VOLUME, block * LEAF_BLOCKS), Some(block as u8 | 1));
    }
}

#[test]
fn a_checkpoint_writes_more_pages_than_fit_into_a_segment() {
    let mut store = Store::new();
    let blocks = || (0..2 * SEGMENT_BLOCKS as u64).map(|leaf| leaf * LEAF_BLOCKS);
    blocks().for_each(|block| store.write(VOLUME, block, 1, Some(1)));
    store.engine.checkpoint().unwrap();
    store.reopen();
    assert!(blocks().all(|block| store.read(VOLUME, block) == Some(1)));
}

#[test]
fn copies_are_compared_by_what_they_hold_and_not_by_how_it_came_there() {
    let mut one = Store::new();
    one.write(VOLUME, 0, 40, Some(1));
    one.write(VOLUME, 3, 1, None);
    one.write(VOLUME, 900, 1, Some(2));
    let seen = one.engine.reader().inventory(VOLUME).unwrap().unwrap();
    assert_eq!(
        (seen.condition, seen.last.sequence, seen.end_bytes),
        (Condition::Whole, Sequence(3), 901 * 4096)
    );
    let pieces = one.engine.reader().fingerprints(VOLUME, 0).unwrap();
    let held: Vec<usize> = (0..pieces.len()).filter(|at| pieces[*at] != 0).collect();
    assert_eq!(held, [0, 1, 2, 56]);
    let mut other = Store::new();
    // Give the second store the same writes at different log addresses, and then one extra write.
    other.write(VolumeId(9), 0, 90, Some(7));
    other.write(VOLUME, 0, 40, Some(1));
    other.write(VOLUME, 3, 1, None);
    other.write(VOLUME, 900, 1, Some(2));
    other.settle();
    assert_eq!(other.engine.reader().fingerprints(VOLUME, 0).unwrap(), pieces);
    other.write(VOLUME, 20, 1, Some(3));
    let changed = other.engine.reader().fingerprints(VOLUME, 0).unwrap();
    let differ: Vec<usize> = (0..pieces.len()).filter(|at| pieces[*at] != changed[*at]).collect();
    assert_eq!(differ, [1]);
    assert!(one.engine.reader().inventory(VolumeId(5)).unwrap().is_none());
}

#[test]
fn a_store_knows_how_far_each_copy_got_also_after_a_restart() {
    let mut store = Store::new();
    store.write(VOLUME, 0, 4, Some(1));
    store.write(VOLUME, 0, 4, Some(2));
    let last = Tail { epoch: EPOCH, sequence: Sequence(2) };
    let whole = ReplicaProgress { last, promised: EPOCH, condition: Condition::Whole };
    assert_eq!(store.engine.reader().progress(VOLUME), Some(whole));
    store.reopen();
    assert_eq!(store.engine.reader().progress(VOLUME), Some(whole));
    let cut = Tail { epoch: EPOCH, sequence: Sequence(1) };
    store.op(VOLUME, OpKind::Truncate { cut });
    let partial = ReplicaProgress { last: cut, condition: Condition::Partial, ..whole };
    assert_eq!(store.engine.reader().progress(VOLUME), Some(partial));
    assert_eq!(store.engine.reader().progress(VolumeId(5)), None);
}
