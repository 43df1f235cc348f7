//! Server side of `RaftService`: passes other hosts' Raft messages and forwarded proposals to the local Raft.

use super::durability::ReceivedIds;
use super::election::PreVote;
use super::handle::Consensus;
use super::network::SnapshotHeader;
use super::propose::ForwardedAnswer;
use super::snapshot_file::{SNAPSHOT_BYTES_MAX, decode_announced};
use super::{TypeConfig, payload, relay};
use crate::auth::require_host;
use futures::{StreamExt as _, stream::BoxStream};
use openraft::Snapshot;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use proto::HostId;
use proto::v1::{RaftMessage, ReadIndexRequest, ReadIndexResponse, raft_service_server::RaftService};
use serde::{Serialize, de::DeserializeOwned};
use std::io::Cursor;
use tonic::{Request, Response, Status, Streaming};

/// Implements `RaftService`, through which other hosts send Raft messages to this host.
pub struct RaftApi {
    consensus: Consensus,
}

impl RaftApi {
    #[must_use]
    pub fn new(consensus: Consensus) -> Self {
        Self { consensus }
    }

    /// Checks a message's sender and recipient, and decodes its payload. Removed hosts are rejected earlier (see
    /// `server`); an unknown host may be the leader of a pool that this host is just joining.
    fn accept<T: DeserializeOwned>(&self, request: Request<RaftMessage>) -> Result<T, Status> {
        require_host(&request)?;
        let message = request.into_inner();
        self.check_target(message.target)?;
        payload(&message.payload).map_err(|error| Status::invalid_argument(format!("Raft message: {error}")))
    }

    fn check_target(&self, target: u64) -> Result<(), Status> {
        let me = self.consensus.host_id().0;
        if target == me {
            Ok(())
        } else {
            Err(Status::failed_precondition(format!("this is host-{me}, the message is for host-{target}")))
        }
    }

    fn reply<T: Serialize>(value: &T) -> Result<Response<RaftMessage>, Status> {
        let payload = postcard::to_vec(value).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(RaftMessage { target: 0, payload }))
    }
}

#[tonic::async_trait]
impl RaftService for RaftApi {
    async fn append(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let rpc: AppendEntriesRequest<TypeConfig> = self.accept(request)?;
        self.consensus.pledge.admit(rpc.vote).await;
        self.consensus.note_leader(rpc.vote);
        let received = ReceivedIds::of(&rpc);
        let mut answer = self.consensus.raft().append_entries(rpc).await;
        if let Ok(AppendEntriesResponse::Success) = answer {
            let durable = self.consensus.acknowledge(&received).await;
            answer = Ok(durable
                .map_err(|error| Status::unavailable(format!("failed to sync the Raft log: {error}")))?);
        }
        Self::reply(&answer)
    }

    async fn vote(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let rpc = self.accept(request)?;
        if !self.consensus.may_vote() {
            return Err(Status::unavailable("this host has an empty Raft log, and does not vote yet"));
        }
        Self::reply(&self.consensus.raft().vote(rpc).await)
    }

    async fn pre_vote(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let request: PreVote = self.accept(request)?;
        Self::reply(&self.consensus.would_vote(request).await)
    }

    async fn can_lead(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        Self::reply(&self.consensus.can_lead(self.accept(request)?).await)
    }

    type RelayStream = BoxStream<'static, Result<RaftMessage, Status>>;

    async fn relay(
        &self,
        request: Request<Streaming<RaftMessage>>,
    ) -> Result<Response<Self::RelayStream>, Status> {
        require_host(&request)?;
        let mut incoming = request.into_inner();
        let header = incoming.message().await?.ok_or_else(|| Status::invalid_argument("no target"))?;
        let address = self.consensus.clients().address(HostId(header.target));
        let address = address.map_err(|error| Status::not_found(error.to_string()))?;
        Ok(Response::new(relay::serve(&address, incoming).await?.map(Ok).boxed()))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<RaftMessage>>,
    ) -> Result<Response<RaftMessage>, Status> {
        require_host(&request)?;
        let mut messages = request.into_inner();
        let first = messages.message().await?.ok_or_else(|| Status::invalid_argument("empty snapshot"))?;
        self.check_target(first.target)?;
        let header: SnapshotHeader =
            payload(&first.payload).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut bytes = Vec::new();
        while let Some(piece) = messages.message().await? {
            if bytes.len() as u64 + piece.payload.len() as u64 > SNAPSHOT_BYTES_MAX {
                return Err(Status::resource_exhausted("the snapshot exceeds the maximum state size"));
            }
            bytes.extend_from_slice(&piece.payload);
        }
        // Validate the Raft snapshot before installing it: openraft treats a failed installation as a disk failure and
        // stops.
        let announced = header.meta.last_log_id;
        let supported = self.consensus.supported_level();
        let checked = move || decode_announced(&bytes, announced, supported).map(|_| bytes);
        let bytes = tokio::task::spawn_blocking(checked)
            .await
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(|error| Status::invalid_argument(format!("snapshot: {error}")))?;
        let snapshot = Snapshot { meta: header.meta, snapshot: Box::new(Cursor::new(bytes)) };
        let result = self.consensus.raft().install_full_snapshot(header.vote, snapshot).await;
        Self::reply(&result.map_err(openraft::error::RaftError::<u64>::Fatal))
    }

    async fn propose(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let entry = self.accept(request)?;
        let answer: ForwardedAnswer = self.consensus.propose_here(entry).await?;
        Self::reply(&answer)
    }

    async fn read_index(
        &self,
        request: Request<ReadIndexRequest>,
    ) -> Result<Response<ReadIndexResponse>, Status> {
        require_host(&request)?;
        self.check_target(request.get_ref().target)?;
        let index = self.consensus.read_index_here().await?;
        Ok(Response::new(ReadIndexResponse { index }))
    }
}
