//! A replica's record of lag and evictions, from which [slow members](super::slow_members) are detected.

use std::time::Duration;

/// Accumulated lag time at which a replica counts as slow. Time during which it keeps up is subtracted.
const SLOW_AFTER: Duration = Duration::from_secs(15);

/// Initial delay before a replica that was evicted as slow is resynced.
const PAUSE: Duration = Duration::from_secs(60);

/// Maximum resync delay for a slow replica, so that a replaced disk is noticed within this time.
const PAUSE_MAX: Duration = Duration::from_secs(16 * 60);

/// A replica's eviction backoff is reset after it has kept up as a member for this long.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(10 * 60);

/// A replica counts as slow when it has been evicted this often, each time within [`FLAP_WINDOW`] of joining.
const FLAPS_MAX: u32 = 3;
const FLAP_WINDOW: Duration = Duration::from_secs(15);

/// Tracks how long one replica has lagged and how often it was evicted as slow.
#[derive(Debug, Clone, Copy, Default)]
pub struct Slowness {
    pub behind: Duration,
    /// Time for which the replica has kept up since its resync copied the last block.
    pub fine: Duration,
    pub sampled_at: Duration,
    /// The longest recent wait for a confirmation.
    pub silence: Duration,
    /// Stalled time that the samples have not counted yet.
    pub stalled: Duration,
    pub is_slow: bool,
    pub evictions: u32,
    flaps: u32,
    pub paused_until: Duration,
}

impl Slowness {
    pub fn sample(&mut self, passed: Duration, is_overdue: bool) {
        let stalled = self.stalled.min(passed);
        self.stalled -= stalled;
        let behind = if is_overdue { passed } else { stalled };
        let fine = passed.saturating_sub(behind);
        self.behind = (self.behind + behind).saturating_sub(fine).min(SLOW_AFTER);
        self.fine += fine;
        self.is_slow = self.behind >= if self.is_slow { SLOW_AFTER / 2 } else { SLOW_AFTER };
        if self.fine >= BACKOFF_RESET_AFTER {
            self.evictions = 0;
        }
    }

    /// Records that the replica was dropped while it was connected. Returns whether its resync is paused.
    pub fn record_eviction(&mut self, now: Duration, was_lagging: bool) -> bool {
        let flaps = if self.fine < FLAP_WINDOW { self.flaps } else { 0 } + u32::from(was_lagging);
        let is_paused = self.is_slow || flaps >= FLAPS_MAX;
        let pause = PAUSE.saturating_mul(1 << self.evictions.min(8)).min(PAUSE_MAX);
        let (evictions, paused_until) =
            if is_paused { (self.evictions + 1, now + pause) } else { (self.evictions, now) };
        *self = Self { evictions, paused_until, flaps, sampled_at: now, ..Self::default() };
        is_paused
    }
}
