//! State of the new replicas of linked clones while they wait for a related volume or are compared with one.

use crate::limits::BLOCKS_MAX;
use crate::types::RelatedVolumes;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use types::VolumeId;

/// Maximum number of consecutive attach attempts refused while the store receives no resync data. Owners try twice a
/// second, so this is one minute.
pub(crate) const IDLE_ATTEMPTS_MAX: u32 = 120;

/// Maximum total number of refused attach attempts, about twelve hours.
pub(crate) const ATTEMPTS_MAX: u32 = 86_400;

/// The linked clones that are attached to a store.
#[derive(Debug, Default)]
pub(crate) struct Clones {
    pub(crate) all: HashMap<VolumeId, NewClone>,
    /// Number of resync copies that the store has received for any volume.
    pub(crate) copies: u64,
}

#[derive(Debug, Default)]
pub(crate) struct NewClone {
    pub(crate) kin: RelatedVolumes,
    pub(crate) wait: OriginWait,
    /// State of the comparison of copied blocks with the base; set while this attachment fills an unverified replica.
    pub(crate) comparison: Option<Comparison>,
    /// Whether masking the blocks that differ from the related volume took too long.
    pub(crate) is_too_different: bool,
}

/// Measures how long a clone has waited for its origin. The engine has no clock, so it counts attach attempts.
#[derive(Debug, Default)]
pub(crate) struct OriginWait {
    attempts: u32,
    idle_attempts: u32,
    copies_seen: u64,
}

/// Progress of a resync in comparing a clone's blocks with its base layer.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    /// All blocks of the base before this index have been found equal in the clone, or masked.
    cursor: u64,
    /// Block runs received ahead of the comparison cursor: first block to (end, whether the run equals the base).
    pub(crate) runs: BTreeMap<u64, (u64, bool)>,
}

impl Clones {
    pub(crate) fn forget(&mut self, volume: VolumeId) {
        self.all.remove(&volume);
    }

    pub(crate) fn comparison(&mut self, volume: VolumeId) -> &mut Option<Comparison> {
        &mut self.all.entry(volume).or_default().comparison
    }

    pub(crate) fn is_comparing(&self, volume: VolumeId) -> bool {
        self.all.get(&volume).is_some_and(|clone| clone.comparison.is_some())
    }
}

impl OriginWait {
    /// Counts an attempt to attach a clone that waits for its origin, and returns whether to refuse it. Once the wait
    /// has ended it never restarts.
    pub(crate) fn keep_waiting(&mut self, copies: u64) -> bool {
        if self.idle_attempts >= IDLE_ATTEMPTS_MAX || self.attempts >= ATTEMPTS_MAX {
            return false;
        }
        let is_idle = std::mem::replace(&mut self.copies_seen, copies) == copies;
        self.idle_attempts = if is_idle { self.idle_attempts + 1 } else { 0 };
        self.attempts += 1;
        true
    }
}

impl Comparison {
    /// Advances the cursor past all but the last `keep` runs, and returns the block ranges behind it that were not
    /// found to match the base.
    pub(crate) fn advance(&mut self, keep: usize) -> Vec<Range<u64>> {
        let mut unmatched: Vec<Range<u64>> = Vec::new();
        while self.runs.len() > keep
            && let Some((first, (end, is_match))) = self.runs.pop_first()
        {
            let passed = self.cursor..if is_match { first } else { end };
            match unmatched.last_mut() {
                _ if passed.is_empty() => {}
                Some(last) if last.end == passed.start => last.end = passed.end,
                _ => unmatched.push(passed),
            }
            self.cursor = self.cursor.max(end);
        }
        unmatched
    }

    /// Ends the comparison and returns the remaining unmatched block ranges. They extend to the maximum volume size,
    /// because the clone may be resized beyond the related volume's blocks.
    pub(crate) fn finish(mut self) -> Vec<Range<u64>> {
        let mut unmatched = self.advance(0);
        unmatched.push(self.cursor..BLOCKS_MAX);
        unmatched
    }
}
