//! Detects bursts of writes, during which the store defers garbage collection.

use std::time::{Duration, Instant};

/// Period over which the write rate is measured. Shorter gaps occur while an owner waits for its other replicas.
pub const BURST_WINDOW: Duration = Duration::from_millis(250);

/// Number of blocks within one window that make a burst: 8 MiB/s. Below that rate, a disk has time for collection.
const BURST_BLOCKS: usize = 512;

/// Measures the store's write rate.
pub struct BurstDetector {
    window_start: Instant,
    blocks: usize,
    is_burst: bool,
}

impl BurstDetector {
    pub fn new(now: Instant) -> Self {
        Self { window_start: now, blocks: 0, is_burst: false }
    }

    /// Counts the blocks written since the last call, and returns whether a burst is in progress.
    pub fn observe(&mut self, now: Instant, blocks: usize) -> bool {
        if now >= self.window_start + BURST_WINDOW {
            *self = Self::new(now);
        }
        self.blocks += blocks;
        if self.blocks >= BURST_BLOCKS {
            *self = Self { is_burst: true, ..Self::new(now) };
        }
        self.is_burst
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_light_load_neither_starts_nor_prolongs_a_burst() {
        let mut now = Instant::now();
        let mut detector = BurstDetector::new(now);
        // Writes every 10 ms for a second, and returns how many of the writes were part of a burst.
        let mut second = |blocks| {
            let is_burst = |_: &u32| {
                now += Duration::from_millis(10);
                detector.observe(now, blocks)
            };
            (0..100).filter(is_burst).count()
        };
        assert_eq!([16, 256, 256, 16, 16].map(&mut second), [0, 99, 100, 24, 0]);
    }
}
