//! Tracks how much of the Raft log is durable, and holds back the operations that depend on it.
//!
//! openraft blocks while it waits for a log write, and neither sends nor answers heartbeats. On a disk shared with
//! guests, an fsync may take a second. So a write is reported as complete as soon as it can be read back, and only the
//! operations that expose an entry to others wait for the disk:
//!
//! ```text
//!  leader    entry ─▶ log ─▶ sync ─▶ sent to followers          heartbeats go out meanwhile
//!  follower  entry ─▶ log ─▶ sync ─▶ acknowledged               as far as it is durable, within one heartbeat
//!  both                      sync ─▶ applied
//! ```
//! Invariant: an entry that a power loss could erase is never sent, acknowledged or applied, so losing it is equivalent
//! to never having had it. A leader counts itself for an entry before its sync, but a commit also needs a follower,
//! which receives the entry only after that sync. If the leader is the only voter, the commit is not visible until the
//! entry is applied.
//!
//! An entry that has been truncated in the meantime may still be acknowledged. That is harmless: no host that voted for
//! the truncating leader can have acknowledged it, so it never reaches a quorum.
//!
//! Votes are not affected: a vote, and every entry written before it, is durable before the vote is granted.

use super::{TypeConfig, now};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{AsyncRuntime as _, LogId, RaftTypeConfig};
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;

type Runtime = <TypeConfig as RaftTypeConfig>::AsyncRuntime;

/// Decay of the sync latency estimate: the percentage that it keeps after each faster sync.
const PACE_KEPT_PERCENT: u32 = 90;

/// Limit of the sync latency estimate, which lengthens elections.
const PACE_MAX: Duration = Duration::from_millis(1_500);

/// Time in which the sync latency estimate decays to zero if the log is idle.
const PACE_LIFE: Duration = Duration::from_secs(30);

/// The durable prefix of this host's Raft log. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Durability {
    progress: Arc<Mutex<Progress>>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The first log index that is not yet durable.
    next: u64,
    /// The disk error that stopped syncing of the Raft log, if any. No further entry becomes durable after it.
    failure: Option<String>,
    /// Tasks that wait for a log index to become durable, in arrival order. A `None` index waits only for a disk
    /// failure.
    waiting: Vec<(Option<u64>, oneshot::Sender<()>)>,
    /// Current estimate of how long a disk sync of the Raft log takes.
    pace: Duration,
    /// The longest sync since [`Durability::take_slowest`].
    slowest: Duration,
    /// Time of the last update of `pace`.
    paced_at: Duration,
    /// The last index and the start time of each write that is not durable yet, oldest first.
    pending: VecDeque<(u64, Duration)>,
}

impl Progress {
    fn pace(&self) -> Duration {
        let left = PACE_LIFE.saturating_sub(now().saturating_sub(self.paced_at));
        self.pace.mul_f64(left.div_duration_f64(PACE_LIFE))
    }

    fn wake(&mut self) {
        let (next, has_failed) = (self.next, self.failure.is_some());
        let is_over = |index: Option<u64>| has_failed || index.is_some_and(|index| index < next);
        for (_, waiter) in self.waiting.extract_if(.., |(index, _)| is_over(*index)) {
            // Ignore a failed send: the waiter may have timed out.
            let _ = waiter.send(());
        }
    }
}

/// The log IDs in a received Raft append request: the ID of the entry that precedes the request's entries, then the IDs
/// of those entries.
#[derive(Debug, Clone)]
pub struct ReceivedIds(Vec<LogId<u64>>);

impl ReceivedIds {
    /// Collects the log IDs that must be durable before a Raft append request can be acknowledged in full.
    #[must_use]
    pub fn of(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        Self(
            request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id)).collect(),
        )
    }
}

impl Durability {
    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the entries up to this index are being written.
    pub fn writing(&self, index: u64) {
        self.progress().pending.push_back((index, now()));
    }

