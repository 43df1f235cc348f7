//! The stored state of automatic balancing.

use crate::limits::BALANCE_THRESHOLD_PERCENT;
use serde::{Deserialize, Serialize};
use types::TaskId;

/// Settings and latest run of automatic balancing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balancing {
    /// Time between checks; 0 disables them.
    pub interval_ms: u64,
    /// The difference in memory load that two hosts must exceed, in percentage points.
    pub threshold_percent: u32,
    /// The task of the latest automatic run.
    pub task: Option<TaskId>,
    /// Whether an operator has turned off the balancing of disks.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub skips_disks: bool,
}

impl Default for Balancing {
    fn default() -> Self {
        Self { interval_ms: 0, threshold_percent: BALANCE_THRESHOLD_PERCENT, task: None, skips_disks: false }
    }
}
