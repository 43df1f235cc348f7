//! Commands for lost-found data and for recovering a volume from a replica that an operator chooses.

use crate::{
    form::is_default,
    state::{Position, volume::inventory::CopyContents},
};
use serde::{Deserialize, Serialize};
use types::{ByteCount, Epoch, Incarnation, IsrVersion, SnapshotId, StoreId, VolumeId};

/// A command for lost-found data, which is replica data that no volume claims.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnclaimedCommand {
    /// Reports that a store holds lost-found data.
    ReportUnclaimed {
        /// ID of the volume that the data belonged to.
        volume: VolumeId,
        store: StoreId,
        /// Name of the volume that the data belonged to; empty if the host doesn't know it.
        name: String,
        /// Disk space that the lost-found data occupies.
        used: ByteCount,
    },
    /// Reports that a store no longer holds a volume's lost-found data.
    UnclaimedGone {
        /// ID of the volume that the data belonged to.
        volume: VolumeId,
        store: StoreId,
    },
    /// Asks a store to delete a volume's lost-found data: replica data that the pool state does not account for.
    DeleteUnclaimed {
        /// ID of the volume that the data belonged to.
        volume: VolumeId,
        store: StoreId,
    },
    /// Advances the expiry of lost-found data: announces its deletion or starts deleting it, whichever is due. Proposed
    /// by the leader.
    ExpireUnclaimed {
        /// ID of the volume to which the lost-found data belonged.
        volume: VolumeId,
        store: StoreId,
    },
    /// Restores lost-found data as a volume. Returns `Outcome::Volume`.
    RestoreVolume(RestoreVolume),
    /// Reports that an in-sync replica in a recovered pool has different snapshots than the state, or is newer than a
    /// suspended VM's memory.
    ReportSnapshots {
        volume: VolumeId,
        /// The volume's epoch as of pool state revision `seen`.
        epoch: Epoch,
        /// The version of the volume's in-sync set as of pool state revision `seen`.
        isr_version: IsrVersion,
        /// The replica's contents, as its host read them after applying revision `seen` of the pool state.
        contents: CopyContents,
        /// The revision of the pool state that the host compared the replica with.
        seen: u64,
    },
}

/// Parameters of [`UnclaimedCommand::RestoreVolume`], which restores a volume from lost-found data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreVolume {
    /// The replica from which the volume is restored.
    pub copy: ChosenCopy,
    /// Name to give the restored volume.
    pub name: String,
    /// Size of the restored volume.
    pub size: ByteCount,
    /// Replica count; `None` means the pool's default.
    pub replicas: Option<u32>,
    /// Stores with only a partial replica of the volume. The operator accepts that the data missing from them is lost.
    #[serde(default, skip_serializing_if = "is_default")]
    pub given_up: Vec<StoreId>,
}

/// Parameters of [`VolumeCommand::RecoverVolume`](super::VolumeCommand::RecoverVolume).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverVolume {
    /// The replica from which the volume is recovered.
    pub copy: ChosenCopy,
    /// Version of the volume's in-sync set at the time when the operator was shown the replicas to choose from.
    pub isr_version: IsrVersion,
    /// Stores whose data the operator accepts as lost. These are the unreachable stores that may hold a newer replica
    /// and, if the chosen replica is partial, its own store.
    pub given_up: Vec<StoreId>,
}

/// The replica that an operator has chosen to recover a volume from, as described by its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChosenCopy {
    pub volume: VolumeId,
    pub store: StoreId,
    /// Incarnation of `store` at the time its host inspected the replica.
    pub incarnation: Incarnation,
    /// The highest epoch that any store has promised for the volume.
    pub promised: Epoch,
    /// The snapshots that the replica holds.
    pub snapshots: Vec<ChosenSnapshot>,
    /// Number of layers of other volumes beneath the replica; non-zero for a clone.
    pub depth: u32,
    /// Whether the replica is incomplete, because its resync was interrupted or it is damaged.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_half_made: bool,
}

/// A snapshot held by the replica that an operator has chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChosenSnapshot {
    pub snapshot: SnapshotId,
    /// Position of the snapshot in the volume's write order.
    pub at: Position,
}
