//! The NBD calls of `VolumeService`: start and stop serving a volume that no VM uses.

use crate::views;

use pool_state::{Command, Outcome, PoolState, command::VolumeCommand};
use poold_core::auth::Principal;
use poold_core::context::NodeContext;
use poold_core::status::detailed;
use proto::{
    ListenAddress,
    v1::{ServeNbdRequest, Task, VolumeChangeRequest},
};
use tonic::{Code, Status};

/// Starts serving a volume over NBD from a process on the requested host, by default this one.
pub async fn serve(
    context: &NodeContext,
    principal: &Principal,
    request: ServeNbdRequest,
) -> Result<Task, Status> {
    let ServeNbdRequest { meta, volume, listen, host } = request;
    let listen: ListenAddress = listen
        .parse()
        .map_err(|error| Status::invalid_argument(format!("listen address of volume {volume}: {error}")))?;
    let before = context.read().await?;
    // If this is a retry, return the task that the first attempt created. The command can't be rebuilt, because the NBD
    // server defaults to whichever host receives the request.
    if let Some(Outcome::Task(task)) = views::answered(&before, meta.as_ref()) {
        return Ok(views::task(&before, views::found(before.task(task))?));
    }
    check_policy(&before, principal, &listen)?;
    let volume = views::found(before.resolve_volume(&volume))?.id;
    let host = match host.as_str() {
        "" => context.host,
        name => views::found(before.resolve_host(name))?.id,
    };
    let command = Command::Volume(VolumeCommand::ServeVolume { volume, host, listen });
    let (outcome, state) = context.change(principal, meta, command).await?;
    views::task_begun(&state, outcome)
}

/// Checks a listen address against the pool's `nbd-listen` policy. Admins and hosts are exempt.
fn check_policy(state: &PoolState, principal: &Principal, listen: &ListenAddress) -> Result<(), Status> {
    let policy = &state.settings.nbd_policy;
    if state.is_admin(&principal.to_string()) || policy.permits(listen) {
        return Ok(());
    }
    let message =
        format!("operators may not serve NBD at this address: the pool's setting nbd-listen is {policy}");
    let remedy = "choose an address that the setting allows, or ask an admin of the pool";
    Err(detailed(Code::PermissionDenied, "NBD_ADDRESS_DENIED", &listen.to_string(), remedy, &message))
}

/// Stops serving a volume over NBD.
pub async fn stop(
    context: &NodeContext,
    principal: &Principal,
    request: VolumeChangeRequest,
) -> Result<Task, Status> {
    let VolumeChangeRequest { meta, volume } = request;
    let before = context.read().await?;
    let volume = views::found(before.resolve_volume(&volume))?.id;
    let command = Command::Volume(VolumeCommand::StopServingVolume { volume });
    let (outcome, state) = context.change(principal, meta, command).await?;
    views::task_begun(&state, outcome)
}
