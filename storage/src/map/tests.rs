//! Tests of the block map against a simple in-memory model, with a hash map as the disk.

use super::cache::{InMemory, MapError, Maps, PageReader};
use super::list_slice::{ListSlice, SLICE_LEAVES};
use super::page::{BlockAddress, Content, Entry, PAGE_BYTES, Page};
use super::writeback::PageWriteback;
use crate::keys::{BlockVersion, PageKey, TreeId};
use crate::log::SegmentId;
use crate::safety::Rule;
use proptest::prelude::*;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::io;
use std::ops::{Range, RangeInclusive};
use types::{BlockIndex, Epoch, Sequence};

const TREE: TreeId = TreeId(7);

const ALL: Range<BlockIndex> = BlockIndex(0)..BlockIndex(u64::MAX);

/// The segments used for data blocks and for map pages.
const DATA: SegmentId = SegmentId(1);
const PAGES: SegmentId = SegmentId(2);

#[derive(Default)]
struct Disk {
    pages: RefCell<HashMap<BlockAddress, [u8; PAGE_BYTES]>>,
    next: Cell<u16>,
    reads: Cell<u64>,
}

impl PageReader for Disk {
    fn read_page(&self, place: BlockAddress, out: &mut [u8; PAGE_BYTES]) -> io::Result<()> {
        self.reads.set(self.reads.get() + 1);
        *out = *self.pages.borrow().get(&place).ok_or(io::ErrorKind::NotFound)?;
        Ok(())
    }
}

impl Disk {
    fn put(&self, pages: &[(PageKey, &[u8; PAGE_BYTES])]) -> Result<Vec<BlockAddress>, Infallible> {
        let put_one = |(_, bytes): &(PageKey, &[u8; PAGE_BYTES])| {
            let place = BlockAddress { segment: PAGES, block: self.next.get() };
            self.next.set(self.next.get() + 1);
            self.pages.borrow_mut().insert(place, **bytes);
            place
        };
        Ok(pages.iter().map(put_one).collect())
    }

    fn checkpoint(&self, maps: &mut Maps) {
        while maps.log_deltas(self).unwrap() {}
        loop {
            let Ok(more) = maps.write_some(|pages| self.put(pages));
            if !more {
                return;
            }
        }
    }
}

fn version(epoch: u64, sequence: u64) -> BlockVersion {
    BlockVersion { epoch: Epoch(epoch), sequence: Sequence(sequence) }
}

fn data(block: u16) -> Content {
    let (place, checksum) = content(block);
    Content::Data { place, checksum }
}

fn content(block: u16) -> (BlockAddress, u64) {
    (BlockAddress { segment: DATA, block }, u64::from(block) + 1000)
}

/// Lists the blocks in `range` that were written at a sequence number in `written`, by joining the map's partial
/// results.
fn changed(
    maps: &mut Maps,
    disk: &Disk,
    written: RangeInclusive<Sequence>,
    range: Range<BlockIndex>,
    limit: usize,
) -> Vec<BlockIndex> {
    let slice = |range, limit| maps.changed(disk, TREE, written.clone(), range, limit).map(Some);
    ListSlice::gather(range, limit, slice).unwrap().unwrap()
}

fn fresh(pages_max: usize) -> Maps {
    Maps::new(BTreeMap::new(), BTreeMap::new(), pages_max)
}

fn put(maps: &mut Maps, disk: &Disk, block: u64, version: BlockVersion, at: Option<u16>) -> bool {
    let content = at.map(content);
    maps.put_run(disk, TREE, block..block + 1, version, content.as_ref().map(std::slice::from_ref)).unwrap()
        == 1
}

#[test]
fn an_older_version_never_replaces_a_newer_one() {
    let (mut maps, disk) = (fresh(100), Disk::default());
    assert!(put(&mut maps, &disk, 1, version(2, 10), Some(1)));
    assert!(!put(&mut maps, &disk, 1, version(1, 99), Some(2)), "an older epoch, whatever its sequence");
    assert!(!put(&mut maps, &disk, 1, version(2, 10), Some(1)), "the same again");
    assert!(put(&mut maps, &disk, 1, version(2, 10), Some(3)), "the same content elsewhere");
    assert!(put(&mut maps, &disk, 1, version(2, 11), None));
    assert_eq!(
        maps.get(&disk, TREE, BlockIndex(1)).unwrap(),
        Some(Entry { version: version(2, 11), content: Content::Zero })
    );
    assert!(maps.live().is_empty(), "a tombstone holds no block");
}

