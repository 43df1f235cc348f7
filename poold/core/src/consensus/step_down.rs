//! Makes an unhealthy leader give way.
//!
//! Heartbeats keep a leader in office even if it can't commit or grant leases. openraft 0.9 can neither step down nor
//! transfer leadership, so such a leader stops sending for long enough that the others hold an election:
//!
//! | symptom | condition |
//! |---|---|
//! | no quorum answers | none; it sends again as soon as a quorum answers a probe promptly |
//! | its log waits for the disk | a quorum of other voters sync and reach each other promptly |
//! | a quorum answers slowly, or sends no renewals | the same, and they confirm that the leader does not answer promptly |
//!
//! The conditions keep the leader if all disks or links are slow, when an election could outlast the leases. Safety is
//! not affected: to Raft, a request that was not sent is a lost one.
//!
//! A restarted leader keeps its term. It sends nothing until it serves, because its heartbeats would only delay an election.

use super::durability::Durability;
use super::election::{CanLead, Electorate, PreVote, Symptom, quorum_agrees, stickiness};
use super::pledge::Pledge;
use super::quorum::{QuorumProof, quorum_asked_at};
use super::{PoolRaft, Runtime, TypeConfig, heartbeats, now};
use crate::sync::lock;
use openraft::error::{NetworkError, RPCError, RaftError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{AsyncRuntime as _, BasicNode, ServerState};
use pool_state::Timing;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// Longest round trip or sync of a healthy host. These limits describe hardware, so no timing profile scales them.
const PROMPT: Duration = Duration::from_millis(400);

/// Time for a probe that may have to open its connection first.
const FIRST_PROBE: Duration = Duration::from_millis(1_200);

/// Time for which the leader's log may wait for its disk.
const DISK_STALL_MAX: Duration = Duration::from_millis(1_500);

/// Time by which prompt answers or renewals of a quorum may be overdue.
const LINK_OVERDUE_MAX: Duration = Duration::from_millis(900);

/// Timeout for the voters' answers to [`CanLead`], which may cross the bad link.
const CAN_LEAD_TIMEOUT: Duration = Duration::from_secs(4);

/// An append request waits for its entries to become durable for at most this fraction of `heartbeat_ms`.
const HOLD_BACK_PART: u32 = 4;

type AppendResult = Result<AppendEntriesResponse<u64>, RPCError<u64, BasicNode, RaftError<u64>>>;

/// Watches this host's append requests and disk while it leads. Clones share their state.
#[derive(Clone)]
pub struct LeaderHealth {
    timing: Timing,
    log: Durability,
    quorum: QuorumProof,
    pledge: Pledge,
    shared: Arc<Mutex<Shared>>,
    is_serving: watch::Sender<bool>,
}

#[derive(Default)]
struct Shared {
    /// The time of each host's last prompt answer.
    answered: BTreeMap<u64, Duration>,
    /// The time of each host's last lease renewal.
    renewed: BTreeMap<u64, Duration>,
    /// The term in which nothing is sent, because no quorum answers.
    unconfirmed: Option<u64>,
    /// The term in which nothing is sent, because other voters are healthier.
    yielding: Option<u64>,
}

impl LeaderHealth {
    pub fn new(timing: Timing, log: Durability, quorum: QuorumProof, pledge: Pledge) -> Self {
        Self { timing, log, quorum, pledge, shared: Arc::default(), is_serving: watch::Sender::new(true) }
    }

    pub fn set_serving(&self, is_serving: bool) {
        self.is_serving.send_replace(is_serving);
    }

    async fn wait_serving(&self) {
        // The sender is alive, so this can't fail.
        drop(self.is_serving.subscribe().wait_for(|it| *it).await);
    }

    /// Records a lease renewal, which shows that `host` can connect to this one.
    pub fn renewed(&self, host: u64) {
        lock(&self.shared).renewed.insert(host, now());
    }

    fn is_stepping_down(&self, term: u64) -> bool {
        let shared = lock(&self.shared);
        [shared.unconfirmed, shared.yielding].contains(&Some(term))
    }

    /// Passes the durable part of an append request to `send`, unless the leader is stepping down.
    #[expect(clippy::result_large_err, reason = "openraft defines the error")]
    pub async fn append<F: Future<Output = AppendResult>>(
        &self,
        target: u64,
        mut request: AppendEntriesRequest<TypeConfig>,
        send: impl FnOnce(AppendEntriesRequest<TypeConfig>) -> F,
    ) -> AppendResult {
        self.wait_serving().await;
        let limit = Duration::from_millis(self.timing.heartbeat_ms) / HOLD_BACK_PART;
        let held_back =
            self.log.hold_back(&mut request, limit).await.map_err(|error| NetworkError::new(&error))?;
        self.pledge.admit(request.vote).await;
        let (term, asked) = (request.vote.leader_id().term, now());
        if self.is_stepping_down(term) {
            return Err(Unreachable::new(&io::Error::other("the leader is stepping down")).into());
        }
        let answer = send(request).await?;
        if !matches!(answer, AppendEntriesResponse::HigherVote(_)) {
            self.quorum.answered(target, term, asked);
        }
        if now() <= asked + PROMPT {
            lock(&self.shared).answered.insert(target, now());
        }
        Ok(match (answer, held_back) {
            (AppendEntriesResponse::Success, Some(last)) => AppendEntriesResponse::PartialSuccess(Some(last)),
            (answer, _) => answer,
        })
    }

    /// Runs until Raft stops. `pause` must wait no longer than the interval passed to it.
    pub async fn run<P: Future>(
        self,
        raft: PoolRaft,
        others: impl Electorate,
        pause: impl Fn(Duration) -> P,
    ) {
        let mut role = raft.server_metrics();
        loop {
            let elected = role.wait_for(|role| role.state == ServerState::Leader).await;
            let Ok((me, vote)) = elected.map(|role| (role.id, role.vote)) else { return };
            let term =
                Term { health: &self, raft: &raft, others: &others, me, number: vote.leader_id().term };
            tokio::select! {
                biased;
                ended = role.wait_for(|role| role.state != ServerState::Leader || role.vote != vote) => {
                    if ended.is_err() {
                        return;
                    }
                }
                () = term.check_quorum(&pause) => {}
                () = term.check_symptoms(&pause) => {}
            }
        }
    }
}

/// One term in which this host leads.
struct Term<'a, E> {
    health: &'a LeaderHealth,
    raft: &'a PoolRaft,
    others: &'a E,
    me: u64,
    number: u64,
}

