//! Volumes, their replicas and in-sync sets.

use super::{RecoverVolume, ReportCopies};
use crate::state::{DamageFindings, EpochStart, LoanKey, Position, ScrubCounts, VolumeLimits, VolumeWork};
use serde::{Deserialize, Serialize};
use types::{
    ByteCount, Epoch, HostId, Incarnation, IsrVersion, ListenAddress, Sequence, SnapshotId, StoreId, TaskId,
    VolumeId,
};

/// A change of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeCommand {
    /// Creates a volume and chooses its replicas. → `Outcome::Volume`
    CreateVolume {
        /// Name.
        name: String,
        /// Size.
        size: ByteCount,
        /// Number of replicas; none: the default, or the number of hosts if fewer.
        replicas: Option<u32>,
    },
    /// Deletes a volume that no VM has.
    DeleteVolume {
        /// The volume.
        volume: VolumeId,
    },
    /// The owner has activated an epoch that starts at this sequence.
    RecordVolumeStart {
        /// The volume.
        volume: VolumeId,
        /// Its epoch and the first sequence of it.
        start: VolumeStart,
    },
    /// Takes a replica out of the in-sync set; compare-and-swap. → `Outcome::Isr`
    RemoveFromIsr(IsrChange),
    /// Puts a resynced replica into the in-sync set; compare-and-swap. → `Outcome::Isr`
    AddToIsr(IsrChange),
    /// Grows a volume. → `Outcome::Volume`
    ResizeVolume {
        /// The volume.
        volume: VolumeId,
        /// Its new size.
        size: ByteCount,
    },
    /// Sets what the owner of a volume may do in a second. → `Outcome::Volume`
    LimitVolume {
        /// The volume.
        volume: VolumeId,
        /// Its new limits.
        limits: VolumeLimits,
    },
    /// Serves a volume over NBD by a process of its own. → `Outcome::Task`
    ServeVolume {
        /// The volume.
        volume: VolumeId,
        /// Where its process is to be.
        host: HostId,
        /// Where that listens.
        listen: ListenAddress,
    },
    /// Ends that. → `Outcome::Task`
    StopServingVolume {
        /// The volume.
        volume: VolumeId,
    },
    /// Report: the process of a volume serves.
    VolumeServing {
        /// The volume.
        volume: VolumeId,
        /// Epoch of the process.
        epoch: Epoch,
        /// Where; empty when it only works for the pool.
        uri: String,
    },
    /// Report: the process of a volume has ended.
    VolumeServiceEnded {
        /// The volume.
        volume: VolumeId,
        /// Epoch of the process.
        epoch: Epoch,
        /// How.
        end: ServiceEnd,
    },
    /// Creates a volume that a host's daemon fills. → `Outcome::Volume`; its task has the same number
    ImportVolume {
        /// Name.
        name: String,
        /// Size.
        size: ByteCount,
        /// Number of replicas; none: the default.
        replicas: Option<u32>,
        /// Whose daemon.
        host: HostId,
        /// Chosen by that daemon.
        key: LoanKey,
    },
    /// Lends a volume that nobody has open to a host's daemon, which reads it. → `Outcome::Task`
    ExportVolume {
        /// The volume.
        volume: VolumeId,
        /// Whose daemon.
        host: HostId,
        /// Chosen by that daemon.
        key: LoanKey,
    },
    /// The daemon has done its work with a volume, or can't. → `Outcome::Task`
    EndLoan {
        /// The volume.
        volume: VolumeId,
        /// The loan.
        key: LoanKey,
        /// How it ended.
        end: LoanEnd,
    },
    /// Asks for a snapshot. → `Outcome::Task`; the snapshot has the same number
    TakeSnapshot {
        /// Of which volume.
        volume: VolumeId,
        /// Its name.
        name: String,
    },
    /// Deletes a snapshot. → `Outcome::Task`
    DeleteSnapshot {
        /// The snapshot.
        snapshot: SnapshotId,
    },
    /// Takes a volume that nobody has open back to one of its snapshots. → `Outcome::Task`
    RevertVolume {
        /// The snapshot.
        snapshot: SnapshotId,
    },
    /// Makes a volume that shares what neither changes with a snapshot. → `Outcome::Task`; the volume has the same number
    CloneVolume {
        /// The snapshot.
        snapshot: SnapshotId,
        /// Name of the new volume.
        name: String,
    },
    /// Makes a volume that is filled with what a snapshot holds, by the daemon of one host after the other if need be. → `Outcome::Task`; the volume has the same number
    CopySnapshot {
        /// The snapshot.
        snapshot: SnapshotId,
        /// Name of the new volume.
        name: String,
        /// Number of replicas; none: as many as usual.
        replicas: Option<u32>,
    },
    /// Has all replicas of a volume compared with their checksums and repaired. → `Outcome::Task`
    ScrubVolume {
        /// The volume.
        volume: VolumeId,
        /// Only the replica of this host.
        replica: Option<HostId>,
        /// Bytes per second of each replica; none: as fast as it goes.
        bytes_per_s: Option<u64>,
    },
    /// Report: the owner has.
    VolumeScrubbed {
        /// The volume.
        volume: VolumeId,
        /// The owner's epoch.
        epoch: Epoch,
        /// For which task.
        task: TaskId,
        /// What it found.
        end: ScrubEnd,
    },
    /// Report: the owner has done what was to be done next.
    VolumeWorkDone {
        /// The volume.
        volume: VolumeId,
        /// The owner's epoch.
        epoch: Epoch,
        /// What.
        work: VolumeWork,
        /// Where in the order of writes.
        at: Position,
    },
    /// Report: the owner can't do it, and trying again does not help.
    VolumeWorkFailed {
        /// The volume.
        volume: VolumeId,
        /// The owner's epoch.
        epoch: Epoch,
        /// What.
        work: VolumeWork,
        /// Why.
        problem: String,
    },
    /// The leader puts a replica on a store. → `Outcome::Volume`
    PlaceReplica {
        /// The volume.
        volume: VolumeId,
        /// Where to.
        #[serde(rename = "host")]
        store: StoreId,
        /// The one that is lost for good; none: one is missing.
        replaces: Option<StoreId>,
    },
    /// The leader takes a replica away that is not needed. → `Outcome::Volume`
    DropReplica {
        /// The volume.
        volume: VolumeId,
        /// Its store.
        #[serde(rename = "host")]
        store: StoreId,
    },
    /// The leader has a volume opened that nobody has open, to bring its replicas up to date. → `Outcome::Volume`
    WorkOnVolume {
        /// The volume.
        volume: VolumeId,
        /// By which host.
        host: HostId,
    },
    /// The leader ends that. → `Outcome::Volume`
    FinishVolumeWork {
        /// The volume.
        volume: VolumeId,
    },
    /// Changes a volume, also while it is used. → `Outcome::Volume`
    SetVolume(SetVolume),
    /// An operator chooses the copy that a volume goes on with, since no admitted one is left. → `Outcome::Volume`
    RecoverVolume(RecoverVolume),
    /// Report: how far copies in a store got, since the pool was recovered.
    ReportCopies(ReportCopies),
    /// The leader lets volumes go on without the report of a store that is away for too long and that they don't name.
    GiveReportUp {
        /// The store.
        store: StoreId,
    },
    /// Raises all volumes to the default number of replicas, except those whose number an operator chose. → `Outcome::Done`
    RaiseReplicas,
    /// Report: the owner has checked which blocks no replica can read. → `Outcome::Volume`
    RecordDamage(RecordDamage),
}

