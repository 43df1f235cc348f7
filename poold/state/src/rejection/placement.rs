//! Rejections that explain why no host can take a VM. They hold complete sentences that name the objects involved.

use super::RejectionClass;
use serde::{Deserialize, Serialize};

/// The reason why a VM can't be placed or a host can't be drained. Fields named after an object kind hold names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum PlacementRejection {
    /// No host can run the VM; each has at least one obstacle.
    #[error("no {}host can run vm {vm}: {}", if *moves { "other " } else { "" }, obstacles.join("; "))]
    NoHost {
        vm: String,
        /// Whether the VM is running and must leave its current host.
        moves: bool,
        /// Why each of the first few hosts can't run the VM, starting with the host that has the fewest obstacles.
        obstacles: Vec<String>,
        /// Advice on how to resolve the first problem in `obstacles`.
        remedy: String,
    },
    /// The host can't be drained, because at least one VM can't be migrated away.
    #[error("host {host} can't be drained: {}", reasons.join("; "))]
    Stays {
        host: String,
        /// The reasons why the first few VMs can't be migrated.
        reasons: Vec<String>,
        /// Advice on how the operator can resolve the first entry of `reasons`.
        remedy: String,
    },
    /// The VM can't start on any host, because no in-sync replica of one of its disks is reachable.
    #[error("vm {vm} can't start anywhere: no in-sync replica of its disk {volume} can be reached")]
    DiskOutOfReach { vm: String, volume: String },
    /// The VM can't start on any host, because no reachable host has its boot image.
    #[error("vm {vm} can't start anywhere: no host that is up has its image {image}")]
    ImageOutOfReach { vm: String, image: String },
}

impl PlacementRejection {
    /// Returns the stable upper-case reason code.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::NoHost { .. } => "NO_HOST_FITS",
            Self::Stays { .. } => "HOST_KEEPS_VMS",
            Self::DiskOutOfReach { .. } => "DISK_OUT_OF_REACH",
            Self::ImageOutOfReach { .. } => "IMAGE_WITHOUT_HOLDER",
        }
    }

    /// Returns the class of the rejection.
    #[must_use]
    pub fn class(&self) -> RejectionClass {
        RejectionClass::Precondition
    }

    /// Returns the kind and name of the object that the rejection is about, such as `vm web1`.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::NoHost { vm, .. } | Self::DiskOutOfReach { vm, .. } | Self::ImageOutOfReach { vm, .. } => {
                format!("vm {vm}")
            }
            Self::Stays { host, .. } => format!("host {host}"),
        }
    }

    /// Returns the suggested fix for this rejection, as one sentence or a command.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::NoHost { remedy, .. } | Self::Stays { remedy, .. } => remedy.clone(),
            Self::DiskOutOfReach { volume, .. } => {
                format!("bring a host back that `poolctl volume show {volume}` names")
            }
            Self::ImageOutOfReach { image, .. } => {
                format!("bring a host back that has image {image}, or import the image again")
            }
        }
    }
}
