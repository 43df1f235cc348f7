//! Recovery from layers in which release 0.1 mixed the blocks of two volumes.
//!
//! During replay after a crash, release 0.1 may give an unnamed layer an id that a later record also uses. Two volumes
//! then write to the same map, or a volume's snapshot is its own top layer, and the next checkpoint persists this. The
//! blocks can no longer be attributed. If a volume shares the layer with its own snapshot, its current content is
//! correct and the snapshot is lost. Every other replica that depends on such a layer needs a full resync.

use crate::map::TreeId;
use crate::replica::catalog::Catalog;
use std::collections::BTreeSet;
use types::{SnapshotId, VolumeId};

impl Catalog {
    /// Invalidates every replica and snapshot that may depend on a misassigned block map layer: one that the catalog
    /// lists twice, or under the wrong volume. Returns whether anything was invalidated.
    pub fn invalidate_entangled(&mut self) -> bool {
        let lost = self.forget_snapshots_of_tops();
        self.layers.break_self_loops();
        let (mut mixed, mut named) = (BTreeSet::new(), BTreeSet::new());
        for (id, volume) in &self.volumes {
            for tree in volume.trees() {
                let is_own = self.layers.get(tree).is_some_and(|layer| layer.volume == *id);
                if !named.insert(tree) || !is_own {
                    mixed.insert(tree);
                }
            }
        }
        if mixed.is_empty() {
            return lost;
        }
        let is_mixed = |tree: TreeId| self.layers.chain(tree).any(|(below, _)| mixed.contains(&below));
        let volumes = self.volumes.iter().filter(|(_, volume)| volume.trees().any(is_mixed));
        let volumes: Vec<VolumeId> = volumes.map(|(id, _)| *id).collect();
        for volume in &volumes {
            tracing::error!(%volume, "the replica's blocks are mixed with another volume's; it needs a full resync");
            self.invalidate(*volume);
        }
        lost || !volumes.is_empty()
    }

    /// Removes each snapshot whose layer is also its volume's writable top layer, since later writes have overwritten
    /// the snapshot's content. Returns whether there was any.
    fn forget_snapshots_of_tops(&mut self) -> bool {
        let mut found = false;
        for (id, volume) in &mut self.volumes {
            let top = volume.top;
            let is_lost =
                |_: &SnapshotId, snapshot: &mut crate::replica::volume::Snapshot| snapshot.tree == top;
            for (snapshot, _) in volume.snapshots.extract_if(.., is_lost) {
                tracing::error!(volume = %id, %snapshot, "this replica has lost a snapshot: it was overwritten");
                found = true;
            }
        }
        found
    }
}
