//! Map lookups and updates for single blocks and runs of blocks.

use super::cache::{MapError, Maps, PageReader};
use super::held::WriteRange;
use super::page::{BlockAddress, Content, Entry, LEAF_BLOCKS, Page};
use crate::keys::{BlockVersion, PageKey, TreeId};
use crate::log::SegmentId;
use std::ops::Range;
use types::{BlockIndex, Sequence};

/// Bitmaps that show which slots of a block map's leaf page are in use.
#[derive(Debug, Clone, Copy, Default)]
pub struct Occupancy {
    /// Bitmap of the leaf slots that hold any entry.
    pub entries: u128,
    /// Bitmap of the leaf's slots that hold a tombstone.
    pub tombstones: u128,
}

const _: () = assert!(LEAF_BLOCKS == u128::BITS as u64);

impl Maps {
    /// Returns the occupied entries of a block map leaf; all are free if the leaf doesn't exist.
    ///
    /// # Errors
    /// Fails if a map page is unavailable.
    pub fn occupancy(&mut self, reader: &dyn PageReader, leaf: PageKey) -> Result<Occupancy, MapError> {
        let mut found = Occupancy::default();
        if self.cached(leaf).is_none() && (self.is_absent(leaf) || !self.load(reader, leaf)?) {
            return Ok(found);
        }
        let page = self.page(leaf);
        for slot in (0..LEAF_BLOCKS).map(slot_of) {
            let Some(entry) = page.entry(slot) else { continue };
            found.entries |= 1 << slot;
            found.tombstones |= u128::from(entry.content == Content::Zero) << slot;
        }
        self.shrink();
        Ok(found)
    }

    /// Returns the entry of `block` in `tree`, if it has one.
    ///
    /// # Errors
    /// Fails if a map page is unavailable.
    pub fn get(
        &mut self,
        reader: &dyn PageReader,
        tree: TreeId,
        block: BlockIndex,
    ) -> Result<Option<Entry>, MapError> {
        let leaf = PageKey::leaf_of(tree, block.0);
        if let Some(page) = self.cached(leaf) {
            return Ok(page.entry(slot_of(block.0)));
        }
        let delta = self.journals.get(tree, block.0);
        if delta.is_some() || self.is_unwritten(leaf) {
            return Ok(delta);
        }
        let entry = if self.load(reader, leaf)? { self.page(leaf).entry(slot_of(block.0)) } else { None };
        self.shrink();
        Ok(entry)
    }

    /// Maps a run of blocks of one version, and returns the number of entries changed. An existing entry is replaced if
    /// it is older, void, or the same version at another address. `content` holds each block's address and checksum;
    /// `None` writes tombstones.
    ///
    /// # Errors
    /// Fails if a map page is unavailable; some blocks may already have been mapped.
    pub fn put_run(
        &mut self,
        reader: &dyn PageReader,
        tree: TreeId,
        blocks: Range<u64>,
        version: BlockVersion,
        content: Option<&[(BlockAddress, u64)]>,
    ) -> Result<u64, MapError> {
        self.held.widen(tree, content.map(|_| WriteRange::of(version.sequence)));
        let mut put = 0;
        let mut block = blocks.start;
        while block < blocks.end {
            let leaf = PageKey::leaf_of(tree, block);
            let end = blocks.end.min(leaf.first_block() + LEAF_BLOCKS);
            let entries = (block..end).map(|block| {
                let at = usize::try_from(block - blocks.start).expect("a run is short");
                let content = content.map_or(Content::Zero, |content| {
                    let (place, checksum) = content[at];
                    Content::Data { place, checksum }
                });
                (block, Entry { version, content })
            });
            let is_dirty = self.pages.get(&leaf).is_some_and(|slot| slot.dirty);
            if !is_dirty && self.journals.has_room(leaf, (end - block) as usize) {
                for (block, entry) in entries {
                    put += u64::from(self.put_delta(reader, tree, block, entry)?);
                }
            } else {
                self.ensure(reader, leaf)?;
                let (page, mut places) = (self.page_mut(leaf), RunDelta::default());
                entries.for_each(|(block, entry)| put_one(page, slot_of(block), entry, &mut places));
                if places.put > 0 {
                    put += places.put;
                    self.count(leaf.tree, &places);
                    self.touch(leaf, version.sequence);
                }
                self.shrink();
            }
            self.journals.updates += 1;
            block = end;
        }
        Ok(put)
    }

