//! Tests of incomplete replicas whose resync has no source left.

use super::{VOLUME, snapshot};
use crate::hashed::HashedBlocks;
use crate::log::{Disk as _, Location, Record, RecordKind, ReplayedRecord, SegmentId};
use crate::map::{BlockVersion, InMemory, LEAF_BLOCKS, TreeId};
use crate::replica::inventory::{Condition, StoredReplica};
use crate::replica::op::{CopiedRun, OpKind};
use crate::replica::testing::{EPOCH, Store};
use crate::replica::views::Changes;
use crate::types::{ReplicaHistory, Tail, View};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Sequence, SnapshotId, VolumeId};

/// Write position up to which the test's incomplete replica has all writes.
const CUT: Tail = Tail { epoch: EPOCH, sequence: Sequence(2) };

/// Maximum number of write rounds that a test needs until garbage collection has processed every log segment.
const ROUNDS_MAX: u32 = 2_000;

/// Creates a replica, with a snapshot, that is in the middle of a resync. It had stored unacknowledged writes to blocks
/// 2 and 3 before going offline. The resync has copied block 2, and a new write and a new snapshot have arrived since.
fn incomplete_replica() -> Store {
    let mut store = Store::new();
    store.write(VOLUME, 0, 4, Some(1));
    assert_eq!(store.operate(VOLUME, snapshot(4)), CUT);
    store.write(VOLUME, 2, 2, Some(9));
    store.op(VOLUME, OpKind::Truncate { cut: CUT });
    store.op(VOLUME, OpKind::Begin { last: Tail { epoch: EPOCH, sequence: Sequence(5) } });
    let (first, version) = (BlockIndex(2), BlockVersion { epoch: EPOCH, sequence: Sequence(4) });
    let content = Some(HashedBlocks::new(VOLUME, first, vec![7; BLOCK_BYTES].into()));
    store.op(VOLUME, OpKind::Copy { runs: vec![CopiedRun { first, count: 1, version, content }] });
    store.sequences.insert(VOLUME, 5);
    store.write(VOLUME, 0, 1, Some(8));
    store.operate(VOLUME, snapshot(7));
    store
}

fn inventory(store: &Store, volume: VolumeId) -> Option<StoredReplica> {
    store.engine.reader().inventory(volume).unwrap()
}

/// Attaches an owner to the volume's replica in `store`, and returns whether the replica reports incomplete data.
fn attach(store: &mut Store, volume: VolumeId, history: ReplicaHistory) -> bool {
    let attached = store.engine.attach(volume, EPOCH, history, &mut |(), _| {});
    attached.unwrap().unwrap().incomplete
}

fn assert_half_made(store: &mut Store, when: &str) {
    let copy = inventory(store, VOLUME).unwrap();
    assert_eq!((copy.condition, copy.whole_to), (Condition::Partial, CUT), "{when}");
    assert_eq!(copy.missing_bytes, BLOCK_BYTES as u64, "{when}: block 3 has not come");
    let snapshots: Vec<u64> = copy.lineage.snapshots.iter().map(|info| info.snapshot.0).collect();
    assert_eq!(snapshots, [4], "{when}: the other one has the same gaps");
    for history in [ReplicaHistory::Blank, ReplicaHistory::Opened, ReplicaHistory::Chosen] {
        assert!(attach(store, VOLUME, history), "{when}: {history:?}");
    }
}

#[test]
fn it_is_known_as_such_through_restarts_checkpoints_and_cleaning() {
    let mut store = incomplete_replica();
    assert_half_made(&mut store, "at first");
    store.reopen();
    assert_half_made(&mut store, "after a crash");
    store.engine.checkpoint().unwrap();
    assert_half_made(&mut store, "after a checkpoint");
    store.reopen();
    assert_half_made(&mut store, "after a restart from a checkpoint");
    let first = |store: &Store| store.disk.list().unwrap().into_iter().min();
    let (begun_in, mut rounds) = (first(&store), 0);
    while first(&store) == begun_in {
        assert!(rounds < ROUNDS_MAX, "the segment in which it began stays");
        store.write(VolumeId(2), 0, 16, Some(rounds as u8 | 1));
        rounds += 1;
    }
    assert_half_made(&mut store, "after cleaning");
    store.reopen();
    assert_half_made(&mut store, "after cleaning and a restart");
}

