//! Volume snapshots, and the operations that a volume's owner must order with its writes.
//!
//! ```text
//!  TakeSnapshot ─▶ Taking ── done ─▶ Ready ── DeleteSnapshot ─▶ Deleting ── done ─▶ (none)
//!                    └── failed, or too late ──────────────────────▲
//! ```
//! The volume's owner, a VM process or the volume's own process, performs these operations. A request stays in the
//! state until it is done, so it survives any process failure; the store treats repeated operations as idempotent.

use crate::form::is_default;
use serde::{Deserialize, Serialize};
use types::{BackupPlanId, ByteCount, Epoch, Sequence, SnapshotId, TaskId, VmSnapshotId, VolumeId};

/// A snapshot of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// Log index of the entry that requested the snapshot.
    pub id: SnapshotId,
    /// Name, unique among the snapshots of the volume.
    pub name: String,
    pub volume: VolumeId,
    /// Size of the volume when the snapshot was requested.
    pub size: ByteCount,
    /// Unix time at which the snapshot was requested.
    pub created_ms: u64,
    pub state: SnapshotState,
    /// The VM snapshot that this volume snapshot belongs to, or was requested for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub of_vm: Option<VmSnapshotId>,
    /// Unix time at which the snapshot expires; 0 if it never does. A snapshot that belongs to a VM snapshot is deleted
    /// together with that VM snapshot.
    #[serde(default, skip_serializing_if = "is_default")]
    pub delete_ms: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub purpose: SnapshotPurpose,
    /// Whether a guest was using the volume, or had not shut down.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub unclean: bool,
}

/// Why a snapshot of a volume or VM exists.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotPurpose {
    #[default]
    Ordinary,
    /// An ordinary snapshot that is subject to this plan's retention.
    Plan(BackupPlanId),
    /// This backup job reads the snapshot.
    Capture(TaskId),
    /// The next backup reads the changes since the snapshot.
    Base,
}

impl SnapshotPurpose {
    /// Returns whether the pool holds the snapshot for backups, and hides it from users.
    #[must_use]
    pub fn is_held(self) -> bool {
        matches!(self, Self::Capture(_) | Self::Base)
    }
}

/// The lifecycle state of a volume snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotState {
    /// The snapshot is requested but not taken yet.
    Taking {
        /// The task that completes once the snapshot has been taken.
        task: TaskId,
    },
    /// The snapshot is taken and contains all writes up to position `at`.
    Ready {
        /// Position in the write order at which the snapshot was taken.
        at: Position,
    },
    /// The snapshot is being deleted.
    Deleting {
        /// The task that waits for the snapshot's deletion, if any.
        task: Option<TaskId>,
    },
}

/// A position in the order of a volume's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Position {
    /// Epoch of the owner that issued the write at this position.
    pub epoch: Epoch,
    /// Sequence number of the write within its volume.
    pub sequence: Sequence,
}

impl SnapshotState {
    /// Returns the state's name as shown to operators.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Taking { .. } => "taking",
            Self::Ready { .. } => "ready",
            Self::Deleting { .. } => "deleting",
        }
    }
}

impl Snapshot {
    /// Returns the position in the volume's write order at which the snapshot was taken, or `None` if the snapshot is
    /// not ready.
    #[must_use]
    pub fn taken_at(&self) -> Option<Position> {
        match self.state {
            SnapshotState::Ready { at } => Some(at),
            SnapshotState::Taking { .. } | SnapshotState::Deleting { .. } => None,
        }
    }
}

/// An operation that a volume's owner must perform in order with its writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeWork {
    /// Take a snapshot that includes all of the volume's writes so far.
    Snapshot {
        /// Id of the new snapshot.
        snapshot: SnapshotId,
    },
    /// Delete one of the volume's snapshots.
    DeleteSnapshot { snapshot: SnapshotId },
    /// Revert the volume to a snapshot.
    Revert { snapshot: SnapshotId },
    /// Initialise the volume as a linked clone of another volume's snapshot.
    Clone {
        /// The origin volume, whose snapshot the linked clone is based on.
        origin: VolumeId,
        /// The snapshot of the origin volume to clone.
        snapshot: SnapshotId,
        /// Position in the origin volume's write order at which the snapshot was taken.
        at: Position,
    },
}

/// A pending replacement of a volume's whole content. No other user may open the volume until it is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewriting {
    /// The task that tracks the revert or clone.
    pub task: TaskId,
    /// The operation that replaces the volume's content: a revert or a clone.
    pub work: VolumeWork,
}
