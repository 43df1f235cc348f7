//! State and pacing of the engine's background work, such as garbage collection.

use crate::log::{SegmentId, Window};
use std::collections::{BTreeMap, BTreeSet};

/// Number of commits between two scans of all segments, as long as the current segment doesn't change.
const SCAN_INTERVAL_COMMITS: u32 = 64;

/// The amount of background work that is due after a commit.
#[derive(Debug, Clone, Copy)]
pub(super) struct UpkeepBudget {
    /// Number of blocks in the batch that was just committed.
    pub blocks: usize,
    /// Whether the store is idle, i.e. no request is waiting.
    pub is_idle: bool,
}

impl Default for UpkeepBudget {
    fn default() -> Self {
        Self { blocks: 0, is_idle: true }
    }
}

impl UpkeepBudget {
    /// Adds another commit's budget for background work to this one.
    pub(super) fn add(&mut self, other: Self) {
        self.blocks += other.blocks;
        self.is_idle &= other.is_idle;
    }
}

/// Rate-limits scans of all segments, which are slow in a large store.
#[derive(Debug, Default)]
pub(super) struct ScanSchedule {
    at: Option<SegmentId>,
    commits: u32,
    /// Number of consecutive segment scans that the idle store has run since the last write.
    pub(super) idle: u32,
}

impl ScanSchedule {
    pub(super) fn is_due(&mut self, current: Option<SegmentId>, share: UpkeepBudget) -> bool {
        self.commits += 1;
        self.idle = if share.is_idle { self.idle.saturating_add(1) } else { 0 };
        let is_due = share.is_idle || self.at != current || self.commits >= SCAN_INTERVAL_COMMITS;
        if is_due {
            (self.at, self.commits) = (current, 0);
        }
        is_due
    }
}

/// The progress of garbage collection.
#[derive(Debug, Default)]
pub(super) struct GcState {
    /// Position of the next record to process in the segment that is being collected.
    pub(super) cursor: Option<Cursor>,
    /// Read-ahead buffer over the victim segment.
    pub(super) window: Option<Window>,
    /// Garbage collection pace needed to keep up: blocks to examine, as a percentage of the blocks written.
    pub(super) pace: u64,
    /// Segments that are fully processed and will be removed after the next checkpoint.
    pub(super) cleaned: BTreeSet<SegmentId>,
    /// Segments that couldn't be collected, each with its live count at that time.
    pub(super) stuck: BTreeMap<SegmentId, u64>,
    /// Whether the last search found a segment to collect, so that the next search need not wait for a scan.
    pub(super) found_victim: bool,
    /// The segment that was being written when relocation ran out of space.
    pub(super) no_space_at: Option<SegmentId>,
    /// The series of segments that garbage collection is reclaiming while the disk is short of space.
    pub(super) series: Option<VictimSeries>,
}

/// Number of collected segments after which the log must have shrunk for garbage collection to continue.
const SERIES_VICTIMS: u32 = 8;

/// Progress of garbage collection over a series of consecutive victim segments. Collecting a segment rewrites map pages
/// and so creates garbage elsewhere, which could go on forever.
#[derive(Debug, Clone, Copy)]
pub(super) struct VictimSeries {
    /// Number of live data and recent-write blocks when this series of garbage collections began.
    data_blocks: u64,
    /// Length of the log in blocks when this series of garbage collections began.
    log_blocks: u64,
    victims: u32,
}

impl GcState {
    /// Counts a segment chosen for garbage collection. Returns `false` if the recently collected segments have freed no
    /// space and no data was deleted since.
    pub(super) fn is_worthwhile(&mut self, data_blocks: u64, log_blocks: u64) -> bool {
        let fresh = VictimSeries { data_blocks, log_blocks, victims: 0 };
        let series = self.series.get_or_insert(fresh);
        let is_over = series.victims >= SERIES_VICTIMS;
        if data_blocks != series.data_blocks || (is_over && log_blocks < series.log_blocks) {
            *series = fresh;
        }
        series.victims = series.victims.saturating_add(1);
        series.victims <= SERIES_VICTIMS
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Cursor {
    pub(super) segment: SegmentId,
    pub(super) offset: u64,
    pub(super) record: usize,
}
