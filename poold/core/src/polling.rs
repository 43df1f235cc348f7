//! Aligned polling ticks, so that all periodic tasks wake up at the same instants.
//!
//! Waking an idle daemon costs more than any single poll. So each tick is due at a multiple of its interval from a
//! common origin, and one wakeup serves all tasks whose intervals are whole seconds. The origin is a whole second of
//! wall-clock time, so hosts with synchronised clocks wake together, and the leader answers all lease renewals in one
//! wakeup. If clocks differ, the leader wakes more often, and a lease can be up to one interval shorter.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{Instant, Sleep, sleep_until};

static ORIGIN: LazyLock<Instant> = LazyLock::new(|| last_whole_second(Instant::now(), SystemTime::now()));

/// Sleeps until the next aligned tick of `interval`, which is at most one interval away.
pub fn next(interval: Duration) -> Sleep {
    sleep_until(due(interval))
}

/// Returns the next instant that is a whole multiple of `interval` after the shared `ORIGIN`.
#[must_use]
pub fn due(interval: Duration) -> Instant {
    let now = Instant::now();
    now + time_to_next(now.saturating_duration_since(*ORIGIN), interval)
}

/// A periodic timer with aligned ticks, whose first tick is due immediately.
#[derive(Debug)]
pub struct PollTimer {
    interval: Duration,
    due: Instant,
}

impl PollTimer {
    /// Creates a timer that ticks once per `interval`.
    #[must_use]
    pub fn every(interval: Duration) -> Self {
        Self { interval, due: Instant::now() }
    }

    /// Makes the next poll due immediately instead of after the interval.
    pub fn hurry(&mut self) {
        self.due = Instant::now();
    }

    /// Waits for the next tick. This is cancel-safe, and missed ticks are merged into one.
    pub async fn next(&mut self) {
        sleep_until(self.due).await;
        self.due = due(self.interval);
    }
}

fn last_whole_second(now: Instant, time_of_day: SystemTime) -> Instant {
    let past = time_of_day.duration_since(UNIX_EPOCH).unwrap_or_default().subsec_nanos();
    now.checked_sub(Duration::from_nanos(past.into())).unwrap_or(now)
}

fn time_to_next(passed: Duration, interval: Duration) -> Duration {
    let into = passed.as_nanos().checked_rem(interval.as_nanos()).unwrap_or(0);
    interval.saturating_sub(Duration::from_nanos_u128(into))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test]
    async fn only_the_first_look_and_a_hurried_one_are_due_at_once() {
        let mut ticks = PollTimer::every(Duration::from_hours(1_000));
        ticks.next().await;
        let second = ticks.due;
        assert!(ticks.next().now_or_never().is_none());
        assert_eq!(ticks.due, second, "the wait was given up, and the look is still to come");
        ticks.hurry();
        assert!(ticks.due <= Instant::now());
    }

    #[test]
    fn daemons_look_together_whenever_they_have_started() {
        let (now, time_of_day) = (Instant::now(), UNIX_EPOCH + Duration::from_millis(1_800_000_000_250));
        let later = Duration::from_millis(7_900);
        let apart = last_whole_second(now + later, time_of_day + later) - last_whole_second(now, time_of_day);
        assert_eq!(apart, Duration::from_secs(8));
    }

    #[test]
    fn looks_of_whole_seconds_fall_together_whenever_their_tasks_ask() {
        let due = |asked_ms: u64, interval_s: u64| {
            let asked = Duration::from_millis(asked_ms);
            (asked + time_to_next(asked, Duration::from_secs(interval_s))).as_millis()
        };
        assert_eq!([due(5_001, 1), due(4_300, 2), due(3_000, 3)], [6_000; 3]);
        assert_eq!(due(7, 0), 7);
    }
}
