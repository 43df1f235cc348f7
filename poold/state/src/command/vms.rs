//! Commands for VMs.

use crate::state::VmImport;
use crate::{
    form::is_default,
    spec::{SeedChange, SeedText, UserKeys, VmSpec},
    state::{DiskCloning, Position, StopMode, StoredDisk, TransferKey},
};
use serde::{Deserialize, Serialize};
use types::{ByteCount, Epoch, HostId, MacAddress, SnapshotId, TaskId, VmId, VmSnapshotId, VolumeId};

/// A change to a VM, or a report about the VM's process.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum VmCommand {
    /// Creates a stopped VM. Returns `Outcome::Vm`.
    CreateVm(Box<CreateVm>),
    /// Clones a VM, with linked or full clones of its disks. Returns `Outcome::Task`.
    CloneVm {
        vm: VmId,
        /// Name of the new VM.
        name: String,
        /// Whether the disks are linked or full clones.
        disks: DiskCloning,
    },
    /// Performs the next step of a VM clone. Proposed by the leader. Returns `Outcome::Task`.
    StepVmClone { task: TaskId },
    /// Changes a VM's settings, immediately where the running VM supports that and otherwise at its next boot. Returns
    /// `Outcome::Vm`.
    SetVm(Box<SetVm>),
    /// Deletes a stopped VM but keeps its disks.
    DeleteVm { vm: VmId },
    /// Starts a stopped or failed VM. Returns `Outcome::Task`.
    StartVm {
        vm: VmId,
        /// The host to start the VM on; `None` lets the pool choose.
        host: Option<HostId>,
        /// Whether the VM starts after its predecessors in its start order group.
        #[serde(default, skip_serializing_if = "is_default")]
        in_order: bool,
        /// Whether this one boot of a q35 VM waits for a viewer of its screen.
        #[serde(default, skip_serializing_if = "is_default")]
        for_viewer: bool,
    },
    /// Stops a VM and aborts its migration if that has not committed. Returns `Outcome::Task`.
    StopVm {
        vm: VmId,
        /// Whether the guest is shut down cleanly or by force.
        mode: StopMode,
        /// Timeout of a clean shutdown in seconds; ignored if it is less than the VM's own setting.
        #[serde(default, skip_serializing_if = "is_default")]
        within_s: Option<u32>,
        /// Whether the VM stops after its successors in its start order group.
        #[serde(default, skip_serializing_if = "is_default")]
        in_order: bool,
    },
    /// Stops a VM and starts it again on the same host. Returns `Outcome::Task`.
    RebootVm {
        vm: VmId,
        /// Whether the guest is shut down cleanly or by force.
        mode: StopMode,
    },
    /// Pauses the vCPUs of a running VM.
    PauseVm { vm: VmId },
    /// Resumes the vCPUs of a paused VM.
    ResumeVm { vm: VmId },
    /// Reports that a VM's process is running.
    VmRunning {
        vm: VmId,
        /// The epoch of the VM's process.
        epoch: Epoch,
    },
    /// Reports that a VM's process has ended and must not be restarted automatically.
    VmStopped {
        vm: VmId,
        /// The VM epoch at which the ended process ran.
        epoch: Epoch,
        reason: StopReason,
    },
    /// Reports that a VM can't be started.
    VmFailed {
        vm: VmId,
        /// Placement epoch of the VM process that failed to start.
        epoch: Epoch,
        /// The reason why the VM can't be started, shown to the operator.
        problem: String,
    },
    /// Reports that a VM's process has ended, and restarts the VM on the same host at the next epoch.
    RestartVm {
        vm: VmId,
        /// The epoch of the VM process that ended.
        expect_epoch: Epoch,
        /// The reason why the VM's process ended.
        cause: RestartCause,
    },
    /// HA recovery: restarts a VM whose host is down on another host, at the next epoch.
    RecoverVm {
        vm: VmId,
        /// The epoch at which the VM ran on the host that is down.
        expect_epoch: Epoch,
        /// The host on which the VM is restarted.
        host: HostId,
    },
    /// `StopVm` with `within_s`, up to level 7.
    StopVmWithin { vm: VmId, seconds: u32 },
    /// Reports which of a VM's disks have run out of storage space.
    VmShortOfSpace {
        vm: VmId,
        /// The epoch of the VM's placement.
        epoch: Epoch,
        /// The VM's disks that are out of space; empty when space is available again.
        volumes: Vec<VolumeId>,
    },
    /// Reports that a guest has read its cloud-init seed disk.
    VmSeedRead {
        vm: VmId,
        /// The VM's epoch, which identifies the placement that this report is about.
        epoch: Epoch,
    },
    /// Requests a snapshot of all disks of a VM at one instant. Returns `Outcome::Task`; the snapshot has the same
    /// numeric ID as the task.
    SnapshotVm {
        vm: VmId,
        name: String,
        /// Whether to freeze the guest's file systems for the snapshot, if the VM's settings allow it.
        freeze: bool,
        /// Whether the snapshot includes the memory of the running VM.
        #[serde(default, skip_serializing_if = "is_default")]
        memory: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        description: String,
    },
    /// Performs the next step of a VM snapshot. Proposed by the leader. Returns `Outcome::Task`.
    StepVmSnapshot { task: TaskId },
    /// Reports that a VM's process has snapshotted all its disks, or has failed to.
    VmSnapshotTaken(VmSnapshotTaken),
    /// Deletes a VM snapshot. Returns `Outcome::Vm`.
    DeleteVmSnapshot { snapshot: VmSnapshotId },
    /// Reverts all disks of a stopped VM to a VM snapshot. The current state is kept as another snapshot for some days.
    /// Returns `Outcome::Task`.
    RevertVm {
        snapshot: VmSnapshotId,
        /// Whether to revert even though disks were added or removed since the snapshot; those disks are left
        /// unchanged.
        only_common: bool,
    },
    /// Creates a VM as a clone of a VM snapshot. Returns `Outcome::Task`.
    CloneVmSnapshot {
        snapshot: VmSnapshotId,
        /// Name of the new VM.
        name: String,
        /// Whether the disks are linked or full clones.
        disks: DiskCloning,
    },
    /// Reports that a guest has not confirmed the thaw of its file systems after a snapshot.
    VmStaysFrozen {
        vm: VmId,
        /// The epoch of the VM's placement.
        epoch: Epoch,
    },
    /// `StartVm` with `in_order`, up to level 7.
    #[serde(rename = "StartVmInTurn")]
    StartVmInOrder { vm: VmId },
    /// `StopVm` with `in_order`, up to level 7.
    #[serde(rename = "StopVmInTurn")]
    StopVmInOrder { vm: VmId },
    /// Reports that a VM's guest agent is responding.
    #[serde(rename = "VmAnswers")]
    GuestAgentResponded {
        vm: VmId,
        /// Placement epoch of the VM that the report applies to.
        epoch: Epoch,
    },
    /// Suspends a running VM by saving its memory to a volume; the VM then has no host. Returns `Outcome::Task`.
    SuspendVm { vm: VmId },
    /// `SnapshotVm` with `memory`, up to level 7.
    SnapshotVmWithMemory { vm: VmId, name: String },
    /// Starts a suspended VM. Returns `Outcome::Task`.
    WakeVm {
        vm: VmId,
        /// The host to resume the VM on; `None` lets the pool choose.
        host: Option<HostId>,
        /// Whether to discard the saved memory and boot the VM instead.
        discard: bool,
    },
    /// Reports progress in saving a VM's memory to a volume or loading it from there.
    VmMemoryMoved(VmMemoryMoved),
    /// Starts the hot-plug of a configured disk; the VM's process owns the volume from now on.
    PlugVmDisk {
        vm: VmId,
        /// The epoch of the VM's placement.
        epoch: Epoch,
        volume: VolumeId,
    },
    /// Reports a completed disk hot-unplug: the guest has ejected the disk and the VM's process has closed the volume.
    VmDiskReleased {
        vm: VmId,
        /// The epoch of the VM's placement.
        epoch: Epoch,
        volume: VolumeId,
    },
    /// Starts the hot-plug of a configured NIC.
    PlugVmNic {
        vm: VmId,
        /// The VM's epoch, which identifies the placement that this command applies to.
        epoch: Epoch,
        /// MAC address of the NIC.
        mac: MacAddress,
    },
    /// Reports a completed NIC hot-unplug: the guest has ejected the NIC.
    VmNicReleased {
        vm: VmId,
        /// The epoch of the VM's placement.
        epoch: Epoch,
        /// MAC address of the NIC.
        mac: MacAddress,
    },
    /// Reports a guest's memory size after a requested memory hot-plug or hot-unplug.
    VmMemory {
        vm: VmId,
        /// Placement epoch of the VM process that reports the memory size.
        epoch: Epoch,
        /// The guest's total memory.
        memory: ByteCount,
    },
    /// Removes by force all disks and NICs that are no longer configured, even if the guest still uses them.
    #[serde(rename = "PullVmDevices")]
    ForceUnplugVmDevices { vm: VmId },
    /// Records who asked the guest agent to change a login. The new credentials never enter the log. Returns
    /// `Outcome::Vm`.
    ChangeVmLogin { vm: VmId },
    /// Ends the imports of several volumes and creates a stopped VM with them as its disks. Returns `Outcome::Vm`.
    ImportVm {
        /// Settings of the VM to create, without the imported disks.
        vm: Box<CreateVm>,
        /// The fully imported disks, in device order.
        disks: Vec<ImportedDisk>,
    },
    /// Clones a VM or a VM snapshot and gives the clone different cloud-init settings. Returns `Outcome::Task`.
    CloneVmWithSeed {
        source: CloneSource,
        /// Name of the new VM.
        name: String,
        /// Whether the clone's disks are linked or full clones of the source's.
        disks: DiskCloning,
        /// The clone's cloud-init settings that differ from the source VM's.
        seed: Box<SeedChange>,
    },
    /// Records SSH keys that the guest agent has installed, so that clones and reverts don't restore removed keys.
    /// Returns `Outcome::Vm`.
    RecordVmKeys {
        vm: VmId,
        /// The guest user and the SSH keys installed for that user.
        keys: UserKeys,
        /// Whether `keys` replaced the guest user's previous SSH keys, rather than being added to them.
        replace: bool,
    },
    /// Creates a stopped VM with new, empty disks. Returns `Outcome::Task`.
    CreateVmWithDisk {
        vm: Box<CreateVm>,
        /// Size of the disk that precedes the VM's existing volumes; 0 for none.
        size: ByteCount,
        /// Sizes of the disks that follow them.
        #[serde(default, skip_serializing_if = "is_default")]
        more: Vec<ByteCount>,
    },
    /// Creates an empty volume and attaches it to a VM as its last disk. Returns `Outcome::Vm`.
    AddVmDisk { vm: VmId, size: ByteCount },
    /// Removes the password from a VM's cloud-init settings after the guest agent has changed it, so that clones don't
    /// restore it. Returns `Outcome::Vm`.
    ForgetVmPassword { vm: VmId },
    /// `StartVm` with `for_viewer`, up to level 7.
    StartVmForViewer { vm: VmId, host: Option<HostId> },
    /// Inserts and ejects the CDs of a running VM, if that was not possible when its settings changed.
    ChangeVmMedia { vm: VmId, epoch: Epoch },
    /// Records in the audit log that a viewer has connected to a VM's screen. Returns `Outcome::Vm`.
    OpenVmScreen { vm: VmId },
    /// Deletes a stopped VM and the disks that were created with it. Returns `Outcome::Vm`.
    DeleteVmWithDisks { vm: VmId },
    /// Records in the audit log that a user runs a command or copies files in a container. Returns `Outcome::Vm`.
    ExecInContainer {
        vm: VmId,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        command: String,
    },
    /// Like `ImportVm`, but leaves the VM in the state `importing`.
    BeginWarmImport { vm: Box<CreateVm>, disks: Vec<ImportedDisk>, import: Box<VmImport> },
    /// Begins the transfer session in which a pass of an import writes to one volume. Returns `Outcome::Task`.
    OpenImportDisk { vm: VmId, disk: ImportedDisk, host: HostId },
    /// Replaces an import's source and checkpoint, unless a session of the pass has ended. Returns `Outcome::Vm`.
    RecordImport { vm: VmId, disks: Vec<ImportedDisk>, import: Box<VmImport> },
    /// Ends the sessions of a complete pass, and with `is_last` the import. Returns `Outcome::Vm`.
    EndImportPass { vm: VmId, disks: Vec<ImportedDisk>, is_last: bool },
    /// `SnapshotVm` with `description`, up to level 7.
    SnapshotVmWithDescription { vm: VmId, name: String, freeze: bool, memory: bool, description: String },
}

