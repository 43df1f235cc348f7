//! The `poolctl disk` commands: add, remove and replace the host disks that store replicas.

use crate::{
    batch,
    cells::{bytes, timestamp},
    client::{call, new_meta},
    commands::monitoring::task::end_of_pool_task,
    failure::{Exit, Failure},
    output::{Object, warning},
    reference,
    session::Session,
};
use clap::Subcommand;
use proto::{
    StoreId,
    v1::{
        self, AddDiskRequest, Disk, DiskChangeRequest, DiskRef, ListDisksRequest, RemoveDiskRequest, Task,
        disk_service_client::DiskServiceClient,
    },
};
use std::time::Duration;

/// Request timeout for adding or replacing a disk. The pool responds once the disk is in service, and its host polls
/// for it only every few seconds. With a shorter timeout, a retry would find the disk in use, as if there had been
/// nothing to replace.
const SERVES_LIMIT: Duration = Duration::from_secs(30);

/// `poolctl disk …`
#[derive(Debug, Subcommand)]
pub enum DiskCommand {
    /// List the disks of all hosts
    List {
        /// List only the disks of this host
        #[arg(long, value_parser = reference::name)]
        host: Option<String>,
    },
    /// Show disks
    Show {
        /// Name or ID of each disk, such as h1:/mnt/ssd2
        #[arg(required = true, value_name = "DISK", value_parser = reference::disk)]
        disks: Vec<String>,
    },
    /// Add a disk to a running host
    ///
    /// Format and mount the disk first. New replicas prefer the emptiest disks. Unless `disk-balance` is off, the pool
    /// also moves replicas there from fuller disks.
    Add {
        /// Full name or ID of the host, or host and directory as in `disk list`, such as h1:/mnt/ssd2
        #[arg(value_parser = reference::name)]
        host: String,
        /// Empty directory on the disk, such as /mnt/ssd2; it is created if its parent exists
        #[arg(value_parser = reference::folder)]
        path: Option<String>,
        /// Accept an in-memory file system, such as tmpfs, whose replicas are lost on reboot
        #[arg(long)]
        allow_volatile: bool,
    },
    /// Move all replicas off a disk, then remove it from its host
    ///
    /// A host's first disk holds its data directory, so it is only emptied and receives no replicas until `disk use`.
    Remove {
        /// Full name or ID of each disk, such as h1:/mnt/ssd2
        #[arg(required = true, value_name = "DISK", value_parser = reference::disk)]
        disks: Vec<String>,
        /// Continue even if some volumes will have fewer replicas than configured
        #[arg(long)]
        fewer_copies: bool,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Replace a failed or missing disk with a new, empty one
    ///
    /// First mount the new disk at the path of the old one. The replicas are rebuilt from other hosts.
    Replace {
        /// Full name or ID of each disk, such as h1:/mnt/ssd2
        #[arg(required = true, value_name = "DISK", value_parser = reference::disk)]
        disks: Vec<String>,
        /// Accept an in-memory file system, such as tmpfs, whose replicas are lost on reboot
        #[arg(long)]
        allow_volatile: bool,
    },
    /// Allow replicas again on a disk that is being emptied or has been emptied
    Use {
        /// Full name or ID of each disk, such as h1:/mnt/ssd2
        #[arg(required = true, value_name = "DISK", value_parser = reference::disk)]
        disks: Vec<String>,
    },
}

/// Runs a `poolctl disk` subcommand.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn run(command: DiskCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        DiskCommand::List { host } => {
            let request = ListDisksRequest { host: host.unwrap_or_default(), ..Default::default() };
            let list = call!(session.client, DiskServiceClient, list, request).await?;
            session.output.list(list.revision, &list.disks)?;
            list.disks.iter().for_each(warn_volatile);
            Ok(())
        }
        DiskCommand::Show { disks } => {
            let show = async |session: &mut Session, disk: String| {
                let disk = call!(session.client, DiskServiceClient, show, DiskRef { r#ref: disk }).await?;
                warn_volatile(&disk);
                session.output.show(&disk)
            };
            batch::each(session, disks, show).await
        }
        DiskCommand::Add { host, path, allow_volatile } => {
            let (host, path) = host_and_path(host, path)?;
            let request =
                AddDiskRequest { meta: new_meta(), host: host.clone(), path: path.clone(), allow_volatile };
            let added = call!(session.client, DiskServiceClient, add, request, within SERVES_LIMIT).await;
            match added {
                Err(refusal) if refusal.reason == "DISK_PATH_TAKEN" => {
                    let disk = disk_at(session, host, &path).await?.ok_or(refusal)?;
                    changed(session, &disk, "added before")
                }
                answer => changed(session, &answer?, "added"),
            }
        }
        DiskCommand::Remove { disks, fewer_copies, detach } => {
            let begin = async |session: &mut Session, disk: String| {
                let request = RemoveDiskRequest { meta: new_meta(), disk: disk.clone(), fewer_copies };
                Ok((call!(session.client, DiskServiceClient, remove, request).await?, disk))
            };
            let end = async |session: &mut Session, (task, disk): (Task, String)| {
                end_of_pool_task(session, task, &format!("disk {disk}"), "removing", detach).await
            };
            batch::together(session, disks, begin, end).await
        }
        DiskCommand::Replace { disks, allow_volatile } => {
            let each = async |session: &mut Session, disk: String| {
                replace(session, DiskChangeRequest { allow_volatile, ..change(disk) }).await
            };
            batch::each(session, disks, each).await
        }
        DiskCommand::Use { disks } => batch::each(session, disks, use_again).await,
    }
}

