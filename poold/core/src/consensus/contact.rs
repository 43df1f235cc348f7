//! Tracks when this host last knew its state to be current, so that a stale state is not mistaken for the current one.
//!
//! ```text
//!  linearizable read ── succeeds ─▶ Contact ◀── granted lease; at the leader, answers of its followers
//!                                      │
//!  answer to a client ◀─ its age ──────┴─▶ health, metrics
//! ```
//! Invariant: the recorded time is never later than a moment at which a quorum followed the leader that was asked. A
//! partitioned host can't detect the partition; it only sees that time grow old. [`fresh`](super::fresh) uses it for
//! stale reads.
//!
//! This time can only postpone decisions of the pool. Leases use their own, stricter proof
//! ([`quorum`](super::quorum)).

use crate::clock::{boottime, milliseconds};
use crate::sync::lock;
use pool_state::Timing;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Minimum time without contact before quorum counts as lost; a busy machine may be this slow under any timing profile.
const SILENCE_MIN: Duration = Duration::from_secs(5);

tokio::task_local! {
    /// Age in milliseconds of the oldest pool state read for the current API response; 0 if none was stale.
    static ANSWER: Arc<AtomicU64>;
}

/// The time of this host's last contact with a quorum. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct Contact {
    /// Time of the last contact with a quorum, in milliseconds on CLOCK_BOOTTIME; 0 if there was none since the daemon
    /// started.
    last_ms: Arc<AtomicU64>,
    /// The latest gap between two contacts that was at least `silence_max` long, or else that before the first.
    outage: Arc<Mutex<Option<Range<Duration>>>>,
    pub(super) lag_entries: Arc<AtomicU64>,
    /// Start time of this daemon on CLOCK_BOOTTIME.
    pub(super) started: Duration,
    /// Time without contact after which quorum counts as lost; longer than an election.
    pub(super) silence_max: Duration,
}

impl Contact {
    pub(super) fn new(timing: &Timing) -> Self {
        let silence_max = Duration::from_millis(timing.lease_ttl_ms).max(SILENCE_MIN);
        Self {
            last_ms: Arc::default(),
            outage: Arc::default(),
            lag_entries: Arc::default(),
            started: boottime(),
            silence_max,
        }
    }

    /// Records that a quorum acknowledged the Raft leader at time `at` or later.
    pub(super) fn record(&self, at: Duration) {
        let before = self.last().unwrap_or(self.started);
        if self.last().is_none() || at >= before + self.silence_max {
            *lock(&self.outage) = Some(before..at);
        }
        self.last_ms.fetch_max(milliseconds(at), Ordering::Relaxed);
    }

    pub(super) fn outage(&self) -> Option<Range<Duration>> {
        lock(&self.outage).clone()
    }

    pub(super) fn last(&self) -> Option<Duration> {
        match self.last_ms.load(Ordering::Relaxed) {
            0 => None,
            ms => Some(Duration::from_millis(ms)),
        }
    }
}

/// Runs a request handler, and also returns the age of the oldest stale state that it read; `None` if all were current.
pub async fn with_age<T>(answer: impl Future<Output = T>) -> (T, Option<Duration>) {
    let noted = Arc::new(AtomicU64::new(0));
    let answer = ANSWER.scope(noted.clone(), answer).await;
    match noted.load(Ordering::Relaxed) {
        0 => (answer, None),
        ms => (answer, Some(Duration::from_millis(ms))),
    }
}

/// Records the age of the possibly stale pool state that the current API request has read. Does nothing outside a
/// request handler.
pub(super) fn note(age: Duration) {
    // Ignore the error, which means that this task is not a request handler and has nowhere to record the state's age.
    let _ = ANSWER.try_with(|noted| noted.fetch_max(milliseconds(age).max(1), Ordering::Relaxed));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_answer_is_as_old_as_the_oldest_state_in_it() {
        let (_, age) = with_age(async {}).await;
        assert_eq!(age, None);
        let (_, age) = with_age(async {
            note(Duration::from_secs(2));
            note(Duration::from_secs(90));
            note(Duration::from_secs(3));
        })
        .await;
        assert_eq!(age, Some(Duration::from_secs(90)));
        // Check that a response built from a stale pool state is marked as stale even if the recorded age is zero.
        assert!(with_age(async { note(Duration::ZERO) }).await.1.is_some());
        // Outside a `with_age` scope, `note` has no effect and must not panic.
        note(Duration::from_secs(5));
    }

    #[test]
    fn contact_never_goes_back_in_time() {
        let contact = Contact::new(&Timing::default());
        assert_eq!(contact.last(), None);
        contact.record(Duration::from_secs(9));
        contact.record(Duration::from_secs(4));
        assert_eq!(contact.last(), Some(Duration::from_secs(9)));
    }
}
