//! Guest memory saved in volumes, for suspend and resume and for VM snapshots with memory.
//!
//! ```text
//!  SuspendVm ─▶ Saving ── its process has written all, and stands still ──▶ Kept ── StartVm ──▶ Loading ── its process has it ──▶ Used
//!                 │ fails, or is cancelled: the guest goes on                 ▲                    │ fails, or its host does        │
//!                 ▼                                                          └────────────────────┘                               ▼
//!               (none)                                                                    all of it is read, or the VM ends: (none)
//! ```
//! For a VM snapshot, the guest stays paused only until its disks are snapshotted too, and then resumes. The snapshot
//! then owns the memory and gives it to the VM at each revert.
//!
//! From `Kept` on, nothing may write to the disks, because the saved memory depends on their content. Memory is used
//! only once: the entry that marks it `Used` precedes running the guest, so any later start boots the VM.

use crate::{form::is_default, spec::VmSpec};
use serde::{Deserialize, Serialize};
use types::{ByteCount, CpuFeatures, HostCpu, HostId, MachineVersion, Sequence, VmSnapshotId, VolumeId};

/// The saved memory and machine state of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMemory {
    /// The volume that holds the VM's saved memory and nothing else. It is deleted when the saved memory is no longer
    /// needed.
    pub volume: VolumeId,
    /// How far saving or restoring the VM's memory has progressed.
    pub stage: MemoryStage,
    /// The host on which the guest ran.
    pub host: HostId,
    /// The sequence number of the last write to each of the VM's disks when the memory was saved; empty while the save
    /// is in progress.
    pub disks: Vec<StoredDisk>,
    /// Unix time at which the VM was suspended; 0 until then.
    pub since_ms: u64,
    /// The VM snapshot that the memory is saved for or was restored from, which then owns the volume.
    pub snapshot: Option<VmSnapshotId>,
    /// The CPU that the guest ran on; it can resume only on a compatible one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub processor: Processor,
}

/// The CPU that a guest ran on. Recorded because its host may change CPUs or leave the pool while the guest is
/// suspended.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Processor {
    /// The CPU vendor that the host reported when it joined.
    pub vendor: String,
    /// The CPU features that the host could offer to guests.
    pub cpu: HostCpu,
}

/// The saved memory of a VM snapshot, with the machine configuration that it depends on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMemory {
    /// The volume that holds the saved guest memory.
    pub volume: VolumeId,
    /// The host on which the guest ran when its memory was saved.
    pub host: HostId,
    /// The settings that the VM was running with when its memory was saved.
    pub spec: Box<VmSpec>,
    /// The CPU features exposed to the guest.
    pub cpu: CpuFeatures,
    /// The VM's machine version when its memory was saved; it determines the virtual devices.
    pub machine_version: MachineVersion,
    /// The memory size at boot, if hot-plug has changed it since.
    #[serde(default, skip_serializing_if = "is_default")]
    pub boot_memory: Option<ByteCount>,
    /// The CPU that the guest ran on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub processor: Processor,
}

/// The stage of saving or restoring a VM's memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemoryStage {
    /// The VM process is saving the guest's memory to a volume while the guest keeps running.
    Saving,
    /// The VM's memory has been saved for a snapshot, and the guest stays paused until its disks are snapshotted too.
    Standing,
    /// The VM is suspended.
    Kept,
    /// A VM process is loading the saved memory; the guest is not running yet.
    Loading,
    /// The guest has resumed; some of its pages may still have to be read from the volume with its saved memory.
    Used,
}

/// The write position of a VM's disk; the VM's saved memory is valid only with the disk at this position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredDisk {
    pub volume: VolumeId,
    /// Sequence number of the last write or other operation on the disk's volume when the memory was saved.
    pub last: Sequence,
}
