//! The bounded cache of map pages that all trees share, with dirty tracking and live-block accounting.

use super::hash::QuickHash;
use super::held::Held;
use super::journal::Journals;
use super::page::{BlockAddress, Child, PAGE_BYTES, Page, PageError};
use crate::keys::{PageKey, TreeId};
use crate::log::SegmentId;
use crate::safety::Rule;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::io;
use types::Sequence;

/// The source from which map pages are loaded on a cache miss.
pub trait PageReader {
    /// Reads the page stored at `place`.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn read_page(&self, place: BlockAddress, out: &mut [u8; PAGE_BYTES]) -> io::Result<()>;

    /// Whether this reader performs I/O. If not, a cache miss returns [`MapError::Missing`].
    fn reads(&self) -> bool {
        true
    }
}

/// A [`PageReader`] that does no I/O, for lookups that must use only cached pages.
pub struct InMemory;

impl PageReader for InMemory {
    fn read_page(&self, _: BlockAddress, _: &mut [u8; PAGE_BYTES]) -> io::Result<()> {
        Err(io::Error::from(io::ErrorKind::Unsupported))
    }

    fn reads(&self) -> bool {
        false
    }
}

/// A map page that is not cached, with its address in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct MissingPage {
    pub key: PageKey,
    /// Log address of the map page, as recorded in its parent page.
    pub place: BlockAddress,
}

/// Error for a block map page that can't be accessed. If the page is unreadable or corrupt, the volume blocks that it
/// maps must be resynced.
#[derive(Debug, thiserror::Error)]
pub enum MapError {
    /// A page of the block map can't be read from the disk.
    #[error("page {level}/{index} of map {tree} can't be read: {source}", tree = key.tree.0, level = key.level, index = key.index)]
    Io {
        key: PageKey,
        #[source]
        source: io::Error,
    },
    /// A page of the block map is corrupt or stale.
    #[error("page {level}/{index} of map {tree}: {source}", tree = key.tree.0, level = key.level, index = key.index)]
    Page {
        key: PageKey,
        #[source]
        source: PageError,
    },
    /// A block map page is not cached and must be read from disk first. The operation changed nothing and can be
    /// retried.
    #[error("a page of the map is not in memory")]
    Missing(MissingPage),
}

impl MapError {
    /// Returns the key of the block map page that could not be read.
    #[must_use]
    pub fn key(&self) -> PageKey {
        match self {
            Self::Io { key, .. } | Self::Page { key, .. } | Self::Missing(MissingPage { key, .. }) => *key,
        }
    }

    /// Whether the error is merely a cache miss.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Missing(_))
    }
}

/// Number of live blocks and map pages in each segment.
pub type LiveCounts = BTreeMap<SegmentId, u64>;

/// Address and checksum of a tree's root page, as stored in a checkpoint.
pub type Root = Option<(BlockAddress, u64)>;

/// The leaves of one tree that may have void entries.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum VoidLeaves {
    /// The leaves with these indexes.
    Listed(BTreeSet<u64>),
    /// All leaves with a later write. A checkpoint below level 7 has no list.
    After(Sequence),
}

pub(super) struct Slot {
    pub(super) page: Page,
    pub(super) dirty: bool,
    /// Whether the map page has been copied for writeback and has not changed since.
    pub(super) is_copied: bool,
    /// Reference bit of the CLOCK eviction algorithm.
    used: bool,
}

/// The block maps of all layers of a store, with their shared page cache.
#[derive(Default)]
pub struct Maps {
    pub(super) roots: BTreeMap<TreeId, Root>,
    pub(super) pages: HashMap<PageKey, Slot, QuickHash>,
    /// Page keys in the order in which CLOCK eviction visits them.
    clock: VecDeque<PageKey>,
    pub(super) dirty: BTreeSet<(u8, PageKey)>,
    pub(super) journals: Journals,
    live: LiveCounts,
    live_total: u64,
    /// Segments whose count has dropped to zero since the last call of `take_emptied`.
    emptied: BTreeSet<SegmentId>,
    /// How many of the blocks counted in `live` are pages of merged maps.
    live_merged: LiveCounts,
    pub held: Held,
    /// The trees that may have void entries.
    pub voids: BTreeMap<TreeId, VoidLeaves>,
    pages_max: usize,
}

impl Maps {
    /// Restores the maps from a checkpoint. `pages_max` is the cache size in pages; dirty pages may exceed it.
    #[must_use]
    pub fn new(roots: BTreeMap<TreeId, Root>, live: LiveCounts, pages_max: usize) -> Self {
        let live_total = live.values().sum();
        Self { roots, live, live_total, pages_max, ..Self::default() }
    }