/// The VM or snapshot that a new VM is cloned from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloneSource {
    /// Clone a VM as it is now, rather than from an existing snapshot.
    Vm(VmId),
    /// A snapshot of a VM.
    Snapshot(VmSnapshotId),
}

/// A volume into which a host's daemon has imported a disk image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedDisk {
    pub volume: VolumeId,
    /// Key of the import's transfer session.
    pub key: TransferKey,
}

/// Arguments of [`VmCommand::VmMemoryMoved`]: a report of one step in saving or restoring a VM's memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmMemoryMoved {
    pub vm: VmId,
    /// Placement epoch of the VM process that reports the step.
    pub epoch: Epoch,
    /// The volume that holds the VM's saved memory.
    pub volume: VolumeId,
    pub step: MemoryStep,
}

/// Progress of a VM's process in saving or loading guest memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemoryStep {
    /// The guest's memory is durably saved, and the guest stays paused until the pool commits the suspend.
    Saved {
        /// Sequence number of the last write to each of the VM's disks.
        disks: Vec<StoredDisk>,
    },
    /// Saving the VM's memory failed, and the guest keeps running.
    NotSaved { problem: String },
    /// The suspended VM's state is loaded. The guest stays paused until the pool commits this step, which marks the
    /// saved memory as used.
    Loaded,
    /// All saved memory has been read, so its volume is no longer needed.
    Read,
}

