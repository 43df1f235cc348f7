//! Cache misses of map pages: reads the pages without holding the catalog lock.
//!
//! ```text
//!  look (catalog held) ──all pages are here──▶ found
//!   ▲        └ one is missing ─▶ read it, without the catalog ─▶ take it in (catalog held), unless it has changed or moved since
//!   └────────────────────────────────────────────┘ look again
//! ```
//! A guest read occupies no thread while it waits: many reads may miss at once, and each page is read once for all its
//! waiters. A caller with its own thread, such as the engine, reads pages synchronously and never waits for another
//! caller's read.
//!
//! Invariants: a lookup that misses a page changes nothing, so it can be retried. An unreadable or corrupt page counts
//! as lost only once that is confirmed under the catalog lock.

use super::catalog::Catalog;
use super::merged::Precision;
use super::page_waiters::{PageLatch, TRIES_MAX};
use super::read::reader::Reader;
use crate::log::{Location, Record, RecordKind};
use crate::map::{
    InMemory, LEAF_BLOCKS, MapError, MissingPage, PAGE_BYTES, Page, PageKey, PageReader, TreeId,
};
use bytes::BytesMut;
use std::io;
use types::{BlockIndex, Sequence, VolumeId};

/// Maximum number of times that the engine prefetches missing block map pages for one operation. Allows one page per
/// tree level in each of several layers that a copied block is compared with. Pages that are still missing are then
/// read under the catalog lock.
const ROUNDS_MAX: usize = 5 * 8;

impl Reader {
    /// Loads map pages asynchronously, then calls `then`, either immediately or on a disk thread, where it must not
    /// block.
    pub(super) fn fetch_async(&self, missing: Vec<MissingPage>, then: impl FnOnce(bool) + Send + 'static) {
        let all = PageLatch::new(missing.len(), Box::new(then));
        for page in missing {
            let all = all.clone();
            if self.page_waiters().wait(page.place, Box::new(move |has_come| all.count(has_come))) {
                let (reader, Location { segment, offset }) = (self.clone(), page.place.location());
                let take_in = move |read: io::Result<BytesMut>| {
                    // Keep the page on the heap: a disk that completes synchronously nests these callbacks up to a
                    // hundred deep.
                    let bytes: Option<Box<[u8; PAGE_BYTES]>> =
                        read.ok().and_then(|read| Box::<[u8]>::from(&read[..]).try_into().ok());
                    let has_come = reader.cache_page(page, bytes);
                    // Wake the waiters only after the page is cached. A lookup that registers too late to be woken then
                    // finds the page in the cache when it retries.
                    reader.page_waiters().end(page.place).into_iter().for_each(|waiter| waiter(has_come));
                };
                self.disk().read_async(segment, offset.into(), PAGE_BYTES, Box::new(take_in));
            }
        }
    }

    /// Reads missing map pages synchronously into the cache. Returns `false` if one was unreadable or invalid, and must
    /// be reread under the catalog lock.
    pub(super) fn fetch(&self, missing: &[MissingPage]) -> bool {
        // Let the device read the other pages while this thread waits for the first.
        for Location { segment, offset } in missing.iter().skip(1).map(|page| page.place.location()) {
            self.disk().read_ahead(segment, offset.into(), PAGE_BYTES);
        }
        missing.iter().all(|page| {
            let mut bytes = Box::new([0; PAGE_BYTES]);
            let read = self.pages().read_page(page.place, &mut bytes);
            self.cache_page(*page, read.ok().map(|()| bytes))
        })
    }

    fn cache_page(&self, missing: MissingPage, bytes: Option<Box<[u8; PAGE_BYTES]>>) -> bool {
        // Decode the page, which verifies its checksum, before taking the catalog lock, so that the lock is held only
        // briefly.
        let page = bytes.and_then(|bytes| Page::decode(missing.key, bytes).ok());
        self.change(|catalog| catalog.maps.insert_fetched(missing, page))
    }

    /// Runs the block map lookup `look`, retrying it after each cache miss. Missing map pages are read on this thread,
    /// without holding the catalog lock.
    pub(super) fn look_up<R>(
        &self,
        mut look: impl FnMut(&mut Catalog, &dyn PageReader) -> Result<R, MapError>,
    ) -> Result<R, MapError> {
        for _ in 0..TRIES_MAX {
            match self.change(|catalog| look(catalog, &InMemory)) {
                Err(MapError::Missing(missing)) if self.fetch(&[missing]) => {}
                Err(MapError::Missing(_)) => break,
                found => return found,
            }
        }
        self.change(|catalog| look(catalog, self.pages()))
    }

