//! Virtual machines.

use crate::{
    form::is_default,
    spec::{SeedChange, UserKeys, VmSpec},
    state::{DiskCloning, LoanKey, Position, StopMode, StoredDisk},
};
use serde::{Deserialize, Serialize};
use types::{ByteCount, Epoch, HostId, MacAddress, SnapshotId, TaskId, VmId, VmSnapshotId, VolumeId};

/// A change of a VM, or what its process has done.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum VmCommand {
    /// Creates a stopped VM. → `Outcome::Vm`
    CreateVm(Box<CreateVm>),
    /// Makes a VM like another one, with clones of its disks, linked or full. → `Outcome::Task`
    CloneVm {
        /// The other one.
        vm: VmId,
        /// Name of the new one.
        name: String,
        /// How its disks are made.
        disks: DiskCloning,
    },
    /// The leader has the next step of a VM's copy done. → `Outcome::Task`
    StepVmClone {
        /// The task of the copy.
        task: TaskId,
    },
    /// Changes settings of a VM: at once where its machine can, else from its next boot on. → `Outcome::Vm`
    SetVm(Box<SetVm>),
    /// Deletes a stopped VM; its volumes stay.
    DeleteVm {
        /// The VM.
        vm: VmId,
    },
    /// Starts a stopped or failed VM. → `Outcome::Task`
    StartVm {
        /// The VM.
        vm: VmId,
        /// Where; none: the pool chooses.
        host: Option<HostId>,
    },
    /// Stops a VM; aborts a migration that has not committed. → `Outcome::Task`
    StopVm {
        /// The VM.
        vm: VmId,
        /// How.
        mode: StopMode,
    },
    /// Stops a VM and starts it again at the same host. → `Outcome::Task`
    RebootVm {
        /// The VM.
        vm: VmId,
        /// How it is stopped.
        mode: StopMode,
    },
    /// Stops the vCPUs of a running VM.
    PauseVm {
        /// The VM.
        vm: VmId,
    },
    /// Lets the vCPUs of a paused VM run again.
    ResumeVm {
        /// The VM.
        vm: VmId,
    },
    /// Report: its process runs.
    VmRunning {
        /// The VM.
        vm: VmId,
        /// The epoch of the process.
        epoch: Epoch,
    },
    /// Report: its process has ended and it should not be started again by itself.
    VmStopped {
        /// The VM.
        vm: VmId,
        /// The epoch of the process.
        epoch: Epoch,
        /// Why.
        reason: StopReason,
    },
    /// Report: it can't be started.
    VmFailed {
        /// The VM.
        vm: VmId,
        /// The epoch of the process.
        epoch: Epoch,
        /// Why, for the operator.
        problem: String,
    },
    /// Report: its process has ended and it is to start again where it was, at the next epoch.
    RestartVm {
        /// The VM.
        vm: VmId,
        /// The epoch of the ended process.
        expect_epoch: Epoch,
        /// Why it ended.
        cause: RestartCause,
    },
    /// Starts a VM of a lost host elsewhere, at the next epoch.
    RecoverVm {
        /// The VM.
        vm: VmId,
        /// Its epoch at the lost host.
        expect_epoch: Epoch,
        /// Where.
        host: HostId,
    },
    /// Stops a VM as `StopVm` does in good order, and gives its guest more time for it than usual. → `Outcome::Task`
    StopVmWithin {
        /// The VM.
        vm: VmId,
        /// Seconds that the guest has to shut itself down; less than its setting counts for nothing.
        seconds: u32,
    },
    /// Report: for which of its disks there is no space; none: there is some again.
    VmShortOfSpace {
        /// The VM.
        vm: VmId,
        /// The epoch of its placement.
        epoch: Epoch,
        /// Those disks.
        volumes: Vec<VolumeId>,
    },
    /// Report: its guest has read its seed disk.
    VmSeedRead {
        /// The VM.
        vm: VmId,
        /// The epoch of its placement.
        epoch: Epoch,
    },
    /// Asks for a snapshot of all disks at one instant. → `Outcome::Task`; the snapshot has the same number
    SnapshotVm {
        /// The VM.
        vm: VmId,
        /// Its name.
        name: String,
        /// Whether the guest's file systems are to stand still for it, if its settings allow that.
        freeze: bool,
    },
    /// The leader has the next step of a VM's snapshot done. → `Outcome::Task`
    StepVmSnapshot {
        /// Its task.
        task: TaskId,
    },
    /// Report: its process has taken the snapshots of all disks, or can't.
    VmSnapshotTaken(VmSnapshotTaken),
    /// Deletes a snapshot of a VM. → `Outcome::Vm`
    DeleteVmSnapshot {
        /// Which.
        snapshot: VmSnapshotId,
    },
    /// Takes all disks of a stopped VM back to a snapshot; the present state is kept as another one for some days. → `Outcome::Task`
    RevertVm {
        /// The snapshot.
        snapshot: VmSnapshotId,
        /// Disks that the VM did not have then, or has no more, stay as they are.
        only_common: bool,
    },
    /// Makes a VM like another one as it was. → `Outcome::Task`
    CloneVmSnapshot {
        /// The snapshot.
        snapshot: VmSnapshotId,
        /// Name of the new one.
        name: String,
        /// How its disks are made.
        disks: DiskCloning,
    },
    /// Report: the guest does not confirm that its file systems go on after a snapshot.
    VmStaysFrozen {
        /// The VM.
        vm: VmId,
        /// The epoch of its placement.
        epoch: Epoch,
    },
    /// Starts a VM where the pool likes, after those that its group starts before it. → `Outcome::Task`
    StartVmInTurn {
        /// The VM.
        vm: VmId,
    },
    /// Stops a VM in good order, after those that its group starts after it. → `Outcome::Task`
    StopVmInTurn {
        /// The VM.
        vm: VmId,
    },
    /// Report: the agent in its guest answers.
    VmAnswers {
        /// The VM.
        vm: VmId,
        /// The epoch of its placement.
        epoch: Epoch,
    },
    /// Puts the memory of a running VM into a volume; then it has no host. → `Outcome::Task`
    SuspendVm {
        /// The VM.
        vm: VmId,
    },
    /// Asks for a snapshot of a running VM with its memory. → `Outcome::Task`; the snapshot has the same number
    SnapshotVmWithMemory {
        /// The VM.
        vm: VmId,
        /// Its name.
        name: String,
    },
    /// Starts a suspended VM. → `Outcome::Task`
    WakeVm {
        /// The VM.
        vm: VmId,
        /// Where; none: the pool chooses.
        host: Option<HostId>,
        /// It boots, and its memory is lost.
        discard: bool,
    },
    /// Report: how far its memory is on its way to a volume, or from it.
    VmMemoryMoved(VmMemoryMoved),
    /// Its machine is about to get a disk that is wanted; its process owns the volume from now on.
    PlugVmDisk {
        /// The VM.
        vm: VmId,
        /// The epoch of its placement.
        epoch: Epoch,
        /// The disk.
        volume: VolumeId,
    },
    /// Report: its guest has let go of a disk that is not wanted, and its process of the volume.
    VmDiskReleased {
        /// The VM.
        vm: VmId,
        /// The epoch of its placement.
        epoch: Epoch,
        /// The disk.
        volume: VolumeId,
    },
    /// Its machine is about to get a network interface that is wanted.
    PlugVmNic {
        /// The VM.
        vm: VmId,
        /// The epoch of its placement.
        epoch: Epoch,
        /// The interface.
        mac: MacAddress,
    },
    /// Report: its guest has let go of a network interface that is not wanted.
    VmNicReleased {
        /// The VM.
        vm: VmId,
        /// The epoch of its placement.
        epoch: Epoch,
        /// The interface.
        mac: MacAddress,
    },
    /// Report: how much memory its guest has now, as it was asked to.
    VmMemory {
        /// The VM.
        vm: VmId,
        /// The epoch of its placement.
        epoch: Epoch,
        /// All that it has.
        memory: ByteCount,
    },
    /// Takes all disks and network interfaces from its machine that are not wanted, whatever the guest does with them.
    PullVmDevices {
        /// The VM.
        vm: VmId,
    },
    /// Notes who has the agent of its guest change a login there; what it is to be stands in no entry. → `Outcome::Vm`
    ChangeVmLogin {
        /// The VM.
        vm: VmId,
    },
    /// Ends a daemon's imports of volumes, and makes a stopped VM of them. → `Outcome::Vm`
    ImportVm {
        /// The VM, without these disks.
        vm: Box<CreateVm>,
        /// Its disks in device order, which have all their content.
        disks: Vec<ImportedDisk>,
    },
    /// Clones a VM or its snapshot, and gives the clone other cloud-init settings. → `Outcome::Task`
    CloneVmWithSeed {
        /// The source of the clone.
        source: CloneSource,
        /// Name of the clone.
        name: String,
        /// How its disks are made.
        disks: DiskCloning,
        /// The settings that differ from the source's.
        seed: Box<SeedChange>,
    },
    /// Records SSH keys that the guest agent has installed, so that clones and reverts don't restore removed keys. → `Outcome::Vm`
    RecordVmKeys {
        /// The VM.
        vm: VmId,
        /// The user and the keys.
        keys: UserKeys,
        /// The agent has removed the user's other keys.
        replace: bool,
    },
    /// Deletes a stopped VM and the disks that were created with it. → `Outcome::Vm`
    DeleteVmWithDisks {
        /// The VM.
        vm: VmId,
    },
}

