//! The handle to this host's Raft member: startup, state queries and shutdown. Proposals and reads are in
//! [`propose`](super::propose) and [`read`](super::read).

use super::PoolRaft;
use super::clients::HostClients;
use super::contact::Contact;
use super::durability::{Durability, ReceivedIds};
use super::election::{self, CanLead, PreVote, raft_config};
use super::heartbeats;
use super::log_store::{DiskProbe, LogOpenError, LogOwner, LogStore};
use super::network::Network;
use super::pledge::Pledge;
use super::quorum::QuorumProof;
use super::snapshot_file::SnapshotError;
use super::state_store::{SnapshotLost, StateStore};
use super::step_down::{self, LeaderHealth};
use crate::polling;
use crate::sync::lock;
use openraft::raft::AppendEntriesResponse;
use openraft::{BasicNode, Config, LogId, ServerState, SnapshotPolicy, StoredMembership, Vote};
use pool_state::state::HostState;
use pool_state::{PoolState, Timing};
use proto::HostId;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Timeout for a Raft proposal or linearizable read. It is longer than an election, but shorter than the clients' 5 s
/// timeout, so that they receive the cause of a failure.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_millis(4_500);

/// Timeout for one call forwarded to the leader. The leader may be dead, so the call is then retried with the current
/// leader.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Delay before a call to the leader is retried.
pub(super) const RETRY: Duration = Duration::from_millis(50);

/// Subdirectories of the data directory for the Raft log and the state snapshots.
pub(super) const RAFT_DIR: &str = "raft";
pub(super) const SNAPSHOTS_DIR: &str = "snapshots";

/// Number of entries after which a snapshot is taken and the log compacted; a restart replays that many in under a
/// second.
const SNAPSHOT_EVERY: u64 = 5_000;

/// Number of log entries kept after a snapshot, for peers that lag slightly.
const KEEP_ENTRIES: u64 = 1_000;

/// Error from starting the Raft member.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The Raft log can't be opened.
    #[error("{dir} can't be used")]
    Log {
        dir: String,
        #[source]
        source: LogOpenError,
    },
    /// The Raft snapshots of the pool state can't be opened.
    #[error("the snapshots in {dir} can't be opened")]
    Snapshots {
        dir: String,
        #[source]
        source: SnapshotError,
    },
    /// The pool state can't be rebuilt.
    #[error(transparent)]
    SnapshotLost(#[from] SnapshotLost),
    /// openraft rejects the stored data or the timing configuration.
    #[error("Raft failed to start: {cause}")]
    Raft { cause: String },
}

impl StartError {
    /// Returns whether the data directory was written by a newer daemon.
    #[must_use]
    pub fn is_too_new(&self) -> bool {
        matches!(self, Self::Snapshots { source: SnapshotError::Form(error), .. } if error.is_too_new())
    }
}

/// Parameters for starting the Raft member.
pub struct StartOptions<'a> {
    /// The host's data directory.
    pub data_dir: &'a Path,
    /// ID of the pool that the host belongs to.
    pub pool_id: &'a str,
    /// This host's ID, which is also its Raft node ID.
    pub host: HostId,
    /// Election and heartbeat intervals.
    pub timing: Timing,
    /// The highest feature level that this host supports.
    pub feature_level: u32,
    /// Whether this host is a witness, which only votes and prefers that another host leads.
    pub is_witness: bool,
    /// TLS identity for the connections to other hosts.
    pub identity: crate::identity::SharedIdentity,
}

