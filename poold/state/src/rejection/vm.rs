//! Rejections concerning a VM's settings, snapshots and saved memory.

use super::RejectionClass;
use serde::{Deserialize, Serialize};
use types::{ByteCount, TaskId};

/// The reason why a VM can't be changed as requested. String fields hold object names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum VmRejection {
    /// The VM's settings were changed concurrently, after the client read them.
    #[error("the settings of vm {vm} were changed by another request at the same time")]
    SettingsChanged { vm: String },
    /// The setting can be changed only while the VM is stopped.
    #[error("{setting} of vm {vm} can only be changed while the VM is stopped")]
    OnlyWhileStopped { vm: String, setting: String },
    /// The disk to remove is not attached to the VM.
    #[error("volume {volume} is not a disk of vm {vm}")]
    NoSuchDisk { vm: String, volume: String },
    /// The NIC to remove does not belong to the VM.
    #[error("vm {vm} has no network interface `{nic}`")]
    NoSuchNic {
        vm: String,
        /// The network name or MAC address by which the request identified the NIC.
        nic: String,
    },
    /// The VM has no disks to snapshot.
    #[error("vm {vm} has no disks")]
    NoDisks { vm: String },
    /// The VM's set of disks has changed since the snapshot.
    #[error("vm {vm} has other disks than at snapshot {snapshot}: {}", disks.join(", "))]
    DisksChanged {
        vm: String,
        /// Name of the VM snapshot, in the form `VM@NAME`.
        snapshot: String,
        /// Names of the disks that were added to or removed from the VM since the snapshot.
        disks: Vec<String>,
    },
    /// A VM is being cloned from the snapshot.
    #[error("snapshot {snapshot} is being cloned to vm {vm}")]
    SnapshotInUse {
        /// The snapshot as `VM@NAME`.
        snapshot: String,
        /// Name of the VM that is being cloned from the snapshot.
        vm: String,
    },
    /// The snapshot is in use by a revert that is in progress.
    #[error("snapshot {snapshot} is needed by a revert ({task})")]
    Reverting {
        /// The snapshot as `VM@NAME`.
        snapshot: String,
        /// The task that is reverting the VM to the snapshot.
        task: TaskId,
    },
    /// The operation is not allowed while the VM is suspended; its saved memory depends on the content of its disks.
    #[error("vm {vm} is suspended")]
    Suspended { vm: String },
    /// The VM has no saved memory to resume from.
    #[error("vm {vm} is not suspended")]
    NotSuspended { vm: String },
    /// The VM is being suspended, resumed or snapshotted.
    #[error("the memory of vm {vm} is being saved or restored, or its disks are being snapshotted")]
    MemoryBusy { vm: String },
    /// A host reported progress for a VM suspend that has already ended.
    #[error("the reported suspend of vm {vm} has already ended")]
    OtherMemory { vm: String },
    /// The VM is already in another group with a start order.
    #[error("vm {vm} starts in the order of group {group}")]
    HasOrder {
        vm: String,
        /// Name of the group whose start order already includes the VM.
        group: String,
    },
    /// A disk can't be force-unplugged in the VM's current state, because the guest couldn't be notified of the
    /// removal.
    #[error(
        "disks can't be hot-unplugged from vm {vm} now: it has no PCI bus, is not running, is migrating, or is being suspended"
    )]
    #[serde(rename = "CannotPull")]
    CannotForceUnplug { vm: String },
    /// A snapshot or revert of the VM is in progress; changing a disk now would make it inconsistent with the other
    /// disks.
    #[error("the disks of vm {vm} are being snapshotted or reverted ({task})")]
    DisksBusy {
        vm: String,
        /// The task that is snapshotting or reverting the VM's disks.
        task: TaskId,
    },
    /// The snapshot does not cover all of the VM's disks yet.
    #[error("snapshot {snapshot} is still being taken ({task})")]
    SnapshotNotReady {
        /// The snapshot as `VM@NAME`.
        snapshot: String,
        /// The task that is taking the snapshot.
        task: TaskId,
    },
    /// The VM has reached its limit of snapshots.
    #[error("vm {vm} has {max} snapshots, the most that a VM may have")]
    TooManySnapshots { vm: String, max: u64 },
    /// Saving the VM's memory would fill a host disk and stall every guest that writes to it.
    #[error(
        "the memory of vm {vm} takes up to {needed} in a volume, and the disk of {store} has {free} of free space"
    )]
    #[serde(rename = "NoRoomForMemory")]
    NoSpaceForMemory {
        vm: String,
        /// Space needed to save the VM's memory.
        needed: ByteCount,
        /// The host or host disk that has too little space for a replica of the VM's memory volume.
        store: String,
        /// Free space on the disk that would get the replica.
        free: ByteCount,
    },
    /// The VM's host can't provide the additional memory, but another host could.
    #[error("vm {vm} is to have {needed} of memory, and its host {host} has {free} for it")]
    #[serde(rename = "RoomElsewhere")]
    MemoryFitsElsewhere {
        vm: String,
        /// The VM's current host.
        host: String,
        /// The memory size requested for the VM.
        needed: ByteCount,
        /// Memory available to the VM on its current host.
        free: ByteCount,
        /// Another host that has enough free memory for the VM.
        other: String,
    },
    /// The VM's memory can't be saved, because the VM is about to reboot.
    #[error("vm {vm} is about to reboot")]
    Rebooting { vm: String },
    /// The VM should be running but has failed.
    #[error("vm {vm} has failed: {problem}")]
    HasFailed {
        vm: String,
        /// The reason why the VM has failed.
        problem: String,
    },
    /// The VM has no seed disk; only VMs created from templates have cloud-init settings.
    #[error("vm {vm} has no seed disk, so the pool can't configure its guest")]
    NoSeed { vm: String },
    #[error("the import of vm {vm} is not finished")]
    Importing { vm: String },
    #[error("vm {vm} is not being imported")]
    NotImporting { vm: String },
    #[error("vm {vm} is waiting for recovery: its host {host} is down")]
    AwaitsRecovery { vm: String, host: String },
}

