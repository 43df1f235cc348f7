//! Commands for volumes, their replicas and their in-sync sets.

use super::{RecoverVolume, ReportInventory};
use crate::state::{
    DamageFindings, EpochStart, Position, ScrubCounts, ScrubCursor, TransferKey, VolumeLimits, VolumeWork,
};
use serde::{Deserialize, Serialize};
use types::{
    ByteCount, Epoch, HostId, Incarnation, IsrVersion, ListenAddress, Sequence, SnapshotId, StoreId, TaskId,
    VolumeId,
};

/// A change to a volume, or a report from its owner or stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeCommand {
    /// Creates a volume and places its replicas. Returns `Outcome::Volume`.
    CreateVolume {
        name: String,
        size: ByteCount,
        /// Replica count; `None` means the pool's default, or the number of hosts if that is lower.
        replicas: Option<u32>,
    },
    /// Deletes a volume that is not attached to a VM.
    DeleteVolume { volume: VolumeId },
    /// Reports that a volume's owner has activated an epoch, and the sequence number at which it starts.
    RecordVolumeStart {
        volume: VolumeId,
        /// The activated epoch and its first sequence number.
        start: VolumeStart,
    },
    /// Removes a replica from the in-sync set by compare-and-swap. Returns `Outcome::Isr`.
    RemoveFromIsr(IsrChange),
    /// Adds a resynced replica to the in-sync set by compare-and-swap. Returns `Outcome::Isr`.
    AddToIsr(IsrChange),
    /// Increases a volume's size. Returns `Outcome::Volume`.
    ResizeVolume {
        volume: VolumeId,
        /// The volume's new size.
        size: ByteCount,
    },
    /// Sets a volume's IOPS and bandwidth limits. Returns `Outcome::Volume`.
    LimitVolume { volume: VolumeId, limits: VolumeLimits },
    /// Serves a volume over NBD from a dedicated process. Returns `Outcome::Task`.
    ServeVolume {
        volume: VolumeId,
        /// The host that runs the NBD server.
        host: HostId,
        /// The address on which the NBD server listens.
        listen: ListenAddress,
    },
    /// Stops serving a volume over NBD. Returns `Outcome::Task`.
    StopServingVolume { volume: VolumeId },
    /// Reports that a volume's dedicated process has opened the volume.
    VolumeServing {
        volume: VolumeId,
        /// The volume epoch at which the reporting process opened the volume.
        epoch: Epoch,
        /// The NBD URI; empty if the process only does background work for the pool.
        uri: String,
    },
    /// Reports that a volume's dedicated process has ended.
    VolumeServiceEnded {
        volume: VolumeId,
        /// The volume epoch at which the ended process ran.
        epoch: Epoch,
        end: ServiceEnd,
    },
    /// Creates a volume and a transfer session in which a host's daemon fills it. Returns `Outcome::Volume`; the import
    /// task has the same numeric ID.
    ImportVolume {
        name: String,
        size: ByteCount,
        /// Replica count; `None` means the pool's default.
        replicas: Option<u32>,
        /// The host whose daemon writes the imported data to the volume.
        host: HostId,
        /// Key of the transfer session, chosen by the host's daemon.
        key: TransferKey,
    },
    /// Starts a transfer session in which a host's daemon reads a volume that is not open. Returns `Outcome::Task`.
    ExportVolume {
        volume: VolumeId,
        /// The host whose daemon reads the volume.
        host: HostId,
        /// Key of the transfer session, chosen by the host's daemon.
        key: TransferKey,
    },
    /// Ends a transfer session, successfully or not. Returns `Outcome::Task`.
    #[serde(rename = "EndLoan")]
    EndTransferSession {
        volume: VolumeId,
        /// Key that identifies the transfer session to end.
        key: TransferKey,
        end: TransferEnd,
    },
    /// Requests a snapshot of a volume. Returns `Outcome::Task`; the snapshot has the same numeric ID as the task.
    TakeSnapshot { volume: VolumeId, name: String },
    /// Deletes a volume snapshot. Returns `Outcome::Task`.
    DeleteSnapshot { snapshot: SnapshotId },
    /// Reverts a volume that is not open to one of its snapshots. Returns `Outcome::Task`.
    RevertVolume { snapshot: SnapshotId },
    /// Creates a linked clone, which shares unmodified blocks with a snapshot. Returns `Outcome::Task`; the new volume
    /// has the same numeric ID as the task.
    CloneVolume {
        snapshot: SnapshotId,
        /// Name of the volume that the clone operation creates.
        name: String,
    },
    /// Creates a volume as a full copy of a snapshot. If the copying host fails, another one starts over. Returns
    /// `Outcome::Task`; the new volume has the same numeric ID as the task.
    CopySnapshot {
        snapshot: SnapshotId,
        /// Name of the new volume.
        name: String,
        /// Replica count; `None` means the pool's default.
        replicas: Option<u32>,
    },
    /// Requests a scrub, which verifies a volume's replicas against their checksums and repairs them. Returns
    /// `Outcome::Task`.
    ScrubVolume {
        volume: VolumeId,
        /// If set, only the replica on this host is scrubbed.
        replica: Option<HostId>,
        /// Read rate per replica in bytes per second; `None` means unlimited.
        bytes_per_s: Option<u64>,
    },
    /// Reports that a volume's owner has ended a scrub.
    VolumeScrubbed {
        volume: VolumeId,
        /// Epoch of the volume owner that ran the scrub.
        epoch: Epoch,
        /// The task that tracks the scrub.
        task: TaskId,
        /// The scrub's block counts, or the reason why it failed.
        end: ScrubEnd,
    },
    /// Reports that a volume's owner has completed the pending operation: a snapshot, snapshot deletion, revert or
    /// clone.
    VolumeWorkDone {
        volume: VolumeId,
        /// Epoch of the volume owner that completed the operation.
        epoch: Epoch,
        /// The volume operation that the owner has completed.
        work: VolumeWork,
        /// Position of the operation in the volume's write order.
        at: Position,
    },
    /// Reports that a volume's pending operation has failed permanently.
    VolumeWorkFailed {
        volume: VolumeId,
        /// The epoch of the volume's owner.
        epoch: Epoch,
        /// The pending volume operation that failed.
        work: VolumeWork,
        problem: String,
    },
    /// Places a new replica on a store. Proposed by the leader. Returns `Outcome::Volume`.
    PlaceReplica {
        volume: VolumeId,
        /// The store on which the new replica is placed.
        #[serde(rename = "host")]
        store: StoreId,
        /// The store of the permanently lost replica that the new one replaces, or `None` if the volume simply has too
        /// few replicas.
        replaces: Option<StoreId>,
    },
    /// Drops a surplus replica. Proposed by the leader. Returns `Outcome::Volume`.
    DropReplica {
        volume: VolumeId,
        #[serde(rename = "host")]
        store: StoreId,
    },
    /// Opens an idle volume for background work such as a resync. Proposed by the leader. Returns `Outcome::Volume`.
    WorkOnVolume {
        volume: VolumeId,
        /// The host that is to run the process that opens the volume.
        host: HostId,
    },
    /// Closes a volume that `WorkOnVolume` opened, once its background work is done. Proposed by the leader. Returns
    /// `Outcome::Volume`.
    FinishVolumeWork { volume: VolumeId },
    /// Changes a volume's settings, even while it is in use. Returns `Outcome::Volume`.
    SetVolume(SetVolume),
    /// Recovers a volume that has no usable in-sync replica from a replica that an operator has chosen. Returns
    /// `Outcome::Volume`.
    RecoverVolume(RecoverVolume),
    /// Reports a store's replicas to the replica inventory after a pool recovery.
    #[serde(rename = "ReportCopies")]
    ReportInventory(ReportInventory),
    /// Stops waiting for the inventory report of a store that has been down for too long, except for volumes that have
    /// a replica on it. Proposed by the leader.
    #[serde(rename = "GiveReportUp")]
    SkipInventoryReport { store: StoreId },
    /// Raises all volumes to the default replica count, except those whose count an operator chose. Returns
    /// `Outcome::Done`.
    RaiseReplicas,
    /// Reports the blocks of a volume that no replica can read, as checked by the owner. Returns `Outcome::Volume`.
    RecordDamage(RecordDamage),
    /// Moves a replica to another store. Returns `Outcome::Task`.
    MoveReplica { volume: VolumeId, from: StoreId, to: MoveTarget },
    /// Records the progress of a scrub. Returns `Outcome::Volume`.
    ScrubAdvanced { volume: VolumeId, task: TaskId, cursors: Vec<ScrubCursor> },
    /// Deletes a volume, but keeps its data in the trash.
    TrashVolume { volume: VolumeId },
    /// Takes a volume out of the trash.
    UntrashVolume { volume: VolumeId, name: String },
    /// Deletes a volume that is in the trash.
    PurgeVolume { volume: VolumeId },
    /// Sets the size of a volume whose import is in progress. Returns `Outcome::Volume`.
    ResizeImport { volume: VolumeId, key: TransferKey, size: ByteCount },
}

