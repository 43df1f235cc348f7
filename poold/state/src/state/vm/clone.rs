//! VM clones in progress.
//!
//! ```text
//!  CloneVm ─▶ snapshot of each disk ─▶ clone of each snapshot ─▶ the new VM; the snapshots go
//!                   └────────────────────────┴── failed, cancelled, too late ─▶ clones and snapshots go
//! ```
//! Each arrow is a separate entry, because an entry creates only one object of a kind. The leader derives each from the
//! state alone, so the next leader continues after any failure.

use crate::state::VmSpec;
use serde::{Deserialize, Serialize};
use types::{SnapshotId, TaskId, VmId, VolumeId};

/// A VM clone in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmCloning {
    /// The task that tracks the cloning of the VM.
    pub task: TaskId,
    /// The VM being cloned.
    pub source: VmId,
    /// The source VM's settings at the time the clone was requested.
    pub spec: VmSpec,
    /// Name of the new VM.
    pub name: String,
    /// Whether the new VM's disks are linked or full clones of the source VM's.
    pub cloning: DiskCloning,
    /// Progress of each disk in device order, then of the firmware volume.
    pub disks: Vec<ClonedDisk>,
}

/// How the disks of a cloned VM are created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskCloning {
    /// Linked clones, which share unchanged blocks with their source.
    Linked,
    /// Full clones, which share no blocks with their source.
    Full,
}

/// Progress of one disk of a VM clone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClonedDisk {
    /// Cloning of the disk has not started.
    Wanted,
    /// A snapshot of the source disk has been requested, and may not be taken yet.
    Kept { snapshot: SnapshotId },
    /// The volume that clones the source disk has been created, but may not be complete yet.
    Cloned { snapshot: SnapshotId, volume: VolumeId },
}

impl ClonedDisk {
    /// Returns the snapshot from which the disk is cloned, or `None` if no snapshot has been requested yet.
    #[must_use]
    pub fn snapshot(self) -> Option<SnapshotId> {
        match self {
            Self::Wanted => None,
            Self::Kept { snapshot } | Self::Cloned { snapshot, .. } => Some(snapshot),
        }
    }

    /// Returns the volume cloned for this disk, or `None` if it has not been created yet.
    #[must_use]
    pub fn volume(self) -> Option<VolumeId> {
        match self {
            Self::Wanted | Self::Kept { .. } => None,
            Self::Cloned { volume, .. } => Some(volume),
        }
    }
}