    pub(super) fn set_live(&mut self, live: LiveCounts) {
        (self.live_total, self.live) = (live.values().sum(), live);
    }

    /// Sets the size of the page cache and evicts any excess.
    pub fn set_cache_size(&mut self, pages_max: usize) {
        self.pages_max = pages_max;
        self.shrink();
    }

    /// Returns the number of live blocks and pages in each segment.
    #[must_use]
    pub fn live(&self) -> &LiveCounts {
        &self.live
    }

    /// Returns each log segment's count of live blocks, for a checkpoint. Pages of merged maps are not counted, because
    /// those maps are rebuilt after a restart.
    pub fn live_after_restart(&self) -> impl Iterator<Item = (SegmentId, u64)> {
        let merged = |segment: &SegmentId| self.live_merged.get(segment).copied().unwrap_or(0);
        let counts = self.live.iter().map(move |(segment, count)| (*segment, count - merged(segment)));
        counts.filter(|(_, count)| *count > 0)
    }

    /// Returns the total number of live data blocks and map pages in the log.
    #[must_use]
    pub fn live_total(&self) -> u64 {
        self.live_total
    }

    /// Returns an upper bound on the number of map pages, whether in the log or dirty.
    #[must_use]
    pub fn pages_total(&self) -> u64 {
        self.live_total.saturating_sub(self.held_total()) + self.dirty.len() as u64
    }

    /// Returns the number of data blocks in all trees.
    #[must_use]
    pub fn held_total(&self) -> u64 {
        self.held.total()
    }

    /// Returns the number of data blocks that the block map of layer `tree` refers to.
    #[must_use]
    pub fn held(&self, tree: TreeId) -> u64 {
        self.held.of(tree).0
    }

    /// Updates a block map tree's count of data blocks after one of its entries changed from `old` to `new`.
    pub(super) fn count_held(&mut self, tree: TreeId, old: Option<BlockAddress>, new: Option<BlockAddress>) {
        self.held.count(tree, old.is_some().into(), new.is_some().into());
    }

    /// Returns the root of each block map tree, as last written by a checkpoint.
    #[must_use]
    pub fn roots(&self) -> &BTreeMap<TreeId, Root> {
        &self.roots
    }

    /// Returns the number of dirty pages, including those that the journals still need.
    #[must_use]
    pub fn dirty_pages(&self) -> usize {
        self.dirty.len() + self.journals.pending_pages
    }

    /// Returns the number of cached pages.
    #[must_use]
    pub fn pages(&self) -> usize {
        self.pages.len()
    }

    /// Returns the address at which a page was last written. Its ancestors must be cached.
    pub(super) fn place_of(&self, key: PageKey) -> Option<BlockAddress> {
        match key.parent() {
            Some((above, slot)) => self.pages.get(&above).and_then(|above| above.page.child(slot).place),
            None => self.roots.get(&key.tree).copied().flatten().map(|(place, _)| place),
        }
    }

    /// Loads a page and its ancestors into the cache. Returns `false` if the page doesn't exist.
    ///
    /// # Errors
    /// Fails if the page or an ancestor is unavailable.
    pub fn load(&mut self, reader: &dyn PageReader, key: PageKey) -> Result<bool, MapError> {
        if self.load_page(reader, key)? {
            return Ok(true);
        }
        // A leaf may consist of deltas alone. Its pages are clean, so they are not written unless they change.
        let has_deltas = self.journals.count(key) > 0;
        let mut next = has_deltas.then_some(key);
        while let Some(key) = next {
            if !self.pages.contains_key(&key) {
                self.insert(key, Page::empty(key.level));
            }
            next = key.parent().map(|(above, _)| above);
        }
        Ok(has_deltas)
    }

    /// Returns the topmost page on the path to `key` that has to be read from the log.
    pub fn missing_for(&mut self, key: PageKey) -> Option<MissingPage> {
        match self.load_page(&InMemory, key) {
            Err(MapError::Missing(page)) => Some(page),
            _ => None,
        }
    }

    fn load_page(&mut self, reader: &dyn PageReader, key: PageKey) -> Result<bool, MapError> {
        // Load from the root down, because modifying the page will modify all its ancestors.
        if let Some((above, _)) = key.parent()
            && !self.load_page(reader, above)?
        {
            return Ok(false);
        }
        if let Some(slot) = self.pages.get_mut(&key) {
            slot.used = true;
            return Ok(true);
        }
        let Some(place) = self.place_of(key) else { return Ok(false) };
        if !reader.reads() {
            return Err(MapError::Missing(MissingPage { key, place }));
        }
        let mut bytes = Box::new([0; PAGE_BYTES]);
        reader.read_page(place, &mut bytes).map_err(|source| MapError::Io { key, source })?;
        let page = Page::decode(key, bytes).map_err(|source| MapError::Page { key, source })?;
        if !self.is_the_latest(key, place, &page) {
            return Err(MapError::Page { key, source: PageError::OutOfPlace });
        }
        self.insert(key, page);
        Ok(true)
    }

