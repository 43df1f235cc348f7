//! Space accounting for a store and each of its volumes.
//!
//! A layer is charged to the volume that wrote it, as long as that volume or one of its snapshots needs it. After that
//! it is charged to the oldest clone that needs it, so deleting an origin reveals how much the clone retains. Each
//! block is counted once, and for the same volume on every host.

use super::catalog::Catalog;
use super::read::reader::Reader;
use crate::map::TreeId;
use std::collections::{BTreeMap, HashSet};
use std::io;
use types::VolumeId;
use types::limits::BLOCK_BYTES;

/// Space usage of the store's disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// Live data, and other files on the same file system.
    pub used: u64,
    /// Overwritten and deleted data, which the store frees when it needs the space.
    pub garbage: u64,
    pub capacity: u64,
}

impl Usage {
    /// Returns whether so little space is really free that the store may have to collect garbage even while it is idle.
    #[must_use]
    pub fn needs_watching(self) -> bool {
        self.capacity.saturating_sub(self.used + self.garbage)
            < self.garbage / 2 + 6 * crate::log::SEGMENT_BYTES
    }
}

impl Reader {
    /// Returns the bytes of data stored for each volume and its snapshots.
    #[must_use]
    pub fn used_bytes(&self) -> BTreeMap<VolumeId, u64> {
        let used = self.look(Catalog::used_blocks);
        used.into_iter().map(|(id, blocks)| (id, blocks * BLOCK_BYTES as u64)).collect()
    }

    /// Returns the space usage of the store's disk.
    ///
    /// # Errors
    /// Fails if the file system can't be queried.
    pub fn usage(&self) -> io::Result<Usage> {
        let usage = self.disk().usage()?;
        let live = self.look(|catalog| (!catalog.is_out_of_space).then(|| catalog.maps.live_total()));
        let garbage = live.map_or(0, |blocks| usage.garbage(blocks * BLOCK_BYTES as u64));
        Ok(Usage { used: usage.used - garbage, garbage, capacity: usage.capacity })
    }
}

impl Catalog {
    /// Returns an upper bound on the live blocks in the log: data, map pages and recent writes.
    pub fn live_blocks(&self) -> u64 {
        self.maps.live_total() + self.recent_segments.total()
    }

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
