//! Rejections concerning host disks.

use super::RejectionClass;
use crate::plural::counted;
use serde::{Deserialize, Serialize};

/// The reason why a host disk can't be added, removed or used. String fields hold object names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum DiskRejection {
    /// The directory requested for a new host disk is not suitable for a block store.
    #[error("`{path}` can't be the directory of a disk: {problem}")]
    BadPath {
        path: String,
        /// The reason why `path` can't hold a block store.
        problem: String,
    },
    /// The host already uses this directory, a parent of it, or a subdirectory.
    #[error("host {host} already uses {other}, so {path} can't be another disk")]
    PathTaken {
        host: String,
        /// The path requested for the new disk.
        path: String,
        /// The host's existing directory that equals or overlaps `path`.
        other: String,
    },
    /// The host has reached its limit of disks.
    #[error("host {host} has {max} disks, which is the limit")]
    TooMany {
        host: String,
        /// Maximum number of disks per host.
        max: u64,
    },
    /// Without the disk, too few hosts would remain for a volume's replicas.
    #[error(
        "volume {volume} needs {}, but without disk {disk} only {} can store one",
        counted(*wanted, "replica"),
        counted(*others, "host")
    )]
    #[serde(rename = "CopiesWouldBeFewer")]
    ReplicasWouldBeFewer {
        /// Name of one of the volumes that would have too few replicas without this disk.
        volume: String,
        disk: String,
        /// Number of replicas that the volume needs.
        wanted: u64,
        /// Number of hosts that could still store a replica of the volume without this disk.
        others: u64,
    },
    /// The request asks to return a host disk to service, but the disk is still in service: it has not been drained.
    #[error("disk {disk} is already in use")]
    InUse { disk: String },
    /// The request names a host disk that is already being removed or has been drained.
    #[error("disk {disk} is being removed or was emptied")]
    Leaving { disk: String },
    /// The disk is unusable and holds a volume's last replica, which therefore can't be relocated.
    #[error("disk {disk} can't be used, and volume {volume} has no other replica to continue with")]
    #[serde(rename = "LastCopy")]
    LastReplica {
        disk: String,
        /// One of the volumes whose last replica is on the disk.
        volume: String,
    },
}

impl DiskRejection {
    /// Returns the stable upper-case reason code.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::BadPath { .. } => "DISK_BAD_PATH",
            Self::PathTaken { .. } => "DISK_PATH_TAKEN",
            Self::TooMany { .. } => "TOO_MANY_DISKS",
            Self::ReplicasWouldBeFewer { .. } => "DISK_COPIES_WOULD_BE_FEWER",
            Self::InUse { .. } => "DISK_IN_USE",
            Self::Leaving { .. } => "DISK_LEAVING",
            Self::LastReplica { .. } => "DISK_HAS_LAST_COPY",
        }
    }

    /// Returns the class of the rejection.
    #[must_use]
    pub fn class(&self) -> RejectionClass {
        match self {
            Self::BadPath { .. } => RejectionClass::Invalid,
            _ => RejectionClass::Precondition,
        }
    }

    /// Returns the disk or host that the rejection is about, as shown in error messages.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::BadPath { path, .. } | Self::PathTaken { path, .. } => format!("disk {path}"),
            Self::TooMany { host, .. } => format!("host {host}"),
            Self::ReplicasWouldBeFewer { disk, .. }
            | Self::InUse { disk }
            | Self::Leaving { disk }
            | Self::LastReplica { disk, .. } => format!("disk {disk}"),
        }
    }

    /// Returns advice on how the operator can resolve this rejection, as one sentence or a command.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::BadPath { .. } => {
                "give the absolute path of a directory on the new disk, such as /mnt/ssd2/pool".into()
            }
            Self::PathTaken { .. } => "choose a directory on another disk".into(),
            Self::TooMany { .. } => "remove a disk first, or join several disks to one file system".into(),
            Self::ReplicasWouldBeFewer { disk, .. } => {
                format!(
                    "add a disk or a host first, or accept fewer replicas: `poolctl disk remove {disk} --fewer-copies`"
                )
            }
            Self::InUse { .. } => "nothing needs to be done".into(),
            Self::Leaving { disk } => {
                format!("`poolctl disk list` shows the progress; `poolctl disk use {disk}` uses it again")
            }
            Self::LastReplica { volume, .. } => {
                format!(
                    "bring the disk back; or see whether an older replica is left (`poolctl volume recover {volume}`), or \
                     delete the volume"
                )
            }
        }
    }
}
