//! IOPS and bandwidth limits of a volume, which may change while requests are waiting.
//!
//! Each request reserves a slot on a timeline and starts when the earlier requests have used up their share of the
//! rate. An idle volume may start 0.1 s worth of work at once, so that a limit does not delay isolated requests. A
//! request larger than a burst passes whole and delays the following ones, so no request starves.

use proto::pacing::RateTimeline;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// I/O limits of a volume; `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Limits {
    /// Maximum number of I/O operations per second.
    pub operations_per_s: Option<u64>,
    /// Bandwidth limit in bytes read or written per second.
    pub bytes_per_s: Option<u64>,
}

/// A volume's I/O rate limiter, with no clock of its own. Its methods take `now` as the time since the limiter was
/// created.
#[derive(Debug, Default)]
pub struct Limiter {
    limits: Limits,
    operations: RateTimeline,
    bytes: RateTimeline,
}

impl Limiter {
    /// Charges a request to the IOPS and bandwidth limits, and returns how long it must wait.
    pub fn reserve(&mut self, now: Duration, bytes: u64) -> Duration {
        let mut begin = now;
        if let Some(per_s) = self.limits.operations_per_s {
            let (at, line) = self.operations.place(now, 1, per_s);
            self.operations = line;
            begin = begin.max(at);
        }
        if let Some(per_s) = self.limits.bytes_per_s {
            let (at, line) = self.bytes.place(now, bytes, per_s);
            self.bytes = line;
            begin = begin.max(at);
        }
        begin - now
    }

    /// Sets new I/O limits, and resets the limiter so that requests admitted under the old limits delay no later ones.
    pub fn set(&mut self, now: Duration, limits: Limits) {
        let line = RateTimeline { taken_until: now };
        *self = Self { limits, operations: line, bytes: line };
    }
}

/// The I/O rate limiter of one volume, shared by all of its requests.
#[derive(Debug)]
pub struct SharedLimiter {
    limiter: Mutex<Limiter>,
    /// Incremented whenever the I/O limits change, so that waiting requests wake up and recompute their delay.
    changes: watch::Sender<u64>,
    made: Instant,
}

impl SharedLimiter {
    /// Creates a limiter with the given limits.
    pub fn new(limits: Limits) -> Self {
        let limiter = Limiter { limits, ..Limiter::default() };
        Self { limiter: Mutex::new(limiter), changes: watch::Sender::new(0), made: Instant::now() }
    }

    /// Sets new limits if they differ from the current ones. They also apply to requests that are already waiting.
    pub fn set(&self, limits: Limits) {
        let mut limiter = self.lock();
        if limiter.limits != limits {
            limiter.set(self.made.elapsed(), limits);
            drop(limiter);
            self.changes.send_modify(|changes| *changes += 1);
        }
    }

    /// Waits until a request of `bytes` bytes may start.
    pub async fn admit(&self, bytes: u64) {
        let mut changes = self.changes.subscribe();
        loop {
            changes.mark_unchanged();
            let wait = self.lock().reserve(self.made.elapsed(), bytes);
            if wait.is_zero() {
                return;
            }
            tokio::select! {
                () = tokio::time::sleep(wait) => return,
                // Recompute the wait if the limits change. `changed` can't fail, because `self` owns the channel's
                // sender.
                _ = changes.changed() => {}
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Limiter> {
        // Ignore lock poisoning: the limiter is changed only by single assignments and stays valid after a panic.
        self.limiter.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn limits(operations: u64, bytes: u64) -> Limits {
        let some = |limit: u64| (limit != 0).then_some(limit);
        Limits { operations_per_s: some(operations), bytes_per_s: some(bytes) }
    }

    /// Returns the number of requests that start within the given time if the queue is never empty.
    fn begun(limits: Limits, bytes: u64, within: Duration) -> usize {
        let mut limiter = Limiter::default();
        limiter.set(SECOND, limits);
        (0..100_000).take_while(|_| limiter.reserve(SECOND, bytes) < within).count()
    }

    #[test]
    fn the_scarcer_rate_decides_and_an_unlimited_volume_waits_for_nothing() {
        assert_eq!(begun(limits(100, 0), 4096, 5 * SECOND), 500);
        assert_eq!(begun(limits(0, 1 << 20), 4096, 5 * SECOND), 5 * 256);
        assert_eq!(begun(limits(100, 4096), 4096, 5 * SECOND), 5);
        assert_eq!(begun(limits(0, 0), 4096, SECOND), 100_000);
    }

    #[test]
    fn an_idle_volume_saves_up_a_burst_and_no_more() {
        let mut limiter = Limiter::default();
        limiter.set(Duration::ZERO, limits(100, 0));
        let hour = Duration::from_secs(3600);
        let at_once = (0..100).filter(|_| limiter.reserve(hour, 0).is_zero()).count();
        assert_eq!(at_once, 11, "a tenth of a second's worth, and one for now");
    }

    #[test]
    fn a_request_larger_than_the_rate_is_let_through_and_paid_for() {
        let mut limiter = Limiter::default();
        limiter.set(Duration::ZERO, limits(0, 1 << 20));
        assert!(limiter.reserve(SECOND, 32 << 20).is_zero());
        let wait = limiter.reserve(SECOND, 4096);
        assert!((31 * SECOND..=32 * SECOND).contains(&wait), "{wait:?}");
    }

    #[tokio::test]
    async fn a_higher_limit_frees_those_who_wait() {
        let limiter = SharedLimiter::new(limits(1, 0));
        let begin = Instant::now();
        let queue = futures::future::join_all((0..50).map(|_| limiter.admit(0)));
        // `join!` polls the queued requests first, so they are all waiting when the rate limit is lifted.
        tokio::join!(queue, async { limiter.set(limits(0, 0)) });
        assert!(begin.elapsed() < 20 * SECOND, "50 requests at one in a second: {:?}", begin.elapsed());
    }
}
