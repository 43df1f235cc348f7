//! Asynchronous reads of a simulated disk, which complete in random order, even during writes.

use crate::log::SegmentId;
use crate::log::disk::ReadDone;
use sim_core::random::Random;

/// Probability in percent that the simulated disk completes a pending read just before a write, sync or directory
/// change.
const MEANWHILE_PERCENT: u64 = 30;

/// A pending asynchronous read.
pub struct DeferredRead {
    pub segment: SegmentId,
    pub offset: u64,
    pub len: usize,
    pub done: ReadDone,
}

/// The pending asynchronous reads of one disk.
pub struct DeferredReads {
    reads: Vec<DeferredRead>,
    random: Random,
}

impl DeferredReads {
    pub fn new(seed: u64) -> Self {
        Self { reads: Vec::new(), random: Random::new(seed) }
    }

    pub fn add(&mut self, read: DeferredRead) {
        self.reads.push(read);
    }

    pub fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// Removes and returns a random pending read.
    pub fn take_any(&mut self) -> Option<DeferredRead> {
        let count = self.reads.len() as u64;
        (count > 0).then(|| self.reads.swap_remove(self.random.below(count) as usize))
    }

    /// Removes and returns a random pending read with a probability of [`MEANWHILE_PERCENT`].
    pub fn take_now_and_then(&mut self) -> Option<DeferredRead> {
        if self.random.percent(MEANWHILE_PERCENT) { self.take_any() } else { None }
    }
}
