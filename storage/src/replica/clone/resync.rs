//! Tracks new replicas of linked clones during their resync, while they wait for a related volume to reach the store or
//! are compared with it to share blocks.

use crate::limits::BLOCKS_MAX;
use crate::types::RelatedVolumes;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use types::VolumeId;

/// Maximum number of times in a row that a store refuses to attach a linked clone while it receives no resync data for
/// any volume. Owners retry twice a second, so this is one minute.
pub(crate) const IDLE_ATTEMPTS_MAX: u32 = 120;

/// Maximum total number of times that a clone's attach is refused while it waits for its origin; about twelve hours of
/// retries.
pub(crate) const ATTEMPTS_MAX: u32 = 86_400;

/// The linked clones that are attached to a store.
#[derive(Debug, Default)]
pub(crate) struct Clones {
    pub(crate) all: HashMap<VolumeId, NewClone>,
    /// Number of times that the store has received blocks copied by a resync, over all volumes.
    pub(crate) copies: u64,
}

#[derive(Debug, Default)]
pub(crate) struct NewClone {
    pub(crate) kin: RelatedVolumes,
    pub(crate) wait: OriginWait,
    /// Progress of comparing resynced blocks with the clone's base layer; set while the current attachment fills a
    /// replica that is not yet verified.
    pub(crate) comparison: Option<Comparison>,
    /// Whether the clone differs from the related volume in so many blocks that hiding them in the shared base took too
    /// long.
    pub(crate) is_too_different: bool,
}

/// Tracks how long a linked clone's new replica has waited for its origin volume's data. The wait is measured in attach
/// attempts, because the store engine has no clock.
#[derive(Debug, Default)]
pub(crate) struct OriginWait {
    attempts: u32,
    idle_attempts: u32,
    copies_seen: u64,
}

/// Tracks how far a resync has compared a clone's blocks with those of the clone's base layer.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    /// Block index up to which the comparison is complete: every base layer block before it either equals the clone's
    /// or has been masked.
    cursor: u64,
    /// Block runs received beyond `cursor`. Maps each run's first block to its end, and to whether it equals the base
    /// layer.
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
    /// Counts an attempt to attach a linked clone whose origin has not reached this store yet, and returns whether to
    /// refuse the attempt. Once an attempt limit is reached, all further attempts are accepted.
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
    /// Advances the cursor past all but the last `keep` buffered runs. Returns the block ranges passed over that were
    /// not found to match the base layer.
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

    /// Ends the comparison of a clone with a related volume, and returns the block ranges not matched yet. The last
    /// range extends to the maximum volume size, because the clone may grow beyond the related volume.
    pub(crate) fn finish(mut self) -> Vec<Range<u64>> {
        let mut unmatched = self.advance(0);
        unmatched.push(self.cursor..BLOCKS_MAX);
        unmatched
    }
}