/// A host's report on the disk snapshots that it took for a VM snapshot; see [`VmCommand::VmSnapshotTaken`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSnapshotTaken {
    pub snapshot: VmSnapshotId,
    /// The epoch of the VM's placement.
    pub epoch: Epoch,
    /// The write position at which each disk's snapshot was taken; empty if the snapshots failed.
    pub disks: Vec<TakenDisk>,
    /// Whether the guest's file systems were frozen during the snapshot.
    pub was_frozen: bool,
    /// The reason why the guest's file system freeze or the disk snapshots failed.
    pub problem: String,
}

/// The snapshot of one disk within a VM snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenDisk {
    pub snapshot: SnapshotId,
    /// Position of the snapshot in the volume's write order.
    pub at: Position,
}

/// Content of [`VmCommand::CreateVm`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateVm {
    pub name: String,
    /// The new VM's settings. Its NICs are given newly allocated addresses.
    pub spec: VmSpec,
}

impl CreateVm {
    /// Returns the command that creates the VM, with an empty first disk unless `size` is 0, and `more` empty disks last.
    #[must_use]
    pub fn command(self, size: ByteCount, more: Vec<ByteCount>) -> VmCommand {
        match size {
            ByteCount(0) if more.is_empty() => VmCommand::CreateVm(Box::new(self)),
            size => VmCommand::CreateVmWithDisk { vm: Box::new(self), size, more },
        }
    }
}