impl<E: Electorate> Term<'_, E> {
    /// Returns how long the leader stops sending: until the last heartbeat has arrived and expired, and for an election.
    fn quiet_time(&self) -> Duration {
        stickiness(&self.health.timing) * 2
    }

    async fn check_quorum<P: Future>(&self, pause: impl Fn(Duration) -> P) {
        let LeaderHealth { timing, quorum, shared, .. } = self.health;
        self.health.wait_serving().await;
        let mut sending_since = now();
        loop {
            pause(heartbeats::interval(timing)).await;
            if self.health.is_stepping_down(self.number) {
                sending_since = now();
            }
            let silence = quorum.age(self.raft).unwrap_or(Duration::MAX).min(now() - sending_since);
            // The check coincides with the heartbeats, so round to the nearest one.
            if silence + heartbeats::interval(timing) / 2 < stickiness(timing) {
                continue;
            }
            lock(shared).unconfirmed = Some(self.number);
            let end = now() + self.quiet_time();
            while now() < end && !reaches_quorum(self.raft, self.me, None, self.others, PROMPT).await {
                Runtime::sleep(PROMPT / 4).await;
            }
            lock(shared).unconfirmed = None;
            sending_since = now();
            // This fails only if Raft has stopped.
            let _ = self.raft.trigger().heartbeat().await;
        }
    }

    async fn check_symptoms<P: Future>(&self, pause: impl Fn(Duration) -> P) {
        let LeaderHealth { timing, log, shared, .. } = self.health;
        self.health.wait_serving().await;
        let since = now();
        loop {
            pause(heartbeats::interval(timing)).await;
            if let Some(stall) = log.stall().filter(|stall| *stall > PROMPT) {
                Runtime::sleep(DISK_STALL_MAX.saturating_sub(stall)).await;
            }
            let Some(symptom) = self.symptom(since) else { continue };
            let request = CanLead { leader: self.me, symptom };
            let can_lead = |id, address: String| async move {
                id != self.me && self.others.can_lead(id, &address, request).await
            };
            let has_successor = within(CAN_LEAD_TIMEOUT, quorum_agrees(self.raft, can_lead)).await;
            if has_successor && self.symptom(since) == Some(symptom) {
                tracing::warn!(?symptom, "stepping down as leader, because other voters are healthier");
                lock(shared).yielding = Some(self.number);
                Runtime::sleep(self.quiet_time()).await;
                lock(shared).yielding = None;
            }
        }
    }

    fn symptom(&self, since: Duration) -> Option<Symptom> {
        let LeaderHealth { timing, log, shared, .. } = self.health;
        if log.stall().is_some_and(|stall| stall >= DISK_STALL_MAX) {
            return Some(Symptom::SlowDisk);
        }
        let members = self.raft.metrics().borrow().membership_config.clone();
        let is_overdue = |times: &BTreeMap<u64, Duration>| {
            let time = |host| if host == self.me { Some(now()) } else { times.get(&host).copied() };
            let last = quorum_asked_at(members.membership().get_joint_config(), time).unwrap_or(since);
            now() >= last.max(since) + Duration::from_millis(timing.lease_renew_ms) + LINK_OVERDUE_MAX
        };
        let shared = lock(shared);
        (is_overdue(&shared.answered) || is_overdue(&shared.renewed)).then_some(Symptom::BadLink)
    }
}

