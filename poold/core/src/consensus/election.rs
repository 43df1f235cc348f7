//! When a voter stands for election: only when a majority would vote for it.
//!
//! ```text
//!  no leader for a while ─▶ pre-vote: "would you vote for me?" ─▶ a majority would ─▶ election (openraft)
//!                              ▲                                 otherwise ─▶ waits, in its old term
//!                              └─ refused by whoever follows a leader, has just voted, or has newer entries
//! ```
//! openraft has no pre-vote. A voter that was cut off would raise its term again and again, and with it depose a healthy leader as soon as
//! it is back. So openraft's own election timer is off, and this task decides in its place, by the same times.
//!
//! Invariant: an answer to a pre-vote changes nothing and promises nothing; safety rests on the vote that follows.
//!
//! Each vote needs a sync at the candidate, at its voters and at the new leader, and on a busy disk each may take a second. So all times here
//! grow with the [pace](Durability::pace) of this host's own log.

use super::durability::Durability;
use super::{PoolRaft, TypeConfig};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::{AsyncRuntime as _, Config, LogId, RaftTypeConfig, ServerState};
use pool_state::Timing;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::future::Future;
use std::time::Duration;

type Runtime = <TypeConfig as RaftTypeConfig>::AsyncRuntime;
type Instant = <Runtime as openraft::AsyncRuntime>::Instant;

/// A refused voter asks again after this part of an election timeout: soon enough that it costs nobody time, and not in a busy loop.
const ASKS_PER_TIMEOUT: u32 = 4;

/// A voter without a leader looks this often within the shortest election timeout whether it is time.
const LOOKS_PER_TIMEOUT: u32 = 5;

/// Syncs from a vote until the elected leader is heard: of the vote, of the leadership, of what its followers make of that.
pub const SYNCS_UNTIL_LED: u32 = 4;

/// What a voter is asked before an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreVote {
    /// Who would stand.
    pub candidate: u64,
    /// Its last entry.
    pub last_log: Option<LogId<u64>>,
}

/// The way to the other voters.
pub trait Electorate: Send + Sync {
    /// Whether a voter, by its id and address, would vote for a candidate now. One that does not answer would not.
    fn would_vote(&self, voter: u64, address: &str, request: PreVote) -> impl Future<Output = bool> + Send;
}

/// As long as this, a voter keeps to a leader that it has heard, and to a candidate that it has voted for.
#[must_use]
pub fn loyalty(timing: &Timing) -> Duration {
    Duration::from_millis(timing.election_min_ms + timing.election_max_ms)
}

/// The times of a voter that stands only when none of the others did: it is small, and a leader has work.
#[must_use]
pub fn after_others(timing: Timing) -> Timing {
    let (election_min_ms, election_max_ms) = (timing.election_max_ms, 2 * timing.election_max_ms);
    Timing { election_min_ms, election_max_ms, ..timing }
}

/// openraft's settings for the timings of a pool.
#[must_use]
pub fn raft_config(timing: &Timing) -> Config {
    let loyalty_ms = timing.election_min_ms + timing.election_max_ms;
    Config {
        heartbeat_interval: timing.heartbeat_ms,
        // Without its timer, the shortest timeout is only how long a vote may take, with the syncs that it waits for.
        election_timeout_min: loyalty_ms - 1,
        election_timeout_max: loyalty_ms,
        enable_elect: false,
        enable_heartbeat: false,
        ..Config::default()
    }
}

/// What a voter knows of itself.
struct Standing {
    is_voter: bool,
    leads: bool,
    /// Voters by configuration, two while they change, with their addresses.
    voters: Vec<BTreeSet<u64>>,
    others: Vec<(u64, String)>,
    voted_for: Option<u64>,
    /// Whether its vote is a leader's, and not a candidate's.
    is_led: bool,
    /// Since it voted, or heard its leader.
    silence: Duration,
}

impl Standing {
    fn is_alone(&self) -> bool {
        self.voters.iter().all(|config| config.len() == 1)
    }
}