/// Parameters of [`VmCommand::SetVm`], which changes a VM's name and settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetVm {
    pub vm: VmId,
    /// The VM's new name; `None` leaves it unchanged.
    pub name: Option<String>,
    /// The VM settings from which `to` was derived. The command is rejected if the VM's current settings differ.
    pub from: VmSpec,
    /// The VM's complete new settings. Existing NICs keep their addresses.
    pub to: VmSpec,
    /// New cloud-init settings, applied on top of the VM settings in `to`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub seed: Option<SeedChange>,
    /// The content of a container's new files.
    #[serde(default, skip_serializing_if = "is_default")]
    pub texts: Vec<SeedText>,
    /// The removed disks that stay in the guest until its next boot; `None` leaves them as they are.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disks_until_boot: Option<Vec<VolumeId>>,
}

/// The reason why a VM's process ended without being restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StopReason {
    /// The VM was asked to stop.
    Requested,
    /// The guest powered off.
    Poweroff,
    /// The VM stopped because its guest crashed.
    Crash,
    /// The VM's process died.
    ProcessDied,
    /// The VM was asked to stop, but the guest did not shut down in time and was powered off.
    PowerCut,
}

/// The reason why a VM's process ended and is being restarted.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RestartCause {
    /// The guest requested a reboot.
    GuestReboot,
    /// An operator requested a reboot.
    Requested,
    /// The guest crashed.
    GuestCrash,
    /// The VM's process died.
    ProcessDied,
    /// The VM's process exited with an error.
    Failed {
        /// The reason for the failure, shown to the operator.
        problem: String,
    },
}

impl RestartCause {
    /// Returns whether the restart is a reboot requested by the guest or an operator, rather than a failure.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        matches!(self, Self::GuestReboot | Self::Requested)
    }
}
