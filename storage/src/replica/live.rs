//! Per-segment counts of retained blocks, which keep log segments from being freed.

use crate::log::SegmentId;
use std::collections::{BTreeSet, HashMap};

/// Number of retained blocks in each segment.
#[derive(Debug, Default)]
pub struct LiveSegments {
    counts: HashMap<SegmentId, u64>,
    total: u64,
    emptied: BTreeSet<SegmentId>,
}

impl LiveSegments {
    /// Adds `blocks` to the number of blocks retained in a log segment.
    pub fn retain_blocks(&mut self, segment: SegmentId, blocks: u64) {
        *self.counts.entry(segment).or_default() += blocks;
        self.total += blocks;
    }

    /// Subtracts `blocks` from a segment's count of live blocks.
    ///
    /// # Panics
    /// Panics if more blocks are released than were retained.
    pub fn release_blocks(&mut self, segment: SegmentId, blocks: u64) {
        let count = self.counts.get_mut(&segment).expect("what is released was retained");
        *count = count.checked_sub(blocks).expect("no more is released than was retained");
        self.total -= blocks;
        if *count == 0 {
            self.counts.remove(&segment);
            self.emptied.insert(segment);
        }
    }

    /// Returns the segments that have lost their last retained block since the last call.
    pub fn take_emptied(&mut self) -> BTreeSet<SegmentId> {
        std::mem::take(&mut self.emptied)
    }

    /// Returns the number of blocks in a log segment that are still in use.
    #[must_use]
    pub fn count(&self, segment: SegmentId) -> u64 {
        self.counts.get(&segment).copied().unwrap_or(0)
    }

    /// Returns the number of retained blocks in all segments.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns whether a log segment still holds blocks that are in use.
    #[must_use]
    pub fn is_needed(&self, segment: SegmentId) -> bool {
        self.counts.contains_key(&segment)
    }
}
