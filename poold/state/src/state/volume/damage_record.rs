//! The stored result of a check for blocks that no replica can read; [`damage`](crate::state::damage) describes its use.

use serde::{Deserialize, Serialize};
use types::{Epoch, SnapshotId, TaskId, limits::BLOCK_BYTES};

/// Maximum number of ranges in each list of a damage record, which bounds it to a few KiB. Further blocks are only
/// counted.
pub const DAMAGED_RANGES_MAX: usize = 128;

/// A range of consecutive 4 KiB blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockRange {
    /// Index of the first block of the range.
    pub first: u64,
    pub count: u64,
}

/// The result of a damage check.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DamageFindings {
    /// Unreadable blocks of the volume's current content (not of its snapshots), in ascending order.
    pub ranges: Vec<BlockRange>,
    /// Number of further unreadable blocks in the volume's current content that did not fit into `ranges`.
    pub unlisted: u64,
    /// Snapshots with unreadable blocks.
    pub snapshots: Vec<SnapshotId>,
    /// Blocks that are readable in the live volume but may be unreadable in one of `snapshots`, in ascending order.
    pub snapshot_ranges: Vec<BlockRange>,
    /// Whether the findings are incomplete, so that more blocks may be damaged than they report.
    pub is_partial: bool,
}

/// The record of a volume's last damage check.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DamageRecord {
    /// The findings of the last damage check.
    pub findings: DamageFindings,
    /// The volume's [`damage_stamp`](crate::PoolState::damage_stamp) at the time the damage check started.
    pub stamp: u64,
    /// The last epoch whose owner knew every damaged block, including those that overflow the lists in `findings`.
    pub counted_epoch: Epoch,
    /// The scrub task for which a damage check has already located the blocks that the scrub could not repair.
    pub scrub: Option<TaskId>,
}

impl BlockRange {
    /// Returns the offset of the range's first block within the volume, in bytes.
    #[must_use]
    pub fn offset(self) -> u64 {
        self.first.saturating_mul(BLOCK_BYTES as u64)
    }

    /// Returns the length of the range in bytes.
    #[must_use]
    pub fn bytes(self) -> u64 {
        self.count.saturating_mul(BLOCK_BYTES as u64)
    }
}

pub(crate) fn blocks_in(ranges: &[BlockRange]) -> u64 {
    ranges.iter().fold(0, |sum, range| sum.saturating_add(range.count))
}

impl DamageFindings {
    /// Returns whether no damage was found.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty() && self.snapshots.is_empty() && !self.overflows()
    }

    /// Returns whether this record may omit some damaged blocks, so that a new owner of the volume can't rely on it to
    /// find them all.
    #[must_use]
    pub fn overflows(&self) -> bool {
        self.unlisted > 0 || self.is_partial
    }

    /// Truncates `ranges` and `snapshot_ranges` to [`DAMAGED_RANGES_MAX`] entries each, and records that entries were
    /// dropped.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        let cut = self.ranges.split_off(self.ranges.len().min(DAMAGED_RANGES_MAX));
        self.unlisted = self.unlisted.saturating_add(blocks_in(&cut));
        self.is_partial |= self.snapshot_ranges.len() > DAMAGED_RANGES_MAX;
        self.snapshot_ranges.truncate(DAMAGED_RANGES_MAX);
        self
    }
}
