//! Leaf-by-leaf traversal of map trees: listing, merging and releasing blocks in bulk.

use super::cache::{MapError, Maps, PageReader};
use super::journal::JOURNAL_BLOCK;
use super::list_slice::{ListSlice, SLICE_LEAVES};
use super::page::{Child, Content, Entry, LEAF_BLOCKS, NODE_CHILDREN};
use crate::keys::{PageKey, TreeId};
use crate::safety::Rule;
use std::ops::{Range, RangeInclusive};
use types::{BlockIndex, Sequence};

/// Whether a search loads the leaf that it finds, or only the leaf's ancestors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeafAccess {
    Load,
    Name,
}

impl Maps {
    /// Lists the blocks in `range` whose last write has a sequence number in `written`, at most `limit` per call.
    ///
    /// # Errors
    /// Fails if a map page is unavailable.
    pub fn changed(
        &mut self,
        reader: &dyn PageReader,
        tree: TreeId,
        written: RangeInclusive<Sequence>,
        range: Range<BlockIndex>,
        limit: usize,
    ) -> Result<ListSlice, MapError> {
        let after = Sequence(written.start().0.saturating_sub(1));
        let is_changed =
            |entry: &Entry| entry.content != Content::Void && written.contains(&entry.version.sequence);
        self.list(|maps, from| maps.next_leaf(reader, tree, from, after), range, limit, is_changed)
    }

    /// Returns one slice of at most `limit` blocks of `range` whose entry is not a tombstone.
    ///
    /// # Errors
    /// Fails if a map page is unavailable.
    pub fn with_data(
        &mut self,
        reader: &dyn PageReader,
        tree: TreeId,
        range: Range<BlockIndex>,
        limit: usize,
    ) -> Result<ListSlice, MapError> {
        let next = |maps: &mut Self, from| maps.next_leaf(reader, tree, from, Sequence(0));
        self.list(next, range, limit, |entry| entry.content != Content::Zero)
    }

    /// Lists the `wanted` blocks of the leaves that `next_leaf` finds and loads.
    pub(super) fn list(
        &mut self,
        next_leaf: impl Fn(&mut Self, u64) -> Result<Option<PageKey>, MapError>,
        range: Range<BlockIndex>,
        limit: usize,
        wanted: impl Fn(&Entry) -> bool,
    ) -> Result<ListSlice, MapError> {
        let mut blocks = Vec::new();
        let mut from = range.start.0;
        for _ in 0..SLICE_LEAVES {
            let leaf = match next_leaf(self, from) {
                // If a map page is not cached, return the blocks found so far, so that the scan need not repeat them
                // once the page is loaded.
                Err(MapError::Missing(_)) if from > range.start.0 => {
                    return Ok(ListSlice { blocks, next: Some(BlockIndex(from)) });
                }
                leaf => leaf?,
            };
            let Some(leaf) = leaf.filter(|leaf| leaf.first_block() < range.end.0) else {
                return Ok(ListSlice { blocks, next: None });
            };
            let first = leaf.first_block();
            for block in first.max(range.start.0)..(first + LEAF_BLOCKS).min(range.end.0) {
                if !self.page(leaf).entry(at(block - first)).is_some_and(|entry| wanted(&entry)) {
                    continue;
                }
                if blocks.len() >= limit {
                    return Ok(ListSlice { blocks, next: Some(BlockIndex(block)) });
                }
                blocks.push(BlockIndex(block));
            }
            self.shrink();
            from = first + LEAF_BLOCKS;
        }
        Ok(ListSlice { blocks, next: (from < range.end.0).then_some(BlockIndex(from)) })
    }

