//! Leader election with pre-vote: a voter becomes a candidate only if a quorum would vote for it.
//!
//! ```text
//!  no leader for a while ─▶ pre-vote: "would you vote for me?" ─▶ a majority would ─▶ election (openraft)
//!                              ▲                                 otherwise ─▶ waits, in its old term
//!                              └─ refused by a voter that follows a leader, has just voted, or has newer entries
//! ```
//! openraft has no pre-vote, so a partitioned voter would keep raising its term and depose a healthy leader when it
//! returns. openraft's election timer is therefore disabled, and this task replaces it with the same timeouts.
//!
//! Invariant: answering a pre-vote changes no state and promises nothing; safety depends only on the real vote that
//! follows.
//!
//! An election needs syncs on the candidate, its voters and the new leader, and on a busy disk each may take a second.
//! The timeouts here therefore grow with the [sync latency](Durability::pace) of this host's log.

use super::durability::Durability;
use super::pledge::Pledge;
use super::{PoolRaft, TypeConfig};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use openraft::{AsyncRuntime as _, Config, LogId, RaftTypeConfig, ServerState};
use pool_state::Timing;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::future::Future;
use std::time::Duration;

type Runtime = <TypeConfig as RaftTypeConfig>::AsyncRuntime;
type Instant = <Runtime as openraft::AsyncRuntime>::Instant;

/// A refused pre-vote is retried after this fraction of the election timeout: soon enough to add little delay, without
/// busy-looping.
const PRE_VOTES_PER_TIMEOUT: u32 = 4;

/// Number of times per minimum election timeout that a leaderless voter checks whether to start an election.
const POLLS_PER_TIMEOUT: u32 = 5;

/// Number of disk syncs between casting a vote and receiving the elected leader's first message. They persist the vote,
/// the new leadership, and the followers' acceptance of the leader.
const SYNCS_UNTIL_LED: u32 = 4;

/// A pre-vote request, sent to each voter before an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreVote {
    /// Raft node ID of the host that wants to start an election.
    pub candidate: u64,
    /// ID of the candidate's last log entry.
    pub last_log: Option<LogId<u64>>,
}

/// A leader's request to compare a voter with itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanLead {
    pub leader: u64,
    pub symptom: Symptom,
}

/// The reason why a leader considers stepping down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Symptom {
    SlowDisk,
    BadLink,
}

/// Transport for sending requests to the other voters.
pub trait Electorate: Send + Sync {
    /// Asks the voter with this ID and address whether it would vote for the candidate now. Returns `None` if it
    /// does not answer.
    fn would_vote(
        &self,
        voter: u64,
        address: &str,
        request: PreVote,
    ) -> impl Future<Output = Option<bool>> + Send;

    /// Asks a voter whether it would do better than a leader with this symptom. No answer counts as no.
    fn can_lead(&self, voter: u64, address: &str, request: CanLead) -> impl Future<Output = bool> + Send;
}

/// Returns the leader stickiness: how long a voter refuses other candidates after hearing from a leader or casting a
/// vote.
#[must_use]
pub fn stickiness(timing: &Timing) -> Duration {
    Duration::from_millis(timing.election_min_ms + timing.election_max_ms)
}

/// Returns longer election timeouts for a witness, a small host that should become leader only if no other voter does.
#[must_use]
pub fn after_others(timing: Timing) -> Timing {
    let (election_min_ms, election_max_ms) = (timing.election_max_ms, 2 * timing.election_max_ms);
    Timing { election_min_ms, election_max_ms, ..timing }
}

/// Returns openraft's configuration for a pool's timing profile.
#[must_use]
pub fn raft_config(timing: &Timing) -> Config {
    let loyalty_ms = timing.election_min_ms + timing.election_max_ms;
    Config {
        // openraft's heartbeat timer is disabled, so this only limits how long an append request may take. A late answer
        // is still useful, because the quorum proof counts from the sending.
        heartbeat_interval: timing.election_max_ms,
        // openraft's own election timer is disabled, so `election_timeout_min` only limits how long a vote request may
        // take, including its disk syncs.
        election_timeout_min: loyalty_ms - 1,
        election_timeout_max: loyalty_ms,
        enable_elect: false,
        enable_heartbeat: false,
        ..Config::default()
    }
}

/// A snapshot of this node's election-related Raft state.
struct ElectionState {
    is_voter: bool,
    leads: bool,
    /// The voters of each configuration; there are two configurations during a membership change.
    voters: Vec<BTreeSet<u64>>,
    voted_for: Option<u64>,
    /// Whether this node's vote is for an elected leader rather than for a candidate.
    is_led: bool,
    /// Time since this node last voted or heard from its leader.
    silence: Duration,
}

impl ElectionState {
    fn is_alone(&self) -> bool {
        self.voters.iter().all(|config| config.len() == 1)
    }
}

async fn election_state(raft: &PoolRaft, me: u64) -> Option<ElectionState> {
    let read = raft.with_raft_state(move |state| {
        let members = state.membership_state.effective().membership();
        let voters = members.get_joint_config().clone();
        let all: BTreeSet<u64> = members.voter_ids().collect();
        let vote = state.vote_ref();
        ElectionState {
            is_voter: all.contains(&me),
            leads: state.server_state == ServerState::Leader,
            voters,
            voted_for: vote.leader_id().voted_for(),
            is_led: vote.is_committed(),
            silence: state
                .vote_last_modified()
                .map_or(Duration::MAX, |at| <Instant as openraft::Instant>::now() - at),
        }
    });
    read.await.ok()
}