/// Handle to this host's Raft node. Clones refer to the same node.
#[derive(Clone)]
pub struct Consensus {
    raft: PoolRaft,
    host: HostId,
    state: watch::Receiver<Arc<PoolState>>,
    members: watch::Receiver<StoredMembership<u64, BasicNode>>,
    clients: HostClients,
    quorum: QuorumProof,
    /// Maximum time since a quorum last confirmed this leader, beyond which it stops accepting proposals.
    quorum_silence_max: Duration,
    /// The highest feature level that this host supports.
    supported_level: u32,
    log: Durability,
    disk: DiskProbe,
    health: LeaderHealth,
    pub(super) pledge: Pledge,
    /// The last entry of the log at startup. A restarted leader keeps its term, but may have lost its commit index.
    pub(super) last_at_start: Option<LogId<u64>>,
    /// The newest leader that has sent a request. Raft reports it only after a sync, which a stalled disk withholds.
    announced: Arc<Mutex<Vote<u64>>>,
    pub(super) contact: Contact,
    timing: Timing,
    stop: CancellationToken,
}

pool_state::declare_thread_safe!(Consensus);

impl Consensus {
    /// Creates empty Raft stores for a host that founds or joins a pool, removing the leftovers of an interrupted
    /// attempt.
    ///
    /// # Errors
    /// The data directory can't be written.
    pub async fn create_stores(data_dir: &Path, pool_id: &str, host: HostId) -> io::Result<()> {
        match std::fs::remove_dir_all(data_dir.join(SNAPSHOTS_DIR)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        LogStore::create(&data_dir.join(RAFT_DIR), &LogOwner { pool_id: pool_id.to_owned(), host }).await
    }

    /// Opens the stores and starts Raft.
    ///
    /// # Errors
    /// The stores can't be opened or contradict each other.
    pub async fn start(options: StartOptions<'_>) -> Result<Self, StartError> {
        let (log, store, state) = open_stores(&options).await?;
        let (members, rises) = (store.members(), store.rises());
        let clients = HostClients::new(options.host, options.identity, state.clone());
        let (durability, disk) = (log.durability(), log.disk_probe());
        let last_at_start = log.last().map_err(|error| StartError::Raft { cause: error.to_string() })?;
        let config = Config {
            snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY),
            max_in_snapshot_log_to_keep: KEEP_ENTRIES,
            max_payload_entries: 64,
            ..raft_config(&options.timing)
        };
        let config = config.validate().map_err(|error| StartError::Raft { cause: error.to_string() })?;
        let (quorum, stop) = (QuorumProof::default(), CancellationToken::new());
        let pledge = Pledge::default();
        let health = LeaderHealth::new(options.timing, durability.clone(), quorum.clone(), pledge.clone());
        health.set_serving(false);
        let network = Network::new(clients.clone(), health.clone());
        let raft = PoolRaft::new(options.host.0, Arc::new(config), network, log, store)
            .await
            .map_err(|error| StartError::Raft { cause: error.to_string() })?;
        tokio::spawn(election::run(
            raft.clone(),
            options.host.0,
            if options.is_witness { election::after_others(options.timing) } else { options.timing },
            durability.clone(),
            clients.clone(),
        ));
        tokio::spawn(heartbeats::run(raft.clone(), options.timing, polling::next));
        let purge = super::purge::run(raft.clone(), rises, options.data_dir.to_owned());
        tokio::spawn(stop.clone().run_until_cancelled_owned(purge));
        tokio::spawn(quorum.clone().run(raft.clone(), options.timing, stop.clone()));
        tokio::spawn(health.clone().run(raft.clone(), clients.clone(), polling::next));
        // Tolerate up to two election timeouts without contact to a quorum. Within that time, a newly elected leader
        // would have contacted this host.
        let quorum_silence_max = Duration::from_millis(options.timing.election_max_ms) * 2;
        let consensus = Self {
            raft,
            host: options.host,
            state,
            members,
            clients,
            quorum,
            quorum_silence_max,
            supported_level: options.feature_level,
            log: durability,
            disk,
            health,
            pledge,
            last_at_start,
            announced: Arc::default(),
            contact: Contact::new(&options.timing),
            timing: options.timing,
            stop: stop.clone(),
        };
        tokio::spawn(consensus.clone().keep_contact(stop));
        Ok(consensus)
    }

