//! Limits of the pool state. `types` defines them, so that clients read the same values.

pub use types::limits::pool::*;

/// Time for which a restore waits for a target that is away. restic waits for half as long.
pub const RESTORE_OUTAGE_MS_MAX: u64 = 30 * 60_000;