fn is_quorum(voters: &[BTreeSet<u64>], granted: &BTreeSet<u64>) -> bool {
    !voters.is_empty() && voters.iter().all(|config| config.intersection(granted).count() * 2 > config.len())
}

/// Answers a Raft pre-vote: returns whether this host would vote for the candidate now. It refuses if it has recently
/// heard from a leader or voted (leader stickiness).
pub async fn would_vote(
    raft: &PoolRaft,
    me: u64,
    timing: &Timing,
    log: &Durability,
    pledge: &Pledge,
    request: PreVote,
) -> bool {
    let Some(own) = election_state(raft, me).await else { return false };
    // Only an election waits for disks. Heartbeats don't, so a slow disk is no reason to wait for a silent leader.
    let loyalty = stickiness(timing) + if own.is_led { Duration::ZERO } else { log.pace() * SYNCS_UNTIL_LED };
    let followed = raft.metrics().borrow().millis_since_quorum_ack.map(Duration::from_millis);
    let leads = own.leads && followed.is_some_and(|age| age <= loyalty);
    let is_bound = own.silence <= loyalty && own.voted_for != Some(request.candidate);
    let is_granted = !leads && !is_bound && request.last_log >= raft.data_metrics().borrow().last_log;
    if is_granted {
        pledge.give(raft.metrics().borrow().vote, Duration::from_millis(timing.election_min_ms) / 2);
    }
    is_granted
}

/// Sends a pre-vote to all voters in parallel. Returns whether a quorum would vote for this host, as soon as that is
/// known.
async fn wins_pre_vote(raft: &PoolRaft, me: u64, others: &impl Electorate) -> bool {
    let request = PreVote { candidate: me, last_log: raft.data_metrics().borrow().last_log };
    let agrees = |id, address: String| async move {
        id == me || others.would_vote(id, &address, request).await == Some(true)
    };
    quorum_agrees(raft, agrees).await
}

/// Calls `agrees` with each voter's ID and address in parallel, and returns whether it holds for a quorum.
pub async fn quorum_agrees<F: Future<Output = bool>>(
    raft: &PoolRaft,
    agrees: impl Fn(u64, String) -> F,
) -> bool {
    let stored = raft.metrics().borrow().membership_config.clone();
    let members = stored.membership();
    let address = |id| members.get_node(&id).map(|node| node.addr.clone()).unwrap_or_default();
    let ask = |id| agrees(id, address(id)).map(move |yes| yes.then_some(id));
    let mut answers: FuturesUnordered<_> = members.voter_ids().map(ask).collect();
    let mut granted = BTreeSet::new();
    while !is_quorum(members.get_joint_config(), &granted) {
        match answers.next().await {
            Some(answer) => granted.extend(answer),
            None => return false,
        }
    }
    true
}

/// Returns how long the election task may sleep, given that it starts an election after `patience` without a leader. A
/// change of vote or membership wakes it earlier.
fn time_to_sleep(own: &ElectionState, patience: Duration, timing: &Timing) -> Duration {
    let step = Duration::from_millis(timing.election_min_ms) / POLLS_PER_TIMEOUT;
    match (own.is_voter && !own.leads, own.is_led) {
        // Without a leader, wake up often: `patience` depends on the disk's sync latency, so it must be recomputed.
        (true, false) => step,
        (true, true) => patience.saturating_sub(own.silence).max(step),
        (false, _) => stickiness(timing),
    }
}

/// Starts a pre-vote and an election whenever the election timeout expires. Runs until Raft stops.
pub async fn run(raft: PoolRaft, me: u64, timing: Timing, log: Durability, others: impl Electorate) {
    let (loyalty, shortest) = (stickiness(&timing), Duration::from_millis(timing.election_min_ms));
    let draws = Config {
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        ..Config::default()
    };
    let draw = || Duration::from_millis(draws.new_rand_election_timeout::<Runtime>());
    let mut timeout = draw();
    let mut changes = raft.server_metrics();
    while let Some(own) = election_state(&raft, me).await {
        // Compute how long to wait before starting an election. With a known leader, wait at least until the other
        // voters stop rejecting pre-votes (leader stickiness). Without one, add time for a candidate's disk syncs.
        let patience = match (own.is_led, own.voted_for == Some(me)) {
            // A sole voter starts its election at once, since no other host can be leader.
            (_, false) if own.is_alone() => Duration::ZERO,
            (true, _) => loyalty + timeout - shortest,
            (false, _) => timeout + log.pace() * SYNCS_UNTIL_LED,
        };
        let pause = time_to_sleep(&own, patience, &timing);
        if own.is_voter && !own.leads && own.silence >= patience {
            timeout = draw();
            let asked = Runtime::timeout(loyalty, wins_pre_vote(&raft, me, &others)).await;
            // A leader or another candidate may have been heard meanwhile.
            let is_silent =
                async || election_state(&raft, me).await.is_some_and(|it| it.silence >= own.silence);
            if !matches!(asked, Ok(true)) || !is_silent().await {
                Runtime::sleep(timeout / PRE_VOTES_PER_TIMEOUT).await;
                continue;
            }
            // Starting an election fails only if Raft has stopped, which the next iteration detects.
            let _ = raft.trigger().elect().await;
        }
        // Wait for a change or the timeout. The channel closes only if Raft has stopped, which the next iteration
        // detects.
        let _ = Runtime::timeout(pause, changes.changed()).await;
    }
}