#[test]
fn it_counts_when_it_was_chosen_for_what_it_is_and_then_for_good() {
    let mut store = incomplete_replica();
    assert!(!attach(&mut store, VOLUME, ReplicaHistory::ChosenIncomplete));
    for _ in 0..2 {
        assert_eq!(inventory(&store, VOLUME).unwrap().condition, Condition::Whole);
        let held = [0, 1, 2, 3].map(|block| store.read(VOLUME, block));
        assert_eq!(held, [Some(8), Some(1), Some(7), Some(1)], "what has not come is as it was before");
        assert_eq!(store.read_snapshot(VOLUME, 4, 2), Some(1));
        let kept = store.engine.reader().lineage(VOLUME).snapshots;
        assert_eq!(kept.iter().map(|info| info.snapshot).collect::<Vec<_>>(), [SnapshotId(4)]);
        store.reopen();
        assert!(!attach(&mut store, VOLUME, ReplicaHistory::Opened));
    }
}

#[test]
fn what_is_copied_from_it_is_all_that_it_holds() {
    let mut store = Store::new();
    let cut = Tail::default();
    store.op(VOLUME, OpKind::Truncate { cut });
    store.op(VOLUME, OpKind::Begin { last: Tail { epoch: EPOCH, sequence: Sequence(50) } });
    let (first, version) = (BlockIndex(2), BlockVersion { epoch: EPOCH, sequence: Sequence(40) });
    let content = Some(HashedBlocks::new(VOLUME, first, vec![7; BLOCK_BYTES].into()));
    store.op(VOLUME, OpKind::Copy { runs: vec![CopiedRun { first, count: 1, version, content }] });
    store.reopen();
    let copy = inventory(&store, VOLUME).unwrap();
    assert_eq!((copy.condition, copy.whole_to, copy.last), (Condition::Partial, cut, cut), "no write came");
    assert!(!attach(&mut store, VOLUME, ReplicaHistory::ChosenIncomplete));
    // The replica's last sequence number must be at least that of every block, because the next owner copies only
    // blocks written up to that number.
    for _ in 0..2 {
        let last = inventory(&store, VOLUME).unwrap().last.sequence;
        let (written, range) = (Sequence(1)..=last, BlockIndex(0)..BlockIndex(9));
        let changes = Changes { view: View::Live, since: None, written, range, limit: 9 };
        assert_eq!(store.engine.reader().changed(VOLUME, &changes).unwrap(), [first]);
        store.reopen();
    }
}

#[test]
fn one_that_has_lost_a_part_of_its_log_counts_when_that_is_given_up() {
    let mut store = Store::new();
    store.write(VOLUME, 0, 1, Some(1));
    // Fill the first log segment and corrupt one of its batches. The later batches of that segment are lost too, but
    // the next segment is replayed.
    let mut last = 0;
    while store.disk.list().unwrap().len() < 2 {
        last += 1;
        assert!(last < u64::from(ROUNDS_MAX), "the first segment never fills");
        store.write(VOLUME, last, 1, Some(2));
        store.op(VOLUME, OpKind::Flush);
    }
    let segment = store.disk.list().unwrap()[0];
    store.disk.tamper(segment, |bytes| {
        let mut batches = bytes.chunks_exact_mut(BLOCK_BYTES).filter(|block| block.starts_with(b"poolseg"));
        batches.nth(10).unwrap()[60] ^= 1;
    });
    store.reopen();
    assert_eq!(inventory(&store, VOLUME).unwrap().condition, Condition::Damaged);
    assert_eq!(store.engine.reader().incomplete_volumes(), [VOLUME]);
    assert!(attach(&mut store, VOLUME, ReplicaHistory::Chosen));
    assert!(!attach(&mut store, VOLUME, ReplicaHistory::ChosenIncomplete));
    for _ in 0..2 {
        let copy = inventory(&store, VOLUME).unwrap();
        assert_eq!((copy.condition, copy.last.sequence), (Condition::Whole, Sequence(last + 1)));
        assert_eq!([0, last].map(|block| store.read(VOLUME, block)), [Some(1), Some(2)]);
        store.reopen();
        assert!(!attach(&mut store, VOLUME, ReplicaHistory::Opened));
    }
}

