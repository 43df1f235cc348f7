//! Merged maps: trees that record which of several layers contain each block, and the content in the topmost of them.
//!
//! Merged maps have their own range of tree ids and are not part of a checkpoint. They are rebuilt after a restart,
//! when their old pages in the log become garbage, so a release without merged maps can still open the store. They
//! don't keep segments alive: garbage collection relocates blocks without updating them, so an address from a merged
//! map is valid only if the data read there matches its checksum.

use super::cache::{MapError, Maps, PageReader};
use super::page::{Content, Entry, LEAF_BLOCKS};
use super::walk::at;
use crate::keys::{BlockVersion, PageKey, TreeId};
use std::ops::Range;
use types::{BlockIndex, Epoch, Sequence};

/// Range of tree ids reserved for merged maps. Layers that appear in log records have lower ids, counting up from 1;
/// all other layers have higher ids.
const MERGED: Range<u64> = 1 << 62..1 << 63;

/// Number of merged-map ids that a store reserves each time it is opened; more than it can use up before it is closed.
const PER_RUN: u64 = 1 << 20;

/// Maximum number of layers ever added to one merged map. Each layer gets a 16-bit number (its mark) that is never
/// reused.
pub const MARKS_MAX: u16 = 60_000;

/// Number of layer IDs (marks) that a merged map stores per block, naming the topmost layers that contain the block.
/// With several, a clone of an older snapshot can find its version of a block that later layers have overwritten.
const MARKS: usize = 7;

/// Special mark that means that a block may be in more layers than its merged-map entry can list.
const MORE: u16 = u16::MAX;

impl TreeId {
    /// Returns the tree id that precedes the range of ids that the store gives to merged maps until its next restart.
    /// The range is derived from `lsn`, the log's last batch at startup, which differs at each start because every run
    /// writes to the log.
    #[must_use]
    pub fn before_merged(lsn: u64) -> Self {
        Self(MERGED.start + lsn % ((MERGED.end - MERGED.start) / PER_RUN) * PER_RUN)
    }

    /// Returns whether this tree id is in the range reserved for merged maps.
    #[must_use]
    pub fn is_merged(self) -> bool {
        MERGED.contains(&self.0)
    }
}

/// The numbers (marks) of the topmost layers that contain a block, in descending order. Marks start at 1; unused array
/// elements are 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Marks([u16; MARKS + 1]);

/// The result of looking up a block in a merged map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MergedLookup {
    /// The block was found. The mark identifies the topmost layer that contains it, at or below the layer where the
    /// lookup started. The content is included only if no higher layer contains the block.
    InLayer(u16, Option<Content>),
    /// No layer at or below the starting layer contains the block.
    Nowhere,
    /// The merged map can't tell which layer holds the block, because too many layers above the starting layer have
    /// overwritten it.
    Unknown,
}

impl Marks {
    fn of(version: BlockVersion) -> Self {
        let mut marks = Self::default();
        for (index, mark) in marks.0.iter_mut().enumerate() {
            let half = if index < 4 { version.epoch.0 } else { version.sequence.0 };
            *mark = (half >> (16 * (index % 4))) as u16;
        }
        marks
    }

    fn version(self) -> BlockVersion {
        let half = |marks: &[u16]| marks.iter().rev().fold(0, |half, mark| half << 16 | u64::from(*mark));
        BlockVersion { epoch: Epoch(half(&self.0[..4])), sequence: Sequence(half(&self.0[4..])) }
    }

    /// Records that the layer tagged `mark` is now the topmost one that contains this block. `is_part` tells whether
    /// the layer with a given tag still belongs to the merged map.
    fn note(self, mark: u16, is_part: impl Fn(u16) -> bool) -> Self {
        let has_more = self.0[MARKS] == MORE;
        let others =
            self.0[..MARKS].iter().copied().filter(|other| (1..mark).contains(other) && is_part(*other));
        let all: Vec<u16> = [mark].into_iter().chain(others).collect();
        let mut marks = Self::default();
        marks.0.iter_mut().zip(all.iter().take(MARKS)).for_each(|(mark, noted)| *mark = *noted);
        if has_more || all.len() > MARKS {
            marks.0[MARKS] = MORE;
        }
        marks
    }

    /// Finds the topmost layer at or below `mark` that contains the block. Returns its index in this list and its mark.
    fn from(self, mark: u16, is_part: impl Fn(u16) -> bool) -> Result<(usize, u16), MergedLookup> {
        let mut marks = self.0[..MARKS].iter().copied().enumerate();
        match marks.find(|(_, other)| (1..=mark).contains(other) && is_part(*other)) {
            Some(found) => Ok(found),
            None if self.0[MARKS] == MORE => Err(MergedLookup::Unknown),
            None => Err(MergedLookup::Nowhere),
        }
    }
}

