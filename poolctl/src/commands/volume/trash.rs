//! The `poolctl volume trash` commands.

use crate::{
    batch,
    cells::{bytes, timestamp},
    client::{call, new_meta},
    failure::Failure,
    output::Object,
    reference,
    session::Session,
};
use clap::Subcommand;
use proto::{
    VolumeId,
    v1::{self, volume_service_client::VolumeServiceClient as Volumes},
};

/// `poolctl volume trash …`
#[derive(Debug, Subcommand)]
pub enum TrashCommand {
    /// List the deleted volumes that can be restored
    List,
    /// Bring a deleted volume back, with its labels and backup plans
    Restore {
        /// Former name or ID of the volume
        #[arg(value_parser = reference::name)]
        trashed: String,
        /// New name [default: the former name]
        #[arg(long, value_parser = reference::name)]
        name: Option<String>,
    },
    /// Free the space of deleted volumes now
    Purge {
        /// Former name or ID of each volume
        #[arg(required = true, value_parser = reference::name)]
        trashed: Vec<String>,
    },
}

pub async fn run(command: TrashCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        TrashCommand::List => {
            let list = call!(session.client, Volumes, list_trash, v1::ListTrashRequest::default()).await?;
            session.output.list(list.revision, &list.volumes)
        }
        TrashCommand::Restore { trashed, name } => {
            let request = v1::UntrashVolumeRequest {
                meta: new_meta(),
                volume: trashed,
                name: name.unwrap_or_default(),
            };
            let volume = call!(session.client, Volumes, untrash, request).await?;
            session.output.changed(&volume, &format!("volume {} restored", volume.name))
        }
        TrashCommand::Purge { trashed } => {
            let purge = async |session: &mut Session, volume: String| {
                let request = v1::DeleteVolumeRequest { meta: new_meta(), volume };
                let volume = call!(session.client, Volumes, purge, request).await?;
                session.output.changed(&volume, &format!("volume {} purged", volume.name))
            };
            batch::each(session, trashed, purge).await
        }
    }
}

impl Object for v1::TrashedVolume {
    const KIND: &'static str = "TrashedVolume";
    const COLUMNS: &'static [&'static str] = &["ID", "NAME", "SIZE", "KEPT UNTIL"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        VolumeId(self.id).to_string()
    }

    fn cells(&self) -> Vec<String> {
        vec![self.name(), self.name.clone(), bytes(self.size_bytes), timestamp(self.until_ms)]
    }
}
