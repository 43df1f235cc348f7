//! The `poolctl volume` commands: create, clone, resize, import, export, scrub and serve replicated volumes.

mod destination;
mod explain;
mod import_export;
mod list;
mod lost_found;
mod moves;
mod recover;
pub mod redundancy;
mod set;
mod skipped;
pub(crate) mod snapshot;
pub mod source;
mod trash;
mod view;

use crate::commands::owners::show_owned;
use crate::{
    batch,
    client::{call, new_meta},
    commands::{
        labels::{self, LabelArguments, Labeled, NewMetadata},
        monitoring::task::end_of_pool_task,
    },
    failure::{Exit, Failure},
    output::{Object as _, warning},
    reference::{self, NewSize, SizeFrom},
    session::Session,
    sizes, wait,
};
use clap::{Subcommand, ValueHint};
pub use destination::DiskFormat;
pub use import_export::{Download, Pieces, Received, download, upload, upload_disks};
pub use lost_found::LostFoundCommand;
use proto::{
    ByteCount, ListenAddress, TaskId,
    labels::Selector,
    v1::{
        CloneVolumeRequest, CreateVolumeRequest, DeleteVolumeRequest, ListVolumesRequest,
        ResizeVolumeRequest, ScrubVolumeRequest, ServeNbdRequest, Task, VolumeChangeRequest, VolumeRef,
        volume_service_client::VolumeServiceClient,
    },
};
pub use recover::RecoverArguments;
pub use set::SetArguments;
pub use skipped::check_none_skipped;
pub use source::file_failure;
use std::path::PathBuf;

