//! The replica inventory after a pool recovery: all stores report their replicas, and each volume continues with the
//! most advanced ones.
//!
//! ```text
//!  recovery ─▶ all stores are awaited ── ReportInventory ─▶ reported ── by all possible holders ─▶ the volume is usable
//!                                     └─ away for too long ─▶ given up: only volumes that name the store wait for it
//! ```

use crate::form::is_default;
use crate::state::{PoolState, Position, Table};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{ByteCount, Epoch, HostId, Incarnation, SnapshotId, StoreId, VolumeId};

/// The replica inventory: the stores' reports since the last recovery. Emptied once all volumes are resolved.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename = "Survey")]
pub struct ReplicaInventory {
    /// Inventory state of each store that the pool had when it was recovered, or that has reported since.
    pub stores: Table<StoreId, InventoryStore>,
    /// The volumes that wait for the replica inventory, each with the replicas reported so far.
    pub volumes: Table<VolumeId, Vec<InventoryReplica>>,
    /// For each volume recovered from an operator-chosen replica, the first epoch in which that replica may have been
    /// written. The recovered pool state doesn't say whether it was.
    #[serde(default, skip_serializing_if = "is_default")]
    pub chosen: Table<VolumeId, Epoch>,
}

/// The state of the volumes at a pool recovery, before any store has reported its replicas.
#[derive(Debug)]
pub(crate) struct InventoryBaseline<'a> {
    /// Volumes with no surviving replica.
    pub(crate) lost: BTreeSet<VolumeId>,
    /// Volumes whose surviving replicas were all out of sync.
    pub(crate) stale: BTreeSet<VolumeId>,
    /// For each volume recovered from an operator-chosen replica, the first epoch that may have written to it. Initial
    /// value of [`ReplicaInventory::chosen`].
    pub(crate) chosen: Table<VolumeId, Epoch>,
    /// The replica inventory that an earlier recovery left unfinished.
    pub(crate) before: &'a ReplicaInventory,
    /// A copy of the pool state being recovered, taken before the recovery cleared the stores' incarnations.
    pub(crate) named: &'a PoolState,
}

/// The contents of a store of the recovering host, read while its daemon is stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreInventory {
    pub store: StoreId,
    /// The store's incarnation, of which only the log ID is used, not the boot ID.
    pub incarnation: Incarnation,
    /// The volumes for which the store has data.
    pub volumes: BTreeMap<VolumeId, StoredVolume>,
}

/// A volume in a [`StoreInventory`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoredVolume {
    /// The volume's name as recorded by the store; empty if unknown.
    pub name: String,
    /// The volume's size as recorded by the store; 0 if unknown.
    pub size: ByteCount,
    /// A summary of the replica's contents; `None` if the replica is incomplete or damaged.
    pub contents: Option<CopyContents>,
}

/// The snapshots and last write position of a complete replica, as reported after a pool recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyContents {
    /// Position of the replica's last write or operation, read before its snapshots.
    pub last: Position,
    /// The replica's snapshots, and the position of each.
    pub snapshots: BTreeMap<SnapshotId, Position>,
}

/// The sources from which a pool recovery learns what happened after the backup or stored state that it restores.
#[derive(Debug)]
pub(crate) struct Evidence<'a> {
    /// Revision of the state being recovered.
    pub(crate) revision: u64,
    /// A pool state at least as new as the one being recovered, though not necessarily the latest.
    pub(crate) newer: Option<&'a PoolState>,
    /// Whether `newer` directly continues the state being recovered, with no pool recovery in between. If so, an object
    /// missing from `newer` was deleted.
    pub(crate) is_same_log: bool,
    /// Inventories of the recovering host's stores, limited to those whose log ID the pool knows.
    pub(crate) stores: Vec<&'a StoreInventory>,
    /// The hosts that stay in the pool.
    pub(crate) survivors: &'a [HostId],
}

impl<'a> Evidence<'a> {
    /// Returns the newer pool state that the recovery has found, if it comes from the same Raft log as the state being
    /// recovered.
    pub(crate) fn descendant(&self) -> Option<&'a PoolState> {
        self.newer.filter(|_| self.is_same_log)
    }

    /// Returns the complete replicas of a volume on the recovering host.
    pub(crate) fn copies(&self, volume: VolumeId) -> impl Iterator<Item = &CopyContents> {
        self.stores.iter().filter_map(move |store| store.volumes.get(&volume)?.contents.as_ref())
    }
}

/// Changes that a recovered pool state doesn't reflect. Each is a pair of an object, such as `volume data`, and a
/// message for the operator.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Differences {
    /// Operations, other than on snapshots, that were still in progress in the recovered state or happened after it.
    pub operations: Vec<(String, String)>,
    /// Snapshots that were taken or deleted since the time of the recovered state.
    pub snapshots: Vec<(String, String)>,
}

/// One store's reporting status in the replica inventory that follows a pool recovery.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename = "SurveyedStore")]
pub struct InventoryStore {
    /// The store's incarnation when it finished reporting its replicas; `None` until then.
    pub incarnation: Option<Incarnation>,
    /// Whether the store has been unreachable for too long. If so, only volumes that list a replica on this store keep
    /// waiting for its inventory report.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_given_up: bool,
    /// The store's incarnation as recorded in the pool state that the recovery restored.
    #[serde(default, skip_serializing_if = "is_default")]
    pub known_as: Option<Incarnation>,
}

/// A replica that a store reported in the replica inventory after a pool recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "SurveyedCopy")]
pub struct InventoryReplica {
    /// The store that holds the replica.
    pub store: StoreId,
    /// Incarnation of the store when it reported the replica.
    pub incarnation: Incarnation,
    /// Position of the replica's last write.
    pub last: Position,
    /// The highest epoch that the replica has accepted.
    pub promised: Epoch,
    /// Whether the replica is complete.
    pub condition: CopyCondition,
    /// The volume's size as recorded by the store; 0 if unknown.
    pub size: ByteCount,
}

/// Whether a replica is complete, partly resynced or damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyCondition {
    /// The replica has no gaps: it holds every write up to the last one that it received.
    Whole,
    /// The replica's resync was unfinished, so it holds a mix of current and outdated blocks.
    Partial,
    /// Part of the replica's data is lost. A store inventory also reports this condition for a replica whose disk was
    /// removed.
    Damaged,
}
