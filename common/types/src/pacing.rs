//! The arithmetic of the rate limits of disks and NICs.

use std::time::Duration;

/// Maximum idle time for which the rate limiter lets a volume accumulate burst credit: too short for a person to
/// notice, but much longer than one request.
pub const BURST: Duration = Duration::from_millis(100);

/// State of one I/O rate limit: a timeline on which each admitted request reserves a time slot.
#[derive(Debug, Clone, Copy, Default)]
pub struct RateTimeline {
    /// End of the last time slot that a request has reserved.
    pub taken_until: Duration,
}

impl RateTimeline {
    /// Reserves `amount` units at `per_s` per second. Returns the time at which the request may start, and the updated
    /// timeline.
    pub fn place(self, now: Duration, amount: u64, per_s: u64) -> (Duration, Self) {
        let begin = self.taken_until.max(now.saturating_sub(BURST));
        let nanoseconds = u128::from(amount) * 1_000_000_000 / u128::from(per_s.max(1));
        let used = Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(u64::MAX));
        (begin, Self { taken_until: begin.saturating_add(used) })
    }
}
