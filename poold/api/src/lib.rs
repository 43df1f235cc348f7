//! The API of a host: for people and programs, and (`agent`) for the other hosts. One file per service; [`views`] turns state into
//! messages. Every call passes [`access`] first.

pub mod access;
pub mod agent;
pub mod alerts;
mod attempts;
pub mod certificates;
pub mod check;
pub mod clusters;
pub mod consoles;
mod copies;
pub mod disks;
pub mod errors;
pub mod events;
pub mod fetched;
pub mod figures;
pub mod freshness;
mod grants;
pub mod groups;
mod guests;
pub mod host_views;
pub mod hosts;
pub mod images;
mod known;
pub mod live;
mod logins;
pub mod metrics;
pub mod migrations;
pub mod nbd;
pub mod networks;
mod pages;
mod passwords;
mod plans;
pub mod pool;
pub mod reachable;
pub mod recoveries;
pub mod refusals;
pub mod report;
pub mod sessions;
pub mod snapshots;
mod start_check;
mod stats;
pub mod support;
pub mod tasks;
pub mod templates;
pub mod uploads;
pub mod users;
pub mod views;
mod vm_snapshots;
pub mod vms;
pub mod volumes;
pub mod web;

use pool_state::{Command, Outcome, PoolState};
use poold_core::auth::Principal;
use poold_core::consensus::{Consensus, ProposeMeta};
use proto::v1::RequestMeta;
use std::sync::Arc;
use tonic::Status;

/// What a client's change is stamped with.
pub fn propose_meta(principal: &Principal, meta: Option<&RequestMeta>) -> ProposeMeta {
    let request_id = meta.map(|meta| meta.request_id.clone()).filter(|id| !id.is_empty());
    ProposeMeta { request_id, principal: principal.to_string() }
}

/// Proposes a client's change for a service that has nothing but consensus. Returns its outcome and a state that contains it.
///
/// # Errors
/// As the pool decides, for the client.
pub(crate) async fn change(
    consensus: &Consensus,
    principal: &Principal,
    meta: Option<&RequestMeta>,
    command: Command,
) -> Result<(Outcome, Arc<PoolState>), Status> {
    let (index, outcome) = consensus.propose(command, propose_meta(principal, meta)).await?;
    Ok((outcome, consensus.applied(index).await?))
}