    /// Bootstraps a new Raft cluster with this host as its only member.
    ///
    /// # Errors
    /// Raft is already initialised.
    pub async fn bootstrap(&self, address: &str) -> Result<(), StartError> {
        let members = BTreeMap::from([(self.host.0, BasicNode::new(address))]);
        self.raft.initialize(members).await.map_err(|error| StartError::Raft { cause: error.to_string() })
    }

    /// Reports that this host accepts calls. Until then, it does not act as the leader of other hosts.
    pub fn set_serving(&self) {
        self.health.set_serving(true);
    }

    /// Returns this host's ID.
    #[must_use]
    pub fn host_id(&self) -> HostId {
        self.host
    }

    /// Returns the highest feature level that this host supports.
    #[must_use]
    pub fn supported_level(&self) -> u32 {
        self.supported_level
    }

    /// Returns the gRPC channels to the other hosts.
    #[must_use]
    pub fn clients(&self) -> HostClients {
        self.clients.clone()
    }

    /// Returns the pool state as last applied on this host; it may be stale.
    #[must_use]
    pub fn local(&self) -> Arc<PoolState> {
        crate::scope::visible(self.unfiltered())
    }

    /// Like [`local`](Self::local), but not limited to the [scope](crate::scope) of the current API call.
    #[must_use]
    pub fn unfiltered(&self) -> Arc<PoolState> {
        self.state.borrow().clone()
    }