#[test]
fn a_store_to_which_nothing_has_come_never_counts_however_often_an_owner_asks() {
    let (replaced, begun) = (VolumeId(7), VolumeId(8));
    let mut store = Store::new();
    store.op(begun, OpKind::Truncate { cut: Tail::default() });
    // Besides `replaced` and `begun`, create a third empty replica: an owner attaches to it but starts no resync.
    assert!(!attach(&mut store, VOLUME, ReplicaHistory::Blank));
    for _ in 0..3 {
        assert_eq!(inventory(&store, VOLUME), None);
        for volume in [replaced, begun] {
            assert!(attach(&mut store, volume, ReplicaHistory::ChosenIncomplete), "{volume} would be empty");
            assert_eq!(inventory(&store, volume), None);
        }
        store.reopen();
    }
}

#[test]
fn a_copy_without_gaps_is_completed_without_a_look_at_its_map() {
    let mut store = Store::new();
    store.write(VOLUME, 0, 4, Some(1));
    let last = Tail { epoch: EPOCH, sequence: Sequence(9) };
    // Test two resyncs: an incremental one of a replica without divergent writes, and then a full one.
    for cut in [Tail { sequence: Sequence(1), ..last }, Tail::default()] {
        store.op(VOLUME, OpKind::Truncate { cut });
        store.op(VOLUME, OpKind::Begin { last });
        let version = BlockVersion { epoch: EPOCH, sequence: Sequence(5) };
        let run =
            |leaf| CopiedRun { first: BlockIndex(leaf * LEAF_BLOCKS), count: 1, version, content: None };
        store.op(VOLUME, OpKind::Copy { runs: (0..6).map(run).collect() });
        store.engine.checkpoint().unwrap();
        let reader = store.engine.reader();
        reader.forget_map_pages();
        let (layer, first, count, kind) = (TreeId(0), BlockIndex(0), 0, RecordKind::Complete);
        let Tail { epoch, sequence } = last;
        let record = Record { volume: VOLUME, layer, epoch, sequence, first, count, kind };
        let data = Location { segment: SegmentId(1), offset: 0 };
        reader.change(|catalog| catalog.apply(&InMemory, ReplayedRecord { record, data }));
        assert!(!reader.is_lost(VOLUME), "a page was looked for");
        assert!(!reader.position(VOLUME).0.is_incomplete());
    }
}

#[test]
fn a_chosen_one_goes_on_behind_the_revert_with_which_its_content_began() {
    let mut store = Store::new();
    store.write(VOLUME, 0, 4, Some(1));
    assert_eq!(store.operate(VOLUME, snapshot(4)), CUT);
    store.op(VOLUME, OpKind::Truncate { cut: CUT });
    store.op(VOLUME, OpKind::Rebase { parent: Some(SnapshotId(4)), begun: Sequence(9) });
    assert!(!attach(&mut store, VOLUME, ReplicaHistory::ChosenIncomplete));
    let (replica, _) = store.engine.reader().position(VOLUME);
    assert_eq!(replica.tail().sequence, Sequence(9), "the next truncation would void all that is written");
}