#[test]
fn a_run_over_several_leaves_is_found_block_by_block() {
    let (mut maps, disk) = (fresh(100), Disk::default());
    let places: Vec<_> = (0..300).map(content).collect();
    assert_eq!(maps.put_run(&disk, TREE, 100..400, version(1, 5), Some(&places)).unwrap(), 300);
    for block in 100..400 {
        let entry = maps.get(&disk, TREE, BlockIndex(block)).unwrap().unwrap();
        assert_eq!(entry.content, data(u16::try_from(block - 100).unwrap()));
    }
    assert_eq!(maps.get(&disk, TREE, BlockIndex(99)).unwrap(), None);
    assert_eq!(maps.live()[&DATA], 300);
}

#[test]
fn a_checkpoint_keeps_everything_and_memory_stays_bounded() {
    const LEAVES: u64 = 2_000;
    const PAGES_MAX: usize = 64;
    let (mut maps, disk) = (fresh(PAGES_MAX), Disk::default());
    for leaf in 0..LEAVES {
        put(&mut maps, &disk, leaf * 128, version(1, leaf + 1), Some(u16::try_from(leaf).unwrap()));
        if maps.dirty_pages() >= PAGES_MAX {
            disk.checkpoint(&mut maps);
        }
        assert!(maps.pages() <= 2 * PAGES_MAX + 8, "{} pages in memory", maps.pages());
    }
    disk.checkpoint(&mut maps);
    assert_eq!(maps.dirty_pages(), 0);
    let mut again = Maps::new(maps.roots().clone(), maps.live().clone(), PAGES_MAX);
    for leaf in (0..LEAVES).rev() {
        let entry = again.get(&disk, TREE, BlockIndex(leaf * 128)).unwrap().unwrap();
        assert_eq!(entry.version, version(1, leaf + 1));
        assert!(again.pages() <= PAGES_MAX);
    }
}

#[test]
fn changes_after_a_cut_are_found_without_reading_the_rest() {
    let (mut maps, disk) = (fresh(10_000), Disk::default());
    for leaf in 0..1_000 {
        put(&mut maps, &disk, leaf * 128, version(1, leaf + 1), None);
    }
    disk.checkpoint(&mut maps);
    for block in [5, 300 * 128 + 3, 999 * 128] {
        put(&mut maps, &disk, block, version(1, 2_000 + block), None);
    }
    disk.checkpoint(&mut maps);
    let mut again = Maps::new(maps.roots().clone(), maps.live().clone(), 10_000);
    let written = Sequence(1_501)..=Sequence::MAX;
    let found = changed(&mut again, &disk, written.clone(), ALL, 100);
    assert_eq!(found, [5, 300 * 128 + 3, 999 * 128].map(BlockIndex));
    assert!(disk.reads.get() < 15, "{} pages were read", disk.reads.get());
    assert_eq!(changed(&mut again, &disk, written.clone(), ALL, 2).len(), 2);
    let some = BlockIndex(6)..BlockIndex(999 * 128);
    assert_eq!(changed(&mut again, &disk, written, some, 9), [BlockIndex(300 * 128 + 3)]);
}

#[test]
fn a_slice_of_a_list_looks_at_few_leaves_and_the_next_one_goes_on_there() {
    let (mut maps, disk) = (fresh(1_000), Disk::default());
    for leaf in 0..500 {
        put(&mut maps, &disk, leaf * 128 + leaf % 128, version(1, leaf + 1), None);
    }
    disk.checkpoint(&mut maps);
    let mut again = Maps::new(maps.roots().clone(), maps.live().clone(), 1_000);
    let (mut slices, mut read) = (0, disk.reads.get());
    let slice = |range, limit| {
        let slice = again.changed(&disk, TREE, Sequence(0)..=Sequence::MAX, range, limit)?;
        let pages = disk.reads.get() - read;
        assert!(pages <= SLICE_LEAVES as u64 + 5, "{pages} pages, with those above the leaves");
        (slices, read) = (slices + 1, disk.reads.get());
        Ok::<_, MapError>(Some(slice))
    };
    let found = ListSlice::gather(ALL, usize::MAX, slice).unwrap().unwrap();
    assert_eq!(found, (0..500).map(|leaf| BlockIndex(leaf * 128 + leaf % 128)).collect::<Vec<_>>());
    assert!(slices >= 500 / SLICE_LEAVES);
}