    /// Frees part of a map tree: up to `leaves` leaf pages and their data blocks. Returns `true` once the whole tree is
    /// gone. An unreadable page is skipped; the blocks below it count as live until their segments are
    /// garbage-collected.
    pub fn release_some(&mut self, reader: &dyn PageReader, tree: TreeId, leaves: usize) -> bool {
        for _ in 0..leaves {
            // Load the leaves only if the tree owns data blocks that must be released. A tree of tombstones owns none,
            // and a merged map only points to blocks that its layers own.
            let (leaves, slots) =
                if self.held(tree) > 0 { (LeafAccess::Load, LEAF_BLOCKS) } else { (LeafAccess::Name, 0) };
            let next = match self.find_leaf(reader, tree, 0, Sequence(0), leaves) {
                Ok(None) => match self.drop_journal_page(reader, tree, u64::MAX) {
                    Ok(true) => continue,
                    dropped => dropped.map(|_| None),
                },
                next => next,
            };
            match next {
                Ok(Some(leaf)) => {
                    for slot in 0..slots {
                        let place = self.page(leaf).entry(at(slot)).and_then(|entry| entry.content.place());
                        self.release(place);
                        self.count_held(tree, place, None);
                    }
                    self.prune(leaf);
                }
                Ok(None) => return self.drop_root(tree),
                // The map page is merely not cached, so stop here and retry once it has been read.
                Err(MapError::Missing(_)) => return false,
                Err(error) if error.key() == PageKey::root(tree) => return self.drop_root(tree),
                Err(error) => self.prune(error.key()),
            }
        }
        self.shrink();
        false
    }

    /// Moves up to `leaves` leaves of `tree` into its parent layer `into`, overwriting the entries there. Returns
    /// `true` once `tree` is gone.
    ///
    /// # Errors
    /// Fails if a map page is unavailable.
    pub fn merge_some(
        &mut self,
        reader: &dyn PageReader,
        tree: TreeId,
        into: TreeId,
        leaves: usize,
    ) -> Result<bool, MapError> {
        self.held.widen(into, self.held.of(tree).1.filter(|_| Rule::RangeFollowsMerge.holds()));
        for _ in 0..leaves {
            let Some(leaf) = self.next_leaf(reader, tree, 0, Sequence(0))? else {
                if self.drop_journal_page(reader, tree, u64::MAX)? {
                    continue;
                }
                return Ok(self.drop_root(tree));
            };
            let below = PageKey { tree: into, ..leaf };
            self.ensure(reader, below)?;
            let mut newest = Sequence(0);
            for slot in 0..LEAF_BLOCKS {
                let Some(entry) = self.page(leaf).entry(at(slot)) else { continue };
                let old = self.page(below).entry(at(slot)).and_then(|old| old.content.place());
                self.release(old);
                self.page_mut(below).set_entry(at(slot), Some(entry));
                self.count_held(into, old, entry.content.place());
                self.count_held(tree, entry.content.place(), None);
                if Rule::VoidsStayIndexed.holds() {
                    self.index_void(below, entry);
                }
                newest = newest.max(entry.version.sequence);
            }
            self.touch(below, newest);
            self.prune(leaf);
        }
        self.shrink();
        Ok(false)
    }

    /// Releases blocks in the trees `below` that the tree `above` has overwritten. Processes up to `leaves` leaves,
    /// starting at block `from`, and returns the block at which to continue, or `None` when done.
    ///
    /// # Errors
    /// Fails if a map page is unavailable; blocks already released stay released.
    pub fn release_shadowed(
        &mut self,
        reader: &dyn PageReader,
        above: TreeId,
        below: &[TreeId],
        mut from: u64,
        leaves: usize,
    ) -> Result<Option<u64>, MapError> {
        for _ in 0..leaves {
            let Some(leaf) = self.next_leaf(reader, above, from, Sequence(0))? else { return Ok(None) };
            for tree in below {
                let shadowed = PageKey { tree: *tree, ..leaf };
                let may_exist = self.cached(shadowed).is_some() || !self.is_absent(shadowed);
                if may_exist && self.load(reader, shadowed)? {
                    self.release_same(leaf, shadowed);
                }
            }
            from = leaf.first_block() + LEAF_BLOCKS;
            self.shrink();
        }
        Ok(Some(from))
    }

    /// Releases the entries of leaf `below` that are shadowed by the corresponding leaf `above`.
    fn release_same(&mut self, above: PageKey, below: PageKey) {
        let mut is_empty = true;
        for slot in (0..LEAF_BLOCKS).map(at) {
            let Some(old) = self.page(below).entry(slot) else { continue };
            // Keep the entry in `below` if the entry in `above` is absent or void. A void entry shadows nothing until a
            // resync has copied its block.
            if self.page(above).entry(slot).is_none_or(|entry| entry.content == Content::Void) {
                is_empty = false;
                continue;
            }
            self.touch(below, Sequence(0));
            self.page_mut(below).set_entry(slot, None);
            self.release(old.content.place());
            self.count_held(below.tree, old.content.place(), None);
        }
        if is_empty {
            self.prune(below);
        }
    }

