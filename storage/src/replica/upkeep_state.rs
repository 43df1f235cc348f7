//! State and pacing of the engine's background work, such as garbage collection.

use crate::log::{SegmentId, Window};
use std::collections::{BTreeMap, BTreeSet};

/// Number of commits between two searches for background work, unless the log moves to a new segment sooner.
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
    /// Adds the background work budget that another write commit has earned to this budget.
    pub(super) fn add(&mut self, other: Self) {
        self.blocks += other.blocks;
        self.is_idle &= other.is_idle;
    }
}

/// Rate-limits the search for background work that is not urgent, and retries of work that has failed.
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
    /// Whether a burst of writes is in progress, during which a mostly empty disk may hold more garbage.
    pub(super) is_deferred: bool,
    /// Number of blocks written since the store's thread last measured the write rate.
    pub(super) written_blocks: usize,
    /// Position of the next log record to examine in the segment that is being garbage-collected.
    pub(super) cursor: Option<Cursor>,
    /// Read-ahead buffer over the victim segment.
    pub(super) window: Option<Window>,
    /// Number of blocks that the victim segment had free when it was chosen.
    pub(super) gain: u64,
    /// Whether the last victim was chosen for lack of free space.
    pub(super) is_pressed: bool,
    /// The next victims, best last.
    pub(super) ranked: Vec<SegmentId>,
    /// The blocks of garbage and the budget for relocations when a ranking last found no victim.
    pub(super) fruitless_at: Option<[u64; 2]>,
    /// The segments without live data, as of the last `account_segments`.
    pub(super) empty: BTreeSet<SegmentId>,
    /// Segments that garbage collection has finished with; they are removed after the next checkpoint.
    pub(super) cleaned: BTreeSet<SegmentId>,
    /// Log segments on which garbage collection failed, each with its number of live blocks at the time of the failure.
    pub(super) stuck: BTreeMap<SegmentId, u64>,
    /// Whether garbage collection's last search found a victim segment. If so, it searches again without waiting for
    /// the next periodic scan.
    pub(super) found_victim: bool,
    /// Number of victims that an idle store may still collect: one pass over the log after the last write or a restart.
    /// Collection rewrites map pages and so creates garbage itself.
    pub(super) victims_left: usize,
    /// The log segment that was being written when garbage collection ran out of space for relocated blocks.
    pub(super) no_space_at: Option<SegmentId>,
    /// The series of segments that garbage collection is reclaiming while the disk is short of space.
    pub(super) series: Option<VictimSeries>,
}

/// Garbage collection checks its progress after this many segments, and continues only if the log has shrunk.
const SERIES_VICTIMS: u32 = 8;

/// Progress of garbage collection over consecutive victim segments, used to stop when the log doesn't shrink.
/// Collecting a segment rewrites map pages and so creates new garbage, so collection could otherwise run forever.
#[derive(Debug, Clone, Copy)]
pub(super) struct VictimSeries {
    /// Number of blocks that held live data or recent writes when garbage collection began this series of segments.
    data_blocks: u64,
    /// Length of the log, in blocks, when this series of consecutive garbage collections began.
    log_blocks: u64,
    victims: u32,
}

impl GcState {
    /// Records that another segment was chosen for garbage collection, and returns whether collecting it is worthwhile.
    /// It isn't if the recently collected segments freed no space and no data has been deleted since.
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