#[test]
fn a_page_that_changes_while_it_is_written_stays_dirty() {
    let (mut maps, disk) = (fresh(100), Disk::default());
    let mut written = BTreeMap::new();
    let mut write = |maps: &mut Maps, block: u64, sequence: u64| {
        let place = u16::try_from(sequence).unwrap();
        assert!(put(maps, &disk, block, version(1, sequence), Some(place)));
        written.insert(block, data(place));
    };
    write(&mut maps, 0, 1);
    write(&mut maps, 128, 2);
    // Write map pages back while changing blocks in between. Writeback goes from the leaves up, so a page must stay
    // dirty if a descendant changes while it is being written.
    for round in 0..12 {
        let mut leaving = PageWriteback::up_to(usize::MAX);
        while maps.copy_dirty(&mut leaving, 1) {}
        leaving.seal();
        if round % 3 < 2 {
            write(&mut maps, round % 2 * 128 + round, 10 + round);
        }
        let pages: Vec<_> = leaving.keys().zip(leaving.data().as_chunks::<PAGE_BYTES>().0).collect();
        let Ok(places) = disk.put(&pages);
        maps.mark_written(&leaving, 0..leaving.len(), |at| places[at]);
        // Evict the clean pages, so that a page wrongly marked clean loses its changes and fails the check below.
        maps.forget_clean_pages();
    }
    disk.checkpoint(&mut maps);
    let mut again = Maps::new(maps.roots().clone(), maps.live().clone(), 100);
    for maps in [&mut maps, &mut again] {
        for (block, content) in &written {
            assert_eq!(maps.get(&disk, TREE, BlockIndex(*block)).unwrap().unwrap().content, *content);
        }
    }
}

#[test]
fn a_page_that_comes_late_takes_no_place_that_is_not_its_own_any_more() {
    let (mut maps, disk) = (fresh(100), Disk::default());
    put(&mut maps, &disk, 0, version(1, 1), Some(1));
    disk.checkpoint(&mut maps);
    let leaf = PageKey::leaf_of(TREE, 0);
    maps.forget_clean_pages();
    maps.load(&disk, leaf.parent().unwrap().0).unwrap();
    let Err(MapError::Missing(missing)) = maps.load(&InMemory, leaf) else { panic!("it is in memory") };
    let read = || {
        let mut bytes = Box::new([0; PAGE_BYTES]);
        disk.read_page(missing.place, &mut bytes).unwrap();
        Page::decode(leaf, bytes).ok()
    };
    assert!(!maps.insert_fetched(missing, None), "it is still to be found there");
    // Modify the map page, write it elsewhere and evict it while its read is in flight. The stale result must not be
    // cached.
    put(&mut maps, &disk, 0, version(1, 2), Some(2));
    assert!(maps.insert_fetched(missing, read()));
    disk.checkpoint(&mut maps);
    maps.forget_clean_pages();
    maps.load(&disk, leaf.parent().unwrap().0).unwrap();
    assert!(maps.insert_fetched(missing, read()) && maps.load(&InMemory, leaf).is_err());
    assert_eq!(maps.get(&disk, TREE, BlockIndex(0)).unwrap().unwrap().version, version(1, 2));
}

#[test]
fn a_page_that_has_come_stays_however_many_others_are_dirty() {
    let (mut maps, disk) = (fresh(64), Disk::default());
    for epoch in 1..=2 {
        disk.checkpoint(&mut maps);
        for leaf in 0..200 / epoch {
            put(&mut maps, &disk, leaf * 128, version(epoch, leaf + 1), None);
        }
    }
    maps.forget_clean_pages();
    let leaf = PageKey::leaf_of(TREE, 150 * 128);
    let Err(MapError::Missing(missing)) = maps.load(&InMemory, leaf) else { panic!("it is in memory") };
    let mut bytes = Box::new([0; PAGE_BYTES]);
    disk.read_page(missing.place, &mut bytes).unwrap();
    assert!(maps.insert_fetched(missing, Page::decode(leaf, bytes).ok()));
    assert!(maps.load(&InMemory, leaf).unwrap(), "it would be read again and again");
}

