//! Reads that run concurrently with the engine: addresses are looked up under the catalog lock, and data is read
//! without it.
//!
//! A segment may be freed between the two steps. The read then fails or doesn't match its checksum, and the lookup is
//! repeated; a block is corrupt only if the second read fails too.

use crate::log::{Disk, Location, Record, SegmentId, block_checksum};
use crate::map::{
    BlockAddress, BlockVersion, Content, InMemory, MapError, MissingPage, PAGE_BYTES, PageReader,
};
use crate::replica::catalog::Catalog;
use crate::replica::merged::Precision;
use crate::replica::op::ReadBlock;
use crate::replica::page_waiters::{PageWaiters, TRIES_MAX};
use crate::replica::recent::{RecentWrite, WritePayload};
use crate::replica::state::{Replica, WriteRefused};
use crate::replica::views::{Changes, EVER, ResolvedBlock};
use crate::types::{Lineage, View};
use bytes::{Bytes, BytesMut};
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, TryLockError};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Epoch, Sequence, SnapshotId, VolumeId};

/// Maximum number of times to yield the CPU to threads that are waiting for the catalog lock. This many yields take
/// about as long as waking a thread.
const YIELDS_MAX: usize = 200;

/// Counts of corrupt and repaired blocks since the store was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RepairCounts {
    /// Number of block reads that failed or didn't match their checksum, counting repeats.
    pub damaged: u64,
    /// Number of blocks restored from another replica.
    pub repaired: u64,
}

/// Whether a read may use the host's page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Medium {
    /// Reads through the page cache.
    Cache,
    /// Reads from the device, bypassing the page cache.
    Device,
}

/// The result of scrubbing part of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScrubResult {
    /// Number of blocks that the scrub has verified.
    pub checked: u64,
    /// The blocks found to be corrupt.
    pub damaged: Vec<BlockIndex>,
    /// The block at which the scrub should continue, or `None` if it has finished the requested range.
    pub next: Option<BlockIndex>,
}

/// A request by the owner at `epoch` to read a range of blocks from a volume or one of its snapshots.
#[derive(Debug, Clone)]
pub(crate) struct ViewRead {
    pub volume: VolumeId,
    pub epoch: Epoch,
    pub view: View,
    pub blocks: Range<BlockIndex>,
}

/// The result of looking up a range of blocks.
pub(crate) enum BlockLookup {
    /// The lookup result for each block of the requested range.
    Resolved(Vec<io::Result<ResolvedBlock>>),
    /// These block map pages are not cached and must be loaded before the lookup can succeed.
    Missing(Vec<MissingPage>),
}

/// A recent operation as sent to another replica. Only writes of non-zero blocks have data.
pub type RecentData = (RecentWrite, Option<Bytes>);

#[derive(Default)]
struct Counters {
    damaged: AtomicU64,
    repaired: AtomicU64,
}

struct Pages(Arc<dyn Disk>);

impl PageReader for Pages {
    fn read_page(&self, place: BlockAddress, out: &mut [u8; PAGE_BYTES]) -> io::Result<()> {
        let Location { segment, offset } = place.location();
        self.0.read(segment, u64::from(offset), out)
    }
}

/// A handle for reading a store's volumes. Cloning it shares the same store.
#[derive(Clone)]
pub struct Reader {
    catalog: Arc<Mutex<Catalog>>,
    /// Waiters for the map pages that are being read.
    page_waiters: Arc<PageWaiters>,
    /// Number of threads waiting for the catalog lock.
    waiting: Arc<AtomicUsize>,
    disk: Arc<dyn Disk>,
    pages: Arc<Pages>,
    counters: Arc<Counters>,
}