/// The stores among which a replica's new place is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveTarget {
    Disk(StoreId),
    Host(HostId),
    Any,
}

/// Content of [`VolumeCommand::SetVolume`]. A field that is `None` is left unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetVolume {
    pub volume: VolumeId,
    /// The volume's new name.
    pub name: Option<String>,
    /// The volume's new replica count.
    pub replicas: Option<u32>,
    /// IOPS limit, counting reads, writes and discards; 0 removes the limit.
    pub operations_per_s: Option<u64>,
    /// Bandwidth limit in bytes read and written per second; 0 removes the limit.
    pub bytes_per_s: Option<u64>,
}

/// Arguments of [`VolumeCommand::RecordDamage`]: an owner's report of a volume's unreadable blocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDamage {
    pub volume: VolumeId,
    /// The epoch of the volume's owner.
    pub epoch: Epoch,
    /// The result of the owner's check for unreadable blocks.
    pub findings: DamageFindings,
    /// The volume's [`damage_stamp`](crate::PoolState::damage_stamp) at the time its owner started checking for
    /// unreadable blocks.
    pub stamp: u64,
    /// The task of the scrub that the volume's owner has just completed, if any.
    pub scrub: Option<TaskId>,
}

/// The result of a scrub.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScrubEnd {
    /// The scrub read all blocks.
    Done(ScrubCounts),
    /// The scrub did not complete.
    Failed { problem: String },
}

