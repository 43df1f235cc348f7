//! The catalog's state for one volume: its position, top layer, snapshots and recent writes.

use super::recent::RecentWrites;
use super::state::Replica;
use crate::map::TreeId;
use crate::types::Tail;
use std::collections::BTreeMap;
use types::{Sequence, SnapshotId};

/// A snapshot of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Snapshot {
    /// Position of the operation that created the snapshot, which holds all writes up to it.
    pub tail: Tail,
    /// The topmost block map layer of the snapshot.
    pub tree: TreeId,
}

/// One volume's replica in the catalog.
#[derive(Debug)]
pub struct Volume {
    /// The replica's protocol state: the epoch that it has promised, its owner session and its write position.
    pub replica: Replica,
    /// The volume's top layer, which receives its writes.
    pub top: TreeId,
    pub snapshots: BTreeMap<SnapshotId, Snapshot>,
    /// For a linked clone, the position in its write order at which it was cloned. Blocks inherited from the origin
    /// count as written at that position.
    pub cloned_at: Option<Tail>,
    /// The volume's most recent writes and other ordered operations.
    pub recent: RecentWrites,
    /// Sequence number of the volume's last write that is known to be synced to disk.
    pub durable: Sequence,
}

impl Volume {
    /// Creates an empty volume with the given top layer.
    pub fn new(top: TreeId) -> Self {
        Self {
            replica: Replica::default(),
            top,
            snapshots: BTreeMap::new(),
            cloned_at: None,
            recent: RecentWrites::default(),
            durable: Sequence(0),
        }
    }

    /// Iterates over the layers of the volume's snapshots and its top layer.
    pub fn trees(&self) -> impl Iterator<Item = TreeId> {
        self.snapshots.values().map(|snapshot| snapshot.tree).chain([self.top])
    }

    /// Whether `tree` is the volume's top layer or the layer of one of its snapshots.
    pub fn names(&self, tree: TreeId) -> bool {
        self.top == tree || self.snapshots.values().any(|snapshot| snapshot.tree == tree)
    }

    /// Returns the snapshot whose layer is `tree`, if any.
    pub fn snapshot_of(&self, tree: TreeId) -> Option<SnapshotId> {
        self.snapshots.iter().find(|(_, snapshot)| snapshot.tree == tree).map(|(id, _)| *id)
    }
}
