//! Helpers for running histories (sequences of simulation steps): parameters, timeouts, panic handling and shrinking.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

/// Error message for a simulation run that exceeded its time limit.
pub const NO_END: &str = "it has no end";

thread_local! {
    /// Deadline of the simulation run on this thread.
    static END: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Reads a numeric parameter, such as a seed, from an environment variable. Returns `None` if it is not set.
///
/// # Panics
/// Panics if the value is not a number.
#[must_use]
pub fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

/// Runs a simulation history and aborts it with [`NO_END`] if it exceeds `time`. The history must be wrapped in
/// [`catch_panics`].
///
/// # Errors
/// Returns the history's own error, or [`NO_END`] on timeout.
pub fn with_time_limit(time: Duration, play: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    END.set(Instant::now().checked_add(time));
    let result = play();
    END.set(None);
    result
}

/// Aborts this thread's simulation run if its deadline has passed. Every loop of a run must reach this check.
pub fn check_time() {
    // Don't abort a run that is already unwinding: its destructors may still use the simulated disk and reach this
    // check.
    if END.get().is_some_and(|end| Instant::now() >= end) && !std::thread::panicking() {
        // Unwind without the panic hook, because a backtrace would not help.
        resume_unwind(Box::new(NO_END));
    }
}

/// Runs a history and converts a panic, such as a failed assertion, into an error.
///
/// # Errors
/// Returns the history's error or its panic message.
pub fn catch_panics(play: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    catch_unwind(AssertUnwindSafe(play)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        let text = text.unwrap_or_default();
        Err(if text == NO_END { text } else { format!("panic: {text}") })
    })
}

/// Shrinks a failing history by removing all steps that are not needed to reproduce `error`, which may start with `step
/// …: `.
pub fn shorten<S: Clone>(
    mut steps: Vec<S>,
    error: &str,
    play: impl Fn(&[S]) -> Result<(), String>,
) -> Vec<S> {
    let mut size = steps.len() / 2;
    while size > 0 {
        let mut at = 0;
        while at < steps.len() {
            let mut fewer = steps.clone();
            fewer.drain(at..(at + size).min(steps.len()));
            if play(&fewer).is_err_and(|other| kind(&other) == kind(error)) {
                steps = fewer;
            } else {
                at += size;
            }
        }
        size /= 2;
    }
    steps
}

/// Strips the `step N:` prefix and all digits from an error message, so that errors of the same kind compare equal.
fn kind(error: &str) -> String {
    let text = error.split_once(": ").filter(|_| error.starts_with("step")).map_or(error, |(_, text)| text);
    text.chars().filter(|letter| !letter.is_ascii_digit()).take(60).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_without_an_end_is_ended_and_the_next_one_is_not() {
        let endless = || {
            catch_panics(|| {
                loop {
                    check_time();
                }
            })
        };
        assert_eq!(with_time_limit(Duration::from_millis(1), endless), Err(NO_END.to_owned()));
        let after = || {
            catch_panics(|| {
                check_time();
                Ok(())
            })
        };
        assert_eq!(after(), Ok(()));
        assert_eq!(with_time_limit(Duration::MAX, after), Ok(()));
    }
}
