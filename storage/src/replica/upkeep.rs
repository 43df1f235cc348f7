//! Background work of the block store's engine: its order, and the writing of checkpoints.

use super::catalog::Catalog;
use super::checkpoint::DiskCheckpoint;
use super::engine::Engine;
use super::layers::LayerWork;
use super::upkeep_state::UpkeepBudget;
use crate::log::disk::freeze_buffer;
use crate::log::{LogError, Record, RecordKind, SegmentId, Survives, WriteClass, block_checksum};
use crate::map::{BlockAddress, CHECKPOINT_PAGES_MAX, PageWriteback, TreeId};
use std::collections::BTreeSet;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Epoch, Sequence, VolumeId};

/// Maximum number of log segments (1 GiB) written between checkpoints. It bounds the batch headers that a restart must
/// read.
const CHECKPOINT_SEGMENTS: u64 = 16;

/// Number of dirty map pages that triggers a checkpoint. More would crowd out the pages that readers need, and take
/// long to write.
const DIRTY_PAGES_MAX: usize = 24_000;

/// Number of map pages that each commit writes in advance of a checkpoint.
const STEP_PAGES: usize = 2 * CHECKPOINT_PAGES_MAX;

/// Maximum size, in blocks, of the header of a batch of map pages.
const PAGES_HEADER_BLOCKS: u64 = 3;

/// Number of block map pages copied or updated each time the catalog lock is taken. At this size, readers wait some
/// tens of microseconds for the lock.
const PAGES_PER_LOCK: usize = 64;

/// Number of times that an idle store looks for background work before its thread sleeps.
const IDLE_SCANS: u32 = 2;

/// Minimum number of dead segments that justifies a checkpoint. A checkpoint writes every dirty map page, which under
/// random writes is the whole map.
const DEAD_SEGMENTS_MIN: usize = 4;

/// At most `1 / DEAD_SHARE_DIVISOR` of all log segments may hold no live data and be waiting for a checkpoint to free
/// them; more would waste space.
const DEAD_SHARE_DIVISOR: usize = 4;

/// A checkpoint is cheap if it frees this many times the space of the map pages that it writes.
const CHEAP_DIVISOR: usize = 8;

/// Minimum number of block map leaves that background layer maintenance may process per commit. Each block written adds
/// one leaf to this budget.
const LEAVES_MIN: usize = 8;

/// Number of such steps between two commits of an idle store, which sleeps for a millisecond before each. They dirty fewer
/// pages than a commit writes ahead.
const IDLE_LAYER_STEPS: usize = STEP_PAGES / 2 / LEAVES_MIN;

/// Amount of unsynced log at which the store syncs without being asked. The writes in flight bridge a sync of this size,
/// whereas that of a whole segment leaves the owners and the network idle. It also bounds what a guest's flush waits for.
const UNSYNCED_BYTES_MAX: u64 = 8 << 20;

impl<T> Engine<T> {
    /// Advances each background task by one step: layer maintenance, garbage collection, checkpointing, segment removal
    /// and syncing.
    pub(super) fn upkeep(&mut self, share: UpkeepBudget) -> Result<(), LogError> {
        let leaves = share.blocks + LEAVES_MIN;
        self.tidy_layers(leaves);
        self.account_segments();
        let should_scan = self.scans.is_due(self.log.segment(), share);
        self.collect_garbage(share.blocks, should_scan)?;
        self.tidy_journals();
        self.advance_checkpoint(should_scan)?;
        self.remove_some(share);
        if self.log.unsynced_bytes() >= UNSYNCED_BYTES_MAX { self.sync() } else { Ok(()) }
    }

    /// Continues the work on layers while the store `is_idle`.
    pub(super) fn tidy_layers_while(&mut self, is_idle: impl Fn() -> bool) {
        for _ in (0..IDLE_LAYER_STEPS).take_while(|_| is_idle()) {
            self.reader.yield_to_waiters();
            if !self.tidy_layers(LEAVES_MIN) {
                return;
            }
        }
    }