    /// Whether a tree has no entries.
    ///
    /// # Errors
    /// Fails if a map page is unavailable.
    pub fn is_empty(&mut self, reader: &dyn PageReader, tree: TreeId) -> Result<bool, MapError> {
        Ok(self.next_leaf(reader, tree, 0, Sequence(0))?.is_none())
    }

    /// Removes an empty page from its tree, along with any ancestors that become empty.
    pub(super) fn prune(&mut self, mut key: PageKey) {
        loop {
            self.drop_page(key);
            let Some((above, slot)) = key.parent() else { return };
            self.touch(above, Sequence(0));
            self.page_mut(above).set_child(slot, Child::default());
            // Trees are emptied from their start, so a remaining child is found at once after `slot`.
            let (page, slots) = (self.page(above), (slot..NODE_CHILDREN as usize).chain(0..slot));
            let is_empty = slots.map(|slot| page.child(slot)).all(|child| child == Child::default());
            if above.parent().is_none() || !is_empty {
                return;
            }
            key = above;
        }
    }

    /// Removes the root of a map tree whose other pages have been released, along with anything left by unreadable
    /// pages. Always returns `true`.
    pub fn drop_root(&mut self, tree: TreeId) -> bool {
        self.journals.remove(tree);
        self.drop_tree(tree);
        self.held.forget(tree);
        self.voids.remove(&tree);
        self.roots.remove(&tree);
        true
    }

    /// Finds and loads the first leaf at or after block `from` that has a write newer than sequence `after`.
    ///
    /// # Errors
    /// Fails if a map page is unavailable.
    pub fn next_leaf(
        &mut self,
        reader: &dyn PageReader,
        tree: TreeId,
        from: u64,
        after: Sequence,
    ) -> Result<Option<PageKey>, MapError> {
        self.find_leaf(reader, tree, from, after, LeafAccess::Load)
    }

    fn find_leaf(
        &mut self,
        reader: &dyn PageReader,
        tree: TreeId,
        from: u64,
        after: Sequence,
        leaves: LeafAccess,
    ) -> Result<Option<PageKey>, MapError> {
        let in_tree = self.next_leaf_below(reader, PageKey::root(tree), from, after, leaves)?;
        // The ancestors of a leaf know nothing of its deltas.
        let before = from - from % LEAF_BLOCKS..in_tree.map_or(JOURNAL_BLOCK, PageKey::first_block);
        let delta = self.journals.all.get(&tree).and_then(|journal| journal.deltas.first_in(before, after));
        let Some(leaf) = delta.map(|block| PageKey::leaf_of(tree, block)) else { return Ok(in_tree) };
        self.load(reader, leaf).map(|_| Some(leaf))
    }

    fn next_leaf_below(
        &mut self,
        reader: &dyn PageReader,
        key: PageKey,
        from: u64,
        after: Sequence,
        leaves: LeafAccess,
    ) -> Result<Option<PageKey>, MapError> {
        if key.first_block() >= JOURNAL_BLOCK
            || ((key.level > 0 || leaves == LeafAccess::Load) && !self.load(reader, key)?)
        {
            return Ok(None);
        }
        if key.level == 0 {
            return Ok(Some(key));
        }
        let mut slots =
            (from.saturating_sub(key.first_block()) / key.child(0).blocks()..NODE_CHILDREN).map(at);
        loop {
            let page = self.page(key);
            let Some(slot) = slots.find(|slot| page.child(*slot).newest > after) else { return Ok(None) };
            if let Some(leaf) = self.next_leaf_below(reader, key.child(slot), from, after, leaves)? {
                return Ok(Some(leaf));
            }
        }
    }
}

pub(super) fn at(slot: u64) -> usize {
    usize::try_from(slot).expect("a page has few slots")
}