/// How the import or export of a volume's data ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "LoanEnd")]
pub enum TransferEnd {
    /// The transfer completed: all data was written or read.
    Done,
    /// The import or export of the volume's data failed.
    Failed { problem: String },
}

/// The way in which a volume's dedicated process ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceEnd {
    /// The process closed the volume cleanly.
    Closed,
    /// The volume's process was killed, or its host lost power.
    Died {
        /// Whatever is known about why the process died.
        problem: String,
    },
    /// The volume process reported that it can't serve its volume.
    Failed { problem: String },
}

/// A proposed change of a volume's in-sync set, valid only for the epoch and in-sync set version that the proposer saw.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsrChange {
    pub volume: VolumeId,
    /// The volume epoch on which the proposed change is based.
    pub epoch: Epoch,
    /// The version of the in-sync set that the proposer saw.
    pub isr_version: IsrVersion,
    /// The store that leaves or enters the in-sync set.
    #[serde(rename = "host")]
    pub store: StoreId,
    /// Incarnation of the store that leaves or enters the in-sync set.
    pub incarnation: Incarnation,
}

/// An activated epoch of a volume and its first sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeStart {
    pub epoch: Epoch,
    /// The epoch's first sequence number, at least 1.
    pub start_seq: Sequence,
}

impl From<VolumeStart> for EpochStart {
    fn from(start: VolumeStart) -> Self {
        Self { epoch: start.epoch, start_seq: Some(start.start_seq) }
    }
}