    /// Returns how long the oldest pending write has waited for the disk.
    #[must_use]
    pub fn stall(&self) -> Option<Duration> {
        self.progress().pending.front().map(|(_, since)| now().saturating_sub(*since))
    }

    /// Records that the log is durable up to and including this index.
    pub fn reached(&self, index: u64) {
        let mut progress = self.progress();
        progress.next = progress.next.max(index + 1);
        progress.pending.retain(|(last, _)| *last > index);
        progress.wake();
    }

    /// Records that the log was truncated from this index on.
    pub fn truncated(&self, index: u64) {
        let mut progress = self.progress();
        progress.next = progress.next.min(index);
        progress.pending.retain(|(last, _)| *last < index);
    }

    /// Records a disk failure. All current and future waiters for entries that are not durable get this error.
    pub fn failed(&self, error: &io::Error) {
        let mut progress = self.progress();
        progress.failure = Some(error.to_string());
        progress.wake();
    }

    /// Records the latency of one sync.
    pub fn took(&self, time: Duration) {
        let mut progress = self.progress();
        progress.pace = time.max(progress.pace() * PACE_KEPT_PERCENT / 100).min(PACE_MAX);
        progress.paced_at = now();
        progress.slowest = progress.slowest.max(time);
    }

    /// Returns the longest sync since the last call, including an unfinished one.
    #[must_use]
    pub fn take_slowest(&self) -> Duration {
        let finished = std::mem::take(&mut self.progress().slowest);
        finished.max(self.stall().unwrap_or_default())
    }

    /// Returns the recent sync latency. The estimate rises immediately and decays gradually.
    #[must_use]
    pub fn pace(&self) -> Duration {
        self.progress().pace()
    }

    /// Resolves when the disk has failed, with the cause.
    pub async fn failure(&self) -> String {
        loop {
            let failed = {
                let mut progress = self.progress();
                if let Some(failure) = &progress.failure {
                    return failure.clone();
                }
                let (waiter, failed) = oneshot::channel();
                progress.waiting.push((None, waiter));
                failed
            };
            // Ignore the result: the wait can't fail, because the sender stays in `progress.waiting` until it has sent.
            let _ = failed.await;
        }
    }

    /// Waits until an entry is durable.
    ///
    /// # Errors
    /// The disk has failed.
    pub async fn wait(&self, index: u64) -> io::Result<()> {
        loop {
            let reached = {
                let mut progress = self.progress();
                if progress.next > index {
                    return Ok(());
                }
                if let Some(failure) = &progress.failure {
                    return Err(io::Error::other(failure.clone()));
                }
                progress.waiting.retain(|(_, waiter)| !waiter.is_closed());
                let (waiter, reached) = oneshot::channel();
                progress.waiting.push((Some(index), waiter));
                reached
            };
            let _ = reached.await;
        }
    }

    fn is_behind(&self, index: u64) -> bool {
        self.progress().next <= index
    }

    /// Waits up to `limit` for the Raft log entry at `index` to become durable. Returns the first log index that is not
    /// durable.
    async fn wait_at_most(&self, index: u64, limit: Duration) -> io::Result<u64> {
        if self.is_behind(index)
            && let Ok(reached) = Runtime::timeout(limit, self.wait(index)).await
        {
            reached?;
        }
        Ok(self.progress().next)
    }

    /// Waits up to `limit` for the entries of an outgoing Raft append request to become durable locally, and removes
    /// those that don't. If any were removed, returns the last remaining log ID; the caller must then treat the
    /// follower's response as a partial success.
    ///
    /// # Errors
    /// Fails if the disk has failed, or if not even the log's first entry is durable.
    pub async fn hold_back(
        &self,
        request: &mut AppendEntriesRequest<TypeConfig>,
        limit: Duration,
    ) -> io::Result<Option<LogId<u64>>> {
        let Some(last) = request.entries.last().map(|entry| entry.log_id.index) else { return Ok(None) };
        let next = self.wait_at_most(last, limit).await?;
        if last < next {
            return Ok(None);
        }
        request.entries.retain(|entry| entry.log_id.index < next);
        let left = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        left.map(Some).ok_or_else(|| io::ErrorKind::TimedOut.into())
    }

