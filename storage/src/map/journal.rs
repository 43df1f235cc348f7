//! Map journals, which spare a scattered update the rewrite of its whole leaf page.
//!
//! ```text
//!  update ─▶ delta in memory ── checkpoint ──▶ 38 bytes in the tree's journal
//!               └ its leaf has too many, or memory is short ─▶ the leaf becomes dirty and absorbs its deltas
//! ```
//! A journal is a ring of pages below the last slot of its tree's root, so it is written, verified and relocated like
//! any map page. It is read only when the store opens. Once it is half obsolete, all deltas are logged again and the
//! older pages are dropped.
//!
//! Invariants: a leaf's content is its page in the log, if any, plus its deltas. A cached leaf includes them. A dirty
//! leaf has none. The counts of live blocks follow the content. Readers change no delta.

use super::deltas::Deltas;
use super::page::{Entry, JOURNAL_RECORDS, LEAF_BLOCKS, NODE_CHILDREN, ROOT_LEVEL};
use crate::keys::{PageKey, TreeId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Number of leaves below one slot of a root page.
const RING_PAGES: u64 = NODE_CHILDREN.pow(ROOT_LEVEL as u32 - 1);

/// The block index at which a tree's journal begins, far beyond the largest volume.
pub const JOURNAL_BLOCK: u64 = (NODE_CHILDREN - 1) * RING_PAGES * LEAF_BLOCKS;

/// Number of a new journal's first page. Tests begin just before the end of the ring.
const FIRST_PAGE: u64 = if cfg!(test) { RING_PAGES - 2 } else { 0 };

/// Maximum number of deltas of a leaf, at which writing its page costs 3 % of the data. Simulated volumes are smaller.
pub const LEAF_DELTAS_MAX: usize = if cfg!(test) { 12 } else { 32 };

/// Default memory limit of all deltas of a store. It also bounds the journals that a restart must read.
pub const DELTA_BYTES_MAX: usize = 256 << 20;

/// Returns the key of the journal page with this number.
pub(super) fn page_key(tree: TreeId, number: u64) -> PageKey {
    PageKey::leaf_of(tree, JOURNAL_BLOCK + number % RING_PAGES * LEAF_BLOCKS)
}

/// The journal of one tree.
pub(super) struct Journal {
    pub deltas: Deltas,
    /// The numbers of the existing pages.
    pub pages: Range<u64>,
}

impl Journal {
    /// Returns an upper bound on the pages that logging the pending records makes dirty.
    fn pending_pages(&self) -> usize {
        match self.deltas.pending().div_ceil(JOURNAL_RECORDS) {
            0 => 0,
            pages => pages + pages / NODE_CHILDREN as usize + 2 * ROOT_LEVEL as usize,
        }
    }

    pub fn is_half_obsolete(&self) -> bool {
        self.pages.end - self.pages.start > 2 * self.deltas.len().div_ceil(JOURNAL_RECORDS) as u64
    }
}

/// The progress of compacting a journal.
#[derive(Clone, Copy)]
pub(super) struct Compaction {
    pub tree: TreeId,
    /// The next block whose delta is to be logged again; `None` after the last.
    pub from: Option<u64>,
    /// The pages before this one are dropped afterwards.
    pub keep_from: u64,
}

/// The journals of all trees, and their totals.
#[derive(Default)]
pub(super) struct Journals {
    pub all: BTreeMap<TreeId, Journal>,
    /// Memory limit of the deltas; 0 while the store's format has no journals.
    pub bytes_max: usize,
    pub bytes: usize,
    pub deltas: usize,
    pub pending_pages: usize,
    /// The trees with pending records.
    pub pending: BTreeSet<TreeId>,
    pub to_compact: BTreeSet<TreeId>,
    pub compaction: Option<Compaction>,
    /// The tree and block at which the sweep that frees memory continues.
    pub sweep: Option<(TreeId, u64)>,
    /// Number of updates since the last background step.
    pub updates: usize,
}

impl Journals {
    /// Changes a tree's journal, and keeps the totals right.
    pub fn change<R>(&mut self, tree: TreeId, change: impl FnOnce(&mut Journal) -> R) -> R {
        let empty = || Journal { deltas: Deltas::default(), pages: FIRST_PAGE..FIRST_PAGE };
        let journal = self.all.entry(tree).or_insert_with(empty);
        let (bytes, deltas, pending) =
            (journal.deltas.bytes(), journal.deltas.len(), journal.pending_pages());
        let result = change(journal);
        let is_empty = journal.pages.is_empty() && journal.deltas.len() == 0;
        let pending_now = if is_empty { 0 } else { journal.pending_pages() };
        self.bytes = self.bytes + journal.deltas.bytes() - bytes;
        self.deltas = self.deltas + journal.deltas.len() - deltas;
        self.pending_pages = self.pending_pages + pending_now - pending;
        match (pending, pending_now) {
            (0, 1..) => _ = self.pending.insert(tree),
            (1.., 0) => _ = self.pending.remove(&tree),
            _ => {}
        }
        if is_empty {
            self.all.remove(&tree);
            self.to_compact.remove(&tree);
            self.compaction.take_if(|it| it.tree == tree);
        }
        result
    }

    pub fn remove(&mut self, tree: TreeId) {
        self.change(tree, |journal| *journal = Journal { deltas: Deltas::default(), pages: 0..0 });
    }

    pub fn get(&self, tree: TreeId, block: u64) -> Option<Entry> {
        self.all.get(&tree)?.deltas.get(block)
    }

    /// Returns the slots and entries of a page's deltas.
    pub fn of(&self, key: PageKey) -> Option<impl ExactSizeIterator<Item = (usize, Entry)>> {
        Some(self.all.get(&key.tree).filter(|_| key.level == 0)?.deltas.of_leaf(key.first_block()))
    }

    pub fn count(&self, key: PageKey) -> usize {
        self.of(key).map_or(0, |deltas| deltas.len())
    }

    /// Returns whether a leaf can take `blocks` more deltas.
    pub fn has_room(&self, leaf: PageKey, blocks: usize) -> bool {
        self.bytes < self.bytes_max
            && blocks <= LEAF_DELTAS_MAX
            && self.count(leaf) + blocks <= LEAF_DELTAS_MAX
    }

    /// Returns whether leaves should absorb their deltas, so that memory is left for the next ones.
    pub fn is_crowded(&self) -> bool {
        self.bytes > self.bytes_max - self.bytes_max / 16
    }
}