impl Reader {
    pub(crate) fn new(catalog: Catalog, disk: Arc<dyn Disk>) -> Self {
        let pages = Arc::new(Pages(disk.clone()));
        let (catalog, waiting) = (Arc::new(Mutex::new(catalog)), Arc::default());
        Self { catalog, page_waiters: Arc::default(), waiting, disk, pages, counters: Arc::default() }
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    pub(crate) fn pages(&self) -> &dyn PageReader {
        &*self.pages
    }

    pub(crate) fn page_waiters(&self) -> &PageWaiters {
        &self.page_waiters
    }

    pub(crate) fn change<R>(&self, change: impl FnOnce(&mut Catalog) -> R) -> R {
        let mut catalog = match self.catalog.try_lock() {
            Ok(catalog) => catalog,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => {
                self.waiting.fetch_add(1, Ordering::Relaxed);
                let catalog = self.catalog.lock().unwrap_or_else(PoisonError::into_inner);
                self.waiting.fetch_sub(1, Ordering::Relaxed);
                catalog
            }
        };
        change(&mut catalog)
    }

    /// Like `change`, but first lets waiting threads take the catalog lock. For callers that take the lock repeatedly.
    pub(crate) fn change_after_yield<R>(&self, change: impl FnOnce(&mut Catalog) -> R) -> R {
        self.yield_to_waiters();
        self.change(change)
    }

    /// Yields to threads waiting for the catalog lock. A caller that takes the lock repeatedly must do this in between,
    /// because the lock is not fair and waiters take time to wake.
    pub(crate) fn yield_to_waiters(&self) {
        for _ in 0..YIELDS_MAX {
            if self.waiting.load(Ordering::Relaxed) == 0 {
                return;
            }
            std::thread::yield_now();
        }
    }

    pub(crate) fn look<R>(&self, look: impl FnOnce(&Catalog) -> R) -> R {
        self.change(|catalog| look(catalog))
    }

    /// Returns the volumes that have a replica in this store.
    #[must_use]
    pub fn volumes(&self) -> Vec<VolumeId> {
        self.look(|catalog| catalog.volumes.keys().copied().collect())
    }

    /// Returns the volumes whose replica in this store is incomplete.
    #[must_use]
    pub fn incomplete_volumes(&self) -> Vec<VolumeId> {
        self.look(|catalog| {
            let volumes = catalog.volumes.iter().filter(|(_, volume)| volume.replica.is_incomplete());
            volumes.map(|(id, _)| *id).collect()
        })
    }

    /// Returns a replica's state and its last write that is known to be durable.
    #[must_use]
    pub fn position(&self, volume: VolumeId) -> (Replica, Sequence) {
        self.look(|catalog| {
            let volume = catalog.volumes.get(&volume);
            volume.map(|volume| (volume.replica, volume.durable)).unwrap_or_default()
        })
    }

    /// Whether this store has invalidated its replica of `volume` since the volume's owner attached.
    #[must_use]
    pub fn is_lost(&self, volume: VolumeId) -> bool {
        self.look(|catalog| catalog.volumes.get(&volume).is_some_and(|volume| volume.replica.is_broken()))
    }

    /// Returns a volume's snapshots.
    #[must_use]
    pub fn lineage(&self, volume: VolumeId) -> Lineage {
        self.look(|catalog| catalog.lineage(volume))
    }

    /// Sets the size of the map page cache, overriding [`MAP_PAGES_MAX`](super::MAP_PAGES_MAX).
    pub fn keep_map_pages(&self, pages: usize) {
        self.change(|catalog| catalog.maps.set_cache_size(pages));
    }

    /// Evicts all clean map pages, so that the next lookup misses the cache.
    #[cfg(any(test, feature = "simulation"))]
    pub fn forget_map_pages(&self) {
        self.change(|catalog| catalog.maps.forget_clean_pages());
    }

    /// Returns the counts of corrupt and repaired blocks.
    #[must_use]
    pub fn repairs(&self) -> RepairCounts {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        RepairCounts { damaged: of(&self.counters.damaged), repaired: of(&self.counters.repaired) }
    }

    pub(crate) fn count_repair(&self) {
        self.counters.repaired.fetch_add(1, Ordering::Relaxed);
    }

    /// Reads blocks synchronously for an owner at `epoch`. Each block has its own result.
    ///
    /// # Errors
    /// Fails if the owner is fenced or superseded.
    pub fn read(
        &self,
        volume: VolumeId,
        epoch: Epoch,
        view: View,
        blocks: Range<BlockIndex>,
    ) -> Result<Vec<io::Result<ReadBlock>>, WriteRefused> {
        self.read_from(Medium::Cache, volume, epoch, view, blocks)
    }

    fn read_from(
        &self,
        medium: Medium,
        volume: VolumeId,
        epoch: Epoch,
        view: View,
        blocks: Range<BlockIndex>,
    ) -> Result<Vec<io::Result<ReadBlock>>, WriteRefused> {
        let precision = match medium {
            Medium::Cache => Precision::Quick,
            // A scrub must look up each block's address in the layer's own map, because a merged map may be stale.
            Medium::Device => Precision::Exact,
        };
        let asked = ViewRead { volume, epoch, view, blocks };
        let first = asked.blocks.start;
        let mut read = self.read_resolved(medium, first, &self.resolve_all(&asked, precision)?);
        if read.iter().any(Result::is_err) {
            // A read can fail because its segment was freed after the lookup. Retry the failed blocks under the catalog
            // lock, which keeps them from moving.
            self.change(|catalog| {
                let again = self.resolve_locked(catalog, &asked, Precision::Exact)?;
                for (at, block) in (0..).zip(first.0..asked.blocks.end.0) {
                    if read[at].is_err() {
                        read[at] = self.read_resolved(medium, BlockIndex(block), &again[at..=at]).remove(0);
                    }
                }
                Ok::<_, WriteRefused>(())
            })?;
        }
        for error in read.iter().filter_map(|block| block.as_ref().err()) {
            self.counters.damaged.fetch_add(1, Ordering::Relaxed);
            tracing::error!(%error, %volume, "a block can't be read");
        }
        Ok(read)
    }

    /// Returns a block's version and checksum, even if its content is unreadable. Zero blocks have no checksum.
    ///
    /// # Errors
    /// The outer error means that the owner is fenced or superseded. The inner error means that this replica lacks the
    /// view, or that the block is void.
    pub fn inspect(
        &self,
        volume: VolumeId,
        epoch: Epoch,
        view: View,
        block: BlockIndex,
    ) -> Result<io::Result<(BlockVersion, Option<u64>)>, WriteRefused> {
        let asked = ViewRead { volume, epoch, view, blocks: block..BlockIndex(block.0 + 1) };
        let seen = self.resolve_all(&asked, Precision::Exact)?.pop().unwrap_or_else(|| Err(unknown()));
        Ok(seen.and_then(|seen| match seen.content {
            Content::Data { checksum, .. } => Ok((seen.version, Some(checksum))),
            Content::Zero => Ok((seen.version, None)),
            Content::Void => Err(unknown()),
        }))
    }

    /// Resolves block addresses. Missing map pages are loaded on this thread, if possible without the catalog lock.
    fn resolve_all(
        &self,
        asked: &ViewRead,
        precision: Precision,
    ) -> Result<Vec<io::Result<ResolvedBlock>>, WriteRefused> {
        for _ in 0..TRIES_MAX {
            match self.change(|catalog| resolve_blocks(catalog, &InMemory, asked, precision))? {
                BlockLookup::Resolved(seen) => return Ok(seen),
                BlockLookup::Missing(missing) if self.fetch(&missing) => {}
                BlockLookup::Missing(_) => break,
            }
        }
        self.change(|catalog| self.resolve_locked(catalog, asked, precision))
    }

    fn resolve_locked(
        &self,
        catalog: &mut Catalog,
        asked: &ViewRead,
        precision: Precision,
    ) -> Result<Vec<io::Result<ResolvedBlock>>, WriteRefused> {
        match resolve_blocks(catalog, self.pages(), asked, precision)? {
            BlockLookup::Resolved(seen) => Ok(seen),
            BlockLookup::Missing(_) => unreachable!("pages are read as they are needed"),
        }
    }

    /// Reads the data of blocks whose addresses are already resolved, with one disk request for each contiguous run.
    fn read_resolved(
        &self,
        medium: Medium,
        first: BlockIndex,
        seen: &[io::Result<ResolvedBlock>],
    ) -> Vec<io::Result<ReadBlock>> {
        let mut read = Vec::with_capacity(seen.len());
        while read.len() < seen.len() {
            let at = read.len();
            let run = seen[at..].windows(2).take_while(|pair| follows(&pair[0], &pair[1])).count() + 1;
            let block = BlockIndex(first.0 + at as u64);
            match &seen[at] {
                Err(error) => read.push(Err(io::Error::new(error.kind(), error.to_string()))),
                Ok(ResolvedBlock { version, content: Content::Zero, .. }) => {
                    read.push(Ok(ReadBlock { version: *version, data: None }));
                }
                Ok(ResolvedBlock { content: Content::Void, volume, .. }) => {
                    let what = format!("{volume} block {block} is void here");
                    read.push(Err(io::Error::new(io::ErrorKind::NotFound, what)));
                }
                Ok(ResolvedBlock { content: Content::Data { place, .. }, .. }) => {
                    self.read_run(medium, (block, *place), &seen[at..at + run], &mut read);
                }
            }
        }
        read
    }

    fn read_run(
        &self,
        medium: Medium,
        (first, place): (BlockIndex, BlockAddress),
        run: &[io::Result<ResolvedBlock>],
        read: &mut Vec<io::Result<ReadBlock>>,
    ) {
        let mut data = BytesMut::zeroed(run.len() * BLOCK_BYTES);
        let Location { segment, offset } = place.location();
        if let Err(error) = self.read_at(medium, Location { segment, offset }, &mut data) {
            if run.len() == 1 {
                return read.push(Err(error));
            }
            // Retry block by block, since only some blocks of the run may be unreadable.
            for (block, one) in (first.0..).zip(run) {
                if let Ok(ResolvedBlock { content: Content::Data { place, .. }, .. }) = one {
                    self.read_run(medium, (BlockIndex(block), *place), std::slice::from_ref(one), read);
                }
            }
            return;
        }
        let data = data.freeze();
        for (index, one) in run.iter().enumerate() {
            let Ok(ResolvedBlock { version, content: Content::Data { checksum, .. }, volume }) = one else {
                return;
            };
            let content = data.slice(index * BLOCK_BYTES..(index + 1) * BLOCK_BYTES);
            let block = BlockIndex(first.0 + index as u64);
            read.push(
                verify(*volume, block, &content, *checksum)
                    .map(|()| ReadBlock { version: *version, data: Some(content) }),
            );
        }
    }

    fn read_at(&self, medium: Medium, at: Location, out: &mut [u8]) -> io::Result<()> {
        let Location { segment, offset } = at;
        match medium {
            Medium::Cache => self.disk.read(segment, u64::from(offset), out),
            Medium::Device => self.disk.read_device(segment, u64::from(offset), out),
        }
    }

    fn read_verified(
        &self,
        medium: Medium,
        volume: VolumeId,
        first: BlockIndex,
        location: Location,
        checksums: &[u64],
    ) -> io::Result<Bytes> {
        let mut data = BytesMut::zeroed(checksums.len() * BLOCK_BYTES);
        self.read_at(medium, location, &mut data)?;
        verify_all(volume, first, &data, checksums)?;
        Ok(data.freeze())
    }

    /// Returns the volume's write after sequence `after`, with its data, if it is still among the recent writes.
    ///
    /// # Errors
    /// The outer error means that the owner is fenced or superseded. The inner error means that the data can't be read.
    pub fn next_write(
        &self,
        id: VolumeId,
        epoch: Epoch,
        after: Sequence,
    ) -> Result<io::Result<Option<RecentData>>, WriteRefused> {
        let next = || {
            self.change(|catalog| {
                let Some(volume) = catalog.volumes.get(&id) else { return Ok(None) };
                volume.replica.check_read(epoch)?;
                Ok(volume.recent.next_after(after).cloned())
            })
        };
        let read = |write: RecentWrite| match &write.payload {
            WritePayload::Zeros | WritePayload::Op(_) => Ok((write, None)),
            WritePayload::Data { location, checksums } => self
                .read_verified(Medium::Cache, id, write.first, *location, checksums)
                .map(|data| (write.clone(), Some(data))),
        };
        let Some(write) = next()? else { return Ok(Ok(None)) };
        Ok(match read(write) {
            Ok(found) => Ok(Some(found)),
            // After a failed read, look the write up again, since garbage collection may have relocated its data.
            Err(_) => match next()? {
                Some(write) => read(write).map(Some),
                None => Ok(None),
            },
        })
    }

    /// Scrubs at most `limit` blocks of `range` that a view doesn't share with its parent snapshot: reads them from the
    /// device and verifies their checksums. Blocks the calling thread.
    ///
    /// # Errors
    /// The outer error means that the owner is fenced or superseded. The inner error means that this replica lacks the
    /// view, or that its map can't be read.
    pub fn verify(
        &self,
        volume: VolumeId,
        epoch: Epoch,
        view: View,
        range: Range<BlockIndex>,
        limit: usize,
    ) -> Result<io::Result<ScrubResult>, WriteRefused> {
        let lineage = self.lineage(volume);
        let of = |snapshot: SnapshotId| lineage.snapshots.iter().find(|info| info.snapshot == snapshot);
        let since = match view {
            View::Live => lineage.parent,
            View::Snapshot(snapshot) => of(snapshot).and_then(|info| info.parent),
        };
        let blocks = match self.changed(volume, &Changes { view, since, written: EVER, range, limit }) {
            Ok(blocks) => blocks,
            Err(error) => return Ok(Err(error)),
        };
        let next = blocks.last().filter(|_| blocks.len() == limit).map(|last| BlockIndex(last.0 + 1));
        let mut verified = ScrubResult { checked: blocks.len() as u64, damaged: Vec::new(), next };
        for run in blocks.chunk_by(|a, b| a.0 + 1 == b.0) {
            let (first, last) = (run[0], run[run.len() - 1]);
            let blocks = first..BlockIndex(last.0 + 1);
            let read = self.read_from(Medium::Device, volume, epoch, view, blocks)?;
            let damaged = run.iter().zip(read).filter(|(_, read)| read.is_err());
            verified.damaged.extend(damaged.map(|(block, _)| *block));
        }
        Ok(Ok(verified))
    }

    /// Returns a repair record for each corrupt version of `block` in this store whose correct data is `content`.
    pub(crate) fn repair_records(&self, volume: VolumeId, block: BlockIndex, content: &[u8]) -> Vec<Record> {
        let placed = self.look_up(|catalog, pages| catalog.matching_entries(pages, volume, block, content));
        let placed = placed.unwrap_or_else(|error| {
            tracing::error!(%error, "a block can't be repaired");
            Vec::new()
        });
        let is_damaged = |(record, content): &(Record, Content)| {
            // Verify the block in the page cache and on the device, since either copy alone can be corrupt.
            let is_bad_in = |place: BlockAddress, medium| {
                let checksums = record.kind.checksums();
                self.read_verified(medium, record.volume, block, place.location(), checksums).is_err()
            };
            content
                .place()
                .is_some_and(|place| is_bad_in(place, Medium::Cache) || is_bad_in(place, Medium::Device))
        };
        placed.into_iter().filter(is_damaged).map(|(record, _)| record).collect()
    }
}

/// Checks the owner's epoch and looks up the requested blocks in the catalog.
pub(crate) fn resolve_blocks(
    catalog: &mut Catalog,
    pages: &dyn PageReader,
    asked: &ViewRead,
    precision: Precision,
) -> Result<BlockLookup, WriteRefused> {
    let ViewRead { volume: id, epoch, view, blocks } = asked;
    let replica = catalog.volumes.get(id).map(|volume| volume.replica).unwrap_or_default();
    replica.check_read(*epoch)?;
    if replica.is_incomplete() && catalog.is_unverified(*id) {
        return Err(WriteRefused::Superseded);
    }
    let blocks = (blocks.start.0..blocks.end.0).map(BlockIndex);
    let Some(top) = catalog.top_of(*id, *view) else {
        return Ok(BlockLookup::Resolved(blocks.map(|_| Err(unknown())).collect()));
    };
    let (mut all, mut missing, mut lost) = (Vec::new(), Vec::new(), false);
    for block in blocks {
        match catalog.resolve(pages, *id, top, block, precision) {
            // Collect the uncached map pages of all blocks, so that they can be read in parallel.
            Err(MapError::Missing(page)) if missing.contains(&page) => {}
            Err(MapError::Missing(page)) => missing.push(page),
            seen => {
                lost |= seen.is_err();
                all.push(seen.map_err(of_map));
            }
        }
    }
    if lost {
        lose_map(catalog, *id);
        return Err(WriteRefused::Superseded);
    }
    Ok(if missing.is_empty() { BlockLookup::Resolved(all) } else { BlockLookup::Missing(missing) })
}

/// Invalidates a replica whose block map is unreadable. The volume's owner learns of this from the store's next reply.
pub(crate) fn lose_map(catalog: &mut Catalog, id: VolumeId) {
    tracing::error!(volume = %id, "the replica has lost its map and needs a full resync");
    catalog.invalidate(id);
}

/// Returns the error for an unknown volume or snapshot. A replica is created when its owner attaches, so an unknown
/// volume has since been deleted and must not read as empty.
pub(crate) fn unknown() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "no such volume or snapshot here")
}

