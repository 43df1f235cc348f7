//! Admission control for the last free segments of a disk, so that deleting frees space at any fill level.
//!
//! *Headroom* is the space that the log has left after a checkpoint of all dirty pages. Each kind of write stops at its own floor:
//!
//! | headroom in segments | |
//! |---|---|
//! | 4½, or about a quarter of the space without live data | garbage collection keeps this much free † |
//! | 4 | each collected segment is freed at once |
//! | 3½ | the disk is full: owners issue no more data, and resyncs stop † |
//! | 1½ | data that was already in flight is refused |
//! | ¾ | discards are refused and merges of layers wait; the rest is for garbage collection |
//! | 0 | only deletions and checkpoints are written, if necessary into a segment that is not preallocated |
//!
//! † Space that is already collected counts, although only a checkpoint frees it.
//!
//! Invariant: a batch is admitted only if the next checkpoint still fits. On a large disk the percentages of [`space`](super::space)
//! apply long before these floors, unless another program fills the file system.

use super::engine::Engine;
use super::layers::LayerWork;
use crate::log::WriteClass;
use crate::log::disk::is_out_of_space;
use crate::safety::Rule;
use std::io;
use types::limits::BLOCK_BYTES;

/// Headroom in segments below which each collected segment is freed at once.
const SHORT_SEGMENTS: u64 = 4;

/// Garbage collection keeps one part in this many of the space without live data free. The rest may hold garbage, which
/// makes collection cheaper.
const FREE_SHARE_DIVISOR: u64 = 4;

/// Number of the segments below the floors that count toward that share.
const FLOOR_SEGMENTS: u64 = 3;

/// Headroom, in half segments, below which the disk counts as full. Half a segment absorbs the writes in flight, so
/// that three segments stay free: two for the disk's reserve, and one for a Raft log on the same file system.
const FULL_HALF_SEGMENTS: u64 = 7;

/// Minimum safety margin above each free-space threshold, in blocks. It covers the block map pages that one write of
/// zeros can dirty, plus their headers.
const SLACK_BLOCKS_MIN: u64 = 48;

/// Once a store has this many log segments, it can have garbage to collect, and its disk keeps spare segments in
/// reserve.
const SEGMENTS_WITH_RESERVE: usize = 3;

impl<T> Engine<T> {
    pub(super) fn segment_blocks(&self) -> u64 {
        self.reader.disk().segment_bytes() / BLOCK_BYTES as u64
    }

    fn slack(&self) -> u64 {
        (self.segment_blocks() / 16).max(SLACK_BLOCKS_MIN)
    }

    /// Returns the number of blocks that the next checkpoint will write: dirty pages and their batch headers.
    fn checkpoint_blocks(&self) -> u64 {
        let pages = self.dirty_pages() as u64;
        pages + pages.div_ceil(64)
    }

    /// Returns how many more blocks the log can take while leaving space for a checkpoint, based on the disk's last
    /// measured free space.
    pub(super) fn headroom(&self) -> u64 {
        if !Rule::CheckpointHasRoom.holds() {
            return u64::MAX;
        }
        let segments = self.space.free() / self.reader.disk().segment_bytes();
        let blocks = segments * self.segment_blocks() + self.log.blocks_left();
        blocks.saturating_sub(self.checkpoint_blocks())
    }

    /// Returns the number of blocks that the log will occupy after a checkpoint.
    pub(super) fn log_blocks(&self) -> u64 {
        let blocks = self.segments.len() as u64 * self.segment_blocks() + self.checkpoint_blocks();
        blocks.saturating_sub(self.log.blocks_left() + self.collected_blocks())
    }

    /// Returns the headroom that the log will have once the space that is already collected has been freed.
    fn expected_headroom(&self) -> u64 {
        let queued = self.dead_segments.len() as u64 * self.segment_blocks();
        self.headroom().saturating_add(queued + self.collected_blocks())
    }

    /// Returns the number of blocks in the log that are garbage and not collected yet.
    pub(super) fn garbage_blocks(&self) -> u64 {
        self.log_blocks().saturating_sub(self.space.live / BLOCK_BYTES as u64)
    }

    /// Returns how far the headroom has fallen from its target (0) toward a full disk (100), or `None` above the target.
    pub(super) fn shortfall_percent(&self) -> Option<u64> {
        let segment = self.segment_blocks();
        let above_full = self.expected_headroom().saturating_sub(FULL_HALF_SEGMENTS * segment / 2);
        let spare = above_full.saturating_add(self.garbage_blocks()).saturating_sub(segment);
        // Without journals, a checkpoint may rewrite the whole map, and pays off only after several victims.
        let included = if self.reader.look(|catalog| catalog.is_upgraded) { FLOOR_SEGMENTS } else { 0 };
        let target = segment + (spare / FREE_SHARE_DIVISOR).saturating_sub(included * segment);
        target
            .checked_sub(above_full)
            .map(|missing| 100 * missing / target)
            .filter(|_| Rule::CollectionKeepsPace.holds())
    }

