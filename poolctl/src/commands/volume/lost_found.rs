//! The `poolctl volume lost-found` commands: list, restore and delete data on hosts that belongs to no volume.

use crate::{
    cells::{bytes, timestamp},
    client::{call, new_meta},
    confirm::confirm,
    failure::Failure,
    output::Object,
    reference,
    session::Session,
    sizes,
};
use clap::Subcommand;
use proto::{
    ByteCount, VolumeId,
    v1::{
        DeleteLostFoundRequest, ListLostFoundRequest, LostFound, RestoreLostFoundRequest,
        recovery_service_client::RecoveryServiceClient,
    },
};

/// `poolctl volume lost-found …`
#[derive(Debug, Subcommand)]
pub enum LostFoundCommand {
    /// List data on hosts that belongs to no volume
    List,
    /// Restore unclaimed data as a new volume
    Restore {
        /// Former ID of the volume, such as vol-80
        #[arg(value_parser = reference::volume)]
        id: VolumeId,
        /// Host whose replica to use
        #[arg(value_parser = reference::name)]
        host: String,
        /// Name of the new volume
        #[arg(value_parser = reference::name)]
        name: String,
        /// Size of the volume [default: its former size, as recorded on the host]
        #[arg(long, value_parser = reference::size)]
        size: Option<ByteCount>,
        /// Number of replicas [default: the pool's replicas-default]
        #[arg(long, value_parser = reference::whole(1, u32::MAX))]
        replicas: Option<u32>,
        /// Name the same host again to continue even though part of its replica is missing
        #[arg(long, value_name = "HOST", value_parser = reference::name)]
        give_up: Vec<String>,
    },
    /// Delete unclaimed data from a host; this can't be undone
    Delete {
        /// Former ID of the volume, such as vol-80
        #[arg(value_parser = reference::volume)]
        id: VolumeId,
        /// Host to delete the data from
        #[arg(value_parser = reference::name)]
        host: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// Runs a `poolctl volume lost-found` subcommand.
///
/// # Errors
/// Fails if the pool rejects the request or the operator declines.
pub async fn run(command: LostFoundCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        LostFoundCommand::List => {
            let list =
                call!(session.client, RecoveryServiceClient, list, ListLostFoundRequest::default()).await?;
            session.output.list(list.revision, &list.items)
        }
        LostFoundCommand::Restore { id, host, name, size, replicas, give_up } => {
            let request = RestoreLostFoundRequest {
                meta: new_meta(),
                id: id.0,
                host: host.clone(),
                name,
                // A volume size or replica count of 0 in the request selects the default.
                size_bytes: size.map_or(0, |size| sizes::whole("size", size)),
                replicas: replicas.unwrap_or(0),
                give_up,
            };
            let volume = call!(session.client, RecoveryServiceClient, restore, request).await?;
            let (size, name) = (ByteCount(volume.size_bytes), &volume.name);
            let sentence = format!("volume {name} of {size} restored from {id} on host {host}");
            session.output.changed(&volume, &sentence)
        }
        LostFoundCommand::Delete { id, host, yes } => {
            if !yes {
                let question = format!("Permanently delete the data of {id} from host {host}?");
                confirm(&id.to_string(), &question).await?;
            }
            let request = DeleteLostFoundRequest { meta: new_meta(), id: id.0, host: host.clone() };
            let data = call!(session.client, RecoveryServiceClient, delete, request).await?;
            session.output.changed(&data, &format!("the data of {id} on host {host} is being deleted"))
        }
    }
}

impl Object for LostFound {
    const KIND: &'static str = "LostFound";
    const COLUMNS: &'static [&'static str] = &["ID", "HOST", "FORMER NAME", "USED", "STATE", "DELETED ON"];
    const WIDE: &'static [&'static str] = &["SINCE"];

    fn name(&self) -> String {
        VolumeId(self.id).to_string()
    }

    fn cells(&self) -> Vec<String> {
        vec![
            Object::name(self),
            self.host.clone(),
            self.name.clone(),
            bytes(self.used_bytes),
            self.state.clone(),
            if self.ends_ms == 0 { "never".to_owned() } else { timestamp(self.ends_ms) },
            timestamp(self.since_ms),
        ]
    }
}
