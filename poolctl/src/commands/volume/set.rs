//! The `poolctl volume set` command: changes a volume's name, replica count, I/O limits and metadata.

use super::view;
use crate::{
    client::{call, new_meta},
    commands::labels::{Labeled, SetMetadata},
    failure::Failure,
    reference,
    session::Session,
};
use clap::Args;
use proto::{
    ByteCount,
    units::rate,
    v1::{Metadata, SetVolumeRequest, volume_service_client::VolumeServiceClient},
};

/// Arguments of `poolctl volume set`. Omitted settings stay unchanged.
#[derive(Debug, Args)]
pub struct SetArguments {
    /// Full name or ID of the volume
    #[arg(value_parser = reference::name)]
    pub volume: String,
    /// New name
    #[arg(long, value_parser = reference::name)]
    pub name: Option<String>,
    /// Number of replicas; they are added and removed while the volume stays in use
    #[arg(long, value_parser = reference::whole(1, u32::MAX))]
    pub replicas: Option<u32>,
    /// IOPS limit, in operations per second; 0 removes the limit
    #[arg(long, value_parser = reference::whole(0, u64::MAX))]
    pub iops: Option<u64>,
    /// Bandwidth limit in bytes per second, such as 100MiB; 0 removes the limit
    #[arg(long, value_parser = rate::parse)]
    pub bandwidth: Option<ByteCount>,
    #[command(flatten)]
    pub metadata: SetMetadata,
}

/// Runs `poolctl volume set`.
///
/// # Errors
/// Fails if no setting is given or the pool rejects the request.
pub async fn run(arguments: SetArguments, session: &mut Session) -> Result<(), Failure> {
    let SetArguments { volume, name, replicas, iops, bandwidth, metadata } = arguments;
    let metadata = metadata.check()?;
    let limits_only = name.is_none() && replicas.is_none();
    if limits_only && iops.is_none() && bandwidth.is_none() {
        let change = metadata.ok_or_else(|| Failure::no_change("volume", &volume))?;
        return change.run(Labeled::Volume, volume, session).await;
    }
    let request = SetVolumeRequest {
        meta: new_meta(),
        volume,
        name,
        replicas,
        operations_per_s_max: iops,
        bytes_per_s_max: bandwidth.map(|bytes| bytes.0),
    };
    let mut volume = call!(session.client, VolumeServiceClient, set, request).await?;
    if let Some(change) = metadata {
        Metadata { labels: volume.labels, description: volume.description, protected: volume.protected } =
            change.follow_up(Labeled::Volume, &volume.name, session).await?;
    }
    let sentence = match volume.pending.as_str() {
        "" if limits_only => view::limits(&volume),
        "" => format!("volume {} changed", volume.name),
        pending => {
            format!("volume {} changed; {pending}: see `poolctl volume show {}`", volume.name, volume.name)
        }
    };
    session.output.changed(&volume, &sentence)
}