impl VmRejection {
    /// Returns the stable upper-case reason code.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::SettingsChanged { .. } => "VM_SETTINGS_CHANGED",
            Self::OnlyWhileStopped { .. } => "VM_NOT_STOPPED",
            Self::NoSuchDisk { .. } => "DISK_NOT_FOUND",
            Self::NoSuchNic { .. } => "NIC_NOT_FOUND",
            Self::NoDisks { .. } => "VM_WITHOUT_DISKS",
            Self::DisksChanged { .. } => "DISKS_CHANGED",
            Self::SnapshotInUse { .. } => "SNAPSHOT_IN_USE",
            Self::Reverting { .. } => "VM_REVERTING",
            Self::HasOrder { .. } => "VM_HAS_ORDER",
            Self::AwaitsRecovery { .. } => "VM_ALREADY_PLACED",
            Self::Suspended { .. } => "VM_SUSPENDED",
            Self::HasFailed { .. } => "VM_HAS_FAILED",
            Self::NotSuspended { .. } => "VM_NOT_SUSPENDED",
            Self::MemoryBusy { .. } => "VM_MEMORY_BUSY",
            Self::Importing { .. } => "VM_IMPORTING",
            Self::NotImporting { .. } => "VM_NOT_IMPORTING",
            Self::OtherMemory { .. } => "VM_OTHER_MEMORY",
            Self::CannotForceUnplug { .. } => "VM_CANNOT_PULL",
            Self::DisksBusy { .. } => "VM_DISKS_BUSY",
            Self::SnapshotNotReady { .. } => "SNAPSHOT_NOT_READY",
            Self::TooManySnapshots { .. } => "TOO_MANY_SNAPSHOTS",
            Self::NoSpaceForMemory { .. } => "NO_ROOM_FOR_MEMORY",
            Self::MemoryFitsElsewhere { .. } => "NOT_ENOUGH_MEMORY",
            Self::Rebooting { .. } => "VM_REBOOTING",
            Self::NoSeed { .. } => "VM_WITHOUT_SEED",
        }
    }

    /// Returns the class of the rejection.
    #[must_use]
    pub fn class(&self) -> RejectionClass {
        match self {
            Self::SettingsChanged { .. } | Self::OtherMemory { .. } => RejectionClass::Conflict,
            Self::OnlyWhileStopped { .. }
            | Self::Suspended { .. }
            | Self::HasFailed { .. }
            | Self::NotSuspended { .. }
            | Self::MemoryBusy { .. }
            | Self::Importing { .. }
            | Self::NotImporting { .. }
            | Self::NoDisks { .. }
            | Self::DisksChanged { .. }
            | Self::SnapshotInUse { .. }
            | Self::Reverting { .. }
            | Self::HasOrder { .. }
            | Self::DisksBusy { .. }
            | Self::SnapshotNotReady { .. }
            | Self::TooManySnapshots { .. }
            | Self::CannotForceUnplug { .. }
            | Self::NoSpaceForMemory { .. }
            | Self::MemoryFitsElsewhere { .. }
            | Self::NoSeed { .. }
            | Self::AwaitsRecovery { .. }
            | Self::Rebooting { .. } => RejectionClass::Precondition,
            Self::NoSuchDisk { .. } | Self::NoSuchNic { .. } => RejectionClass::NotFound,
        }
    }

    /// Returns the name of the rejected object for messages, such as `vm web`.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::SettingsChanged { vm }
            | Self::Suspended { vm }
            | Self::HasFailed { vm, .. }
            | Self::NotSuspended { vm }
            | Self::MemoryBusy { vm }
            | Self::Importing { vm }
            | Self::NotImporting { vm }
            | Self::Rebooting { vm }
            | Self::NoSeed { vm }
            | Self::OtherMemory { vm }
            | Self::CannotForceUnplug { vm }
            | Self::NoSpaceForMemory { vm, .. }
            | Self::MemoryFitsElsewhere { vm, .. }
            | Self::OnlyWhileStopped { vm, .. }
            | Self::NoSuchDisk { vm, .. }
            | Self::NoSuchNic { vm, .. }
            | Self::NoDisks { vm }
            | Self::DisksChanged { vm, .. }
            | Self::DisksBusy { vm, .. }
            | Self::TooManySnapshots { vm, .. }
            | Self::AwaitsRecovery { vm, .. }
            | Self::HasOrder { vm, .. } => format!("vm {vm}"),
            Self::SnapshotInUse { snapshot, .. }
            | Self::SnapshotNotReady { snapshot, .. }
            | Self::Reverting { snapshot, .. } => {
                format!("snapshot {snapshot}")
            }
        }
    }

    /// Returns what the operator can do about the rejection, as one sentence or a command.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::SettingsChanged { vm } => format!("check `poolctl vm show {vm}`, then try again"),
            Self::OnlyWhileStopped { vm, .. } => format!("stop it first: `poolctl vm stop {vm}`"),
            Self::NoSpaceForMemory { .. } => {
                "delete volumes or snapshots that are not needed, or add a disk; `poolctl host list -o wide` shows the used space".into()
            }
            Self::MemoryFitsElsewhere { vm, other, .. } => {
                format!("migrate it to a host with enough free memory: `poolctl vm migrate {vm} --to {other}`")
            }
            Self::CannotForceUnplug { .. } => {
                "try again when the VM is running and not migrating; without `--force` the disks are removed at its next \
                 boot at the latest"
                    .into()
            }
            Self::NoSuchDisk { vm, .. } | Self::NoSuchNic { vm, .. } => {
                format!("`poolctl vm show {vm}` lists its devices")
            }
            Self::NoDisks { vm } => format!("add one first: `poolctl vm set {vm} --add-disk VOLUME`"),
            Self::DisksChanged { vm, snapshot, .. } => format!(
                "with `poolctl vm revert {snapshot} --disks` only the disks that {vm} had then and still has are reverted; \
                 the others stay unchanged"
            ),
            Self::SnapshotInUse { vm, .. } => {
                format!("wait until the clone is finished: `poolctl vm show {vm}`")
            }
            Self::Reverting { task, .. }
            | Self::DisksBusy { task, .. }
            | Self::SnapshotNotReady { task, .. } => format!("wait for the task: `poolctl task wait {task}`"),
            Self::TooManySnapshots { vm, .. } => {
                format!(
                    "delete some with `poolctl vm delete-snapshot`; `poolctl vm snapshots {vm}` lists them"
                )
            }
            Self::Suspended { vm } => format!(
                "resume it with `poolctl vm resume {vm}`, or discard its memory with `poolctl vm stop {vm} --force`"
            ),
            Self::HasFailed { vm, .. } => format!("when that is fixed, start it with `poolctl vm start {vm}`"),
            Self::NotSuspended { vm } | Self::OtherMemory { vm } => format!("see `poolctl vm show {vm}`"),
Self::Importing { vm } => format!("finish it with `poolctl vm import --cutover {vm}`, or boot a copy with `--test`"),
Self::NotImporting { .. } => "begin an import under a free name with `poolctl vm import --warm`".into(),
            Self::MemoryBusy { vm } => {
                format!("try again in a moment; `poolctl task list` lists the running tasks of {vm}")
            }
            Self::Rebooting { vm } => {
                format!("wait for the reboot, or force it with `poolctl vm reboot {vm} --force`")
            }
            Self::NoSeed { .. } => {
                "change the setting inside the guest; with a guest agent, `poolctl vm ssh-key` sets SSH keys".into()
            }
            Self::AwaitsRecovery { vm, .. } => format!("the pool restarts it as soon as it can; see `poolctl vm explain {vm}`"),
Self::HasOrder { vm, group } => {
                format!("remove it from that group first: `poolctl group remove {group} --vm {vm}`")
            }
        }
    }
}
