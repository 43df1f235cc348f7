//! The simulated network between Raft nodes.

use super::memory_log::MemoryLog;
use super::runtime::pass;
use crate::consensus::durability::{Durability, ReceivedIds};
use crate::consensus::election::{self, CanLead, Electorate, PreVote};
use crate::consensus::pledge::Pledge;
use crate::consensus::quorum::QuorumProof;
use crate::consensus::step_down::{self, LeaderHealth};
use crate::consensus::{PoolRaft, TypeConfig};
use futures::FutureExt as _;
use openraft::error::{
    Fatal, NetworkError, RPCError, RaftError, RemoteError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend, Snapshot, Vote};
use pool_state::{PoolState, Timing};
use rand::RngExt as _;
use sim_core::random::Random;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// A running Raft node.
#[derive(Clone)]
pub(super) struct Node {
    pub raft: PoolRaft,
    pub log: Durability,
    pub disk: MemoryLog,
    pub quorum: QuorumProof,
    pub pledge: Pledge,
    pub network: Network,
    pub state: watch::Receiver<Arc<PoolState>>,
}

/// The simulated network between all nodes.
pub(super) struct Net {
    rng: Mutex<Random>,
    pub(super) nodes: Mutex<BTreeMap<u64, Node>>,
    /// Pairs of nodes between which all messages are currently dropped, in one direction for each pair.
    pub(super) cut: Mutex<BTreeSet<(u64, u64)>>,
    pub(super) links: Mutex<Links>,
}

/// The condition of the nodes' links.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Links {
    /// Whether no message is late or lost by chance.
    pub are_reliable: bool,
    /// A node whose outgoing messages wait for this time.
    pub queue: Option<(u64, Duration)>,
    /// A node that receives answers, but no requests.
    pub closed_port: Option<u64>,
    /// Whether append requests pass a voter's [`Pledge`].
    pub ignore_pledges: bool,
}

impl Net {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: Mutex::new(Random::new(seed)),
            nodes: Mutex::default(),
            cut: Mutex::default(),
            links: Mutex::default(),
        }
    }

    pub(super) fn node(&self, id: u64) -> Option<Node> {
        self.nodes.lock().unwrap().get(&id).cloned()
    }

    /// Simulates a request and its response, either of which may be lost.
    pub(super) async fn call<F: Future>(
        &self,
        from: u64,
        to: u64,
        serve: impl FnOnce(Node) -> F,
    ) -> Option<F::Output> {
        if from == to {
            return Some(serve(self.node(to)?).await);
        }
        let there =
            self.carry(from, to).await.filter(|_| self.links.lock().unwrap().closed_port != Some(to))?;
        let answer = serve(there).await;
        self.carry(to, from).await.map(|_| answer)
    }

    pub(super) fn roll<T>(&self, with: impl FnOnce(&mut Random) -> T) -> T {
        with(&mut self.rng.lock().unwrap())
    }

    /// Simulates a message's transit and returns the receiving node, or `None` if the message is lost.
    async fn carry(&self, from: u64, to: u64) -> Option<Node> {
        let Links { are_reliable, queue, .. } = *self.links.lock().unwrap();
        let (delay_ms, lost) = self.roll(|rng| {
            let late = rng.random_ratio(1, 20) && !are_reliable;
            (if late { rng.random_range(50..600) } else { rng.random_range(0..4) }, rng.random_ratio(3, 100))
        });
        // Simulate the network latency.
        let queued = queue.filter(|(node, _)| *node == from).map_or(Duration::ZERO, |(_, time)| time);
        pass(Duration::from_millis(delay_ms) + queued).await;
        if (lost && !are_reliable) || self.cut.lock().unwrap().contains(&(from, to)) {
            return None;
        }
        self.node(to)
    }
}

/// One node's factory for simulated connections.
#[derive(Clone)]
pub(super) struct Network {
    pub from: u64,
    pub net: Arc<Net>,
    pub health: LeaderHealth,
}

/// A simulated connection from one node to another.
pub(super) struct Peer {
    from: u64,
    to: u64,
    net: Arc<Net>,
    health: LeaderHealth,
}

impl Electorate for Network {
    async fn would_vote(&self, voter: u64, _: &str, request: PreVote) -> Option<bool> {
        let serve = |there: Node| async move {
            election::would_vote(&there.raft, voter, &Timing::default(), &there.log, &there.pledge, request)
                .await
        };
        self.net.call(self.from, voter, serve).await
    }

    async fn can_lead(&self, voter: u64, _: &str, request: CanLead) -> bool {
        let serve = |there: Node| async move {
            let sync = async { there.disk.sync().map(|()| true).await };
            step_down::can_lead(&there.raft, voter, &there.network, request, sync).await
        };
        self.net.call(self.from, voter, serve).await == Some(true)
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _: &BasicNode) -> Peer {
        Peer { from: self.from, to: target, net: self.net.clone(), health: self.health.clone() }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("no answer")]
struct NoAnswer;

impl Peer {
    /// Simulates a request and its response, either of which may be lost.
    #[expect(clippy::result_large_err, reason = "openraft defines the error")]
    async fn ask<T, F: Future<Output = Result<T, RaftError<u64>>>>(
        &self,
        call: impl FnOnce(Node) -> F,
    ) -> Result<T, RPCError<u64, BasicNode, RaftError<u64>>> {
        let no_answer = || RPCError::Unreachable(Unreachable::new(&NoAnswer));
        let answer = self.net.call(self.from, self.to, call).await.ok_or_else(no_answer)?;
        answer.map_err(|error| RPCError::RemoteError(RemoteError::new(self.to, error)))
    }
}

type Reply<T> = Result<T, RPCError<u64, BasicNode, RaftError<u64>>>;

impl RaftNetwork<TypeConfig> for Peer {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Reply<AppendEntriesResponse<u64>> {
        let peer = &*self;
        let send = |rpc| async move {
            let received = ReceivedIds::of(&rpc);
            let limit = Duration::from_millis(Timing::default().heartbeat_ms) / 2;
            let answer = peer.ask(|there| async move {
                if !peer.net.links.lock().unwrap().ignore_pledges {
                    there.pledge.admit(rpc.vote).await;
                }
                match there.raft.append_entries(rpc).await? {
                    AppendEntriesResponse::Success => Ok(there.log.acknowledge(&received, limit).await),
                    answer => Ok(Ok(answer)),
                }
            });
            answer.await?.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
        };
        self.health.append(self.to, rpc, send).await
    }

    async fn vote(&mut self, rpc: VoteRequest<u64>, _: RPCOption) -> Reply<VoteResponse<u64>> {
        self.ask(|there| async move { there.raft.vote(rpc).await }).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        let sent = self.ask(|there| async move {
            there.raft.install_full_snapshot(vote, snapshot).await.map_err(RaftError::Fatal)
        });
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sent => sent.map_err(|error| match error {
                RPCError::Network(error) => StreamingError::Network(error),
                error => StreamingError::Network(NetworkError::new(&error)),
            }),
        }
    }
}
