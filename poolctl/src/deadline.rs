//! Enforces `--timeout` on the whole command: calls, file I/O, streams and prompts.
//!
//! ```text
//!  timeout expires ─▶ the command's future is dropped, with its resources ─▶ exit 6
//!                       └─ it is blocked in a system call ─▶ a watchdog thread exits the process
//! ```

use crate::{client::timed_out, failure::Failure};
use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

/// Grace period after `--timeout` before the running command is cancelled. It lets the API client's own deadline expire
/// first, which gives a more specific error.
const GRACE: Duration = Duration::from_millis(200);

/// Time that a timed-out command gets to clean up before the watchdog thread ends the process.
const END_LIMIT: Duration = Duration::from_secs(1);

/// Runs a `poolctl` command and cancels it at the time limit. If the command blocks and can't be cancelled, a watchdog
/// thread calls `stuck`.
///
/// # Errors
/// Fails if the command fails or times out.
pub async fn bounded(
    limit: Option<Duration>,
    command: impl Future<Output = Result<(), Failure>>,
    stuck: impl FnOnce(Duration) + Send + 'static,
) -> Result<(), Failure> {
    let Some(limit) = limit else { return command.await };
    let allowed = limit.saturating_add(GRACE);
    // Dropping the sender tells the watchdog thread that the command has finished.
    let (runs, ended) = mpsc::channel::<()>();
    thread::spawn(move || {
        if ended.recv_timeout(allowed.saturating_add(END_LIMIT)) == Err(RecvTimeoutError::Timeout) {
            stuck(limit);
        }
    });
    let result = tokio::time::timeout(allowed, command).await;
    drop(runs);
    result.unwrap_or_else(|_| Err(timed_out(limit)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_longest_time_limit_can_be_given() {
        let ended = bounded(Some(Duration::MAX), async { Ok(()) }, |limit| panic!("{limit:?} are not over"));
        assert_eq!(ended.await, Ok(()));
    }

    #[tokio::test]
    async fn a_command_that_can_not_be_dropped_is_ended_all_the_same() {
        let (sender, receiver) = mpsc::channel();
        let stuck = move |limit| sender.send(limit).unwrap();
        // Simulate a command that blocks the runtime's only thread, as a read from an idle pipe would.
        let command = async move {
            assert_eq!(receiver.recv(), Ok(Duration::from_millis(1)));
            Ok(())
        };
        assert_eq!(bounded(Some(Duration::from_millis(1)), command, stuck).await, Ok(()));
    }
}