#[test]
fn tombstones_are_released_without_reading_their_leaves() {
    let (mut maps, disk) = (fresh(100), Disk::default());
    maps.put_run(&disk, TREE, 0..500 * 128, version(1, 1), None).unwrap();
    put(&mut maps, &disk, 130, version(1, 2), Some(1));
    disk.checkpoint(&mut maps);
    maps.forget_clean_pages();
    while !maps.release_some(&disk, TREE, 8) {}
    assert!(maps.live().is_empty());
    assert_eq!(disk.reads.get(), 5 + 2, "the nodes, and the leaves up to the one with data");
}

#[test]
fn a_released_tree_leaves_nothing_live() {
    let (mut maps, disk) = (fresh(8), Disk::default());
    for leaf in 0..200 {
        put(&mut maps, &disk, leaf * 128 * 3, version(1, leaf + 1), Some(u16::try_from(leaf).unwrap()));
    }
    disk.checkpoint(&mut maps);
    while !maps.release_some(&disk, TREE, 7) {
        disk.checkpoint(&mut maps);
    }
    disk.checkpoint(&mut maps);
    assert!(maps.live().is_empty() && maps.roots().is_empty() && maps.pages() == 0, "{:?}", maps.live());
}

#[test]
fn a_damaged_or_misplaced_page_is_an_error_and_no_panic() {
    let (mut maps, disk) = (fresh(100), Disk::default());
    put(&mut maps, &disk, 0, version(1, 1), Some(1));
    put(&mut maps, &disk, 128, version(1, 2), Some(2));
    disk.checkpoint(&mut maps);
    let leaves: Vec<BlockAddress> = (0..2).map(|block| BlockAddress { segment: PAGES, block }).collect();
    let swapped = disk.pages.borrow()[&leaves[1]];
    let good = disk.pages.borrow_mut().insert(leaves[0], swapped).unwrap();
    let open = || Maps::new(maps.roots().clone(), maps.live().clone(), 100);
    assert!(open().get(&disk, TREE, BlockIndex(0)).is_err(), "a misplaced page");
    assert!(open().get(&disk, TREE, BlockIndex(128)).is_ok());
    for bit in [0, 100, 256 * 8, PAGE_BYTES * 8 - 1] {
        let mut bad = good;
        bad[bit / 8] ^= 1 << (bit % 8);
        disk.pages.borrow_mut().insert(leaves[0], bad);
        assert!(open().get(&disk, TREE, BlockIndex(0)).is_err(), "bit {bit}");
    }
}

#[test]
fn an_older_page_of_the_same_leaf_is_an_error() {
    let (mut maps, disk) = (fresh(100), Disk::default());
    put(&mut maps, &disk, 0, version(1, 1), Some(1));
    disk.checkpoint(&mut maps);
    let before = disk.next.get();
    put(&mut maps, &disk, 0, version(1, 2), Some(2));
    disk.checkpoint(&mut maps);
    let place = |block| BlockAddress { segment: PAGES, block };
    // Each checkpoint wrote one map page per tree level. Put each old page at its successor's address, as a misdirected
    // write would.
    for level in 0..before {
        let mut pages = disk.pages.borrow_mut();
        let old = pages[&place(level)];
        let new = pages.insert(place(before + level), old).unwrap();
        drop(pages);
        let open = || Maps::new(maps.roots().clone(), maps.live().clone(), 100);
        assert!(open().get(&disk, TREE, BlockIndex(0)).is_err(), "level {level}");
        let served = || open().get(&disk, TREE, BlockIndex(0)).unwrap().unwrap().version;
        assert_eq!(Rule::PageIsTheLatest.taken_out(served), version(1, 1), "an old state is served");
        disk.pages.borrow_mut().insert(place(before + level), new);
    }
}

#[test]
fn a_tree_with_a_damaged_page_is_released_all_the_same() {
    let (mut maps, disk) = (fresh(2), Disk::default());
    for leaf in 0..300 {
        put(&mut maps, &disk, leaf * 128, version(1, leaf + 1), Some(u16::try_from(leaf).unwrap()));
    }
    disk.checkpoint(&mut maps);
    disk.pages.borrow_mut().values_mut().take(40).for_each(|page| page[300] ^= 1);
    let mut again = Maps::new(maps.roots().clone(), maps.live().clone(), 2);
    while !again.release_some(&disk, TREE, 7) {
        disk.checkpoint(&mut again);
    }
    assert!(again.roots().is_empty() && again.pages() == 0);
}