    /// Returns the number of free log blocks that must remain after a batch of the given write class.
    fn floor(&self, room: WriteClass) -> u64 {
        let segment = self.segment_blocks();
        let has_reserve = self.admission.had_headroom && self.segments.len() >= SEGMENTS_WITH_RESERVE;
        match room {
            WriteClass::Data if self.segments.len() >= SEGMENTS_WITH_RESERVE => {
                segment * 3 / 2 + self.slack()
            }
            WriteClass::Discard if has_reserve => segment * 3 / 4 + self.slack(),
            WriteClass::Data | WriteClass::Discard | WriteClass::GarbageCollection => self.slack(),
            WriteClass::Unrestricted => 0,
        }
    }

    /// Returns whether the disk has enough headroom for a log batch of write class `room` with `blocks` data blocks.
    pub(super) fn admits(&mut self, room: WriteClass, blocks: u64) -> bool {
        if room == WriteClass::Unrestricted {
            return true;
        }
        let needed = self.floor(room) + blocks;
        let opens_segment = self.log.blocks_left() < blocks + self.slack();
        if opens_segment || self.headroom() < needed {
            self.space.measure(self.reader.disk());
        }
        self.headroom() >= needed
    }

    /// Measures the free space, and lets an idle store collect garbage if that has become too little.
    pub(super) fn check_space(&mut self) {
        self.space.poll_now(self.reader.disk());
        if self.shortfall_percent().is_some() {
            self.gc.victims_left = self.segments.len();
        }
    }

    /// Re-evaluates whether the log's headroom is so low that the disk counts as full.
    pub(super) fn watch_headroom(&mut self) {
        if self.admission.is_tight {
            self.space.measure(self.reader.disk());
        }
        let (headroom, segment) = (self.headroom(), self.segment_blocks());
        // Add hysteresis, so that a disk near the limit doesn't flip between full and not full with every write.
        let margin = if self.admission.is_tight { segment / 4 } else { 0 };
        let is_tight = self.expected_headroom() < FULL_HALF_SEGMENTS * segment / 2 + margin;
        if std::mem::replace(&mut self.admission.is_tight, is_tight) != is_tight {
            self.reader.change(|catalog| catalog.is_out_of_space = is_tight);
        }
        self.admission.had_headroom |= headroom >= segment;
    }

    /// Whether the disk is full, so that owners must issue no more data writes.
    pub(super) fn is_full(&self) -> bool {
        self.space.is_full() || self.admission.is_tight
    }

    /// Returns whether space is so short that freeing log segments takes priority over I/O latency.
    pub(super) fn is_short_of_space(&self) -> bool {
        self.headroom() < SHORT_SEGMENTS * self.segment_blocks()
    }

    /// Returns the maximum number of blocks that collecting one segment may write, including the map pages that it
    /// dirties.
    pub(super) fn gc_budget(&self) -> u64 {
        let (usable, segment) = (self.headroom().saturating_sub(self.slack()), self.segment_blocks());
        // Always allow up to one segment of writes, which is what the collection frees. Allow more only if a segment's
        // worth of space remains for a later collection that does gain space.
        usable.min(segment).max(usable.saturating_sub(segment))
    }

    /// Returns whether `work` must be postponed because the disk lacks space for the map pages that it would dirty.
    pub(super) fn must_wait(&self, work: LayerWork) -> bool {
        match work {
            LayerWork::Release(_) | LayerWork::ReleaseMerged(_) => false,
            // Merging layers and releasing shadowed blocks both free space, so they need only as much headroom as
            // discards. They leave extra space while garbage collection is running.
            LayerWork::Merge { .. } | LayerWork::Compare { .. } => {
                let floor = if self.is_collecting() { 2 * self.segment_blocks() } else { 0 };
                self.headroom() < floor.max(self.floor(WriteClass::Discard))
            }
            LayerWork::Add { .. } => self.admission.is_tight,
        }
    }

    /// Returns whether the disk has space to checkpoint all dirty pages. A checkpoint that fails halfway would use up
    /// the space needed to record a deletion.
    pub(super) fn checkpoint_fits(&self) -> bool {
        let missing = self.checkpoint_blocks().saturating_sub(self.log.blocks_left());
        missing == 0
            || self.reader.disk().available().is_ok_and(|bytes| bytes >= missing * BLOCK_BYTES as u64)
    }

    /// Runs `write` for a small file, releasing the disk's reserve if the file system is full.
    pub(super) fn with_reserve(&self, write: impl Fn() -> io::Result<()>) -> io::Result<()> {
        loop {
            match write() {
                Err(error) if is_out_of_space(&error) && self.reader.disk().release_reserve() => {}
                result => return result,
            }
        }
    }
}
