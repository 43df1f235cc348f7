//! Waits for conditions with a deadline. All polling in the tests goes through this module.

use crate::lab::lab_dir;
use anyhow::{Result, bail};
use std::time::{Duration, Instant};

/// Default timeout for operations that take seconds on an idle machine. It is generous because tests share two cores of
/// unknown speed; only a failing test waits this long.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// Minimum and maximum polling interval, both short compared with every time bound that tests check. The interval grows
/// with the time waited, because a poll often runs `poolctl` and competes with the awaited work for CPU time.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(15);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(150);
/// The polling interval is the time waited so far divided by this number.
const POLL_INTERVAL_DIVISOR: u32 = 20;

/// Returns the pause after a poll. In the lab it grows with the poll's duration, or polls would take half of the only CPU.
fn pause(start: Instant, polled: Instant) -> Duration {
    let rest = lab_dir().map_or(Duration::ZERO, |_| (polled.elapsed() * 9).min(Duration::from_secs(3)));
    (start.elapsed() / POLL_INTERVAL_DIVISOR).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX).max(rest)
}

/// Polls `look` until it returns a value, and returns that value.
///
/// `Ok(None)` means "not yet". So does an error, because calls fail while a host is being killed.
///
/// # Errors
/// Fails after `deadline`; the error includes `what` and the last poll's error.
pub fn wait_until<T>(
    deadline: Duration,
    what: &str,
    mut look: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let start = Instant::now();
    loop {
        let polled = Instant::now();
        let last = match look() {
            Ok(Some(value)) => return Ok(value),
            Ok(None) => None,
            Err(error) => Some(error),
        };
        if start.elapsed() >= deadline {
            match last {
                Some(error) => return Err(error.context(format!("timed out after {deadline:?}: {what}"))),
                None => bail!("timed out after {deadline:?}: {what}"),
            }
        }
        std::thread::sleep(pause(start, polled));
    }
}

/// Like [`wait_until`], for a boolean condition.
///
/// # Errors
/// Fails in the same cases as [`wait_until`].
pub fn wait_for(deadline: Duration, what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    wait_until(deadline, what, || Ok(holds()?.then_some(())))
}

/// Async version of [`wait_until`]: polls `look` until it returns `Some`.
///
/// # Panics
/// Panics after `deadline`, with a message that includes `what`.
pub async fn until<T, F: Future<Output = Option<T>>>(
    deadline: Duration,
    what: &str,
    mut look: impl FnMut() -> F,
) -> T {
    let start = Instant::now();
    loop {
        let polled = Instant::now();
        if let Some(found) = look().await {
            return found;
        }
        assert!(start.elapsed() < deadline, "timed out after {deadline:?}: {what}");
        tokio::time::sleep(pause(start, polled)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_with_the_value_or_names_what_was_missing() {
        let mut looks = 0;
        let third = wait_until(PATIENCE, "third look", || {
            looks += 1;
            Ok((looks == 3).then_some(looks))
        });
        assert_eq!(third.unwrap(), 3);
        let error =
            wait_until::<()>(Duration::from_millis(1), "the moon", || bail!("no rocket")).unwrap_err();
        let text = format!("{error:#}");
        assert!(text.contains("the moon") && text.contains("no rocket"), "{text}");
    }
}