/// The source of a clone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloneSource {
    /// A VM as it is now.
    Vm(VmId),
    /// A snapshot of a VM.
    Snapshot(VmSnapshotId),
}

/// A volume that a daemon has filled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedDisk {
    /// The volume.
    pub volume: VolumeId,
    /// The loan by which the daemon has it.
    pub key: LoanKey,
}

/// Content of [`VmCommand::VmMemoryMoved`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmMemoryMoved {
    /// The VM.
    pub vm: VmId,
    /// The epoch of its placement.
    pub epoch: Epoch,
    /// The volume of its memory.
    pub volume: VolumeId,
    /// What has happened.
    pub step: MemoryStep,
}

/// What a VM's process has done with its memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemoryStep {
    /// All of it is durable, and the guest stands still: it is the pool's to decide that it is suspended.
    Saved {
        /// For each disk of the machine the last write.
        disks: Vec<StoredDisk>,
    },
    /// It could not be saved, and the guest goes on.
    NotSaved {
        /// Why.
        problem: String,
    },
    /// The machine is as it was, and stands still until this entry uses the memory up.
    Loaded,
    /// Nothing of it is needed any more.
    Read,
}

/// Content of [`VmCommand::VmSnapshotTaken`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSnapshotTaken {
    /// The snapshot.
    pub snapshot: VmSnapshotId,
    /// The epoch of the VM's placement.
    pub epoch: Epoch,
    /// Where each disk was kept. Empty: they were not.
    pub disks: Vec<TakenDisk>,
    /// The guest's file systems stood still.
    pub was_frozen: bool,
    /// Why they did not, or the disks were not kept.
    pub problem: String,
}

