//! Commands with which block stores report their replicas after a pool recovery.

use crate::state::{CopyCondition, Position};
use serde::{Deserialize, Serialize};
use types::{ByteCount, Epoch, Incarnation, StoreId, VolumeId};

/// Arguments of [`VolumeCommand::ReportInventory`](super::VolumeCommand::ReportInventory): a store's report of its replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "ReportCopies")]
pub struct ReportInventory {
    pub store: StoreId,
    /// The reporting store's current incarnation, which identifies its host's boot and its log.
    pub incarnation: Incarnation,
    /// The next batch of the store's replicas. They are reported in batches because they may not all fit into one Raft
    /// entry.
    pub copies: Vec<ReportedReplica>,
    /// Whether this is the last batch of replicas that the store reports.
    pub is_last: bool,
}

/// The state of one replica, as reported by its store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "ReportedCopy")]
pub struct ReportedReplica {
    pub volume: VolumeId,
    /// Position of the replica's last write.
    pub last: Position,
    /// The highest epoch that the replica has accepted.
    pub promised: Epoch,
    /// Whether the replica is complete, partial or damaged.
    pub condition: CopyCondition,
    /// The volume's size as recorded by the store; 0 if unknown.
    pub size: ByteCount,
}