    /// Prefetches the map pages that `records` will modify, so that no I/O is needed under the catalog lock.
    pub(super) fn prepare(&self, records: &[Record]) {
        self.prefetch(|catalog| catalog.missed_by(records));
    }

    /// Reads the pages that `missed` returns, level by level.
    pub(super) fn prefetch(&self, missed: impl Fn(&mut Catalog) -> Vec<MissingPage>) {
        for _ in 0..ROUNDS_MAX {
            let mut missing = self.change(&missed);
            missing.sort_unstable_by_key(|page| page.key);
            missing.dedup();
            // Stop prefetching if a map page is unreadable; the error is reported later, when the record is applied.
            if missing.is_empty() || !self.fetch(&missing) {
                return;
            }
        }
    }

    /// Whether a range of a volume's blocks can be written without loading a map page.
    pub(super) fn is_prepared(&self, volume: VolumeId, first: BlockIndex, count: u32) -> bool {
        self.change(|catalog| {
            let top = catalog.volumes.get(&volume).map(|volume| volume.top);
            top.is_none_or(|top| catalog.missed_in(top, first, count).next().is_none())
        })
    }

    /// Prefetches up to `leaves` leaves of `tree` from block `from` on, and the corresponding leaves of the trees
    /// `beside`.
    pub(super) fn prefetch_leaves(&self, tree: TreeId, from: u64, leaves: usize, beside: &[TreeId]) {
        let mut from = Some(from);
        for _ in 0..leaves {
            let Some(block) = from else { return };
            let next = self.look_up(|catalog, pages| {
                let Some(leaf) = catalog.maps.next_leaf(pages, tree, block, Sequence(0))? else {
                    return Ok(None);
                };
                for tree in beside {
                    catalog.maps.load(pages, PageKey { tree: *tree, ..leaf })?;
                }
                Ok(Some(leaf.first_block() + LEAF_BLOCKS))
            });
            from = next.unwrap_or_default();
        }
    }
}

impl Catalog {
    /// Returns the uncached pages needed to apply `records`: for each leaf, the topmost missing page on its path.
    pub(super) fn missed_by<'a>(
        &mut self,
        records: impl IntoIterator<Item = &'a Record>,
    ) -> Vec<MissingPage> {
        let mut missed = Vec::new();
        for record in records {
            let trees = match &record.kind {
                RecordKind::Write { .. }
                | RecordKind::Zero
                | RecordKind::Copy { .. }
                | RecordKind::CopyZero => {
                    self.volumes.get(&record.volume).map(|volume| volume.top).into_iter().collect()
                }
                RecordKind::Moved { .. } => self.layers_with(record),
                _ => continue,
            };
            if let RecordKind::Copy { .. } | RecordKind::CopyZero = &record.kind {
                missed.extend(self.missed_by_copy(record));
            }
            if record.kind == RecordKind::Zero {
                missed.extend(self.missed_by_discard(record));
            }
            for tree in trees {
                missed.extend(self.missed_in(tree, record.first, record.count));
            }
        }
        missed
    }

    /// Returns the uncached pages that show whether the blocks of `records` are still live.
    pub(super) fn missed_by_collection(&mut self, records: &[Record]) -> Vec<MissingPage> {
        let mut missed = Vec::new();
        for record in records.iter().filter(|record| !record.kind.checksums().is_empty()) {
            for tree in self.layers_with(record) {
                missed.extend(self.missed_in(tree, record.first, record.count));
            }
        }
        missed
    }

    /// Returns the uncached map pages, of any layer, that are needed to compare the blocks in a resync's copy record
    /// with their local versions.
    fn missed_by_copy(&mut self, record: &Record) -> Vec<MissingPage> {
        let Some(volume) = self.volumes.get(&record.volume) else { return Vec::new() };
        let (of, blocks) =
            ((record.volume, volume.top), record.first.0..record.first.0 + u64::from(record.count));
        let missed = |block| match self.find(&InMemory, of, BlockIndex(block), Precision::Exact) {
            Err(MapError::Missing(page)) => Some(page),
            _ => None,
        };
        blocks.filter_map(missed).collect()
    }

    fn missed_in(
        &mut self,
        tree: TreeId,
        first: BlockIndex,
        count: u32,
    ) -> impl Iterator<Item = MissingPage> {
        let end = first.0 + u64::from(count);
        let leaves = first.0 / LEAF_BLOCKS..end.div_ceil(LEAF_BLOCKS);
        leaves.filter_map(move |index| self.maps.missing_for(PageKey { tree, level: 0, index }))
    }
}
