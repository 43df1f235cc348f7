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
    /// Stop the process. Its directory stays until the state records the stop.
    Stop {
        process: ProcessKey,
        /// Whether to stop cleanly or by force.
        mode: StopMode,
    },
    /// Kill the process without closing its volumes, and remove its directory.
    Destroy { process: ProcessKey, reason: DestroyReason },
    /// Pause the VM's vCPUs.
    Pause { process: ProcessKey },
    /// Resume the VM's vCPUs.
    Resume { process: ProcessKey },
    /// Send the current replica sets to the process, and remember the digest once it has accepted them.
    UpdateVolumes {
        process: ProcessKey,
        /// Digest of the replica sets to send to the process.
        digest: VolumesDigest,
    },
    /// Send the desired device set to the VM process, and remember the digest once it has accepted it.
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
    /// Tell the source process that the migration's commit is applied.
    ReportCommitted { migration: MigrationId },
    /// Tell the target process that the commit is applied, so that it activates the volumes and resumes the guest.
    ActivateIncoming { migration: MigrationId },
    /// Tell the source process that the migration was aborted, so that it resumes the guest.
    ResumeAfterAbort { migration: MigrationId },
    /// Tell the source process that the VM was returned to it, so that it reattaches its volumes and resumes the guest.
    TakeBack { migration: MigrationId },
    /// Have a volume's owner perform the next pending operation, and report the result.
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
    /// Resume the guest from the saved memory that its process loaded, now that the state marks that memory as used.
    UseMemory { process: ProcessKey },
    /// Have a VM process snapshot all its disks at one instant, and report the result.
    SnapshotVm { process: ProcessKey, snapshot: VmSnapshotId },
    /// Copy a snapshot's content into a volume and report the result. The copy always starts from the beginning.
    CopySnapshot {
        /// The volume that the snapshot is copied into.
        volume: VolumeId,
        /// The destination volume's epoch.
        epoch: Epoch,
        /// The transfer session that identifies the snapshot to copy from.
        transfer_session: TransferSession,
    },
    /// Have a volume's owner start a scrub. If the scrub is already running, it continues.
    Scrub {
        volume: VolumeId,
        /// The volume's epoch.
        epoch: Epoch,
        scrub: Scrub,
    },
    /// Have a volume's owner cancel a running scrub that is no longer requested.
    EndScrub {
        volume: VolumeId,
        /// The volume's epoch.
        epoch: Epoch,
    },
    /// Propose a command that reports an observation to the pool.
    Report(Command),
}

/// The reason why a process must be destroyed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DestroyReason {
    /// The process's VM or volume was deleted.
    Deleted,
    /// The workload is placed on another host or has another epoch.
    NotPlacedHere,
    /// The migration that the process was to receive was aborted.
    MigrationEnded,
}

impl From<Command> for HostAction {
    fn from(command: Command) -> Self {
        Self::Report(command)
    }
}