async fn replace(session: &mut Session, request: DiskChangeRequest) -> Result<(), Failure> {
    let disk = call!(session.client, DiskServiceClient, replace, request, within SERVES_LIMIT).await?;
    changed(session, &disk, "replaced")
}

async fn use_again(session: &mut Session, disk: String) -> Result<(), Failure> {
    let (disk, what) = match call!(session.client, DiskServiceClient, r#use, change(disk.clone())).await {
        Err(refusal) if refusal.reason == "DISK_IN_USE" => {
            let disk = call!(session.client, DiskServiceClient, show, DiskRef { r#ref: disk }).await?;
            (disk, "already accepts replicas")
        }
        answer => (answer?, "accepts replicas again"),
    };
    session.output.changed(&disk, &format!("disk {} {what}", disk.name))
}

/// Returns the host and directory of a new disk, given as two arguments or as `HOST:/PATH`.
fn host_and_path(host: String, path: Option<String>) -> Result<(String, String), Failure> {
    let as_name = host.split_once(":/").map(|(host, path)| (host.to_owned(), format!("/{path}")));
    match (path, as_name) {
        (Some(path), None) => Ok((host, path)),
        (None, Some(place)) => Ok(place),
        (Some(_), Some(_)) => {
            Err(Failure::new(Exit::Usage, "USAGE", "command line", "the directory is given twice")
                .with_remedy(format!("poolctl disk add {host}")))
        }
        (None, None) => {
            Err(Failure::new(Exit::Usage, "USAGE", "command line", "the directory of the disk is missing")
                .with_remedy(format!("poolctl disk add {host} /mnt/DISK")))
        }
    }
}

/// Returns the host's disk at exactly `path`, if it accepts replicas. The pool's path conflict error is not enough to
/// tell, because overlapping paths cause it too.
async fn disk_at(session: &mut Session, host: String, path: &str) -> Result<Option<Disk>, Failure> {
    let request = ListDisksRequest { host, ..ListDisksRequest::default() };
    let list = call!(session.client, DiskServiceClient, list, request).await?;
    let is_used = |disk: &Disk| !matches!(disk.state.as_str(), "leaving" | "unused");
    Ok(list.disks.into_iter().find(|disk| is_same_folder(&disk.path, path) && is_used(disk)))
}

fn is_same_folder(one: &str, other: &str) -> bool {
    parts(one).eq(parts(other))
}

fn parts(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|part| !part.is_empty())
}

fn change(disk: String) -> DiskChangeRequest {
    DiskChangeRequest { meta: new_meta(), disk, allow_volatile: false }
}

/// Prints the result of a change to a host's disk. Fails if the pool accepted the change but the disk is unusable.
fn changed(session: &mut Session, disk: &Disk, what: &str) -> Result<(), Failure> {
    if !disk.problem.is_empty() {
        let cause = format!("it was {what}, but can't be used: {}", disk.problem);
        return Err(Failure::new(Exit::Failed, "DISK_FAILED", format!("disk {}", disk.name), cause));
    }
    session.output.changed(disk, &format!("disk {} {what}", disk.name))?;
    if disk.state == "starting" {
        warning(&format!("the disk is not in service yet; see `poolctl disk show {}`", disk.name));
    }
    warn_volatile(disk);
    Ok(())
}

fn warn_volatile(disk: &Disk) {
    if disk.volatile {
        warning(&format!("warning: disk {} is in memory and loses its data at a reboot", disk.name));
    }
}

impl Object for v1::Disk {
    const KIND: &'static str = "Disk";
    const COLUMNS: &'static [&'static str] = &["NAME", "STATE", "USED", "SIZE", "REPLICAS", "PROBLEM"];
    const WIDE: &'static [&'static str] = &["ID", "HOST", "PATH", "CREATED"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            self.state.clone(),
            bytes(self.used_bytes),
            bytes(self.capacity_bytes),
            self.replicas.to_string(),
            self.problem.clone(),
            StoreId(self.id).to_string(),
            self.host.clone(),
            self.path.clone(),
            timestamp(self.created_ms),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_disk_is_named_in_one_word_or_in_two() {
        let wanted = ("h1".to_owned(), "/mnt/ssd2".to_owned());
        assert_eq!(host_and_path("h1:/mnt/ssd2".into(), None).unwrap(), wanted);
        assert_eq!(host_and_path("h1".into(), Some("/mnt/ssd2".into())).unwrap(), wanted);
        assert!(is_same_folder("/mnt/ssd2", "//mnt/ssd2/") && !is_same_folder("/mnt/ssd2", "/mnt/ssd"));
        for (host, path) in [("h1", None), ("h1:/mnt/a", Some("/mnt/a".to_owned()))] {
            assert_eq!(host_and_path(host.into(), path).unwrap_err().exit, Exit::Usage);
        }
    }
}
