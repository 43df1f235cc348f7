//! Quorum proof: the last time at which a quorum is known to have followed this leader.
//!
//! ```text
//!  heartbeat ─▶ host answers ─▶ [`answered`](QuorumProof::answered) ─┐
//!                                                                    ├─▶ the last time at which a quorum was asked
//!  too long ago ─▶ an explicit probe ────────────────────────────────┘
//! ```
//! A partitioned leader must not extend leases, so they depend on this time. openraft's own metric is unsuitable: it is
//! only as fresh as its last publication, and its clock stops during suspend. This module instead takes CLOCK_BOOTTIME
//! *before* each request to a host; once a quorum has answered, it knew of no newer leader at that time or later.
//! Heartbeats serve as these requests, but they pause while a host receives many entries or a snapshot. A background
//! task therefore sends its own probe when the last confirmation gets too old.

use super::{PoolRaft, heartbeats, now};
use crate::polling;
use crate::sync::lock;
use openraft::ServerState;
use pool_state::Timing;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Heartbeats may be early or late by their interval divided by this number, because of clock differences and response
/// latency.
const SLACK_PART: u32 = 20;

/// The leader's most recent confirmation that a quorum follows it. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct QuorumProof {
    last: Arc<Mutex<Option<Proof>>>,
    /// The most recent request from this leader that each host has answered, by Raft node ID.
    answers: Arc<Mutex<BTreeMap<u64, Proof>>>,
    new_answer: Arc<Notify>,
}

/// The Raft term and send time of a request from the leader. Ordered from earliest to latest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Proof {
    term: u64,
    asked: Duration,
}

impl QuorumProof {
    /// Returns how long ago a quorum last confirmed this leader in the current term.
    pub fn age(&self, raft: &PoolRaft) -> Option<Duration> {
        let term = self.count_answers(raft);
        self.age_in(term)
    }

    fn age_in(&self, term: u64) -> Option<Duration> {
        let last = *lock(&self.last);
        last.filter(|proof| proof.term == term).map(|proof| now().saturating_sub(proof.asked))
    }

    /// Records that `host` answered a request that the leader of `term` sent at time `asked`, and that `host` knew of
    /// no newer leader.
    pub fn answered(&self, host: u64, term: u64, asked: Duration) {
        let proof = Proof { term, asked };
        lock(&self.answers).entry(host).and_modify(|last| *last = proof.max(*last)).or_insert(proof);
        self.new_answer.notify_waiters();
    }

    /// Returns whether `host` has answered a request that was sent at `since` or later.
    pub fn has_answered(&self, host: u64, since: Duration) -> bool {
        lock(&self.answers).get(&host).is_some_and(|answer| answer.asked >= since)
    }

    /// If a Raft heartbeat is due now, waits for the followers to respond to it, but no longer than their usual
    /// response time.
    pub async fn await_heartbeat(&self, raft: &PoolRaft, timing: &Timing) {
        self.await_younger(|| self.age(raft), heartbeats::interval(timing)).await;
    }

    async fn await_younger(&self, age: impl Fn() -> Option<Duration>, interval: Duration) {
        let slack = interval / SLACK_PART;
        let answered = async {
            loop {
                let new_answer = self.new_answer.notified();
                if age().is_none_or(|age| age.abs_diff(interval) > slack) {
                    return;
                }
                new_answer.await;
            }
        };
        // Ignore a timeout: the caller then checks how old the last quorum confirmation is, as it would on success.
        let _ = tokio::time::timeout(slack, answered).await;
    }

    /// Periodically reconfirms that a quorum still follows this host while it is leader.
    pub async fn run(self, raft: PoolRaft, timing: Timing, stop: CancellationToken) {
        let lease_renew = Duration::from_millis(timing.lease_renew_ms);
        let mut role = raft.server_metrics();
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                leads = role.wait_for(|role| role.state == ServerState::Leader) => if leads.is_err() { return },
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.refresh(&raft, &timing) => {}
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = polling::next(lease_renew) => {}
            }
        }
    }

    /// Checks that a quorum still follows this leader, unless that was confirmed within the lease renewal interval.
    async fn refresh(&self, raft: &PoolRaft, timing: &Timing) {
        self.await_heartbeat(raft, timing).await;
        let age_max = Duration::from_millis(timing.lease_renew_ms);
        let (term, asked) = (self.count_answers(raft), now());
        let is_young = self.age_in(term).is_some_and(|age| age < age_max);
        // Probe the quorum if the last confirmation is too old. This needs no timeout, since openraft limits each probe
        // like an append request.
        if !is_young && raft.get_read_log_id().await.is_ok() {
            self.note(Proof { term, asked });
        }
    }

    /// Updates the time at which a quorum last confirmed this host's leadership, based on the recorded Raft responses.
    /// Returns the current term.
    fn count_answers(&self, raft: &PoolRaft) -> u64 {
        let (metrics, now) = (raft.metrics(), now());
        let metrics = metrics.borrow();
        let (term, answers) = (metrics.current_term, lock(&self.answers));
        let asked = |host| match answers.get(&host) {
            // Count the leader towards the quorum, as if it had answered its own heartbeat just now.
            _ if host == metrics.id => Some(now),
            answer => answer.filter(|answer| answer.term == term).map(|answer| answer.asked),
        };
        if metrics.state == ServerState::Leader
            && let Some(asked) =
                quorum_asked_at(metrics.membership_config.membership().get_joint_config(), asked)
        {
            self.note(Proof { term, asked });
        }
        term
    }

    fn note(&self, proof: Proof) {
        let mut last = lock(&self.last);
        *last = (*last).max(Some(proof));
    }
}