/// Content of [`VolumeCommand::SetVolume`]. What is not named stays as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetVolume {
    /// The volume.
    pub volume: VolumeId,
    /// Its new name.
    pub name: Option<String>,
    /// How many replicas it is to have.
    pub replicas: Option<u32>,
    /// Reads, writes and discards per second; 0: no limit.
    pub operations_per_s: Option<u64>,
    /// Bytes read and written per second; 0: no limit.
    pub bytes_per_s: Option<u64>,
}

/// Content of [`VolumeCommand::RecordDamage`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDamage {
    /// The volume.
    pub volume: VolumeId,
    /// The owner's epoch.
    pub epoch: Epoch,
    /// The result of the check.
    pub findings: DamageFindings,
    /// [`damage_stamp`](crate::PoolState::damage_stamp) before the check.
    pub stamp: u64,
    /// The scrub that this owner has just completed, if any.
    pub scrub: Option<TaskId>,
}

/// How a scrub has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScrubEnd {
    /// Everything was read.
    Done(ScrubCounts),
    /// It was not.
    Failed {
        /// Why.
        problem: String,
    },
}

/// How a daemon's work with a volume has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoanEnd {
    /// Everything was written, or read.
    Done,
    /// It was not.
    Failed {
        /// Why.
        problem: String,
    },
}

/// How the process of a volume has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceEnd {
    /// It closed the volume.
    Closed,
    /// It was killed, or its host lost power.
    Died {
        /// What is known of it.
        problem: String,
    },
    /// It can't serve, and says why.
    Failed {
        /// Why.
        problem: String,
    },
}

/// A change of an in-sync set, made against the epoch and version that the proposer saw.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsrChange {
    /// The volume.
    pub volume: VolumeId,
    /// The epoch that the proposer saw.
    pub epoch: Epoch,
    /// The version of the in-sync set that the proposer saw.
    pub isr_version: IsrVersion,
    /// The store that leaves or enters.
    #[serde(rename = "host")]
    pub store: StoreId,
    /// Its life that leaves or enters.
    pub incarnation: Incarnation,
}

/// An epoch and its first sequence, both known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeStart {
    /// The epoch.
    pub epoch: Epoch,
    /// Its first sequence, at least 1.
    pub start_seq: Sequence,
}

impl From<VolumeStart> for EpochStart {
    fn from(start: VolumeStart) -> Self {
        Self { epoch: start.epoch, start_seq: Some(start.start_seq) }
    }
}
