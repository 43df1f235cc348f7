//! Moves of replicas: those that operators request, and the leader's task that balances the disks.

use crate::{agent::Agents, views};
use pool_state::command::{Command, MoveTarget, VolumeCommand};
use pool_state::planner::zones;
use pool_state::{PoolState, planner::disks};
use poold_core::{clock::pool_ms, context::NodeContext, polling};
use proto::v1::MoveReplicaRequest;
use std::time::Duration;
use tonic::Status;

const INTERVAL: Duration = Duration::from_secs(5);

/// Resolves the names in a request. A host's first disk has the host's name, which here stands for all of its disks.
pub(super) fn command(state: &PoolState, request: &MoveReplicaRequest) -> Result<Command, Status> {
    let volume = views::found(state.resolve_volume(&request.volume))?;
    let disk = |name: &str| views::found(state.resolve_disk(name)).map(|disk| disk.id());
    let from = match state.resolve_host(&request.source) {
        Ok(host) => state.replica_at(volume, host.id).unwrap_or(host.id.into()),
        Err(_) => disk(&request.source)?,
    };
    let to = match state.resolve_host(&request.target) {
        _ if request.target.is_empty() => MoveTarget::Any,
        Ok(host) => MoveTarget::Host(host.id),
        Err(_) => MoveTarget::Disk(disk(&request.target)?),
    };
    Ok(VolumeCommand::MoveReplica { volume: volume.id, from, to }.into())
}

/// Balances the disks while this host leads. Runs until the daemon shuts down.
pub async fn balance(context: NodeContext, agents: Agents) {
    let consensus = &context.consensus;
    while context.shutdown.run_until_cancelled(polling::next(INTERVAL)).await.is_some() {
        let (term, state) = (consensus.term(), consensus.local());
        if consensus.may_accept() && state.has_zones() {
            for command in
                tokio::task::spawn_blocking(move || zones::moves(&state, pool_ms())).await.unwrap_or_default()
            {
                context.report_as_leader(term, command.into()).await;
            }
        }
        let sources = consensus.may_accept().then(|| disks::sources(&consensus.local(), pool_ms()));
        let Some(sources) = sources.filter(|hosts| !hosts.is_empty()) else { continue };
        let facts = agents.facts_of(sources).await;
        let state = consensus.local();
        let plan = move || disks::moves(&state, pool_ms(), |host, volume| facts.used_bytes(host, volume));
        for command in tokio::task::spawn_blocking(plan).await.unwrap_or_default() {
            context.report_as_leader(term, command.into()).await;
        }
    }
}
