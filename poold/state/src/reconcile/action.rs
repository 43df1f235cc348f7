//! The actions that the reconciler can request from a host.

use super::observed::{DevicesDigest, VolumesDigest};
use crate::{
    command::{Command, LastSequence},
    state::{Scrub, TransferSession, VolumeWork},
};
use types::{Epoch, MigrationId, ProcessKey, StopMode, VmSnapshotId, VolumeId};

/// An action that a host must perform. All actions are idempotent.
#[derive(Debug, Clone, PartialEq)]
pub enum HostAction {
    /// Spawn the process if it does not exist, then configure and start it.
    Start { process: ProcessKey },
    /// Stop the VM or volume process. Its directory is kept until the pool state records that it has stopped.
    Stop {
        process: ProcessKey,
        /// Whether to stop cleanly or by force.
        mode: StopMode,
    },
    /// Kill a VM or volume process without letting it close its volumes, and remove the process's directory.
    Destroy { process: ProcessKey, reason: DestroyReason },
    /// Pause the VM's vCPUs.
    Pause { process: ProcessKey },
    /// Resume the VM's vCPUs.
    Resume { process: ProcessKey },
    /// Send the current replica sets of its volumes to the process, and record `digest` once the process has accepted
    /// them.
    UpdateVolumes {
        process: ProcessKey,
        /// Digest that identifies the replica sets being sent to the process.
        digest: VolumesDigest,
    },
    /// Tell the VM process which devices it should have. Once it has accepted them, remember `digest` to avoid
    /// resending.
    SetDevices {
        process: ProcessKey,
        /// Digest of the desired device set.
        digest: DevicesDigest,
    },
    /// Spawn the target's process if there is none, call `PrepareIncoming`, and propose `MigrationPrepared` with its answer.
    PrepareIncoming { migration: MigrationId },
    /// Call `StartOutgoing` on the migration's source process.
    StartOutgoing { migration: MigrationId },
    /// Call `CommitProposed` on the source process and, if it agrees, propose `MigrationCommit` with `last_sequences`.
    ProposeCommit {
        migration: MigrationId,
        /// The source's last write sequence number for each disk.
        last_sequences: Vec<LastSequence>,
    },
    /// Ask the source or the target process to give an armed migration up.
    WithdrawMigration { process: ProcessKey, migration: MigrationId },
    /// Tell the source VM process that the pool has committed the migration.
    ReportCommitted { migration: MigrationId },
    /// Tell the target process that the commit is applied, so that it activates the volumes and resumes the guest.
    ActivateIncoming { migration: MigrationId },
    /// Tell the source process that the migration was aborted, so that it resumes the guest.
    ResumeAfterAbort { migration: MigrationId },
    /// Tell the source process that the VM was returned to it, so that it reattaches its volumes and resumes the guest.
    TakeBack { migration: MigrationId },
    /// Have a volume's owner perform the volume's next pending snapshot, clone or revert operation, and report the
    /// result to the pool.
    Work {
        volume: VolumeId,
        /// The volume epoch whose owner is to perform the operation.
        epoch: Epoch,
        work: VolumeWork,
    },
    /// Have a VM process save the guest's memory to its memory volume and then stay paused.
    SaveMemory { process: ProcessKey },
    /// Cancel an abandoned memory save and resume the guest.
    EndSave { process: ProcessKey },
    /// Have a VM process resume its guest from the saved memory that it has loaded. Issued once the pool state marks
    /// that memory as used.
    UseMemory { process: ProcessKey },
    /// Have a VM process snapshot all its disks at one instant, and report the result.
    SnapshotVm { process: ProcessKey, snapshot: VmSnapshotId },
    /// Copy a snapshot's content into a volume and report the result to the pool. An interrupted copy restarts from the
    /// beginning.
    CopySnapshot {
        /// The destination volume, into which the snapshot's content is copied.
        volume: VolumeId,
        /// Current epoch of `volume`, the destination of the copy.
        epoch: Epoch,
        /// The transfer session that identifies the snapshot to copy from.
        transfer_session: TransferSession,
    },
    /// Have a volume's owner start a scrub. Has no effect if that scrub is already running.
    Scrub {
        volume: VolumeId,
        /// The volume's epoch.
        epoch: Epoch,
        scrub: Scrub,
    },
    /// Have a volume's owner cancel a running scrub that is no longer requested.
    EndScrub {
        volume: VolumeId,
        /// Epoch of the volume's owner that runs the scrub.
        epoch: Epoch,
    },
    /// Propose a command that reports an observation to the pool.
    Report(Command),
}

/// The reason why a process must be destroyed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DestroyReason {
    /// The VM or volume that the process serves was deleted.
    Deleted,
    /// The process's VM or volume is now placed on another host or has a different epoch.
    NotPlacedHere,
    /// The migration that the process was to receive was aborted.
    MigrationEnded,
}

impl From<Command> for HostAction {
    fn from(command: Command) -> Self {
        Self::Report(command)
    }
}
