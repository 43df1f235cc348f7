//! Tests of guest reads whose map pages and blocks arrive late, during writes, garbage collection and checkpoints.

use super::{VOLUME, snapshot};
use crate::log::{Location, Record, RecordKind, ReplayedRecord, SegmentId};
use crate::map::{InMemory, LEAF_BLOCKS, TreeId};
use crate::replica::testing::{EPOCH, RamDisk, Store};
use crate::replica::{Changes, ReadMode, ReadOutcome};
use crate::types::View;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, Sender, channel};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Sequence};

/// Number of blocks that the tests use. They are spread over several leaves of the block map, some of which share a
/// parent page.
const BLOCKS: u64 = 64;

fn block_of(index: u64) -> u64 {
    index % 8 + index / 8 * 7 * LEAF_BLOCKS
}

/// The byte values with which a block may be filled when it is read; 0 stands for a zero block.
type Allowed = BTreeSet<u8>;

/// A test's asynchronous reads in flight, each with the fill bytes that it may legitimately return.
struct Reads {
    allowed: BTreeMap<u64, (u64, Allowed)>,
    next: u64,
    tell: Sender<(u64, ReadOutcome)>,
    completion: Receiver<(u64, ReadOutcome)>,
}

impl Reads {
    fn new() -> Self {
        let (tell, completion) = channel();
        Self { allowed: BTreeMap::new(), next: 0, tell, completion }
    }

    fn begin(&mut self, store: &Store, block: u64, now: u8) {
        let (id, tell) = (self.next, self.tell.clone());
        self.next += 1;
        self.allowed.insert(id, (block, Allowed::from([now])));
        let blocks = BlockIndex(block)..BlockIndex(block + 1);
        store.engine.reader().read_async(VOLUME, EPOCH, View::Live, (blocks, ReadMode::Data), move |found| {
            tell.send((id, found)).unwrap();
        });
    }

    fn written(&mut self, block: u64, fill: u8) {
        let of_block = self.allowed.values_mut().filter(|(of, _)| *of == block);
        of_block.for_each(|(_, allowed)| _ = allowed.insert(fill));
    }

    /// Checks that each completed read returned one of the contents that its block had while the read was in flight.
    fn check(&mut self) -> Result<(), TestCaseError> {
        for (id, found) in self.completion.try_iter() {
            let (block, allowed) = self.allowed.remove(&id).unwrap();
            let data = found.verified().unwrap().unwrap().data;
            let is_whole = data.len() == BLOCK_BYTES && data.iter().all(|byte| *byte == data[0]);
            prop_assert!(is_whole && allowed.contains(&data[0]), "{} of {:?} in {}", data[0], allowed, block);
        }
        Ok(())
    }
}

#[derive(Debug, Clone)]
enum Step {
    Write { at: u64, fill: u8 },
    Read { at: u64 },
    Come { at: usize },
    Forget,
    Checkpoint,
    Settle,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (0..BLOCKS, 0_u8..250).prop_map(|(at, fill)| Step::Write { at, fill }),
        6 => (0..BLOCKS).prop_map(|at| Step::Read { at }),
        9 => any::<usize>().prop_map(|at| Step::Come { at }),
        2 => Just(Step::Forget),
        1 => Just(Step::Checkpoint),
        1 => Just(Step::Settle),
    ];
    proptest::collection::vec(step, 1..300)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Tests that a read returns valid data even if map pages and blocks are relocated, evicted or rewritten while it
    /// is in flight.
    #[test]
    fn a_late_read_finds_what_was_there_since_it_began(steps in steps()) {
        let mut store = Store::new();
        let (mut now, mut reads) = (BTreeMap::new(), Reads::new());
        store.write(VOLUME, 0, 1, None);
        store.disk.defer_reads();
        for step in steps {
            match step {
                Step::Write { at, fill } => {
                    store.write(VOLUME, block_of(at), 1, (fill > 0).then_some(fill));
                    now.insert(at, fill);
                    reads.written(block_of(at), fill);
                }
                Step::Read { at } => {
                    reads.begin(&store, block_of(at), now.get(&at).copied().unwrap_or(0));
                }
                Step::Come { at } => {
                    let late = store.disk.deferred_reads();
                    if late > 0 {
                        store.disk.complete_read(at % late);
                    }
                }
                Step::Forget => store.engine.reader().change(|catalog| catalog.maps.forget_clean_pages()),
                Step::Checkpoint => store.engine.checkpoint().unwrap(),
                Step::Settle => store.settle(),
            }
            reads.check()?;
        }
        while store.disk.deferred_reads() > 0 {
            store.disk.complete_read(0);
            reads.check()?;
        }
        prop_assert!(reads.allowed.is_empty(), "every read comes to an end");
    }
}