/// A range of leaf pages in one block map layer, to be indexed in a merged map.
#[derive(Debug, Clone, Copy)]
pub struct LeavesToIndex {
    /// The layer whose leaves are added to the merged map.
    pub layer: TreeId,
    /// The merged map to which the leaves of `layer` are added.
    pub merged: TreeId,
    /// The number that identifies `layer` within the merged map. It is higher than the marks of the map's other layers.
    pub mark: u16,
    /// The next block of the layer to index into the merged map.
    pub from: u64,
    /// Number of map leaves to index in one step.
    pub leaves: usize,
}

impl Maps {
    /// Indexes the next few leaves of a layer's block map into a merged map. Returns the block at which to continue, or
    /// `None` when the whole layer is indexed.
    ///
    /// # Errors
    /// Fails if a page of the layer or the merged map is unavailable.
    pub fn index_leaves(
        &mut self,
        reader: &dyn PageReader,
        to_note: LeavesToIndex,
        is_part: impl Fn(u16) -> bool,
    ) -> Result<Option<u64>, MapError> {
        let LeavesToIndex { layer, merged, mark, mut from, leaves } = to_note;
        for _ in 0..leaves {
            let Some(leaf) = self.next_leaf(reader, layer, from, Sequence(0))? else { return Ok(None) };
            let noted = PageKey { tree: merged, ..leaf };
            self.ensure(reader, noted)?;
            for slot in (0..LEAF_BLOCKS).map(at) {
                let Some(Entry { content, .. }) = self.page(leaf).entry(slot) else { continue };
                let marks = self.page(noted).entry(slot).map(|entry| Marks::of(entry.version));
                let version = marks.unwrap_or_default().note(mark, &is_part).version();
                self.page_mut(noted).set_entry(slot, Some(Entry { version, content }));
            }
            self.touch(noted, Sequence(mark.into()));
            from = leaf.first_block() + LEAF_BLOCKS;
        }
        self.shrink();
        Ok(Some(from))
    }

    /// Looks up which layer of a merged map contains `block`, searching down from the layer with `mark`.
    ///
    /// # Errors
    /// Fails if a map page is not cached yet or can't be read.
    pub fn lookup_merged(
        &mut self,
        reader: &dyn PageReader,
        (merged, mark): (TreeId, u16),
        block: BlockIndex,
        is_part: impl Fn(u16) -> bool,
    ) -> Result<MergedLookup, MapError> {
        let Some(Entry { version, content }) = self.get(reader, merged, block)? else {
            return Ok(MergedLookup::Nowhere);
        };
        Ok(match Marks::of(version).from(mark, is_part) {
            Ok((at, mark)) => {
                MergedLookup::InLayer(mark, (at == 0 && content != Content::Void).then_some(content))
            }
            Err(noted) => noted,
        })
    }

    /// Updates a merged map's entry for a block that was relocated in its topmost layer.
    ///
    /// # Errors
    /// Fails if a map page is not cached yet or can't be read.
    pub fn update_merged_address(
        &mut self,
        reader: &dyn PageReader,
        merged: TreeId,
        block: BlockIndex,
        content: Content,
    ) -> Result<(), MapError> {
        let (leaf, slot) = (PageKey::leaf_of(merged, block.0), at(block.0 % LEAF_BLOCKS));
        if self.load(reader, leaf)?
            && let Some(entry) = self.page(leaf).entry(slot)
        {
            self.touch(leaf, Sequence(0));
            self.page_mut(leaf).set_entry(slot, Some(Entry { content, ..entry }));
        }
        self.shrink();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_uppermost_layers_are_kept_and_what_lies_below_them_is_not_known() {
        let all =
            |noted: &[u16]| noted.iter().fold(Marks::default(), |marks, mark| marks.note(*mark, |_| true));
        let from = |marks: Marks, mark| marks.from(mark, |_| true).map(|(_, found)| found);
        let few = all(&[2, 5]);
        assert_eq!([9, 5, 4, 2].map(|mark| from(few, mark)), [5, 5, 2, 2].map(Ok));
        assert_eq!(from(few, 1), Err(MergedLookup::Nowhere));
        assert_eq!(Marks::of(few.version()), few);
        let many = all(&[1, 3, 4, 5, 6, 7, 8, 9, 10]);
        assert_eq!([10, 4].map(|mark| from(many, mark)), [10, 4].map(Ok));
        assert_eq!(from(many, 3), Err(MergedLookup::Unknown));
        // Remove layers 7 to 10 from the merged map, then add layer 11.
        let is_part = |mark: u16| !(7..=10).contains(&mark);
        assert_eq!(many.from(10, is_part), Ok((4, 6)));
        let later = many.note(11, is_part);
        assert_eq!([99, 10].map(|mark| from(later, mark)), [11, 6].map(Ok));
        assert_eq!(from(later, 3), Err(MergedLookup::Unknown));
        assert_eq!(Marks::of(later.version()), later);
    }
}
