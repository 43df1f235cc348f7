//! Commands for host disks.

use crate::state::{CertificateFingerprint, Copies, StoreSpace};
use serde::{Deserialize, Serialize};
use types::{HostId, Incarnation, StoreId};

/// A change to a host's disk, or the host's report about the disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskCommand {
    /// Asks a host to create a block store in a directory. Returns `Outcome::Disk`.
    AddDisk {
        host: HostId,
        /// Absolute path of the store's directory on the host.
        path: String,
    },
    /// Reports that the block store on an additional disk is up.
    DiskServes(DiskServes),
    /// Reports the space usage of an additional disk.
    SetDiskSpace {
        disk: StoreId,
        /// Capacity and usage of the disk's file system.
        space: StoreSpace,
    },
    /// Reports that an additional disk can't be used.
    DiskFailed {
        disk: StoreId,
        /// Description of the disk's failure.
        problem: String,
    },
    /// Relocates a disk's replicas and then removes the disk from the pool. Returns `Outcome::Task`.
    RemoveDisk {
        disk: StoreId,
        /// Whether the disk may be removed even if that leaves volumes with fewer replicas.
        copies: Copies,
    },
    /// Puts a disk that was drained, or is being drained, back into service. Returns `Outcome::Disk`.
    UseDisk { disk: StoreId },
}

/// Content of [`DiskCommand::DiskServes`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskServes {
    pub disk: StoreId,
    /// Incarnation of the disk's block store.
    pub incarnation: Incarnation,
    /// Fingerprint of the certificate that the block store presents.
    pub replica_fingerprint: CertificateFingerprint,
}