async fn standing(raft: &PoolRaft, me: u64) -> Option<Standing> {
    let read = raft.with_raft_state(move |state| {
        let members = state.membership_state.effective().membership();
        let voters = members.get_joint_config().clone();
        let all: BTreeSet<u64> = members.voter_ids().collect();
        let address = |id: u64| members.get_node(&id).map(|node| node.addr.clone()).unwrap_or_default();
        let vote = state.vote_ref();
        Standing {
            is_voter: all.contains(&me),
            leads: state.server_state == ServerState::Leader,
            others: all.iter().filter(|id| **id != me).map(|id| (*id, address(*id))).collect(),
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

fn is_majority(voters: &[BTreeSet<u64>], granted: &BTreeSet<u64>) -> bool {
    !voters.is_empty() && voters.iter().all(|config| config.intersection(granted).count() * 2 > config.len())
}

/// Whether this host would vote for a candidate now, if it is loyal to another one for so long.
pub async fn would_vote(raft: &PoolRaft, me: u64, loyalty: Duration, request: PreVote) -> bool {
    let Some(own) = standing(raft, me).await else { return false };
    let followed = raft.metrics().borrow().millis_since_quorum_ack.map(Duration::from_millis);
    let leads = own.leads && followed.is_some_and(|age| age <= loyalty);
    let is_bound = own.silence <= loyalty && own.voted_for != Some(request.candidate);
    !leads && !is_bound && request.last_log >= raft.data_metrics().borrow().last_log
}

/// Asks all voters at once; whether a majority would vote for this host, as soon as that is clear.
async fn is_wanted(raft: &PoolRaft, me: u64, own: &Standing, others: &impl Electorate) -> bool {
    let request = PreVote { candidate: me, last_log: raft.data_metrics().borrow().last_log };
    let ask = |(id, address): &(u64, String)| {
        let (id, address) = (*id, address.clone());
        async move { others.would_vote(id, &address, request).await.then_some(id) }
    };
    let mut answers: FuturesUnordered<_> = own.others.iter().map(ask).collect();
    let mut granted = BTreeSet::from([me]);
    while !is_majority(&own.voters, &granted) {
        match answers.next().await {
            Some(answer) => granted.extend(answer),
            None => return false,
        }
    }
    true
}

/// How long a voter may sleep that would have to be silent for `patience` before it stands. Whatever changes its vote or the voters
/// wakes it sooner.
fn time_to_sleep(own: &Standing, patience: Duration, timing: &Timing) -> Duration {
    let step = Duration::from_millis(timing.election_min_ms) / LOOKS_PER_TIMEOUT;
    match (own.is_voter && !own.leads, own.is_led) {
        // The pace of the log is part of its patience, and may change at any time.
        (true, false) => step,
        (true, true) => patience.saturating_sub(own.silence).max(step),
        (false, _) => loyalty(timing),
    }
}

/// Stands for election when it is time, until Raft stops.
pub async fn run(raft: PoolRaft, me: u64, timing: Timing, log: Durability, others: impl Electorate) {
    let (loyalty, shortest) = (loyalty(&timing), Duration::from_millis(timing.election_min_ms));
    let draws = Config {
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        ..Config::default()
    };
    let draw = || Duration::from_millis(draws.new_rand_election_timeout::<Runtime>());
    let mut timeout = draw();
    let mut changes = raft.server_metrics();
    while let Some(own) = standing(&raft, me).await {
        // A leader is silent for no longer than the others keep to it; a candidate may still be at work.
        let patience = match (own.is_led, own.voted_for == Some(me)) {
            // Nobody else could lead.
            (_, false) if own.is_alone() => Duration::ZERO,
            (true, _) => loyalty + timeout - shortest,
            (false, _) => timeout + log.pace() * SYNCS_UNTIL_LED,
        };
        let pause = time_to_sleep(&own, patience, &timing);
        if own.is_voter && !own.leads && own.silence >= patience {
            timeout = draw();
            let asked = Runtime::timeout(loyalty, is_wanted(&raft, me, &own, &others)).await;
            if !matches!(asked, Ok(true)) {
                Runtime::sleep(timeout / ASKS_PER_TIMEOUT).await;
                continue;
            }
            // It fails when Raft has stopped, which the next look notices, too.
            let _ = raft.trigger().elect().await;
        }
        // It is closed when Raft has stopped, which the next look notices, too.
        let _ = Runtime::timeout(pause, changes.changed()).await;
    }
}