    /// Returns whether the map page read from `place` is the latest version, according to its parent page or, for a
    /// root page, the stored checksum.
    fn is_the_latest(&self, key: PageKey, place: BlockAddress, page: &Page) -> bool {
        let is_it = match key.parent() {
            Some((above, slot)) => self.page(above).has_child(slot, page),
            None => self.roots.get(&key.tree) == Some(&Some((place, page.seal()))),
        };
        is_it || !Rule::PageIsTheLatest.holds()
    }

    /// Caches a map page that was read without holding the lock; `page` is `None` if the read failed. If the page was
    /// loaded, changed or relocated during the read, `page` is discarded and the caller must repeat its lookup. Returns
    /// `false` if the page's log address is still current but the read failed or returned the wrong page.
    pub fn insert_fetched(&mut self, missing: MissingPage, page: Option<Page>) -> bool {
        let MissingPage { key, place } = missing;
        if self.pages.contains_key(&key) || self.place_of(key) != Some(place) {
            return true;
        }
        let Some(page) = page.filter(|page| self.is_the_latest(key, place, page)) else { return false };
        self.insert(key, page);
        self.shrink();
        true
    }

    /// Returns a block map page directly from the cache, without walking down to it from the root.
    pub(super) fn cached(&mut self, key: PageKey) -> Option<&Page> {
        let slot = self.pages.get_mut(&key)?;
        slot.used = true;
        Some(&slot.page)
    }

    /// Returns whether the cached ancestors of an uncached map page prove that it doesn't exist. Such pages are common
    /// in a volume with many layers, since most layers are sparse.
    pub(super) fn is_absent(&mut self, key: PageKey) -> bool {
        self.is_unwritten(key) && self.journals.count(key) == 0
    }

    /// Like `is_absent`, but ignores deltas.
    pub(super) fn is_unwritten(&mut self, mut key: PageKey) -> bool {
        while let Some((above, slot)) = key.parent() {
            if let Some(page) = self.cached(above) {
                // A map page stays cached until it is first written to the log, so an uncached page with no log address
                // doesn't exist.
                return page.child(slot).place.is_none();
            }
            key = above;
        }
        self.roots.get(&key.tree).copied().flatten().is_none()
    }

    /// Loads a map page like `load`, but creates the page and its ancestors if they don't exist.
    pub(super) fn ensure(&mut self, reader: &dyn PageReader, key: PageKey) -> Result<(), MapError> {
        if self.load(reader, key)? {
            return Ok(());
        }
        match key.parent() {
            Some((above, _)) => self.ensure(reader, above)?,
            None => {
                self.roots.entry(key.tree).or_default();
            }
        }
        if !self.pages.contains_key(&key) {
            self.insert(key, Page::empty(key.level));
        }
        // A new map page has no address in the log yet, so mark it dirty to prevent its eviction.
        self.touch(key, Sequence(0));
        Ok(())
    }

    /// Removes the deltas of a leaf, and returns their newest sequence number.
    fn clear_deltas(&mut self, key: PageKey) -> Sequence {
        if self.journals.count(key) == 0 {
            return Sequence(0);
        }
        self.journals.change(key.tree, |journal| journal.deltas.clear_leaf(key.first_block()))
    }

    fn insert(&mut self, key: PageKey, mut page: Page) {
        self.journals
            .of(key)
            .into_iter()
            .flatten()
            .for_each(|(slot, entry)| page.set_entry(slot, Some(entry)));
        self.pages.insert(key, Slot { page, dirty: false, is_copied: false, used: true });
        self.clock.push_back(key);
        if self.clock.len() > 2 * self.pages.len() + CLOCK_SLACK {
            // Rebuild the CLOCK eviction queue to remove the keys of pages that are no longer cached.
            self.clock = self.pages.keys().copied().collect();
        }
    }

    /// Removes a page from the cache and from its segment's live count. Its parent still refers to it.
    pub(super) fn drop_page(&mut self, key: PageKey) {
        self.clear_deltas(key);
        self.release_page(key, self.place_of(key));
        self.pages.remove(&key);
        self.dirty.remove(&(key.level, key));
    }