    /// Starts or continues an incremental checkpoint. Each commit writes only some dirty map pages, so that writers
    /// aren't stalled. The final step rewrites any pages that were dirtied again.
    fn advance_checkpoint(&mut self, should_scan: bool) -> Result<(), LogError> {
        let (pages, work) = self.reader.look(|catalog| (catalog.maps.dirty_pages(), catalog.work));
        if matches!(work, Some(LayerWork::Release(_))) && self.headroom() == 0 && self.dead_segments() == 0 {
            // The log is full and a layer is being released, so skip the checkpoint. It would free nothing yet, and
            // would use up the last free space on that layer's map pages.
            self.writeback_steps_left = None;
            return Ok(());
        }
        let steps = match self.writeback_steps_left {
            Some(steps) => steps,
            None if self.wants_checkpoint(should_scan) => {
                self.log_deltas();
                pages / STEP_PAGES
            }
            None => return Ok(()),
        };
        if steps == 0 || pages <= STEP_PAGES || self.is_short_of_space() {
            self.writeback_steps_left = None;
            return self.checkpoint();
        }
        self.writeback_steps_left = Some(steps - 1);
        for _ in 0..STEP_PAGES / CHECKPOINT_PAGES_MAX {
            match self.write_some_pages() {
                // Ignore a full disk while writing map pages ahead; the checkpoint's final step reports it.
                Err(LogError::NoSpace) => return Ok(()),
                result => result?,
            };
        }
        Ok(())
    }