/// `poolctl volume …`
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// Create an empty volume
    Create {
        /// Name of the new volume
        #[arg(value_parser = reference::name)]
        name: String,
        /// Size, such as 10GiB or 25GB
        #[arg(long, value_parser = reference::size)]
        size: ByteCount,
        /// Number of replicas [default: the pool's replicas-default]
        #[arg(long, value_parser = reference::whole(1, u32::MAX))]
        replicas: Option<u32>,
        #[command(flatten)]
        metadata: NewMetadata,
    },
    /// List volumes
    List(list::Filter),
    /// Show a volume and its replicas
    Show {
        /// Name or ID of each volume
        #[arg(required = true, value_name = "VOLUME", value_parser = reference::name)]
        volumes: Vec<String>,
    },
    /// Explain why a volume is not healthy, and what the pool is doing about it
    Explain {
        /// Name or ID of each volume
        #[arg(required = true, value_name = "VOLUME", value_parser = reference::name)]
        volumes: Vec<String>,
    },
    /// List volumes with missing replicas or damaged blocks; exit with code 4 if there are any
    Health {
        /// Name or ID of the volume [default: all volumes]
        #[arg(value_parser = reference::name)]
        volume: Option<String>,
    },
    /// Create a snapshot; a VM may keep using the volume
    Snapshot {
        /// Name or ID of the volume
        #[arg(value_parser = reference::name)]
        volume: String,
        /// Name of the new snapshot
        #[arg(value_parser = reference::name)]
        name: String,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Create a volume from a snapshot
    ///
    /// The clone shares unchanged blocks with its origin unless `--full` is given.
    Clone {
        /// Snapshot, as VOLUME@NAME
        #[arg(value_parser = reference::name)]
        snapshot: String,
        /// Name of the new volume
        #[arg(value_parser = reference::name)]
        name: String,
        /// Copy all data instead of sharing unchanged blocks
        #[arg(long)]
        full: bool,
        /// Number of replicas of a full clone [default: the pool's replicas-default]
        #[arg(long, requires = "full", value_parser = reference::whole(1, u32::MAX))]
        replicas: Option<u32>,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Revert a volume to a snapshot; all later changes are lost
    ///
    /// The volume must not be in use.
    Revert {
        /// Snapshot, as VOLUME@NAME with both names in full
        #[arg(value_parser = reference::name)]
        snapshot: String,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Create a volume from a disk image
    Import {
        /// Name of the new volume
        #[arg(value_parser = reference::name)]
        name: String,
        /// Disk image: raw, qcow2, vmdk, vhd, vhdx or vdi, optionally compressed with gzip, xz, zstd or bzip2; `-` for standard
        /// input, or an NBD URI such as nbd://HOST/EXPORT
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
        /// Exact size of the disk; the import fails if a pipe ends early
        #[arg(long, value_parser = reference::size)]
        size: Option<proto::ByteCount>,
        /// Format of the image; `raw` imports any file unchanged [default: detected from the content]
        #[arg(long, value_enum)]
        format: Option<DiskFormat>,
        /// Number of replicas [default: the pool's replicas-default]
        #[arg(long, value_parser = reference::whole(1, u32::MAX))]
        replicas: Option<u32>,
    },
    /// Export a volume or a snapshot to a file
    ///
    /// The volume must not be in use. A snapshot can be exported while a VM runs.
    Export {
        /// Name or ID of the volume
        #[arg(value_parser = reference::name)]
        volume: String,
        /// Export this snapshot of the volume
        #[arg(long, value_parser = reference::name)]
        snapshot: Option<String>,
        /// Export only the changes since this older snapshot, as a qcow2 file on top of --backing
        #[arg(long, requires_all = ["snapshot", "backing"], value_parser = reference::name)]
        since: Option<String>,
        /// Existing export of the older snapshot
        #[arg(long, requires = "since", value_hint = ValueHint::FilePath)]
        backing: Option<PathBuf>,
        /// File to create, or `-` to write a raw image to standard output
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
        /// Format of the file [default: qcow2 for names that end in .qcow2 and with --since, otherwise raw]
        #[arg(long, value_enum)]
        format: Option<DiskFormat>,
        /// Write zeros for blocks that no replica can read, list them, and exit with code 1 if there are any
        #[arg(long)]
        skip_damaged: bool,
    },
    /// Resize a volume to a larger size
    ///
    /// A running guest sees the new size immediately, an NBD client after it reconnects.
    Resize {
        /// Name or ID of the volume
        #[arg(value_parser = reference::name)]
        volume: String,
        /// New size, such as 20GiB, or an increase, such as +10GiB
        #[arg(value_parser = reference::new_size)]
        size: reference::NewSize,
    },
    /// Change settings of a volume, such as its name, number of replicas or I/O limits
    Set(SetArguments),
    /// Set or remove labels of a volume
    Label {
        /// Name or ID of the volume
        #[arg(value_parser = reference::name)]
        volume: String,
        #[command(flatten)]
        changes: LabelArguments,
    },
    /// Raise all volumes to the default number of replicas
    ///
    /// Use this after adding hosts to the pool. Volumes with an explicit --replicas setting are not changed.
    RaiseReplicas,
    /// Serve a volume over NBD, or stop serving it
    ///
    /// Prints the URI for clients. There is no authentication: everyone who can connect can read and write the volume.
    Nbd {
        /// Name or ID of the volume
        #[arg(value_parser = reference::name)]
        volume: String,
        /// Address to listen on: unix:PATH for root on the host, or IP:PORT for everyone who can reach it
        #[arg(long, value_name = "ADDRESS", required_unless_present = "stop")]
        listen: Option<ListenAddress>,
        /// Host that serves the volume [default: the host that handles this command]
        #[arg(long, conflicts_with = "stop", value_parser = reference::name)]
        host: Option<String>,
        /// Stop serving the volume
        #[arg(long, conflicts_with = "listen")]
        stop: bool,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Verify the checksums of all replicas and repair damaged blocks
    ///
    /// A VM may keep using the volume. The command fails if a block is damaged in every replica.
    Scrub {
        /// Name or ID of each volume
        #[arg(required = true, value_name = "VOLUME", value_parser = reference::name)]
        volumes: Vec<String>,
        /// Verify only the replica on this host [default: all in-sync replicas]
        #[arg(long, value_name = "HOST", value_parser = reference::name)]
        replica: Option<String>,
        /// Bandwidth limit for reading each replica, in bytes per second, such as 100MiB [default: no limit]
        #[arg(long, value_parser = reference::some_rate)]
        rate: Option<ByteCount>,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Move a replica to another disk or host
    ///
    /// A VM may keep using the volume. The old replica is dropped once the new one is in sync.
    Move(moves::MoveArguments),
    /// Recover a permanently unavailable volume from one of its remaining replicas
    ///
    /// First lists the replicas, with the time of their last write and how much they differ from the newest. All other
    /// replicas are then replaced by the chosen one. With `-o json` and without --yes, the command only prints the
    /// replicas.
    Recover(RecoverArguments),
    /// Manage data on hosts that belongs to no volume
    #[command(subcommand)]
    LostFound(LostFoundCommand),
    /// Restore or purge the volumes that `apply --prune` has deleted
    #[command(subcommand)]
    Trash(trash::TrashCommand),
    /// Delete a volume and all its data
    Delete {
        /// Full name or ID of each volume
        #[arg(required_unless_present = "selector", value_name = "VOLUME", value_parser = reference::name)]
        volumes: Vec<String>,
        /// Delete all volumes with matching labels, such as env=test
        #[arg(short = 'l', long, conflicts_with = "volumes", value_parser = reference::selector)]
        selector: Option<Selector>,
        /// Delete by selector without a confirmation prompt
        #[arg(long)]
        yes: bool,
    },
}

/// Runs a `poolctl volume` subcommand.
///
/// # Errors
/// Fails if the pool rejects the request, a file can't be accessed, or an awaited task fails.
pub async fn run(command: VolumeCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        VolumeCommand::Create { name, size, replicas, metadata } => {
            let metadata = metadata.check()?.map(Into::into);
            let request = CreateVolumeRequest {
                meta: new_meta(),
                name,
                size_bytes: sizes::whole("size", size),
                // A replica count of 0 tells the pool to use its default.
                replicas: replicas.unwrap_or(0),
                metadata,
            };
            let volume = call!(session.client, VolumeServiceClient, create, request).await?;
            let size = ByteCount(volume.size_bytes);
            let sentence =
                format!("volume {} of {size} created (replicas: {})", volume.name, volume.replicas.len());
            session.output.changed(&volume, &sentence)?;
            view::too_large(&volume).iter().for_each(|text| warning(text));
            redundancy::warn_of_new(&volume);
            Ok(())
        }
        VolumeCommand::List(filter) => list::run(filter, session).await,
        VolumeCommand::Label { volume, changes } => {
            labels::label(Labeled::Volume, volume, changes, session).await
        }
        VolumeCommand::RaiseReplicas => redundancy::raise(session).await,
        VolumeCommand::Show { volumes } => {
            let show = async |session: &mut Session, volume: String| {
                let request = VolumeRef { r#ref: volume };
                let volume = call!(session.client, VolumeServiceClient, show, request).await?;
                show_owned(session, "volume", &volume).await
            };
            batch::each(session, volumes, show).await
        }
        VolumeCommand::Explain { volumes } => {
            let explain = async |session: &mut Session, volume: String| {
                let request = VolumeRef { r#ref: volume };
                let answer = call!(session.client, VolumeServiceClient, explain, request).await?;
                session.output.explain(&answer, &explain::text(&answer))
            };
            batch::each(session, volumes, explain).await
        }
        VolumeCommand::Health { volume } => health(session, volume).await,
        VolumeCommand::Snapshot { volume, name, detach } => {
            snapshot::create(session, volume, name, detach).await
        }
        VolumeCommand::Clone { snapshot, name, full, replicas, detach } => {
            let replicas = replicas.unwrap_or(0);
            let request = CloneVolumeRequest { meta: new_meta(), snapshot, name, full, replicas };
            make_clone(session, request, detach).await
        }
        VolumeCommand::Revert { snapshot, detach } => snapshot::revert(session, snapshot, detach).await,
        VolumeCommand::Import { name, file, format, size, replicas } => {
            let image =
                source::Image { path: file, format: format.map(Into::into), size: size.map(|it| it.0) };
            import_export::import(session, name, image, replicas.unwrap_or(0)).await
        }
        VolumeCommand::Export { volume, snapshot, since, backing, file, format, skip_damaged } => {
            let part = import_export::ExportSelection {
                snapshot: name_in(&volume, snapshot),
                since: name_in(&volume, since),
                backing,
                skip_damaged,
            };
            import_export::export(session, volume, part, (&file, format)).await
        }
        VolumeCommand::Resize { volume, size } => resize(session, volume, size).await,
        VolumeCommand::Set(arguments) => set::run(arguments, session).await,
        VolumeCommand::Nbd { volume, listen: Some(listen), host, detach, .. } => {
            let (listen, host) = (listen.to_string(), host.unwrap_or_default());
            let request = ServeNbdRequest { meta: new_meta(), volume: volume.clone(), listen, host };
            let task = call!(session.client, VolumeServiceClient, serve_nbd, request).await?;
            end_of_nbd_task(session, task, volume, detach).await
        }
        VolumeCommand::Nbd { volume, detach, .. } => {
            let request = VolumeChangeRequest { meta: new_meta(), volume: volume.clone() };
            match call!(session.client, VolumeServiceClient, stop_nbd, request).await {
                Err(refusal) if refusal.reason == "VOLUME_NOT_SERVED" => show_nbd(session, volume).await,
                task => end_of_nbd_task(session, task?, volume, detach).await,
            }
        }
        VolumeCommand::Scrub { volumes, replica, rate, detach } => {
            scrub(session, volumes, (replica, rate), detach).await
        }
        VolumeCommand::Move(arguments) => moves::run(arguments, session).await,
        VolumeCommand::Recover(arguments) => recover::run(arguments, session).await,
        VolumeCommand::LostFound(command) => lost_found::run(command, session).await,
        VolumeCommand::Trash(command) => trash::run(command, session).await,
        VolumeCommand::Delete { mut volumes, selector, yes } => {
            if let Some(selector) = selector {
                volumes = Labeled::Volume.select(&selector, session).await?;
                if !yes {
                    labels::confirm_deletion(Labeled::Volume, &volumes, " with all data").await?;
                }
            }
            let delete = async |session: &mut Session, volume: String| {
                let request = DeleteVolumeRequest { meta: new_meta(), volume };
                let volume = call!(session.client, VolumeServiceClient, delete, request).await?;
                let sentence = format!("volume {} deleted", volume.name);
                session.output.changed(&volume, &sentence)
            };
            batch::each(session, volumes, delete).await
        }
    }
}

/// Strips the `VOLUME@` prefix that lists and completion add to a snapshot's name: `data@monday` becomes `monday`.
fn name_in(volume: &str, snapshot: Option<String>) -> String {
    let snapshot = snapshot.unwrap_or_default();
    let name = snapshot.strip_prefix(format!("{volume}@").as_str()).map(ToOwned::to_owned);
    name.unwrap_or(snapshot)
}

/// Clones a snapshot into a new volume.
async fn make_clone(session: &mut Session, request: CloneVolumeRequest, detach: bool) -> Result<(), Failure> {
    let CloneVolumeRequest { snapshot, name, .. } = request.clone();
    let object = format!("volume {name}");
    let task = call!(session.client, VolumeServiceClient, clone_snapshot, request).await?;
    if detach {
        return end_of_pool_task(session, task, &object, "cloning", true).await;
    }
    wait::task(&session.client, TaskId(task.id), &object, "cloning").await?;
    let volume = call!(session.client, VolumeServiceClient, show, VolumeRef { r#ref: name }).await?;
    // In the message, prefer the clone's `origin`, which names both the snapshot and its volume. A full clone has no
    // origin, so use the snapshot as the user gave it.
    let origin = if volume.origin.is_empty() { snapshot } else { volume.origin.clone() };
    session.output.changed(&volume, &format!("{object} created from {origin}"))?;
    redundancy::warn_of_new(&volume);
    Ok(())
}

async fn resize(session: &mut Session, volume: String, size: NewSize) -> Result<(), Failure> {
    // Convert a relative size to an absolute one, so that a retried resize does not grow the volume twice.
    let size = match size {
        NewSize(size, SizeFrom::Zero) => sizes::whole("size", ByteCount(size)),
        NewSize(more, SizeFrom::Current) => {
            let request = VolumeRef { r#ref: volume.clone() };
            let present = call!(session.client, VolumeServiceClient, show, request).await?.size_bytes;
            present.checked_add(sizes::whole("increase", ByteCount(more))).ok_or_else(|| {
                let object = format!("volume {volume}");
                Failure::new(Exit::Usage, "OUT_OF_RANGE", object, "the new size is too large")
                    .with_remedy("choose a smaller size")
            })?
        }
    };
    let request = ResizeVolumeRequest { meta: new_meta(), volume, size_bytes: size };
    let volume = call!(session.client, VolumeServiceClient, resize, request).await?;
    let sentence = format!("volume {} resized to {}", volume.name, ByteCount(size));
    session.output.changed(&volume, &sentence)?;
    view::too_large(&volume).iter().for_each(|text| warning(text));
    Ok(())
}

/// Waits until NBD serving has started or stopped, then prints the URI. With `detach`, only prints the task.
async fn end_of_nbd_task(
    session: &mut Session,
    task: Task,
    volume: String,
    detach: bool,
) -> Result<(), Failure> {
    let (id, what) = (TaskId(task.id), task.kind.clone());
    if detach {
        return session.output.changed(&task, &task.name());
    }
    wait::task(&session.client, id, &format!("volume {volume}"), &what).await?;
    show_nbd(session, volume).await
}

/// Prints a volume's NBD URI, or that the volume is not served.
async fn show_nbd(session: &mut Session, volume: String) -> Result<(), Failure> {
    let volume = call!(session.client, VolumeServiceClient, show, VolumeRef { r#ref: volume }).await?;
    let sentence = match view::nbd_uri(&volume) {
        "" => format!("volume {} is not served over NBD", volume.name),
        uri => uri.to_owned(),
    };
    session.output.changed(&volume, &sentence)
}

/// Scrubs volumes concurrently and prints the results. With `detach`, only prints the tasks.
async fn scrub(
    session: &mut Session,
    volumes: Vec<String>,
    (replica, rate): (Option<String>, Option<ByteCount>),
    detach: bool,
) -> Result<(), Failure> {
    let replica = replica.unwrap_or_default();
    let begin = async |session: &mut Session, volume: String| {
        let request = ScrubVolumeRequest {
            meta: new_meta(),
            volume: volume.clone(),
            replica: replica.clone(),
            bytes_per_s_max: rate.map_or(0, |rate| rate.0),
        };
        Ok((call!(session.client, VolumeServiceClient, scrub, request).await?, volume))
    };
    let end = async |session: &mut Session, (task, volume): (Task, String)| {
        if detach {
            return session.output.changed(&task, &task.name());
        }
        wait::task(&session.client, TaskId(task.id), &format!("volume {volume}"), "scrubbing").await?;
        let volume = call!(session.client, VolumeServiceClient, show, VolumeRef { r#ref: volume }).await?;
        session.output.changed(&volume, &view::scrubbed(&volume))
    };
    batch::together(session, volumes, begin, end).await
}

/// Lists the unhealthy volumes and reports unclaimed data.
async fn health(session: &mut Session, name: Option<String>) -> Result<(), Failure> {
    let answer = call!(session.client, VolumeServiceClient, list, ListVolumesRequest::default()).await?;
    let mut volumes = match &name {
        None => answer.volumes,
        Some(name) => {
            let request = VolumeRef { r#ref: name.clone() };
            vec![call!(session.client, VolumeServiceClient, show, request).await?]
        }
    };
    redundancy::warn_of_below_default(&volumes);
    volumes.retain(|volume| volume.health != "healthy");
    session.output.list(answer.revision, &volumes)?;
    // Don't report lost-found data if the operator asked about a single volume.
    let unclaimed = view::unclaimed(&answer.unclaimed).filter(|_| name.is_none());
    if volumes.is_empty() {
        return unclaimed
            .map_or(Ok(()), |cause| Err(Failure::new(Exit::Blocked, "UNCLAIMED_DATA", "volumes", cause)));
    }
    let names: Vec<String> = volumes.iter().map(view::name_with_problem).collect();
    let has = if volumes.len() == 1 { "volume has" } else { "volumes have" };
    let damaged = volumes.iter().filter(|volume| volume.damage.is_some()).count();
    let faults = match damaged {
        0 => "missing replicas",
        _ if volumes.iter().all(|volume| volume.health == "damaged") => "damaged blocks",
        _ => "missing replicas or damaged blocks",
    };
    let mut cause = format!("{} {has} {faults}: {}", volumes.len(), names.join(", "));
    if let Some(unclaimed) = unclaimed {
        cause += &format!("; {unclaimed}");
    }
    Err(Failure::new(Exit::Blocked, "VOLUMES_NOT_HEALTHY", "volumes", cause)
        .with_remedy(format!("poolctl volume explain {}", volumes[0].name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_to_export_may_be_named_with_its_volume() {
        let name = |text: &str| name_in("data", Some(text.to_owned()));
        assert_eq!([name("monday"), name("data@monday")], ["monday", "monday"]);
        // A `VOLUME@` prefix that names a different volume is not stripped from the snapshot name, so that the pool
        // rejects the name.
        assert_eq!((name("other@monday"), name_in("data", None)), ("other@monday".into(), String::new()));
    }
}
