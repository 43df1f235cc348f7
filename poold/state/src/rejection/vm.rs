//! Refusals about the settings of VMs.

use super::RejectionClass;
use serde::{Deserialize, Serialize};
use types::{ByteCount, TaskId};

/// Why settings of a VM can't be changed so. Fields hold names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum VmRejection {
    /// Somebody else has changed them since they were read.
    #[error("the settings of vm {vm} were changed by somebody else at the same time")]
    SettingsChanged {
        /// The VM.
        vm: String,
    },
    /// The setting can't be changed while the VM has a machine.
    #[error("{setting} of vm {vm} can only be changed while the VM is stopped")]
    OnlyWhileStopped {
        /// The VM.
        vm: String,
        /// The setting.
        setting: String,
    },
    /// A disk that the VM does not have can't be taken away.
    #[error("volume {volume} is no disk of vm {vm}")]
    NoSuchDisk {
        /// The VM.
        vm: String,
        /// The volume.
        volume: String,
    },
    /// Nor can such a network interface.
    #[error("vm {vm} has no network interface `{nic}`")]
    NoSuchNic {
        /// The VM.
        vm: String,
        /// The network or hardware address that was given.
        nic: String,
    },
    /// There is nothing to keep.
    #[error("vm {vm} has no disks")]
    NoDisks {
        /// The VM.
        vm: String,
    },
    /// The VM has other disks than at its snapshot.
    #[error("vm {vm} has other disks than at snapshot {snapshot}: {}", disks.join(", "))]
    DisksChanged {
        /// The VM.
        vm: String,
        /// The snapshot as `VM@NAME`.
        snapshot: String,
        /// Those that it had only then, or has only now.
        disks: Vec<String>,
    },
    /// A VM is being made of the snapshot.
    #[error("snapshot {snapshot} is being cloned to vm {vm}")]
    SnapshotInUse {
        /// The snapshot as `VM@NAME`.
        snapshot: String,
        /// The new VM.
        vm: String,
    },
    /// A revert needs the snapshot.
    #[error("snapshot {snapshot} is needed by a revert ({task})")]
    Reverting {
        /// The snapshot as `VM@NAME`.
        snapshot: String,
        /// The revert.
        task: TaskId,
    },
    /// Its memory knows what stands on its disks.
    #[error("vm {vm} is suspended")]
    Suspended {
        /// The VM.
        vm: String,
    },
    /// There is no memory to go on with.
    #[error("vm {vm} is not suspended")]
    NotSuspended {
        /// The VM.
        vm: String,
    },
    /// It is being suspended, goes on from there, or its disks are being kept.
    #[error("the memory of vm {vm} is being written or read, or its disks are being kept")]
    MemoryBusy {
        /// The VM.
        vm: String,
    },
    /// A report is about a suspend that is over.
    #[error("vm {vm} has other memory by now")]
    OtherMemory {
        /// The VM.
        vm: String,
    },
    /// It would start by two orders.
    #[error("vm {vm} starts in the order of group {group}")]
    HasOrder {
        /// The VM.
        vm: String,
        /// Its group.
        group: String,
    },
    /// Nothing is taken from a guest that can't be told of it.
    #[error("vm {vm} can't lose disks now: it has no PCI bus, does not run, moves, or is being suspended")]
    CannotPull {
        /// The VM.
        vm: String,
    },
    /// What changes a disk now would make its snapshot one of another instant.
    #[error("the disks of vm {vm} are being kept for a snapshot, or go back to one ({task})")]
    DisksBusy {
        /// The VM.
        vm: String,
        /// What they are kept for.
        task: TaskId,
    },
    /// Not all of its disks are kept yet.
    #[error("snapshot {snapshot} is still being taken ({task})")]
    SnapshotNotReady {
        /// The snapshot as `VM@NAME`.
        snapshot: String,
        /// What takes it.
        task: TaskId,
    },
    /// A VM has a limit of its own.
    #[error("vm {vm} has {max} snapshots, the most that a VM may have")]
    TooManySnapshots {
        /// The VM.
        vm: String,
        /// The limit.
        max: u64,
    },
    /// Its memory would fill a disk, and stop the guests of everybody who writes there.
    #[error(
        "the memory of vm {vm} takes up to {needed} in a volume, and the disk of {store} has {free} of free space"
    )]
    NoRoomForMemory {
        /// The VM.
        vm: String,
        /// What it has.
        needed: ByteCount,
        /// The host, or its disk, that would get a replica.
        store: String,
        /// What is free there.
        free: ByteCount,
    },
    /// Its host can't give it more memory, and another one could.
    #[error("vm {vm} is to have {needed} of memory, and its host {host} has {free} for it")]
    RoomElsewhere {
        /// The VM.
        vm: String,
        /// Where it is.
        host: String,
        /// What is wanted.
        needed: ByteCount,
        /// What it can have there.
        free: ByteCount,
        /// The host that has as much.
        other: String,
    },
    /// Its memory would be that of a guest that ends.
    #[error("vm {vm} is about to reboot")]
    Rebooting {
        /// The VM.
        vm: String,
    },
    /// It has no machine, though it should run.
    #[error("vm {vm} has failed: {problem}")]
    HasFailed {
        /// The VM.
        vm: String,
        /// Why it does not run.
        problem: String,
    },
    /// Only VMs from templates have cloud-init settings.
    #[error("vm {vm} has no seed disk, so the pool can't configure its guest")]
    NoSeed {
        /// The VM.
        vm: String,
    },
}