#[test]
fn content_moves_only_where_it_is_what_was_meant() {
    let (mut maps, disk) = (fresh(100), Disk::default());
    put(&mut maps, &disk, 3, version(1, 1), Some(1));
    let new = BlockAddress { segment: SegmentId(9), block: 4 };
    let mut relocate = |of: BlockVersion| {
        maps.relocate(&disk, TREE, BlockIndex(3), |entry| entry.version == of, new).unwrap()
    };
    assert!(!relocate(version(1, 2)));
    assert!(relocate(version(1, 1)));
    let moved = Content::Data { place: new, checksum: 1001 };
    assert_eq!(maps.get(&disk, TREE, BlockIndex(3)).unwrap().unwrap().content, moved);
    assert_eq!(maps.live().iter().map(|(segment, count)| (segment.0, *count)).collect::<Vec<_>>(), [(9, 1)]);
}

#[test]
fn a_leaf_in_memory_says_alone_that_nothing_moves_in_it() {
    // Use a one-page cache, so that after a lookup only the block's leaf page is in memory.
    let (mut maps, disk) = (fresh(1), Disk::default());
    put(&mut maps, &disk, 3, version(1, 1), Some(1));
    disk.checkpoint(&mut maps);
    maps.get(&disk, TREE, BlockIndex(3)).unwrap().unwrap();
    let (reads, new) = (disk.reads.get(), BlockAddress { segment: SegmentId(9), block: 4 });
    assert!(!maps.relocate(&disk, TREE, BlockIndex(3), |entry| entry.version == version(1, 2), new).unwrap());
    assert_eq!(disk.reads.get(), reads);
    assert!(maps.relocate(&disk, TREE, BlockIndex(3), |entry| entry.version == version(1, 1), new).unwrap());
}

#[test]
fn a_voided_block_is_remembered_until_any_version_takes_its_place() {
    let (mut maps, disk) = (fresh(100), Disk::default());
    put(&mut maps, &disk, 1, version(1, 10), Some(1));
    put(&mut maps, &disk, 2, version(1, 9), Some(2));
    put(&mut maps, &disk, 300, version(1, 11), Some(3));
    maps.void_after(&disk, TREE, Sequence(9)).unwrap();
    disk.checkpoint(&mut maps);
    maps.void_after(&disk, TREE, Sequence(9)).unwrap();
    let voided = |maps: &mut Maps| maps.voided(&disk, TREE, ALL, 9).unwrap().blocks;
    assert_eq!(voided(&mut maps), [1, 300].map(BlockIndex));
    assert_eq!(changed(&mut maps, &disk, Sequence(1)..=Sequence(99), ALL, 9), [BlockIndex(2)]);
    assert_eq!(maps.live()[&DATA], 1, "what is void is needed no more");
    assert!(put(&mut maps, &disk, 1, version(1, 3), Some(4)), "an older version too");
    assert_eq!(voided(&mut maps), [BlockIndex(300)]);
    maps.forget_voids(&disk, TREE).unwrap();
    assert!(voided(&mut maps).is_empty());
    assert_eq!(maps.get(&disk, TREE, BlockIndex(300)).unwrap(), None);
    assert_eq!(maps.get(&disk, TREE, BlockIndex(1)).unwrap().unwrap().version, version(1, 3));
}

#[test]
fn a_merged_tree_hides_what_was_below_it() {
    const BELOW: TreeId = TreeId(8);
    let (mut maps, disk) = (fresh(100), Disk::default());
    let below = [content(7), content(8)];
    maps.put_run(&disk, BELOW, 1..3, version(1, 1), Some(&below)).unwrap();
    put(&mut maps, &disk, 2, version(1, 5), Some(1));
    put(&mut maps, &disk, 500, version(1, 6), None);
    while !maps.merge_some(&disk, TREE, BELOW, 1).unwrap() {
        disk.checkpoint(&mut maps);
    }
    let content = |maps: &mut Maps, block| {
        maps.get(&disk, BELOW, BlockIndex(block)).unwrap().map(|entry| entry.content)
    };
    assert_eq!(content(&mut maps, 1), Some(data(7)));
    assert_eq!(content(&mut maps, 2), Some(data(1)));
    assert_eq!(content(&mut maps, 500), Some(Content::Zero));
    assert_eq!(maps.live()[&DATA], 2);
    assert!(!maps.roots().contains_key(&TREE));
}

