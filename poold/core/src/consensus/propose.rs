//! Raft proposals: appended locally if this host is leader, and forwarded to the leader otherwise.
//!
//! If the leader is unknown, changes or does not answer, the proposal is retried until the deadline. Retries are
//! idempotent, since `apply` deduplicates entries by request ID; an entry gets an ID here if its client sent none.

use super::handle::{ANSWER_TIMEOUT, ATTEMPT_TIMEOUT, Consensus, RETRY};
use super::{Applied, payload};
use crate::clock::pool_ms;
use futures::FutureExt as _;
use openraft::error::{ClientWriteError, RaftError};
use pool_state::{Command, Entry, EntryForm, Outcome, PoolState, Rejection, Seed};
use proto::HostId;
use proto::v1::RaftMessage;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

/// Error from a proposal that was rejected or whose outcome is unknown.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// The state machine rejected the command; nothing changed.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The log entry for the request is malformed, so it was not proposed.
    #[error("the request can't be proposed: {cause}")]
    Invalid { cause: String },
    /// No leader with a quorum was found in time; nothing was proposed.
    #[error("no quorum of the pool's voters can be reached")]
    NoQuorum,
    /// The Raft entry was proposed but not confirmed in time. It may already be committed, or may still commit later.
    #[error("the pool did not answer in time; the change may or may not have happened")]
    Unknown,
    /// The Raft node on this host has stopped.
    #[error("consensus has stopped on this host: {cause}")]
    Stopped { cause: String },
}

/// Metadata that is stored with a proposed command.
#[derive(Debug, Clone, Default)]
pub struct ProposeMeta {
    /// The client's request ID, which makes retries idempotent.
    pub request_id: Option<String>,
    /// The principal that requests the change, e.g. `user-admin`.
    pub principal: String,
}

/// The leader's answer to a forwarded proposal.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ForwardedAnswer {
    /// The proposed entry was applied, at this log index and with this result.
    Applied(u64, Result<Outcome, Rejection>),
    /// The host that received the forwarded proposal is not the leader or has no quorum; nothing was proposed.
    NotLeader,
    /// The leader rejected the forwarded proposal without appending it to the Raft log.
    Refused(Rejection),
}

/// The result of one attempt to propose a Raft log entry.
enum Attempt {
    Answered(u64, Result<Outcome, Rejection>),
    /// The entry is known not to have been appended to the Raft log.
    NotProposed,
    /// No response arrived, so the proposed entry may or may not be in the Raft log.
    Unanswered,
}

/// Wraps a command in a log entry with a request ID, a timestamp and a random seed.
fn stamp(command: Command, meta: ProposeMeta, state: &PoolState) -> Result<Entry, ProposeError> {
    let entry = Entry {
        form: EntryForm::Names,
        request_id: Some(meta.request_id.unwrap_or_else(|| uuid::Uuid::new_v4().to_string())),
        principal: meta.principal,
        time_ms: pool_ms(),
        seed: Seed(rand::random()),
        command: state.readable_form(command),
    };
    entry.check().map_err(|error| ProposeError::Invalid { cause: error.to_string() })?;
    Ok(entry)
}

impl Consensus {
    /// Proposes a change, locally or through the leader, and returns the index of its entry and its outcome.
    ///
    /// # Errors
    /// See [`ProposeError`]. After `Unknown`, the proposal may be retried with the same request ID.
    pub async fn propose(&self, command: Command, meta: ProposeMeta) -> Result<(u64, Outcome), ProposeError> {
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let state = self.check_feature_level(&command).await?;
        let entry = stamp(command, meta, &state)?;
        if let Some(result) = crate::dry_run::apply(&entry) {
            // Callers wait until this host has applied the index, which is true of the first.
            return Ok((0, result?));
        }
        let mut proposed = false;
        while Instant::now() < deadline {
            // The box spares rustc a walk through Raft's and gRPC's futures for every caller.
            match self.attempt(&entry, deadline).boxed().await? {
                Attempt::Answered(index, result) => return Ok((index, result?)),
                Attempt::NotProposed => {}
                Attempt::Unanswered => proposed = true,
            }
            sleep(RETRY).await;
            if let Some(answer) = self.answer_to(&entry).filter(|_| proposed) {
                return Ok(answer);
            }
        }
        Err(if proposed { ProposeError::Unknown } else { ProposeError::NoQuorum })
    }

    /// Looks up a proposal's outcome in the local state, in case it committed after the attempt timed out. With slow
    /// disks, every attempt may time out.
    fn answer_to(&self, entry: &Entry) -> Option<(u64, Outcome)> {
        let state = self.unfiltered();
        let answer = state.requests.get(entry.request_id.as_deref()?)?;
        entry.repeats(&answer.command_hash).then_some((state.revision, answer.outcome))
    }

    /// Proposes a decision that this host made as leader of `term`. It is never forwarded or proposed in another term,
    /// since a later leader knows more: a host that the old leader declared down may hold a lease from the new one.
    ///
    /// # Errors
    /// See [`ProposeError`]. `NoQuorum` is also returned if this host is no longer leader in that term.
    pub async fn propose_as_leader(
        &self,
        term: u64,
        command: Command,
        meta: ProposeMeta,
    ) -> Result<(u64, Outcome), ProposeError> {
        let entry = stamp(command, meta, &self.unfiltered())?;
        // Confirm the quorum before checking the term, because this host may lose and regain leadership during the
        // confirmation.
        if !self.is_followed().await || self.term() != term {
            return Err(ProposeError::NoQuorum);
        }
        match self.write(entry).await? {
            Attempt::Answered(index, result) => Ok((index, result?)),
            Attempt::NotProposed => Err(ProposeError::NoQuorum),
            Attempt::Unanswered => Err(ProposeError::Unknown),
        }
    }