    /// Whether the store has pending background work. Committing an empty batch performs some of that work.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        let (work, is_restructured) = self.reader.look(|catalog| (catalog.work, catalog.is_restructured));
        self.scans.idle < IDLE_SCANS
            || self.is_collecting()
            || self.may_have_more_garbage()
            || self.writeback_steps_left.is_some()
            || !self.dead_segments.is_empty()
            || is_restructured
            || work.is_some_and(|work| !self.must_wait(work))
    }

    fn wants_checkpoint(&self, should_scan: bool) -> bool {
        let Some(current) = self.log.segment() else { return false };
        let behind = self.checkpointed_at.map_or(0, |segment| segment.0);
        let enough = if self.is_short_of_space() { 1 } else { self.enough_dead() };
        // On a full disk, checkpoint sooner: the old copy of a dirty map page takes up log space until a checkpoint
        // rewrites that page.
        let dirty_max = if self.is_full() { self.segment_blocks() as usize / 4 } else { DIRTY_PAGES_MAX };
        if current.0 - behind >= CHECKPOINT_SEGMENTS
            || self.dirty_pages() >= dirty_max
            || self.gc.cleaned.len() >= enough
        {
            return true;
        }
        // An idle disk with little free space must not fill up with relocated blocks while their originals remain.
        let is_cheap =
            || self.dirty_pages() * CHEAP_DIVISOR < self.gc.cleaned.len() * self.segment_blocks() as usize;
        let is_due = self.scans.idle > 0 && self.gc.is_pressed && is_cheap();
        is_due || ((should_scan || enough == 1) && self.dead_segments() >= enough)
    }

    /// Returns how many log segments must be free of live data before a checkpoint to reclaim them is worth its cost.
    fn enough_dead(&self) -> usize {
        let most = usize::try_from(CHECKPOINT_SEGMENTS).expect("a few");
        (self.segments.len() / DEAD_SHARE_DIVISOR).clamp(DEAD_SEGMENTS_MIN, most)
    }

    /// Writes a checkpoint, so that log replay starts at the current position, and frees the segments without live
    /// data.
    ///
    /// # Errors
    /// Fails if the log can't be written. Lack of space only skips the checkpoint and loses nothing.
    pub fn checkpoint(&mut self) -> Result<(), LogError> {
        match self.write_pages() {
            Err(LogError::NoSpace) => {
                if !std::mem::replace(&mut self.admission.lacks_checkpoint, true) {
                    tracing::warn!(
                        "no space for a checkpoint; delete a volume, or free space on the file system"
                    );
                }
                return Ok(());
            }
            result => result?,
        }
        self.admission.lacks_checkpoint = false;
        self.sync()?;
        self.reader.change(|Catalog { volumes, recent_segments, .. }| {
            let count = volumes.len();
            volumes.values_mut().for_each(|volume| volume.recent.keep_share(count, recent_segments));
        });
        self.account_segments();
        let (end, next_segment) = (self.log.end(), self.log.next_segment());
        // List the dead segments and copy the catalog under one lock. Segments that a reader releases afterwards
        // may still be needed by this checkpoint.
        let (checkpoint, dead) = self.reader.look(|catalog| {
            let dead = end.segment.map(|segment| self.dead_before(catalog, segment));
            (DiskCheckpoint::of(end, next_segment, catalog), dead)
        });
        if let Err(error) = self.with_reserve(|| self.checkpoints.save(&checkpoint)) {
            // Only log a failed save: the previous checkpoint remains valid, and all segments that it needs still
            // exist.
            tracing::warn!(%error, "the checkpoint can't be saved");
            return Ok(());
        }
        self.checkpointed_at = end.segment;
        // Have the background work on block map layers planned again: clones may have overwritten shared blocks that
        // are now unused.
        self.reader.change(|catalog| catalog.is_restructured = true);
        self.remove_dead(dead.unwrap_or_default());
        Ok(())
    }

    fn write_pages(&mut self) -> Result<(), LogError> {
        self.log_deltas();
        if !self.checkpoint_fits() {
            return Err(LogError::NoSpace);
        }
        while self.write_some_pages()? {}
        Ok(())
    }

    /// Writes one batch of dirty pages and returns whether there were any. The catalog lock is not held while pages are
    /// hashed and written.
    fn write_some_pages(&mut self) -> Result<bool, LogError> {
        let reader = self.reader.clone();
        // Limit a batch to half a segment, because the batch and its header must fit into one segment.
        let most = self.segment_blocks() / 2;
        // Limit the batch to what fits in the current segment, since there may be no space for another segment.
        let fitting = self.log.blocks_left().saturating_sub(PAGES_HEADER_BLOCKS);
        let mut leaving = PageWriteback::up_to(if fitting > 0 { fitting.min(most) } else { most } as usize);
        while reader.change_after_yield(|catalog| catalog.maps.copy_dirty(&mut leaving, PAGES_PER_LOCK)) {}
        if leaving.is_empty() {
            return Ok(false);
        }
        leaving.seal();
        let first = self.append_pages(&leaving)?;
        let place = |index: usize| BlockAddress { block: first.block + index as u16, ..first };
        for from in (0..leaving.len()).step_by(PAGES_PER_LOCK) {
            let part = from..leaving.len().min(from + PAGES_PER_LOCK);
            reader.change_after_yield(|catalog| catalog.maps.mark_written(&leaving, part, place));
        }
        // Return the write-back buffer to the buffer pool for reuse.
        drop(freeze_buffer(leaving.into_data()));
        Ok(true)
    }

    /// Appends a batch of pages to the log and returns the address of the first; the rest follow contiguously.
    fn append_pages(&mut self, leaving: &PageWriteback) -> Result<BlockAddress, LogError> {
        let pages = (0..).zip(leaving.data().chunks_exact(BLOCK_BYTES));
        let checksums = pages.map(|(index, page)| block_checksum(VolumeId(0), BlockIndex(index), page));
        let record = Record {
            volume: VolumeId(0),
            layer: TreeId(0),
            epoch: Epoch(0),
            sequence: Sequence(0),
            first: BlockIndex(0),
            count: u32::try_from(leaving.len()).expect("a batch is small"),
            kind: RecordKind::Pages { keys: leaving.keys().collect(), checksums: checksums.collect() },
        };
        let written =
            self.append(vec![record], &[leaving.data()], WriteClass::Unrestricted, Survives::Process)?;
        Ok(BlockAddress::from(written.data))
    }

    /// Returns an upper bound on the number of segments if garbage collection is keeping up.
    #[cfg(test)]
    pub fn segments_wanted(&self) -> usize {
        let blocks = self.reader.disk().segment_bytes() / BLOCK_BYTES as u64;
        let live = self.reader.look(Catalog::live_blocks);
        let stuck = self.gc.stuck.len() as u64;
        // Allow enough segments for twice the live data, plus those that await a checkpoint or can't be
        // garbage-collected.
        usize::try_from(2 * live / blocks + 2 * CHECKPOINT_SEGMENTS + stuck).expect("a few")
    }

    /// Returns the number of live bytes in the log.
    #[cfg(test)]
    pub fn live_bytes(&self) -> u64 {
        self.reader.look(Catalog::live_blocks) * BLOCK_BYTES as u64
    }

    /// Returns the number of dirty map pages.
    #[must_use]
    pub fn dirty_pages(&self) -> usize {
        self.reader.look(|catalog| catalog.maps.dirty_pages())
    }

    /// Returns the existing segments, except those queued for removal.
    #[must_use]
    pub fn segments(&self) -> &BTreeSet<SegmentId> {
        &self.segments
    }
}
