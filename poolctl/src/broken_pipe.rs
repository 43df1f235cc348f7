//! Handles a reader of standard output that exits early, such as `head` or `grep -m1`. That prints no error, and it
//! ends commands that would otherwise run forever.

use crate::failure::{Exit, Failure};
use std::{
    future::pending,
    io,
    os::fd::{AsFd, BorrowedFd},
};
use tokio::{io::Interest, net::unix::pipe};

/// Converts a write error on standard output to a failure.
#[must_use]
pub fn write_failure(error: &io::Error) -> Failure {
    if error.kind() == io::ErrorKind::BrokenPipe { gone() } else { Failure::local("standard output", error) }
}

/// Runs `work` until the reader of standard output goes away. Without this, a watch on an idle pool would never write
/// and so never notice.
///
/// # Errors
/// Fails if `work` fails or the reader has gone away.
pub async fn while_read(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let output = io::stdout();
    tokio::select! {
        result = work => result,
        () = pipe_closed(output.as_fd()) => Err(gone()),
    }
}

fn gone() -> Failure {
    Failure::new(Exit::BrokenPipe, "NO_READER", "standard output", "the reader has closed the pipe")
}

/// Waits until the read end of the pipe is closed. Never returns if the output is a regular file.
async fn pipe_closed(output: BorrowedFd<'_>) {
    // Leave the pipe in blocking mode: other programs may share it, and this function only polls it for an error.
    let watched = output.try_clone_to_owned().and_then(pipe::Sender::from_owned_fd_unchecked);
    let Ok(watched) = watched else { return pending().await };
    if watched.ready(Interest::ERROR).await.is_err() {
        pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{future::ready, time::Duration};

    #[tokio::test]
    async fn a_watch_ends_when_its_reader_goes_away_and_not_before() {
        let (reader, writer) = io::pipe().unwrap();
        tokio::select! {
            biased;
            () = pipe_closed(writer.as_fd()) => panic!("the reader is there"),
            () = ready(()) => {}
        }
        drop(reader);
        tokio::time::timeout(Duration::from_secs(60), pipe_closed(writer.as_fd())).await.unwrap();
    }

    #[test]
    fn only_a_reader_that_is_gone_is_worth_no_message() {
        let exit = |kind: io::ErrorKind| write_failure(&kind.into()).exit as u8;
        assert_eq!(exit(io::ErrorKind::BrokenPipe), 141);
        assert_eq!(exit(io::ErrorKind::StorageFull), 1);
    }
}
