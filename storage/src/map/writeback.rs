//! Writeback of dirty map pages to the log.
//!
//! ```text
//!  copied (maps held) ─▶ sealed and written ─▶ found at their new place (maps held)
//!                          └ changed meanwhile: the page stays dirty, and the copy is never referenced
//! ```
//! Hashing and writing are the slowest map operations, so they run without the lock.
//!
//! Invariants: a page is copied only when none of its descendants is dirty, and becomes clean only if neither it nor a
//! descendant has changed since. So a clean page never points to an older version of a child than the cache holds.

use super::cache::Maps;
use super::page::{BlockAddress, PAGE_BYTES, seal};
use crate::keys::PageKey;
use crate::log::disk::aligned;
use bytes::BytesMut;
use std::ops::{Bound, Range};
use types::Sequence;

/// Maximum number of map pages in one log batch; they fill one large buffer.
pub const CHECKPOINT_PAGES_MAX: usize = 256;

/// Copies of dirty block map pages from one tree level, to be written to the log as one batch.
pub struct PageWriteback {
    /// Maximum number of map pages in this writeback batch.
    max: usize,
    /// Key of each map page in the batch, with the newest write sequence number that its parent page records for it.
    pages: Vec<(PageKey, Sequence)>,
    /// The contents of the map pages in this batch, concatenated.
    data: BytesMut,
    /// Checksum of each map page copied for writeback, set by `seal`.
    seals: Vec<u64>,
}

impl PageWriteback {
    /// Creates an empty batch for up to `max` pages, capped at [`CHECKPOINT_PAGES_MAX`].
    #[must_use]
    pub fn up_to(max: usize) -> Self {
        let max = max.min(CHECKPOINT_PAGES_MAX);
        Self { max, pages: Vec::new(), data: BytesMut::new(), seals: Vec::new() }
    }

    /// Fills in the header and checksum of each map page in the batch, so that the batch is ready to be written to the
    /// log.
    pub fn seal(&mut self) {
        let copies = self.data.as_chunks_mut::<PAGE_BYTES>().0.iter_mut().zip(&self.pages);
        self.seals = copies.map(|(bytes, (key, newest))| seal(bytes, *key, *newest)).collect();
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.pages.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Returns the keys of the map pages that were copied for writeback.
    pub fn keys(&self) -> impl Iterator<Item = PageKey> {
        self.pages.iter().map(|(key, _)| *key)
    }

    /// Returns the concatenated contents of the map pages that were copied for writeback.
    #[must_use]
    pub fn data(&self) -> &[u8] {
        &self.data
    }

    /// Consumes the batch after it was written and returns its buffer for reuse.
    #[must_use]
    pub fn into_data(self) -> BytesMut {
        self.data
    }
}

impl Maps {
    /// Copies up to `count` more dirty map pages into the writeback batch, children before their parents. Returns
    /// whether more pages may be added.
    pub fn copy_dirty(&mut self, leaving: &mut PageWriteback, count: usize) -> bool {
        let Some((lowest, _)) = self.dirty.first().copied() else { return false };
        let last = leaving.pages.last().map(|(key, _)| (key.level, *key));
        if last.is_some_and(|(level, _)| level != lowest) {
            // End the batch if the lowest dirty tree level has changed. A batch holds pages of one level, since
            // children must be written before their parents.
            return false;
        }
        let count = count.min(leaving.max - leaving.len());
        let behind = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let of_level = self.dirty.range(behind).take_while(|(level, _)| *level == lowest);
        let keys: Vec<PageKey> = of_level.map(|(_, key)| *key).take(count).collect();
        if leaving.is_empty() {
            leaving.data = aligned(leaving.max * PAGE_BYTES);
        }
        for key in &keys {
            let above = key.parent().map(|(above, slot)| self.page(above).child(slot).newest);
            let slot = self.pages.get_mut(key).expect("a dirty page is in memory");
            slot.is_copied = true;
            leaving.data.extend_from_slice(slot.page.bytes());
            leaving.pages.push((*key, above.unwrap_or_default()));
        }
        keys.len() == count && leaving.len() < leaving.max
    }

    /// Records that the map pages in the range `part` of a writeback were written to the given addresses and will be
    /// durable with the next sync. Pages that haven't changed since they were copied become clean.
    pub fn mark_written(
        &mut self,
        leaving: &PageWriteback,
        part: Range<usize>,
        place: impl Fn(usize) -> BlockAddress,
    ) {
        for at in part {
            let (key, _) = leaving.pages[at];
            if self.pages.get(&key).is_some_and(|slot| slot.is_copied) {
                self.move_page(key, place(at), leaving.seals[at]);
            }
        }
        self.shrink();
    }

    fn move_page(&mut self, key: PageKey, place: BlockAddress, seal: u64) {
        let old = self.place_of(key);
        self.dirty.remove(&(key.level, key));
        if let Some(slot) = self.pages.get_mut(&key) {
            (slot.dirty, slot.is_copied) = (false, false);
        }
        match key.parent() {
            Some((above, slot)) => {
                self.mark_dirty(above);
                self.page_mut(above).put_child(slot, place, seal);
            }
            None => {
                self.roots.insert(key.tree, Some((place, seal)));
            }
        }
        self.hold_page(key, place);
        self.release_page(key, old);
    }

    /// Copies, seals and writes one batch of dirty pages, for callers with exclusive access to the maps. `put` writes
    /// pages of one level and returns their addresses in order. Returns `false` if no page is dirty.
    ///
    /// # Errors
    /// Returns the error of `put`; unwritten pages stay dirty.
    pub fn write_some<E>(
        &mut self,
        put: impl FnOnce(&[(PageKey, &[u8; PAGE_BYTES])]) -> Result<Vec<BlockAddress>, E>,
    ) -> Result<bool, E> {
        let mut leaving = PageWriteback::up_to(CHECKPOINT_PAGES_MAX);
        self.copy_dirty(&mut leaving, CHECKPOINT_PAGES_MAX);
        if leaving.is_empty() {
            return Ok(false);
        }
        leaving.seal();
        let pages: Vec<_> = leaving.keys().zip(leaving.data.as_chunks::<PAGE_BYTES>().0).collect();
        let places = put(&pages)?;
        assert_eq!(places.len(), leaving.len(), "a place for each page");
        self.mark_written(&leaving, 0..leaving.len(), |at| places[at]);
        Ok(true)
    }
}