    /// Drops all cached pages of a tree, children first.
    pub(super) fn drop_tree(&mut self, tree: TreeId) {
        let mut keys: Vec<PageKey> = self.pages.keys().filter(|key| key.tree == tree).copied().collect();
        keys.sort_unstable_by_key(|key| key.level);
        keys.into_iter().for_each(|key| self.drop_page(key));
    }

    /// Evicts clean pages that were not used recently. The parent of a dirty page is dirty too, so no dirty page loses
    /// its ancestors.
    pub(super) fn shrink(&mut self) {
        let room = self.pages_max.max(self.dirty.len() + self.pages_max / CLEAN_SHARE_DIVISOR);
        let mut steps_left = self.clock.len() * 2;
        while self.pages.len() > room && steps_left > 0 {
            steps_left -= 1;
            let Some(key) = self.clock.pop_front() else { return };
            let Some(slot) = self.pages.get_mut(&key) else { continue };
            if slot.dirty || slot.used {
                slot.used = false;
                self.clock.push_back(key);
            } else {
                self.pages.remove(&key);
            }
        }
    }

    /// Evicts all clean pages.
    #[cfg(any(test, feature = "simulation"))]
    pub fn forget_clean_pages(&mut self) {
        let pages_max = self.pages_max;
        self.set_cache_size(0);
        self.pages_max = pages_max;
    }

    /// Marks a page and its ancestors dirty, and propagates the newest sequence number to the ancestors. A leaf
    /// absorbs its deltas.
    pub(super) fn touch(&mut self, key: PageKey, newest: Sequence) {
        let newest = newest.max(self.clear_deltas(key));
        self.mark_dirty(key);
        let mut at = key;
        while let Some((above, slot)) = at.parent() {
            self.mark_dirty(above);
            let child = self.page(above).child(slot);
            if child.newest < newest {
                self.page_mut(above).set_child(slot, Child { newest, ..child });
            }
            at = above;
        }
    }

    pub(super) fn mark_dirty(&mut self, key: PageKey) {
        let slot = self.pages.get_mut(&key).expect("a page is loaded before it is changed");
        slot.is_copied = false;
        if !slot.dirty {
            slot.dirty = true;
            self.dirty.insert((key.level, key));
        }
    }

    pub(super) fn page(&self, key: PageKey) -> &Page {
        &self.pages.get(&key).expect("a page is loaded before it is used").page
    }

    pub(super) fn page_mut(&mut self, key: PageKey) -> &mut Page {
        &mut self.pages.get_mut(&key).expect("a page is loaded before it is changed").page
    }

    pub(super) fn hold_page(&mut self, key: PageKey, place: BlockAddress) {
        if key.tree.is_merged() {
            *self.live_merged.entry(place.segment).or_default() += 1;
        }
        self.hold(Some(place));
    }

    pub(super) fn release_page(&mut self, key: PageKey, place: Option<BlockAddress>) {
        let Some(BlockAddress { segment, .. }) = place else { return };
        if key.tree.is_merged()
            && let Some(count) = self.live_merged.get_mut(&segment)
        {
            *count -= 1;
            if *count == 0 {
                self.live_merged.remove(&segment);
            }
        }
        self.release(place);
    }

    pub(super) fn hold(&mut self, place: Option<BlockAddress>) {
        if let Some(place) = place {
            self.hold_blocks(place.segment, 1);
        }
    }

    pub(super) fn hold_blocks(&mut self, segment: SegmentId, blocks: u64) {
        *self.live.entry(segment).or_default() += blocks;
        self.live_total += blocks;
    }

    pub(super) fn release(&mut self, place: Option<BlockAddress>) {
        if let Some(place) = place {
            self.release_blocks(place.segment, 1);
        }
    }

    pub(super) fn release_blocks(&mut self, segment: SegmentId, blocks: u64) {
        // Ignore a segment that has been removed. The subtraction can't underflow: a corrupt map page can leave a
        // segment's live block count too high, but never too low.
        let Some(count) = self.live.get_mut(&segment) else { return };
        *count -= blocks;
        self.live_total -= blocks;
        if *count == 0 {
            self.live.remove(&segment);
            self.emptied.insert(segment);
        }
    }

    /// Returns the segments that have lost their last live block since the last call.
    pub fn take_emptied(&mut self) -> BTreeSet<SegmentId> {
        std::mem::take(&mut self.emptied)
    }
}

/// At least `1 / CLEAN_SHARE_DIVISOR` of the cache is available for clean pages, however many are dirty. A lookup is
/// retried after a cache miss, and would never progress if the loaded page were evicted at once.
const CLEAN_SHARE_DIVISOR: usize = 8;

/// Number of stale keys allowed in the cache's CLOCK eviction queue before the queue is rebuilt.
const CLOCK_SLACK: usize = 1024;
