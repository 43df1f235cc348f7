//! Space accounting for each volume of a store.
//!
//! A layer is charged to the volume that wrote it, as long as that volume or one of its snapshots needs it. After that
//! it is charged to the oldest clone that needs it, so deleting an origin reveals how much the clone retains. Each
//! block is counted once, and for the same volume on every host.

use super::catalog::Catalog;
use crate::map::TreeId;
use std::collections::{BTreeMap, HashSet};
use types::VolumeId;

impl Catalog {
    /// Returns the number of data blocks stored for each volume and its snapshots.
    pub fn used_blocks(&self) -> BTreeMap<VolumeId, u64> {
        let mut used: BTreeMap<VolumeId, u64> = self.volumes.keys().map(|id| (*id, 0)).collect();
        let (mut counted, mut inherited) = (HashSet::new(), Vec::new());
        for (id, blocks) in &mut used {
            for top in self.volumes[id].trees() {
                for (tree, layer) in self.layers.chain(top) {
                    if layer.volume != *id {
                        inherited.push((*id, tree));
                        break;
                    }
                    if !counted.insert(tree) {
                        break;
                    }
                    *blocks += self.maps.held(tree);
                }
            }
        }
        for (id, top) in inherited {
            let is_new = |tree: &TreeId| counted.insert(*tree);
            let layers = self.layers.chain(top).map(|(tree, _)| tree).take_while(is_new);
            let blocks: u64 = layers.map(|tree| self.maps.held(tree)).sum();
            *used.entry(id).or_default() += blocks;
        }
        // Also count unreferenced layers, which take space until they are released.
        for (tree, layer) in self.layers.iter().filter(|(tree, _)| !counted.contains(tree)) {
            if let Some(blocks) = used.get_mut(&layer.volume) {
                *blocks += self.maps.held(tree);
            }
        }
        used
    }
}