    /// Subscribes to changes of the applied pool state.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<PoolState>> {
        self.state.clone()
    }

    /// Returns the Raft leader, as far as this host knows.
    #[must_use]
    pub fn leader(&self) -> Option<HostId> {
        let (metrics, announced) = (self.raft.metrics(), *lock(&self.announced));
        let metrics = metrics.borrow();
        if announced > metrics.vote { announced.leader_id().voted_for() } else { metrics.current_leader }
            .map(HostId)
    }

    /// Records the vote with which a leader has sent a request.
    pub(super) fn note_leader(&self, vote: Vote<u64>) {
        let mut announced = lock(&self.announced);
        if vote > *announced {
            *announced = vote;
        }
    }

    /// Runs a call to the current leader, and abandons it at `deadline` or when another leader is known.
    pub(super) async fn call_leader<T>(&self, deadline: Instant, call: impl Future<Output = T>) -> Option<T> {
        let leader = self.leader();
        let replaced = async {
            while self.leader().is_none_or(|now| Some(now) == leader) {
                tokio::time::sleep(RETRY).await;
            }
        };
        tokio::select! {
            answer = tokio::time::timeout_at(deadline, call) => answer.ok(),
            () = replaced => None,
        }
    }

    /// Records a lease renewal, which shows that `host` can connect to this one.
    pub fn note_renewal(&self, host: HostId) {
        self.health.renewed(host.0);
    }

    /// Returns whether this host is leader and has applied an entry of its own term, so that its state is complete.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let applied_own = metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term);
        metrics.state == ServerState::Leader && applied_own && metrics.last_applied >= self.last_at_start
    }

    /// Resolves when this host is elected leader; it may still have to apply an entry of its own term. Does not poll,
    /// and never resolves if Raft stops.
    pub async fn elected(&self) {
        let mut metrics = self.raft.server_metrics();
        if metrics.wait_for(|metrics| metrics.state == ServerState::Leader).await.is_err() {
            std::future::pending().await
        }
    }

    /// Resolves when this host is no longer leader in `term`. May never resolve if Raft stops.
    pub async fn deposed(&self, term: u64) {
        let mut metrics = self.raft.server_metrics();
        let is_over = |metrics: &openraft::metrics::RaftServerMetrics<u64, BasicNode>| {
            metrics.state != ServerState::Leader || metrics.vote.leader_id().term != term
        };
        if metrics.wait_for(is_over).await.is_err() {
            std::future::pending().await
        }
    }

    /// Subscribes to openraft's metrics: leader, term and membership.
    #[must_use]
    pub fn metrics(&self) -> watch::Receiver<openraft::RaftMetrics<u64, BasicNode>> {
        self.raft.metrics()
    }

    /// Returns the current Raft term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.raft.metrics().borrow().current_term
    }

    /// Returns the voters of the last membership that this host knows to be committed. During a membership change,
    /// returns only the hosts that vote in both configurations, since a new voter adds no fault tolerance until the
    /// change completes.
    #[must_use]
    pub fn voters(&self) -> Vec<HostId> {
        let members = self.members.borrow();
        let configs = members.membership().get_joint_config();
        let Some(first) = configs.first() else { return Vec::new() };
        let votes = |id: &&u64| configs.iter().all(|config| config.contains(*id));
        first.iter().filter(votes).copied().map(HostId).collect()
    }

    /// Returns whether a host is a voter in the latest membership that this host has seen, committed or not.
    #[must_use]
    pub fn is_voter(&self, host: HostId) -> bool {
        self.raft.metrics().borrow().membership_config.membership().voter_ids().any(|id| id == host.0)
    }

    /// Returns whether a host is marked as removed in this host's copy of the pool state.
    #[must_use]
    pub fn is_removed(&self, host: HostId) -> bool {
        self.state.borrow().hosts.get(&host).is_some_and(|known| known.state == HostState::Removed)
    }

    /// Returns whether a host has been removed from both the pool state and the Raft membership. A host that is removed
    /// only from the pool state must still vote and, if it is leader, commit the membership change.
    #[must_use]
    pub fn is_fully_removed(&self, host: HostId) -> bool {
        self.is_removed(host)
            && self.raft.metrics().borrow().membership_config.membership().get_node(&host.0).is_none()
    }

    /// On the leader, returns an upper bound on the time since a quorum last followed it. Returns `None` on other
    /// hosts.
    #[must_use]
    pub fn quorum_ack_age(&self) -> Option<Duration> {
        if self.is_leader() { self.quorum.age(&self.raft) } else { None }
    }

    /// On the leader, returns whether `host` has the log up to `index`, and has answered a request sent after `since`.
    #[must_use]
    pub fn has_confirmed(&self, host: HostId, index: u64, since: Duration) -> bool {
        let matched = self.raft.metrics().borrow().replication.as_ref().and_then(|all| *all.get(&host.0)?);
        host == self.host
            || (matched.is_some_and(|id| id.index >= index) && self.quorum.has_answered(host.0, since))
    }

    /// If a Raft heartbeat is due, waits briefly for its acknowledgements, because granted leases are shortened by [the
    /// age of the last quorum acknowledgement](Self::quorum_ack_age).
    pub async fn await_heartbeat(&self) {
        self.quorum.await_heartbeat(&self.raft, &self.timing).await;
    }

    /// Returns whether this host is leader and has no sign of having lost its quorum.
    pub fn may_accept(&self) -> bool {
        let age = self.quorum.age(&self.raft);
        self.is_leader() && age.is_none_or(|age| age < self.quorum_silence_max)
    }

    /// Returns whether this host may append proposals: it is leader, and a quorum confirmed that very recently.
    ///
    /// A partitioned leader doesn't notice the partition by itself. An entry that it appended could not be committed,
    /// and the client would never learn the outcome. So a leader without a recent confirmation first contacts a quorum.
    pub(super) async fn is_followed(&self) -> bool {
        let renewed = Duration::from_millis(self.timing.lease_renew_ms);
        let is_sure = self.quorum.age(&self.raft).is_some_and(|age| age < renewed);
        self.is_leader() && (is_sure || self.read_index_here().await.is_ok())
    }

    /// Returns whether this host has reached no quorum for longer than an election takes.
    pub(super) fn is_silent(&self) -> bool {
        match self.quorum_ack_age() {
            Some(age) => age >= self.quorum_silence_max,
            None => self.silence() >= self.contact.silence_max,
        }
    }

    /// Returns the underlying openraft handle, for `RaftService` and the membership task.
    pub fn raft(&self) -> &PoolRaft {
        &self.raft
    }

    /// Builds the response to the leader's append request, acknowledging the entries that become durable within half a
    /// heartbeat.
    pub(super) async fn acknowledge(&self, received: &ReceivedIds) -> io::Result<AppendEntriesResponse<u64>> {
        self.log.acknowledge(received, Duration::from_millis(self.timing.heartbeat_ms) / 2).await
    }

    /// Returns whether this host may vote, which requires a non-empty Raft log. Every voter starts as a learner, so a
    /// voter with an empty log has lost entries that it acknowledged. Until a leader has refilled the log, that host's
    /// vote could undo committed entries.
    pub(super) fn may_vote(&self) -> bool {
        self.raft.data_metrics().borrow().last_log.is_some()
    }

    /// Answers a pre-vote: returns whether this host would vote for the candidate now.
    pub(super) async fn would_vote(&self, request: PreVote) -> bool {
        self.may_vote()
            && election::would_vote(&self.raft, self.host.0, &self.timing, &self.log, &self.pledge, request)
                .await
    }

    /// Returns whether this host would do better than the leader that asks.
    pub(super) async fn can_lead(&self, request: CanLead) -> bool {
        self.may_vote()
            && step_down::can_lead(&self.raft, self.host.0, &self.clients, request, self.disk.sync()).await
    }

    /// Returns how long the oldest pending write to the Raft log has waited for the disk.
    #[must_use]
    pub fn log_stall(&self) -> Duration {
        self.log.stall().unwrap_or_default()
    }

    /// Returns the longest sync of the Raft log since the last call.
    #[must_use]
    pub fn take_slowest_sync(&self) -> Duration {
        self.log.take_slowest()
    }

    /// Triggers a state snapshot now, without waiting for the usual number of entries.
    pub async fn take_snapshot(&self) {
        if let Err(error) = self.raft.trigger().snapshot().await {
            tracing::warn!(%error, "can't take a snapshot: Raft has stopped");
        }
    }

    /// Resolves with the cause when Raft stops on a fatal error; the daemon must then exit.
    pub async fn failed(&self) -> String {
        // Detect that Raft has stopped by watching its server metrics, which rarely change. The full metrics would wake
        // this task at every heartbeat.
        let mut metrics = self.raft.server_metrics();
        let ended = async { while metrics.changed().await.is_ok() {} };
        tokio::select! {
            () = ended => match &self.raft.metrics().borrow().running_state {
                Ok(()) => "the Raft task has exited".to_owned(),
                ended @ Err(_) => format!("{ended:?}"),
            },
            failure = self.log.failure() => format!("the log can't be made durable: {failure}"),
        }
    }

    /// Stops Raft. This must complete before the data directory is opened again.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not stop cleanly");
        }
    }
}

async fn open_stores(
    options: &StartOptions<'_>,
) -> Result<(LogStore, StateStore, watch::Receiver<Arc<PoolState>>), StartError> {
    let dir = options.data_dir.join(RAFT_DIR);
    let failed = |source: LogOpenError| StartError::Log { dir: dir.display().to_string(), source };
    let owner = LogOwner { pool_id: options.pool_id.to_owned(), host: options.host };
    let log = LogStore::open(&dir, &owner).await.map_err(failed)?;
    let purged = log.purged().map_err(|error| failed(error.into()))?;
    let dir = options.data_dir.join(SNAPSHOTS_DIR).display().to_string();
    let (mut store, state) = StateStore::open(Path::new(&dir), options.feature_level)
        .map_err(|source| StartError::Snapshots { dir: dir.clone(), source })?;
    store.apply_from(log.durability());
    store.replay_quietly(log.last().map_err(|error| failed(error.into()))?);
    store.check_covers(purged)?;
    Ok((log, store, state))
}