/// Answers [`CanLead`] on the voter `me`. `sync` makes a small write durable on the disk of its log.
pub async fn can_lead(
    raft: &PoolRaft,
    me: u64,
    others: &impl Electorate,
    CanLead { leader, symptom }: CanLead,
    sync: impl Future<Output = bool>,
) -> bool {
    let members = raft.metrics().borrow().membership_config.clone();
    let Some(node) = members.membership().get_node(&leader) else { return false };
    if symptom == Symptom::BadLink && answers(others, me, leader, &node.addr, PROMPT).await {
        return false;
    }
    let probe = |limit| reaches_quorum(raft, me, Some(leader), others, limit);
    // Followers rarely call each other, so their connection may be missing, or fail on first use. An abandoned call
    // leaves its handshake unfinished.
    let is_connected = probe(FIRST_PROBE).await || probe(FIRST_PROBE).await;
    is_connected && probe(PROMPT).await && within(PROMPT, sync).await
}

async fn reaches_quorum(
    raft: &PoolRaft,
    me: u64,
    without: Option<u64>,
    others: &impl Electorate,
    limit: Duration,
) -> bool {
    let is_reached = |id, address: String| async move {
        id == me || (Some(id) != without && answers(others, me, id, &address, limit).await)
    };
    quorum_agrees(raft, is_reached).await
}

/// Probes a voter with a pre-vote. Unlike a heartbeat, that does not postpone an election.
async fn answers(others: &impl Electorate, me: u64, voter: u64, address: &str, limit: Duration) -> bool {
    let request = PreVote { candidate: me, last_log: None };
    within(limit, async { others.would_vote(voter, address, request).await.is_some() }).await
}

async fn within(limit: Duration, check: impl Future<Output = bool>) -> bool {
    tokio::select! {
        biased;
        holds = check => holds,
        () = Runtime::sleep(limit) => false,
    }
}