impl VmRejection {
    /// Stable upper-case code.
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
            Self::Suspended { .. } => "VM_SUSPENDED",
            Self::HasFailed { .. } => "VM_HAS_FAILED",
            Self::NotSuspended { .. } => "VM_NOT_SUSPENDED",
            Self::MemoryBusy { .. } => "VM_MEMORY_BUSY",
            Self::OtherMemory { .. } => "VM_OTHER_MEMORY",
            Self::CannotPull { .. } => "VM_CANNOT_PULL",
            Self::DisksBusy { .. } => "VM_DISKS_BUSY",
            Self::SnapshotNotReady { .. } => "SNAPSHOT_NOT_READY",
            Self::TooManySnapshots { .. } => "TOO_MANY_SNAPSHOTS",
            Self::NoRoomForMemory { .. } => "NO_ROOM_FOR_MEMORY",
            Self::RoomElsewhere { .. } => "NOT_ENOUGH_MEMORY",
            Self::Rebooting { .. } => "VM_REBOOTING",
            Self::NoSeed { .. } => "VM_WITHOUT_SEED",
        }
    }

    /// What kind of refusal it is.
    #[must_use]
    pub fn class(&self) -> RejectionClass {
        match self {
            Self::SettingsChanged { .. } | Self::OtherMemory { .. } => RejectionClass::Conflict,
            Self::OnlyWhileStopped { .. }
            | Self::Suspended { .. }
            | Self::HasFailed { .. }
            | Self::NotSuspended { .. }
            | Self::MemoryBusy { .. }
            | Self::NoDisks { .. }
            | Self::DisksChanged { .. }
            | Self::SnapshotInUse { .. }
            | Self::Reverting { .. }
            | Self::HasOrder { .. }
            | Self::DisksBusy { .. }
            | Self::SnapshotNotReady { .. }
            | Self::TooManySnapshots { .. }
            | Self::CannotPull { .. }
            | Self::NoRoomForMemory { .. }
            | Self::RoomElsewhere { .. }
            | Self::NoSeed { .. }
            | Self::Rebooting { .. } => RejectionClass::Precondition,
            Self::NoSuchDisk { .. } | Self::NoSuchNic { .. } => RejectionClass::NotFound,
        }
    }

    /// The object that it is about.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::SettingsChanged { vm }
            | Self::Suspended { vm }
            | Self::HasFailed { vm, .. }
            | Self::NotSuspended { vm }
            | Self::MemoryBusy { vm }
            | Self::Rebooting { vm }
            | Self::NoSeed { vm }
            | Self::OtherMemory { vm }
            | Self::CannotPull { vm }
            | Self::NoRoomForMemory { vm, .. }
            | Self::RoomElsewhere { vm, .. }
            | Self::OnlyWhileStopped { vm, .. }
            | Self::NoSuchDisk { vm, .. }
            | Self::NoSuchNic { vm, .. }
            | Self::NoDisks { vm }
            | Self::DisksChanged { vm, .. }
            | Self::DisksBusy { vm, .. }
            | Self::TooManySnapshots { vm, .. }
            | Self::HasOrder { vm, .. } => format!("vm {vm}"),
            Self::SnapshotInUse { snapshot, .. }
            | Self::SnapshotNotReady { snapshot, .. }
            | Self::Reverting { snapshot, .. } => {
                format!("snapshot {snapshot}")
            }
        }
    }

    /// What to do next: one sentence or a command.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::SettingsChanged { vm } => format!("check `poolctl vm show {vm}`, then try again"),
            Self::OnlyWhileStopped { vm, .. } => format!("stop it first: `poolctl vm stop {vm}`"),
            Self::NoRoomForMemory { .. } => {
                "delete volumes or snapshots that are not needed, or add a disk; `poolctl host list -o wide` shows the used space".into()
            }
            Self::RoomElsewhere { vm, other, .. } => {
                format!("migrate it to a host that has as much: `poolctl vm migrate {vm} --to {other}`")
            }
            Self::CannotPull { .. } => {
                "try again when it runs and does not move; without `--force` they go by themselves, at the latest at its next boot"
                    .into()
            }
            Self::NoSuchDisk { vm, .. } | Self::NoSuchNic { vm, .. } => {
                format!("`poolctl vm show {vm}` lists what it has")
            }
            Self::NoDisks { vm } => format!("add one first: `poolctl vm set {vm} --add-disk VOLUME`"),
            Self::DisksChanged { vm, snapshot, .. } => format!(
                "with `poolctl vm revert {snapshot} --disks` those that {vm} had then and has now go back, and the others stay as they are"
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
            Self::HasFailed { vm, .. } => format!("when that is mended, start it with `poolctl vm start {vm}`"),
            Self::NotSuspended { vm } | Self::OtherMemory { vm } => format!("see `poolctl vm show {vm}`"),
            Self::MemoryBusy { vm } => {
                format!("try again in a moment; `poolctl task list` shows what is under way with {vm}")
            }
            Self::Rebooting { vm } => {
                format!("wait until it has; a guest that does not end is cut off by `poolctl vm reboot {vm} --force`")
            }
            Self::NoSeed { .. } => {
                "change the setting inside the guest; with a guest agent, `poolctl vm ssh-key` sets SSH keys".into()
            }
            Self::HasOrder { vm, group } => {
                format!("take it out of that one first: `poolctl group remove {group} --vm {vm}`")
            }
        }
    }
}
