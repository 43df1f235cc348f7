//! openraft's network layer: sends Raft messages to other hosts over `RaftService`.

use super::clients::HostClients;
use super::clients::raft_client;
use super::election::{CanLead, Electorate, PreVote};
use super::step_down::LeaderHealth;
use super::{TypeConfig, payload};
use openraft::error::{
    Fatal, NetworkError, RPCError, RaftError, RemoteError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend, Snapshot, SnapshotMeta, Vote};
use proto::HostId;
use proto::limits::CHUNK_BYTES;
use proto::v1::RaftMessage;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::future::Future;
use std::time::Duration;
use tonic::{Response, Status};

/// Delay before an unreachable peer is retried; short, since a pool has few peers.
const RETRY: Duration = Duration::from_millis(200);

/// Timeout for a snapshot transfer, enough for 128 MiB at 10 Mbit/s.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);

/// The first message of a Raft snapshot transfer.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// The sender's vote, which proves that it is the leader.
    pub vote: Vote<u64>,
    /// The last log entry and the membership that the snapshot covers.
    pub meta: SnapshotMeta<u64, BasicNode>,
}

/// Factory for openraft's connections to peers.
pub struct Network {
    clients: HostClients,
    health: LeaderHealth,
}

impl Network {
    /// Creates the factory for Raft connections, whose append requests pass through `health`.
    pub fn new(clients: HostClients, health: LeaderHealth) -> Self {
        Self { clients, health }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        Peer {
            target,
            address: node.addr.clone(),
            clients: self.clients.clone(),
            health: self.health.clone(),
        }
    }
}

/// openraft's connection to one peer.
pub struct Peer {
    target: u64,
    address: String,
    clients: HostClients,
    health: LeaderHealth,
}

impl Electorate for HostClients {
    async fn would_vote(&self, voter: u64, address: &str, request: PreVote) -> Option<bool> {
        let message = &RaftMessage { target: voter, payload: postcard::to_vec(&request).ok()? };
        let call = |channel| async move { raft_client(channel).pre_vote(message.clone()).await };
        let reply = self.on_any_link(HostId(voter), address, call).await;
        self.note_reachable(HostId(voter), reply.as_ref().err());
        payload(&reply.ok()?.into_inner().payload).ok()
    }

    async fn can_lead(&self, voter: u64, address: &str, request: CanLead) -> bool {
        let Ok(bytes) = postcard::to_vec(&request) else { return false };
        let message = &RaftMessage { target: voter, payload: bytes };
        let call = |channel| async move { raft_client(channel).can_lead(message.clone()).await };
        let reply = self.on_any_link(HostId(voter), address, call).await;
        reply.is_ok_and(|reply| payload(&reply.into_inner().payload).unwrap_or(false))
    }
}

type RpcResult<T, E = RaftError<u64>> = Result<T, RPCError<u64, BasicNode, E>>;

impl Peer {
    fn message<T: Serialize>(&self, value: &T) -> Result<RaftMessage, NetworkError> {
        let bytes = postcard::to_vec(value).map_err(|error| NetworkError::new(&error))?;
        Ok(RaftMessage { target: self.target, payload: bytes })
    }

    fn answer<T: DeserializeOwned + 'static>(
        &self,
        reply: Result<Response<RaftMessage>, Status>,
    ) -> Result<T, Box<RPCError<u64, BasicNode, RaftError<u64>>>> {
        self.clients.note_reachable(HostId(self.target), reply.as_ref().err());
        let message = reply.map_err(|status| RPCError::Unreachable(Unreachable::new(&status)))?.into_inner();
        let result: Result<T, RaftError<u64>> =
            payload(&message.payload).map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        Ok(result.map_err(|error| RPCError::RemoteError(RemoteError::new(self.target, error)))?)
    }

    fn unreachable<E: std::error::Error + 'static, X: std::error::Error>(
        error: &E,
    ) -> RPCError<u64, BasicNode, X> {
        RPCError::Unreachable(Unreachable::new(error))
    }

    #[expect(clippy::result_large_err, reason = "openraft defines the error")]
    async fn send_snapshot(
        &self,
        vote: Vote<u64>,
        snapshot: Snapshot<TypeConfig>,
    ) -> Result<SnapshotResponse<u64>, RPCError<u64, BasicNode, RaftError<u64>>> {
        let header = self.message(&SnapshotHeader { vote, meta: snapshot.meta })?;
        let target = self.target;
        let bytes = snapshot.snapshot.into_inner();
        // Split the Raft snapshot into chunks lazily, so that no second full copy of it is held in memory.
        let pieces = (0..bytes.len()).step_by(CHUNK_BYTES).map(move |at| {
            let end = bytes.len().min(at + CHUNK_BYTES);
            RaftMessage { target, payload: bytes[at..end].to_vec() }
        });
        let messages = tokio_stream::iter(std::iter::once(header).chain(pieces));
        let client = self.clients.raft_transfer(HostId(self.target), &self.address);
        let mut client = client.map_err(|error| Self::unreachable(&error))?;
        let reply = client.install_snapshot(messages).await;
        self.answer(reply).map_err(|error| *error)
    }
}

fn request(message: &RaftMessage, timeout: Duration) -> tonic::Request<RaftMessage> {
    let mut request = tonic::Request::new(message.clone());
    request.set_timeout(timeout);
    request
}

impl RaftNetwork<TypeConfig> for Peer {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<u64>> {
        let (peer, timeout) = (&*self, option.hard_ttl());
        let send = |rpc| async move {
            let message = &peer.message(&rpc)?;
            let call = |channel| async move { raft_client(channel).append(request(message, timeout)).await };
            peer.answer(peer.clients.on_any_link(HostId(peer.target), &peer.address, call).await)
                .map_err(|error| *error)
        };
        self.health.append(self.target, rpc, send).await
    }

    async fn vote(&mut self, rpc: VoteRequest<u64>, option: RPCOption) -> RpcResult<VoteResponse<u64>> {
        let (message, timeout) = (&self.message(&rpc)?, option.hard_ttl());
        let call = |channel| async move { raft_client(channel).vote(request(message, timeout)).await };
        self.answer(self.clients.on_any_link(HostId(self.target), &self.address, call).await)
            .map_err(|error| *error)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        // Use a timeout for the whole snapshot instead of openraft's, which is meant for a single chunk.
        let sent = tokio::time::timeout(SNAPSHOT_TIMEOUT, self.send_snapshot(vote, snapshot));
        let result = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            result = sent => result,
        };
        match result {
            Err(elapsed) => Err(StreamingError::Unreachable(Unreachable::new(&elapsed))),
            Ok(Ok(response)) => Ok(response),
            Ok(Err(RPCError::Network(error))) => Err(StreamingError::Network(error)),
            Ok(Err(error)) => Err(StreamingError::Unreachable(Unreachable::new(&error))),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY))
    }
}
