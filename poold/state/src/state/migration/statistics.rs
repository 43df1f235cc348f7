//! Statistics of a finished migration, as plain data. Mirrors `pool.v1.MigrationRecord` without the fields for running
//! migrations.

use crate::form::is_default;
use serde::{Deserialize, Serialize};
use types::MemoryPages;

/// Statistics of a finished migration.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct MigrationRecord {
    /// Time from the first byte sent to the resume on the target, in milliseconds.
    pub total_ms: f64,
    /// Downtime of the guest, in milliseconds.
    pub blackout_ms: f64,
    /// Breakdown of the downtime.
    pub blackout_parts: BlackoutParts,
    /// Number of pre-copy rounds.
    pub rounds: u32,
    /// Total bytes sent over the network.
    pub bytes_sent: u64,
    /// Number of pages sent, by encoding.
    pub pages: PageCounts,
    /// Statistics of the last pre-copy rounds, at most [`ROUNDS_MAX`](crate::limits::ROUNDS_MAX).
    pub per_round: Vec<RoundRecord>,
    /// Whether memory verification ran and found the source's and the target's hashes equal.
    pub memory_proved: bool,
    /// Hex blake3 hash of the pages verified at the pause; empty if memory was not verified.
    pub memory_hash: String,
    /// Downtime predicted by the convergence controller, in milliseconds.
    pub blackout_expected_ms: f64,
    /// CPU time of the migration engine on the source, in milliseconds.
    pub source_cpu_ms: f64,
    /// CPU time of the migration engine on the target, in milliseconds.
    pub target_cpu_ms: f64,
    /// Mean latency of a post-copy page fault, in milliseconds.
    pub fault_mean_ms: f64,
    /// Number of connections that carried page data.
    pub connections: u32,
    /// The kind of pages that backed the guest's memory.
    pub memory_pages: MemoryPages,
    /// Whether verification covered all memory, not only a sample. Recorded from feature level 6.
    #[serde(default, skip_serializing_if = "is_default")]
    pub memory_proved_fully: bool,
}

/// Breakdown of a migration's downtime in milliseconds; the parts add up to the total.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct BlackoutParts {
    /// Time to stop the vCPUs.
    pub pause: f64,
    /// Part of the downtime spent waiting for the devices' in-flight requests to complete.
    pub drain: f64,
    /// Part of the downtime spent sending the last dirty pages.
    pub last_pages: f64,
    /// Time to transfer the vCPU and device state.
    pub state: f64,
    /// Time to verify memory by comparing hashes.
    pub proof: f64,
    /// Part of the downtime spent committing the migration in the Raft log.
    pub commit: f64,
    /// Part of the downtime spent activating the VM's volumes on the target.
    pub activate: f64,
    /// Time to start the vCPUs on the target.
    pub resume: f64,
}

/// Numbers of pages sent by a migration, by encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PageCounts {
    /// Number of pages that contained only zeros.
    pub zero: u64,
    /// Pages sent uncompressed.
    pub raw: u64,
    /// Pages sent compressed.
    pub compressed: u64,
    /// Pages sent as a delta against their previously sent version.
    pub delta: u64,
    /// Pages sent as a reference to an identical page.
    pub reference: u64,
    /// Pages fetched on demand during post-copy.
    pub faulted: u64,
}

/// Statistics of one pre-copy round.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct RoundRecord {
    pub round: u32,
    /// Bytes sent over the network in this pre-copy round.
    pub bytes: u64,
    /// Number of pages sent in the round, by encoding.
    pub pages: PageCounts,
    /// Duration of the pre-copy round, in milliseconds.
    pub ms: f64,
    /// Number of pages that the guest dirtied during this pre-copy round.
    pub dirty_pages_after: u64,
}