#[test]
fn a_page_is_read_once_for_all_who_miss_it() {
    const READS: u64 = 20;
    let mut store = Store::on(RamDisk::with_segments(1024));
    (0..READS).for_each(|block| store.write(VOLUME, block, 1, Some(7)));
    store.engine.checkpoint().unwrap();
    store.engine.reader().change(|catalog| catalog.maps.forget_clean_pages());
    store.disk.defer_reads();
    let mut reads = Reads::new();
    (0..READS).for_each(|block| reads.begin(&store, block, 7));
    let mut pages = 0;
    while store.disk.deferred_reads() == 1 {
        store.disk.complete_read(0);
        pages += 1;
    }
    assert_eq!(pages, 5, "the root, and one of each level down to the leaf");
    assert_eq!(store.disk.deferred_reads() as u64, READS, "all blocks at once");
    (0..READS).for_each(|_| store.disk.complete_read(0));
    reads.check().unwrap();
    assert!(reads.allowed.is_empty());
}

#[test]
fn a_list_does_not_just_end_when_its_replica_is_lost_meanwhile() {
    const LEAVES: u64 = 6;
    // Each iteration invalidates the replica just before a different read of a block map page: the root, one page per
    // level down to the first leaf, or a later leaf.
    for reads in 0..4 + LEAVES as usize {
        let mut store = Store::new();
        (0..LEAVES).for_each(|leaf| store.write(VOLUME, leaf * LEAF_BLOCKS, 16, Some(7)));
        store.engine.checkpoint().unwrap();
        let reader = store.engine.reader().clone();
        reader.change(|catalog| catalog.maps.forget_clean_pages());
        let other = reader.clone();
        store.disk.before_read(reads, move || other.change(|catalog| catalog.invalidate(VOLUME)));
        let (range, written) = (BlockIndex(0)..BlockIndex(1 << 20), Sequence(0)..=Sequence::MAX);
        let changes = Changes { view: View::Live, since: None, written, range, limit: 99 };
        assert!(reader.changed(VOLUME, &changes).is_err(), "what comes after read {reads} is missing");
    }
}

#[test]
fn what_is_written_and_copied_finds_its_pages_in_memory() {
    let mut store = Store::new();
    for id in 1..=3 {
        store.write(VOLUME, id, 1, Some(1));
        store.operate(VOLUME, snapshot(id));
    }
    store.write(VOLUME, 4, 1, Some(1));
    let reader = store.engine.reader().clone();
    for (kind, sequence) in [(RecordKind::CopyZero, 1), (RecordKind::Zero, 99)] {
        store.engine.checkpoint().unwrap();
        reader.forget_map_pages();
        let (layer, first, count, sequence) = (TreeId(0), BlockIndex(0), 9, Sequence(sequence));
        let record = Record { volume: VOLUME, layer, epoch: EPOCH, sequence, first, count, kind };
        reader.prepare(std::slice::from_ref(&record));
        let data = Location { segment: SegmentId(1), offset: 0 };
        reader.change(|catalog| catalog.apply(&InMemory, ReplayedRecord { record, data }));
        assert!(!reader.is_lost(VOLUME), "a page was missing");
    }
}
