//! VM snapshots: the content of all of a VM's disks at one instant.
//!
//! ```text
//!  SnapshotVm ─▶ a snapshot of each disk is wanted ─▶ all are taken ─▶ Ready ── DeleteVmSnapshot ─▶ (none; those of the disks go)
//!                      ▲                                  │
//!                      └── the VM has another epoch, or one was not taken: other ones, some times ─▶ given up
//! ```
//! Each disk gets an ordinary [`Snapshot`](super::Snapshot), which can be cloned and exported. A running VM's process
//! takes them together and reports them in one entry. A stopped VM's disks don't change, so their own processes take
//! them one by one; if the VM starts meanwhile, they are taken again. An incomplete set is never shown to users.

use crate::form::is_default;
use crate::state::{SnapshotContainer, SnapshotMemory, SnapshotPurpose, Vm};
use serde::{Deserialize, Serialize};
use types::{Epoch, SnapshotId, TaskId, VmId, VmSnapshotId, VolumeId};

/// A snapshot of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSnapshot {
    /// Log index of the entry that requested the snapshot; its task has the same number.
    pub id: VmSnapshotId,
    /// Name, unique among the snapshots of the VM.
    pub name: String,
    pub vm: VmId,
    /// Unix time at which the snapshot was requested.
    pub created_ms: u64,
    /// The snapshotted disks in device order, then the firmware volume.
    pub disks: Vec<VmSnapshotDisk>,
    pub state: VmSnapshotState,
    /// Whether the guest's file systems were frozen for the snapshot.
    pub guest: GuestFiles,
    /// Unix time at which the snapshot expires; 0 if it never does.
    #[serde(default, skip_serializing_if = "is_default")]
    pub delete_ms: u64,
    /// The revert that is waiting for this snapshot, if the snapshot was taken to preserve the VM's state before a
    /// revert.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revert: Option<VmRevert>,
    /// Whether the snapshot includes the VM's memory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub with_memory: bool,
    /// The VM's saved memory; set once a snapshot that includes memory is complete.
    #[serde(default, skip_serializing_if = "is_default")]
    pub memory: Option<SnapshotMemory>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub purpose: SnapshotPurpose,
    /// Set once the snapshot of a container is complete.
    #[serde(default, skip_serializing_if = "is_default")]
    pub container: Option<Box<SnapshotContainer>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub description: String,
}

/// One disk of a VM snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSnapshotDisk {
    pub volume: VolumeId,
    /// The disk's volume snapshot; `None` until it is requested.
    pub snapshot: Option<SnapshotId>,
}

/// The lifecycle state of a VM snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VmSnapshotState {
    /// The snapshot is being taken.
    Taking {
        /// Number of the current attempt to take the VM snapshot, starting at 1.
        attempt: u32,
        /// The VM's epoch and placement state at this attempt. All disk snapshots must be taken while they stay the
        /// same.
        run: VmRun,
    },
    /// The VM snapshot is complete, and captures all disks at the same instant.
    Ready,
}

/// Identifies one period in which a VM is continuously running or continuously stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmRun {
    /// The VM's placement epoch during the period that this value identifies.
    pub epoch: Epoch,
    /// Whether the VM is placed on a host.
    pub is_placed: bool,
}

/// Whether a guest's file systems are frozen while its disks are snapshotted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuestFiles {
    /// The snapshot is still pending, and the guest agent will be asked to freeze the file systems for it.
    ToFreeze,
    /// The file systems were frozen, so the snapshot is file-system consistent.
    Frozen,
    /// The file systems were not frozen, so the snapshot is only crash-consistent.
    Running {
        /// Why the guest's file systems couldn't be frozen; empty if no freeze was requested.
        why: String,
    },
}

/// A revert that starts once the VM's current state has been snapshotted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmRevert {
    /// The snapshot to revert the disks to.
    pub to: VmSnapshotId,
}

impl VmRun {
    /// Identifies the VM's current run by the VM's epoch and whether it is placed on a host.
    #[must_use]
    pub fn of(vm: &Vm) -> Self {
        Self { epoch: vm.epoch, is_placed: vm.placement.is_some() }
    }
}

impl VmSnapshot {
    /// Returns the id of the task that takes this VM snapshot.
    #[must_use]
    pub fn task(&self) -> TaskId {
        TaskId(self.id.0)
    }

    /// Returns whether the snapshot is complete and usable.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.state == VmSnapshotState::Ready
    }

    /// Returns the volume snapshots that have been requested for the VM's disks.
    pub fn parts(&self) -> impl Iterator<Item = SnapshotId> {
        self.disks.iter().filter_map(|disk| disk.snapshot)
    }
}
