//! When tasks look for something to do: all at the same instants.
//!
//! To wake an idle daemon costs more than any of these looks. So each is due at the multiples of its interval, counted from one origin, and
//! one waking serves all whose intervals are whole seconds. The origin is a whole second of the time of day, so hosts whose clocks agree
//! wake together, and the leader answers all renewals of leases in that one waking. Where clocks differ, it wakes
//! more often, and a lease can be up to one interval shorter.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{Instant, Sleep, sleep_until};

static ORIGIN: LazyLock<Instant> = LazyLock::new(|| last_whole_second(Instant::now(), SystemTime::now()));

/// Waits for the next look of a task that makes one in each interval: no longer than that.
pub fn next(interval: Duration) -> Sleep {
    sleep_until(due(interval))
}

/// When that look is due.
#[must_use]
pub fn due(interval: Duration) -> Instant {
    let now = Instant::now();
    now + time_to_next(now.saturating_duration_since(*ORIGIN), interval)
}

/// The looks of a task that makes its first one at once.
#[derive(Debug)]
pub struct Looks {
    interval: Duration,
    due: Instant,
}

impl Looks {
    /// One in each interval.
    #[must_use]
    pub fn every(interval: Duration) -> Self {
        Self { interval, due: Instant::now() }
    }

    /// The next one is due now.
    pub fn hurry(&mut self) {
        self.due = Instant::now();
    }

    /// Waits for the next one. It is not lost when the wait is given up, and those that were missed count as one.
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
        let mut looks = Looks::every(Duration::from_hours(1_000));
        looks.next().await;
        let second = looks.due;
        assert!(looks.next().now_or_never().is_none());
        assert_eq!(looks.due, second, "the wait was given up, and the look is still to come");
        looks.hurry();
        assert!(looks.due <= Instant::now());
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