#[derive(Debug, Clone)]
enum Step {
    Put { block: u64, count: u64, epoch: u64, tombstone: bool },
    Truncate { back: u64 },
    Tidy,
    Checkpoint,
    Reopen,
    Remove,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        24 => (prop_oneof![0_u64..3_000, 0_u64..300], prop_oneof![1 => 1_u64..200, 4 => 1_u64..6], 1_u64..4, any::<bool>())
            .prop_map(|(block, count, epoch, tombstone)| Step::Put { block, count, epoch, tombstone }),
        1 => (0_u64..40).prop_map(|back| Step::Truncate { back }),
        8 => Just(Step::Tidy),
        6 => Just(Step::Checkpoint),
        3 => Just(Step::Reopen),
        1 => Just(Step::Remove),
    ];
    proptest::collection::vec(step, 1..200)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Compares the block map with a `BTreeMap` model, and verifies its counts of live blocks by recounting them.
    #[test]
    fn the_tree_is_a_map(steps in steps(), pages_max in 1_usize..40, delta_bytes in prop_oneof![Just(0), 500_usize..9_000]) {
        let (mut maps, disk) = (fresh(pages_max), Disk::default());
        maps.enable_journals(delta_bytes);
        let mut model: BTreeMap<u64, Entry> = BTreeMap::new();
        let (mut sequence, mut place) = (0, 0_u16);
        for step in steps {
            match step {
                Step::Put { block, count, epoch, tombstone } => {
                    sequence += 1;
                    let version = version(epoch, sequence);
                    let places: Vec<_> = (0..count).map(|_| { place = (place + 1) % 16_000; content(place) }).collect();
                    maps.put_run(&disk, TREE, block..block + count, version, (!tombstone).then_some(&places[..])).unwrap();
                    for (block, place) in (block..block + count).zip(places) {
                        let entry = Entry { version, content: if tombstone { Content::Zero } else { Content::Data { place: place.0, checksum: place.1 } } };
                        if model.get(&block).is_none_or(|old| old.version <= version) {
                            model.insert(block, entry);
                        }
                    }
                }
                Step::Truncate { back } => {
                    let after = Sequence(sequence.saturating_sub(back));
                    maps.void_after(&disk, TREE, after).unwrap();
                    maps.forget_voids(&disk, TREE).unwrap();
                    model.retain(|_, entry| entry.version.sequence <= after);
                }
                Step::Tidy => {
                    maps.crowded_leaves(4).into_iter().for_each(|leaf| maps.absorb_deltas(leaf));
                    maps.compact_journals(&disk, 8).unwrap();
                }
                Step::Checkpoint => disk.checkpoint(&mut maps),
                Step::Reopen => {
                    disk.checkpoint(&mut maps);
                    let (held, journal, live) = (maps.held(TREE), maps.journal_pages().next(), maps.live().clone());
                    maps = Maps::new(maps.roots().clone(), maps.live().clone(), pages_max);
                    maps.held.count(TREE, 0, held);
                    maps.enable_journals(delta_bytes);
                    journal.into_iter().for_each(|(tree, pages)| pages.for_each(|page| maps.read_journal(&disk, tree, page).unwrap()));
                    prop_assert_eq!(maps.recount(&disk), []);
                    prop_assert_eq!(maps.live(), &live);
                }
                Step::Remove => {
                    while !maps.release_some(&disk, TREE, 3) {}
                    prop_assert!(maps.live().is_empty());
                    model.clear();
                }
            }
            let data = model.values().filter(|entry| entry.content.place().is_some()).count() as u64;
            prop_assert_eq!(maps.live().get(&DATA).copied().unwrap_or(0), data);
            prop_assert_eq!(maps.held(TREE), data);
        }
        for block in 0..3_300 {
            let entry = maps.get(&disk, TREE, BlockIndex(block)).unwrap();
            prop_assert_eq!(entry, model.get(&block).copied());
        }
        let after = Sequence(sequence / 2);
        let written = after.next()..=Sequence::MAX;
        let changed = changed(&mut maps, &disk, written, BlockIndex(0)..BlockIndex(4_000), usize::MAX);
        let expected: Vec<_> =
            model.iter().filter(|(_, entry)| entry.version.sequence > after).map(|(block, _)| BlockIndex(*block)).collect();
        prop_assert_eq!(changed, expected);
    }
}
