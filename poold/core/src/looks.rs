//! When tasks look for something to do: all at the same instants.
//!
//! To wake an idle daemon costs more than any of these looks. So each is due at the multiples of its interval, counted from one origin, and
//! one waking serves all whose intervals are whole seconds.

use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Waits for the next look of a task that makes one in each interval: no longer than that.
pub fn next(interval: Duration) -> Sleep {
    let now = Instant::now();
    sleep_until(now + time_to_next(now.saturating_duration_since(*ORIGIN), interval))
}

fn time_to_next(passed: Duration, interval: Duration) -> Duration {
    let into = passed.as_nanos().checked_rem(interval.as_nanos()).unwrap_or(0);
    interval.saturating_sub(Duration::from_nanos_u128(into))
}

#[cfg(test)]
mod tests {
    use super::*;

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