/// Returns the latest time T for which a quorum of every voter configuration has answered a request sent at or after T.
/// Returns `None` if too few voters have answered.
pub fn quorum_asked_at(
    voters: &[BTreeSet<u64>],
    asked: impl Fn(u64) -> Option<Duration>,
) -> Option<Duration> {
    let of_config = |config: &BTreeSet<u64>| {
        let mut times: Vec<Duration> = config.iter().filter_map(|host| asked(*host)).collect();
        times.sort_unstable_by_key(|time| Reverse(*time));
        times.get(config.len() / 2).copied()
    };
    // Take the earliest time over all voter configurations. A configuration without a quorum of answers yields `None`,
    // which sorts lowest and so becomes the result.
    voters.iter().map(of_config).min().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(asked: &[(u64, u64)], voters: &[&[u64]]) -> Option<u64> {
        let asked: BTreeMap<u64, u64> = asked.iter().copied().collect();
        let voters: Vec<BTreeSet<u64>> = voters.iter().map(|it| it.iter().copied().collect()).collect();
        quorum_asked_at(&voters, |host| asked.get(&host).copied().map(Duration::from_secs))
            .map(|time| time.as_secs())
    }

    #[test]
    fn a_majority_was_asked_when_its_slowest_member_was() {
        assert_eq!(seconds(&[(1, 9)], &[&[1]]), Some(9));
        assert_eq!(seconds(&[(1, 9), (2, 4), (3, 7)], &[&[1, 2, 3]]), Some(7));
        assert_eq!(seconds(&[(1, 9), (2, 4)], &[&[1, 2]]), Some(4));
        assert_eq!(seconds(&[(1, 9), (2, 8), (3, 7), (4, 2)], &[&[1, 2, 3, 4]]), Some(7));
        assert_eq!(seconds(&[(1, 9), (2, 8), (3, 7)], &[&[1, 4, 5]]), None, "two have no vote");
        assert_eq!(seconds(&[], &[]), None);
    }

    #[test]
    fn while_voters_change_both_majorities_are_needed() {
        let asked = [(1, 9), (2, 8), (3, 3), (4, 2)];
        assert_eq!(seconds(&asked, &[&[1, 2, 3], &[1, 3, 4]]), Some(3));
        assert_eq!(seconds(&asked[..2], &[&[1, 2, 3], &[1, 3, 4]]), None);
    }

    #[tokio::test]
    async fn a_heartbeat_is_waited_for_when_it_is_due_until_a_majority_has_answered() {
        use futures::FutureExt as _;
        let (proof, hours) = (QuorumProof::default(), Duration::from_hours);
        let age = std::cell::Cell::new(None);
        let wait = || Box::pin(proof.await_younger(|| age.get(), hours(100)));
        for not_due in [None, Some(hours(94)), Some(hours(106))] {
            age.set(not_due);
            assert!(wait().now_or_never().is_some(), "{not_due:?}");
        }
        age.set(Some(hours(99)));
        let mut waiting = wait();
        assert!((&mut waiting).now_or_never().is_none());
        proof.answered(2, 1, Duration::ZERO);
        assert!((&mut waiting).now_or_never().is_none(), "one host is no majority");
        age.set(Some(Duration::ZERO));
        proof.answered(3, 1, Duration::ZERO);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn only_the_last_answer_of_a_host_counts() {
        let proof = QuorumProof::default();
        for (term, asked) in [(2, 5), (2, 9), (2, 7), (1, 99)] {
            proof.answered(3, term, Duration::from_secs(asked));
        }
        let last = lock(&proof.answers)[&3];
        assert_eq!(last, Proof { term: 2, asked: Duration::from_secs(9) });
        assert_eq!(proof.age_in(2), None, "one host is no majority");
    }
}
