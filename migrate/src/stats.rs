//! Statistics of a migration, updated while it runs and final once it has ended.

use crate::proof::MemoryHash;
use std::time::Duration;
use types::MemoryPages;

/// Numbers of transferred pages, by encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PageCounts {
    /// Pages sent as zero runs, including non-resident pages.
    pub zero: u64,
    /// Pages sent uncompressed.
    pub raw: u64,
    /// Pages sent compressed.
    pub compressed: u64,
    /// Pages sent as deltas against an earlier version.
    pub delta: u64,
    /// Pages sent as references to a duplicate page or to the retained image.
    pub reference: u64,
    /// Pages that the VM faulted on during post-copy. They are also counted under their encoding.
    pub faulted: u64,
}

impl PageCounts {
    /// Returns the total number of pages.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.zero + self.with_content()
    }

    /// Returns the number of non-zero pages.
    #[must_use]
    pub fn with_content(&self) -> u64 {
        self.raw + self.compressed + self.delta + self.reference
    }

    /// Adds the page counts of `other` to `self`.
    pub fn add(&mut self, other: &Self) {
        self.zero += other.zero;
        self.raw += other.raw;
        self.compressed += other.compressed;
        self.delta += other.delta;
        self.reference += other.reference;
        self.faulted += other.faulted;
    }
}

/// Post-copy page fault statistics, as measured by the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FaultStats {
    /// Number of page faults that had to wait for a page from the source.
    pub waits: u64,
    /// Total wait time, measured from the kernel's fault report until the page is installed.
    pub waited: Duration,
}

impl FaultStats {
    /// Returns the mean wait time, or zero if there was no wait.
    #[must_use]
    pub fn mean(&self) -> Duration {
        let waits = u32::try_from(self.waits).unwrap_or(u32::MAX);
        self.waited.checked_div(waits).unwrap_or_default()
    }
}

/// Statistics of one round of a migration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RoundStats {
    /// Number of the migration round, starting at 1.
    pub round: u32,
    /// Total size of the round's batches in bytes.
    pub bytes: u64,
    /// Pages sent in the round, by encoding.
    pub pages: PageCounts,
    /// Time from sending the pre-copy round's first page until the migration target confirmed the round.
    pub took: Duration,
    /// Number of pages that the guest dirtied during the round.
    pub dirty_pages_after: u64,
}

/// Breakdown of a migration's downtime into consecutive phases, which add up to the total. Source and target agree on
/// the phase boundaries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DowntimeParts {
    /// Time to stop the vCPUs.
    pub pause: Duration,
    /// Time to complete the I/O that the VM's devices had in flight.
    pub drain: Duration,
    /// Time to send the last dirty pages and receive the target's confirmation.
    pub last_pages: Duration,
    /// Time to save the VM state, plus any time by which its transfer and restore took longer than sending the last
    /// pages.
    pub state: Duration,
    /// Time by which memory verification outlasted the transfer of pages and state.
    pub proof: Duration,
    /// Time for the pool's commit, including message latency.
    pub commit: Duration,
    /// Time to activate the volumes on the target.
    pub activate: Duration,
    /// Time to start the vCPUs on the target.
    pub resume: Duration,
}

impl DowntimeParts {
    /// Returns the total downtime.
    #[must_use]
    pub fn total(&self) -> Duration {
        let transfer = self.pause + self.drain + self.last_pages + self.state + self.proof;
        transfer + self.commit + self.activate + self.resume
    }
}

/// Maximum number of rounds kept in the statistics. The latest are kept, because they show how the migration ended.
pub const ROUNDS_KEPT_MAX: usize = 64;

/// Statistics of one migration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MigrationStats {
    /// Time elapsed since the migration began.
    pub total: Duration,
    /// Breakdown of the downtime; parts that are not known yet are zero.
    pub downtime: DowntimeParts,
    /// Downtime predicted by the convergence controller: updated during pre-copy and fixed at the pause. Zero while
    /// there is no prediction.
    pub downtime_expected: Duration,
    /// Number of rounds started, including the final one.
    pub rounds: u32,
    /// Statistics of the last [`ROUNDS_KEPT_MAX`] pre-copy rounds.
    pub per_round: Vec<RoundStats>,
    /// Bytes sent on the network, including all protocol overhead.
    pub bytes_sent: u64,
    /// Pages sent in all rounds, by encoding.
    pub pages: PageCounts,
    /// Size of the saved VM state in bytes.
    pub state_bytes: u64,
    /// Root hash of the verified guest memory; set only if the source's and the target's hashes matched.
    pub memory_hash: Option<MemoryHash>,
    /// Whether `memory_hash` covers all guest memory rather than a sample.
    pub memory_hash_is_full: bool,
    /// Pages still to send in this round.
    pub pages_remaining: u64,
    /// Recent transfer rate in page bytes per second.
    pub bytes_per_s: u64,
    /// Recent dirty rate of the guest in bytes per second.
    pub dirty_bytes_per_s: u64,
    /// Current throttling, in percent of vCPU time.
    pub throttle_percent: u8,
    /// Estimated time until the VM runs on the target, based on the last finished round; `None` while there is no
    /// estimate.
    pub eta: Option<Duration>,
    /// Margin of error of the estimated time remaining (`eta`), in percent.
    pub eta_error_percent: u8,
    /// CPU time of the migration engine on the source, excluding the vCPUs.
    pub source_cpu: Duration,
    /// CPU time of the migration engine on the target; known once the VM runs there.
    pub target_cpu: Duration,
    /// Post-copy page fault statistics.
    pub faults: FaultStats,
    /// Number of connections that carry page data.
    pub connections: u8,
    /// Page size that backs guest memory. Page counts are always in units of 4 KiB.
    pub memory_pages: MemoryPages,
}
