//! Tracks whether a command's output is the pool's current state or a stale one.
//!
//! A host without a quorum answers from its last known state and reports the age of that state. The
//! [`client`](crate::client) tries the other hosts first and records here any stale answer that it had to use. Every
//! table and object then shows the time of the state, and the command exits with [`Exit::NoQuorum`], so that neither a
//! person nor a script mistakes stale data for current data.

use crate::{
    cells::timestamp,
    failure::{Exit, Failure},
};
use std::{
    cell::Cell,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

thread_local! {
    /// Unix time in milliseconds of the oldest stale pool state that a response was based on. It can be thread-local
    /// because one thread makes all API calls and prints their results.
    static SINCE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// If the displayed pool state is stale, returns the Unix time in milliseconds at which it was last current.
pub fn since_ms() -> Option<u64> {
    SINCE.get()
}

/// Returns the Unix time in milliseconds at which a pool state that is `age` old was current.
pub fn time_of(age: Duration) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.saturating_sub(age).as_millis()).unwrap_or(u64::MAX)
}

/// Records that the command used a stale pool state dating from `since_ms`. The oldest such time is kept.
pub fn note(since_ms: u64) {
    SINCE.set(Some(SINCE.get().map_or(since_ms, |other| other.min(since_ms))));
}

/// Clears the record that the command used a stale pool state. Called when a watch is reopened.
pub fn forget() {
    SINCE.set(None);
}

/// A pool state timestamp (Unix milliseconds) below this value means that the responding host has no state yet.
const NO_STATE_MS: u64 = 86_400_000;

/// Returns the warning printed above output that is stale because the responding host has no quorum.
pub fn sentence(since_ms: u64) -> String {
    if since_ms < NO_STATE_MS {
        return "this host has no state of the pool yet, and has no quorum".to_owned();
    }
    format!("as of {}: the pool has no quorum", timestamp(since_ms))
}

/// Turns a command's result into a no-quorum failure if it was based on stale state. Changes are exempt, because
/// committing one requires a quorum.
///
/// # Errors
/// Fails if the command failed, or if a read-only command saw stale state.
pub fn check_result(result: Result<(), Failure>, is_change: bool) -> Result<(), Failure> {
    let Some(since_ms) = since_ms().filter(|_| !is_change) else { return result };
    let (object, cause) = match result {
        Ok(()) => ("pool".to_owned(), sentence(since_ms)),
        // A not-found, blocked or usage error may be due to the stale state, so report it as a no-quorum failure too.
        Err(Failure { exit: Exit::NotFound | Exit::Blocked | Exit::Usage, object, cause, .. }) => {
            (object, format!("{cause}; {}", sentence(since_ms)))
        }
        Err(failure) => return Err(failure),
    };
    Err(Failure::new(Exit::NoQuorum, "NO_QUORUM", object, cause)
        .with_remedy("bring enough voting hosts back online; `poolctl host list` shows them"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_saw_an_old_state_ends_with_5_and_says_since_when() {
        let missing = || Err(Failure::new(Exit::NotFound, "VM_NOT_FOUND", "vm a", "there is no vm `a`"));
        assert_eq!(check_result(Ok(()), false), Ok(()));
        assert_eq!(check_result(missing(), false), missing());
        note(951_782_400_000);
        note(1_795_512_600_000);
        let seen = check_result(Ok(()), false).unwrap_err();
        assert_eq!((seen.exit, seen.reason.as_str()), (Exit::NoQuorum, "NO_QUORUM"));
        assert!(seen.cause.starts_with("as of 2000-02-29T00:00:00Z: the pool has no quorum"), "{seen}");
        let seen = check_result(missing(), false).unwrap_err();
        assert_eq!(seen.exit, Exit::NoQuorum);
        assert!(seen.cause.starts_with("there is no vm `a`; as of 2000"), "{seen}");
        assert!(sentence(300).starts_with("this host has no state of the pool yet"));
        // Check that a command that successfully changed the pool still succeeds if it also read a stale pool state.
        assert_eq!(check_result(Ok(()), true), Ok(()));
        forget();
        assert_eq!(check_result(Ok(()), false), Ok(()));
    }
}