pub(crate) fn of_map(error: MapError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn verify(volume: VolumeId, block: BlockIndex, content: &[u8], checksum: u64) -> io::Result<()> {
    if block_checksum(volume, block, content) == checksum {
        return Ok(());
    }
    let what = format!("{volume} block {block} does not match its checksum");
    Err(io::Error::new(io::ErrorKind::InvalidData, what))
}

/// Verifies consecutive blocks against their checksums.
pub(crate) fn verify_all(
    volume: VolumeId,
    first: BlockIndex,
    data: &[u8],
    checksums: &[u64],
) -> io::Result<()> {
    let mut blocks = (first.0..).zip(data.chunks_exact(BLOCK_BYTES)).zip(checksums);
    blocks.try_for_each(|((block, content), sum)| verify(volume, BlockIndex(block), content, *sum))
}

/// Returns whether the block `next` is stored directly after the block `one` in the same log segment.
fn follows(one: &io::Result<ResolvedBlock>, next: &io::Result<ResolvedBlock>) -> bool {
    let place = |seen: &io::Result<ResolvedBlock>| seen.as_ref().ok()?.content.place();
    let (Some(one), Some(next)) = (place(one), place(next)) else { return false };
    let SegmentId(segment) = one.segment;
    segment == next.segment.0 && one.block + 1 == next.block
}
