//! The `poolctl volume move` command.

use crate::{
    client::{call, new_meta},
    commands::monitoring::task::end_of_pool_task,
    failure::Failure,
    reference,
    session::Session,
};
use clap::Args;
use proto::v1::{MoveReplicaRequest, volume_service_client::VolumeServiceClient};

#[derive(Debug, Args)]
pub struct MoveArguments {
    /// Full name or ID of the volume
    #[arg(value_parser = reference::name)]
    volume: String,
    /// Host or disk that has the replica
    #[arg(long, value_name = "DISK", value_parser = reference::name)]
    from: String,
    /// Disk to move it to, or a host to take its emptiest other disk [default: the best disk of the pool]
    #[arg(long, value_name = "DISK", value_parser = reference::name)]
    to: Option<String>,
    /// Print the task and return without waiting
    #[arg(long = "async")]
    detach: bool,
}

pub(super) async fn run(arguments: MoveArguments, session: &mut Session) -> Result<(), Failure> {
    let MoveArguments { volume, from, to, detach } = arguments;
    let object = format!("volume {volume}");
    let request =
        MoveReplicaRequest { meta: new_meta(), volume, source: from, target: to.unwrap_or_default() };
    let task = call!(session.client, VolumeServiceClient, move_replica, request).await?;
    end_of_pool_task(session, task, &object, "moving a replica of", detach).await
}