    /// Checks that the pool's feature level supports `command`, and returns the pool state used for the check. `apply`
    /// checks this too, but by then the entry is in the Raft log, where it would stop any daemon that can't decode it.
    async fn check_feature_level(&self, command: &Command) -> Result<Arc<PoolState>, ProposeError> {
        let local = self.unfiltered();
        if command.feature().is_none() || local.check_level(&local.readable_form(command.clone())).is_ok() {
            return Ok(local);
        }
        // The local state may be stale and show too low a feature level, so check again with a linearizable read.
        let state = self.read_linearizable().await.map_err(|_| ProposeError::NoQuorum)?;
        state.check_level(&state.readable_form(command.clone()))?;
        Ok(state)
    }

    async fn attempt(&self, entry: &Entry, deadline: Instant) -> Result<Attempt, ProposeError> {
        match self.leader().filter(|_| !self.unfiltered().defers(&entry.command)) {
            None => Ok(Attempt::NotProposed),
            // A local proposal is not repeated, so it needs no per-attempt timeout.
            Some(leader) if leader == self.host_id() => {
                if self.call_leader(deadline, self.is_followed()).await != Some(true) {
                    return Ok(Attempt::NotProposed);
                }
                self.call_leader(deadline, self.write(entry.clone())).await.unwrap_or(Ok(Attempt::Unanswered))
            }
            Some(leader) => {
                let limit = deadline.min(Instant::now() + ATTEMPT_TIMEOUT);
                self.call_leader(limit, self.forward(entry, leader)).await.unwrap_or(Ok(Attempt::Unanswered))
            }
        }
    }

    async fn forward(&self, entry: &Entry, leader: HostId) -> Result<Attempt, ProposeError> {
        let Ok(mut client) = self.clients().raft(leader) else { return Ok(Attempt::NotProposed) };
        let bytes =
            postcard::to_vec(entry).map_err(|error| ProposeError::Invalid { cause: error.to_string() })?;
        match client.propose(RaftMessage { target: leader.0, payload: bytes }).await {
            Ok(reply) => match payload::<ForwardedAnswer>(&reply.into_inner().payload) {
                Ok(ForwardedAnswer::Applied(index, result)) => Ok(Attempt::Answered(index, result)),
                Ok(ForwardedAnswer::NotLeader) => Ok(Attempt::NotProposed),
                Ok(ForwardedAnswer::Refused(rejection)) => Err(rejection.into()),
                // Treat an undecodable answer, which a leader on a newer version may send, as no answer.
                Err(error) => {
                    tracing::warn!(%error, "the leader's response can't be read: the leader runs a different version of poold");
                    Ok(Attempt::Unanswered)
                }
            },
            // Another host answers at the leader's address, or the leader denies access; nothing was proposed.
            Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::PermissionDenied) => {
                Ok(Attempt::NotProposed)
            }
            Err(status) if status.code() == Code::InvalidArgument => {
                Err(ProposeError::Invalid { cause: status.message().to_owned() })
            }
            Err(_status) => Ok(Attempt::Unanswered),
        }
    }

    async fn write_here(&self, entry: Entry) -> Result<Attempt, ProposeError> {
        if self.is_followed().await { self.write(entry).await } else { Ok(Attempt::NotProposed) }
    }

    /// Appends an entry to the local Raft log. The caller must have just confirmed that a quorum follows this host.
    async fn write(&self, mut entry: Entry) -> Result<Attempt, ProposeError> {
        // Check the command against the pool's feature level. The check in the proposer doesn't cover the leader's own
        // commands or forwarded ones.
        self.unfiltered().check_level(&entry.command)?;
        if self.unfiltered().defers(&entry.command) {
            return Ok(Attempt::NotProposed);
        }
        // Set the entry's timestamp from the leader's clock, because the leader later compares it with that same clock.
        entry.time_ms = pool_ms();
        match self.raft().client_write(entry).await {
            Ok(response) => match response.data {
                Applied::Entry(result) => Ok(Attempt::Answered(response.log_id.index, result)),
                Applied::Nothing => {
                    Err(ProposeError::Stopped { cause: "an entry was applied as a blank entry".to_owned() })
                }
            },
            // This host lost leadership, so the outcome is unknown: the entry may be gone from the local log, but
            // survive on another host and still commit.
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Ok(Attempt::Unanswered),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                Err(ProposeError::Stopped { cause: error.to_string() })
            }
            Err(RaftError::Fatal(error)) => Err(ProposeError::Stopped { cause: error.to_string() }),
        }
    }

    /// Proposes an entry that another host forwarded.
    pub(super) async fn propose_here(&self, entry: Entry) -> Result<ForwardedAnswer, Status> {
        entry.check().map_err(|error| Status::invalid_argument(error.to_string()))?;
        match self.write_here(entry).await {
            Ok(Attempt::Answered(index, result)) => Ok(ForwardedAnswer::Applied(index, result)),
            Ok(Attempt::NotProposed) => Ok(ForwardedAnswer::NotLeader),
            Ok(Attempt::Unanswered) => {
                Err(Status::aborted("this host lost leadership; the entry may still be committed"))
            }
            Err(ProposeError::Rejected(rejection)) => Ok(ForwardedAnswer::Refused(rejection)),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }
}