    /// Changes an entry without making its leaf dirty. Returns `false` if the old entry stays.
    fn put_delta(
        &mut self,
        reader: &dyn PageReader,
        tree: TreeId,
        block: u64,
        entry: Entry,
    ) -> Result<bool, MapError> {
        let old = self.get(reader, tree, BlockIndex(block))?;
        if !replaces(entry, old) {
            return Ok(false);
        }
        if let Some(slot) = self.pages.get_mut(&PageKey::leaf_of(tree, block)) {
            slot.page.set_entry(slot_of(block), Some(entry));
        }
        self.journals.change(tree, |journal| journal.deltas.set(block, entry));
        self.journals.updates += 1;
        let (old, new) = (old.and_then(|old| old.content.place()), entry.content.place());
        self.hold(new);
        self.release(old);
        self.count_held(tree, old, new);
        Ok(true)
    }

    /// Updates the per-segment counts of live blocks after a run of blocks was remapped. New locations are counted
    /// before old ones are released, so that no count drops to zero in between.
    fn count(&mut self, tree: TreeId, places: &RunDelta) {
        places.new.iter().for_each(|(segment, blocks)| self.hold_blocks(*segment, *blocks));
        places.old.iter().for_each(|(segment, blocks)| self.release_blocks(*segment, *blocks));
        self.held.count(tree, total(&places.old), total(&places.new));
    }

    /// Points a block's entry to the address `to`, if `is_same` accepts the entry. Returns whether the entry was
    /// changed.
    ///
    /// # Errors
    /// Fails if a map page is unavailable.
    pub fn relocate(
        &mut self,
        reader: &dyn PageReader,
        tree: TreeId,
        block: BlockIndex,
        is_same: impl Fn(&Entry) -> bool,
        to: BlockAddress,
    ) -> Result<bool, MapError> {
        let found = self.get(reader, tree, block)?.filter(is_same);
        let Some(Entry { version, content: Content::Data { checksum, .. } }) = found else {
            return Ok(false);
        };
        self.put_run(reader, tree, block.0..block.0 + 1, version, Some(&[(to, checksum)])).map(|_| true)
    }

    /// Marks a map page dirty if its current address in the log is `at`, so that the next checkpoint writes it
    /// elsewhere. Returns whether it did.
    ///
    /// # Errors
    /// Fails if a map page is unavailable.
    pub fn rewrite_page(
        &mut self,
        reader: &dyn PageReader,
        key: PageKey,
        at: BlockAddress,
    ) -> Result<bool, MapError> {
        // Load the page's ancestors first, because only its parent records where the page is currently stored.
        let is_there = match key.parent() {
            Some((above, _)) => self.load(reader, above)?,
            None => self.roots.contains_key(&key.tree),
        };
        if !is_there || self.place_of(key) != Some(at) || !self.load(reader, key)? {
            return Ok(false);
        }
        self.touch(key, Sequence(0));
        Ok(true)
    }
}

/// Counts, per log segment, the blocks that one map update of a block range has added and replaced. Consecutive blocks
/// usually share a segment, so the lists stay short.
#[derive(Debug, Default)]
struct RunDelta {
    put: u64,
    new: Vec<(SegmentId, u64)>,
    old: Vec<(SegmentId, u64)>,
}

fn add(counts: &mut Vec<(SegmentId, u64)>, place: Option<BlockAddress>) {
    match (counts.last_mut(), place) {
        (Some((segment, blocks)), Some(place)) if *segment == place.segment => *blocks += 1,
        (_, Some(place)) => counts.push((place.segment, 1)),
        (_, None) => {}
    }
}

fn total(counts: &[(SegmentId, u64)]) -> u64 {
    counts.iter().map(|(_, blocks)| blocks).sum()
}

fn replaces(new: Entry, old: Option<Entry>) -> bool {
    old.is_none_or(|old| old != new && (old.content == Content::Void || old.version <= new.version))
}

fn put_one(page: &mut Page, slot: usize, entry: Entry, places: &mut RunDelta) {
    let old = page.entry(slot);
    if !replaces(entry, old) {
        return;
    }
    page.set_entry(slot, Some(entry));
    places.put += 1;
    add(&mut places.new, entry.content.place());
    add(&mut places.old, old.and_then(|old| old.content.place()));
}

pub(super) fn slot_of(block: u64) -> usize {
    usize::try_from(block % LEAF_BLOCKS).expect("less than 128")
}
