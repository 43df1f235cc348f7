//! Scrubs: a volume's replicas are read in full, verified against their checksums, and repaired.
//!
//! ```text
//!  ScrubVolume, or it is due ─▶ Scrub ── VolumeScrubbed ─▶ ScrubRecord
//!                                 └── cancelled, too late, failed ─▶ (as before)
//! ```
//! The volume's owner runs the scrub in the background. The next owner continues at the recorded cursors.

use serde::{Deserialize, Serialize};
use types::{StoreId, TaskId};

/// Parameters of a scrub that was requested for a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scrub {
    /// The task that tracks the scrub.
    pub task: TaskId,
    /// The store whose replica is scrubbed; `None` for all in-sync replicas.
    pub replica: Option<StoreId>,
    /// Read rate limit per replica in bytes per second; `None` for no limit.
    pub bytes_per_s: Option<u64>,
}

/// The part of a replica that a scrub has found intact or repaired: all blocks before `next_block`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubCursor {
    pub store: StoreId,
    pub next_block: u64,
    pub checked: u64,
    pub repaired: u64,
}

/// The block counts that a scrub reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ScrubCounts {
    /// Number of blocks that the scrub has read.
    pub checked: u64,
    /// Number of damaged blocks that the scrub has found.
    pub damaged: u64,
    /// Number of damaged blocks that were repaired from another replica.
    pub repaired: u64,
}

/// The end time and block counts of a completed volume scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubRecord {
    /// The task that tracked the scrub.
    pub task: TaskId,
    /// Unix time at which the scrub ended.
    pub ended_ms: u64,
    pub counts: ScrubCounts,
}

impl ScrubCounts {
    /// Returns the number of damaged blocks that the scrub did not repair.
    #[must_use]
    pub fn left(&self) -> u64 {
        self.damaged.saturating_sub(self.repaired)
    }
}
