//! The gRPC API of a host: the public services, and the internal service that other hosts call (`agent`). [`views`]
//! converts pool state to API messages. Every call is authorized by [`access`] first.

pub mod access;
pub mod admin;
pub mod agent;
pub mod backup;
pub mod certificates;
pub mod container;
mod descriptors;
pub mod diagnostics;
pub mod host;
pub mod live;
mod local_facts;
pub mod metadata;
pub mod metrics;
pub mod migration;
pub mod monitoring;
pub mod network;
pub mod placement;
mod raw_decoder;
pub mod reachability;
pub mod rpc;
pub mod template;
mod token_secret;
pub mod views;
pub mod vm;
pub mod volume;
pub mod web;

use pool_state::{Command, Outcome, PoolState};
use poold_core::auth::Principal;
use poold_core::consensus::{Consensus, ProposeMeta};
use proto::v1::RequestMeta;
use std::sync::Arc;
use tonic::Status;

/// Builds the Raft proposal metadata (request ID and principal) for a client's change.
pub fn propose_meta(principal: &Principal, meta: Option<&RequestMeta>) -> ProposeMeta {
    let request_id = meta.map(|meta| meta.request_id.clone()).filter(|id| !id.is_empty());
    ProposeMeta { request_id, principal: principal.to_string() }
}

/// Proposes a client's change to Raft, for services that hold only a `Consensus` handle. Returns the outcome and a
/// state in which the change is applied.
///
/// # Errors
/// The proposal is rejected or can't be committed; the status is ready to return to the client.
pub(crate) async fn change(
    consensus: &Consensus,
    principal: &Principal,
    meta: Option<&RequestMeta>,
    command: Command,
) -> Result<(Outcome, Arc<PoolState>), Status> {
    let (index, outcome) = consensus.propose(command, propose_meta(principal, meta)).await?;
    Ok((outcome, consensus.applied(index).await?))
}