    /// Waits up to `limit` for received Raft entries to become durable, then builds an `AppendEntries` response that
    /// acknowledges only the durable ones.
    ///
    /// # Errors
    /// The disk has failed, or none of the request's log IDs is durable yet.
    pub async fn acknowledge(
        &self,
        received: &ReceivedIds,
        limit: Duration,
    ) -> io::Result<AppendEntriesResponse<u64>> {
        let Some(last) = received.0.last() else { return Ok(AppendEntriesResponse::Success) };
        let next = self.wait_at_most(last.index, limit).await?;
        if last.index < next {
            return Ok(AppendEntriesResponse::Success);
        }
        let durable = received.0.iter().rfind(|id| id.index < next);
        let durable = durable.copied().ok_or(io::ErrorKind::TimedOut)?;
        Ok(AppendEntriesResponse::PartialSuccess(Some(durable)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::{CommittedLeaderId, Entry, EntryPayload, Vote};

    const LIMIT: Duration = Duration::from_millis(5);

    fn log_id(index: u64) -> LogId<u64> {
        LogId::new(CommittedLeaderId::new(1, 1), index)
    }

    fn request(prev: u64, entries: std::ops::RangeInclusive<u64>) -> AppendEntriesRequest<TypeConfig> {
        let entry = |index| Entry { log_id: log_id(index), payload: EntryPayload::Blank };
        AppendEntriesRequest {
            vote: Vote::new(1, 1),
            prev_log_id: Some(log_id(prev)),
            entries: entries.map(entry).collect(),
            leader_commit: None,
        }
    }

    #[tokio::test]
    async fn what_is_not_durable_is_neither_sent_nor_acknowledged() {
        let log = Durability::default();
        log.reached(7);
        let mut all = request(4, 5..=9);
        let received = ReceivedIds::of(&all);
        assert_eq!(log.hold_back(&mut all, LIMIT).await.unwrap(), Some(log_id(7)));
        assert_eq!(all.entries.len(), 3);
        let answer = log.acknowledge(&received, LIMIT).await.unwrap();
        assert_eq!(answer, AppendEntriesResponse::PartialSuccess(Some(log_id(7))));
        // Check that an append request is reduced to a heartbeat if none of its entries is durable yet.
        let mut none = request(7, 8..=9);
        assert_eq!(log.hold_back(&mut none, LIMIT).await.unwrap(), Some(log_id(7)));
        assert!(none.entries.is_empty());
        // `acknowledge` must fail here, since not even entry 8, which precedes the request's entries, is durable.
        assert!(log.acknowledge(&ReceivedIds::of(&request(8, 9..=9)), LIMIT).await.is_err());
        log.reached(9);
        assert_eq!(log.hold_back(&mut request(4, 5..=9), LIMIT).await.unwrap(), None);
        assert_eq!(log.acknowledge(&received, LIMIT).await.unwrap(), AppendEntriesResponse::Success);
        log.truncated(6);
        assert_ne!(log.acknowledge(&received, LIMIT).await.unwrap(), AppendEntriesResponse::Success);
    }

    #[tokio::test]
    async fn a_failed_disk_fails_whoever_waits_for_it() {
        let log = Durability::default();
        log.reached(7);
        let (waits, ()) = tokio::join!(log.wait(8), async { log.failed(&io::Error::other("burnt")) });
        assert!(waits.unwrap_err().to_string().contains("burnt"));
        assert!(log.wait(7).await.is_ok());
        assert!(log.hold_back(&mut request(7, 8..=8), LIMIT).await.is_err());
        assert_eq!(log.failure().await, "burnt");
    }
}
