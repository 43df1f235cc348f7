//! Void blocks: entries that a truncation has invalidated, and that a resync has to copy again.
//!
//! There are few of them, but the resync may then write millions of other leaves. An index of their leaves keeps its
//! later steps, for which all guests of the disk wait, independent of the volume's size.
//!
//! Invariant: every leaf with a void entry is covered by the index. A listed leaf may no longer have one.

use super::cache::{MapError, Maps, PageReader, VoidLeaves};
use super::list_slice::ListSlice;
use super::page::{Content, Entry, LEAF_BLOCKS};
use super::tree::slot_of;
use crate::keys::{PageKey, TreeId};
use crate::safety::Rule;
use std::collections::BTreeSet;
use std::ops::Range;
use types::{BlockIndex, Sequence};

impl Maps {
    /// Returns up to `limit` void blocks in `range`, and where to continue the listing.
    ///
    /// # Errors
    /// Fails if a map page is unavailable.
    pub fn voided(
        &mut self,
        reader: &dyn PageReader,
        tree: TreeId,
        range: Range<BlockIndex>,
        limit: usize,
    ) -> Result<ListSlice, MapError> {
        let next = |maps: &mut Self, from| maps.next_void_leaf(reader, tree, from);
        self.list(next, range, limit, |entry| entry.content == Content::Void)
    }

    /// Voids all blocks written after sequence number `after`.
    ///
    /// # Errors
    /// Fails if a map page is unavailable; blocks already voided stay void.
    pub fn void_after(
        &mut self,
        reader: &dyn PageReader,
        tree: TreeId,
        after: Sequence,
    ) -> Result<(), MapError> {
        if matches!(self.voids.get(&tree), Some(VoidLeaves::After(bound)) if after <= *bound) {
            // This walk visits all of those leaves, and so replaces the bound with a list.
            self.voids.remove(&tree);
        }
        let mut from = 0;
        while let Some(leaf) = self.next_leaf(reader, tree, from, after)? {
            // The entry stays, because the block's previous version may be gone from this store.
            self.change_leaf(leaf, |entry| match entry.version.sequence > after {
                true => Rule::VoidIsRemembered.holds().then_some(Entry { content: Content::Void, ..entry }),
                false => Some(entry),
            });
            from = leaf.first_block() + LEAF_BLOCKS;
        }
        Ok(())
    }

    /// Removes the entries of a tree's void blocks.
    ///
    /// # Errors
    /// Fails if a map page is unavailable.
    pub fn forget_voids(&mut self, reader: &dyn PageReader, tree: TreeId) -> Result<(), MapError> {
        let mut from = 0;
        while let Some(leaf) = self.next_void_leaf(reader, tree, from)? {
            self.change_leaf(leaf, |entry| (entry.content != Content::Void).then_some(entry));
            from = leaf.first_block() + LEAF_BLOCKS;
        }
        self.voids.remove(&tree);
        Ok(())
    }

    /// Adds `leaf` to the index if its `entry` is void.
    pub(super) fn index_void(&mut self, leaf: PageKey, entry: Entry) {
        if entry.content != Content::Void {
            return;
        }
        match self.voids.entry(leaf.tree).or_insert(VoidLeaves::Listed(BTreeSet::new())) {
            VoidLeaves::Listed(leaves) => _ = leaves.insert(leaf.index),
            VoidLeaves::After(bound) => bound.0 = bound.0.min(entry.version.sequence.0.saturating_sub(1)),
        }
    }

    /// Finds and loads the first leaf at or after block `from` that may have void entries.
    fn next_void_leaf(
        &mut self,
        reader: &dyn PageReader,
        tree: TreeId,
        mut from: u64,
    ) -> Result<Option<PageKey>, MapError> {
        loop {
            let next = match self.voids.get(&tree) {
                Some(VoidLeaves::After(bound)) => return self.next_leaf(reader, tree, from, *bound),
                Some(VoidLeaves::Listed(leaves)) => leaves.range(from / LEAF_BLOCKS..).next(),
                None => None,
            };
            match next.map(|&index| PageKey { tree, level: 0, index }) {
                // A merge has moved this leaf away.
                Some(leaf) if !self.load(reader, leaf)? => from = leaf.first_block() + LEAF_BLOCKS,
                found => return Ok(found),
            }
        }
    }

    /// Applies `change`, which may void or remove an entry, to each entry of a loaded leaf.
    fn change_leaf(&mut self, leaf: PageKey, change: impl Fn(Entry) -> Option<Entry>) {
        for slot in (0..LEAF_BLOCKS).map(slot_of) {
            let Some(old) = self.page(leaf).entry(slot) else { continue };
            let new = change(old);
            if let Some(new) = new {
                self.index_void(leaf, new);
            }
            if new != Some(old) {
                self.touch(leaf, Sequence(0));
                self.page_mut(leaf).set_entry(slot, new);
                self.release(old.content.place());
                self.count_held(leaf.tree, old.content.place(), None);
            }
        }
        self.shrink();
    }
}