/// Where a disk was kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenDisk {
    /// Its snapshot.
    pub snapshot: SnapshotId,
    /// Where in the order of its writes.
    pub at: Position,
}

/// Content of [`VmCommand::CreateVm`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateVm {
    /// Name.
    pub name: String,
    /// Its settings; addresses of interfaces are chosen anew.
    pub spec: VmSpec,
}

/// Content of [`VmCommand::SetVm`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetVm {
    /// The VM.
    pub vm: VmId,
    /// Its new name; none: as it is.
    pub name: Option<String>,
    /// The settings that the change was made from: refused if they are others by now.
    pub from: VmSpec,
    /// All settings as they are to be. An interface that it has already keeps its addresses.
    pub to: VmSpec,
    /// New cloud-init settings, applied on top of `to`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub seed: Option<SeedChange>,
}

/// Why a VM's process ended for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StopReason {
    /// It was to stop.
    Requested,
    /// The guest powered off.
    Poweroff,
    /// The guest crashed.
    Crash,
    /// The process died.
    ProcessDied,
    /// It was to stop; the guest did not shut itself down, and its power was cut.
    PowerCut,
}

/// Why a VM's process ended and is to start again.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RestartCause {
    /// The guest asked for it.
    GuestReboot,
    /// An operator asked for it.
    Requested,
    /// The guest crashed.
    GuestCrash,
    /// The process died.
    ProcessDied,
    /// The process gave up.
    Failed {
        /// Why, for the operator.
        problem: String,
    },
}

impl RestartCause {
    /// Whether somebody wanted it, so that nothing has failed.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        matches!(self, Self::GuestReboot | Self::Requested)
    }
}
