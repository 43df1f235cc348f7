//! Linearizable reads: get the read index from the leader, then wait until this host has applied it.

use super::handle::{ANSWER_TIMEOUT, ATTEMPT_TIMEOUT, Consensus, RETRY};
use crate::clock::boottime;
use futures::FutureExt as _;
use pool_state::PoolState;
use proto::v1::ReadIndexRequest;
use std::sync::Arc;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

/// Error from a linearizable read.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadError {
    /// No quorum confirmed the leader in time.
    #[error("no quorum of the pool's voters can be reached")]
    NoQuorum,
    /// The pool was stored by an older release, and has not raised its feature level yet.
    #[error("the pool is being converted from an older release")]
    Unconverted,
    /// The local Raft has stopped.
    #[error("consensus has stopped on this host: {cause}")]
    Stopped { cause: String },
}

/// An attempt to get the read index failed: there is no leader, no quorum or no answer.
struct NoIndex;

impl Consensus {
    /// Returns a state that includes every change acknowledged before the call.
    ///
    /// # Errors
    /// No quorum could be reached.
    pub async fn read_linearizable(&self) -> Result<Arc<PoolState>, ReadError> {
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let (index, asked) = loop {
            let limit = deadline.min(Instant::now() + ATTEMPT_TIMEOUT);
            let asked = boottime();
            // The box spares rustc a walk through Raft's and gRPC's futures for every caller.
            match self.call_leader(limit, self.read_index().boxed()).await {
                Some(Ok(index)) => break (index, asked),
                Some(Err(NoIndex)) | None if Instant::now() + RETRY < deadline => sleep(RETRY).await,
                Some(Err(NoIndex)) | None => return Err(ReadError::NoQuorum),
            }
        };
        let state = self.applied_by(index, deadline).await?;
        self.contact.record(asked);
        if state.awaits_conversion() { Err(ReadError::Unconverted) } else { Ok(state) }
    }

    /// Waits until this host has applied the entry at `index`, such as one just acknowledged, and returns the state.
    ///
    /// # Errors
    /// This host does not catch up within the timeout.
    pub async fn applied(&self, index: u64) -> Result<Arc<PoolState>, ReadError> {
        self.applied_by(index, Instant::now() + ANSWER_TIMEOUT).await
    }

    async fn applied_by(&self, index: u64, deadline: Instant) -> Result<Arc<PoolState>, ReadError> {
        let mut state = self.watch();
        let applied = match timeout_at(deadline, state.wait_for(|state| state.revision >= index)).await {
            Ok(Ok(state)) => Ok(state.clone()),
            Ok(Err(_)) => Err(ReadError::Stopped { cause: "the state store is closed".to_owned() }),
            Err(_) => Err(ReadError::NoQuorum),
        };
        applied.map(crate::scope::visible)
    }

    async fn read_index(&self) -> Result<u64, NoIndex> {
        let leader = self.leader().ok_or(NoIndex)?;
        if leader == self.host_id() {
            return self.read_index_here().await.map_err(|_| NoIndex);
        }
        let mut client = self.clients().raft(leader).map_err(|_| NoIndex)?;
        let reply = client.read_index(ReadIndexRequest { target: leader.0 }).await.map_err(|_| NoIndex)?;
        Ok(reply.into_inner().index)
    }

    /// Returns the index that a linearizable read must wait for. Fails unless this host is leader.
    pub(super) async fn read_index_here(&self) -> Result<u64, Status> {
        let (read, _applied) = self
            .raft()
            .get_read_log_id()
            .await
            .map_err(|error| Status::failed_precondition(format!("not the leader: {error}")))?;
        Ok(read.max(self.last_at_start).map_or(0, |id| id.index))
    }
}
