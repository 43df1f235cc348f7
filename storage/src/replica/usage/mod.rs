//! Space accounting for a store and each of its volumes.
//!
//! A layer is charged to the volume that wrote it, as long as that volume or one of its snapshots needs it. After that
//! it is charged to the oldest clone that needs it, so deleting an origin reveals how much the clone retains. Each
//! block is counted once, and for the same volume on every host. Blocks that only clones can still read are
//! [found by a scan](overwritten), and charged to the oldest of them.

mod overwritten;

use super::catalog::Catalog;
use super::read::reader::Reader;
use crate::map::{QuickHash, TreeId};
use std::collections::{BTreeMap, HashSet};
use std::io;
use types::VolumeId;
use types::limits::BLOCK_BYTES;

type Counted = HashSet<TreeId, QuickHash>;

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
        let mut used: BTreeMap<VolumeId, u64> = self.volumes().into_iter().map(|id| (id, 0)).collect();
        let (mut counted, mut inherited) = (Counted::default(), Vec::new());
        // The lock is taken for each volume, so that reads don't wait for all layers of the disk.
        for (id, blocks) in &mut used {
            *blocks =
                self.change_after_yield(|catalog| catalog.own_blocks(*id, &mut counted, &mut inherited));
        }
        let shared = self.look(|catalog| catalog.shared_layers(&inherited));
        for (layer, blocks) in shared.iter().zip(self.overwritten_blocks(&shared)) {
            let of_origin = used.entry(layer.origin).or_default();
            let moved = blocks.min(*of_origin);
            *of_origin -= moved;
            *used.entry(layer.clone).or_default() += moved;
        }
        self.look(|catalog| {
            for (id, top) in inherited {
                let layers = catalog.layers.chain(top).take_while(|(tree, _)| counted.insert(*tree));
                *used.entry(id).or_default() += layers.map(|(tree, _)| catalog.maps.held(tree)).sum::<u64>();
            }
            // Unreferenced layers take space until they are released.
            for tree in catalog.unreferenced().into_iter().filter(|tree| !counted.contains(tree)) {
                if let Some(blocks) = catalog.layers.get(tree).and_then(|layer| used.get_mut(&layer.volume)) {
                    *blocks += catalog.maps.held(tree);
                }
            }
        });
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

    /// Returns the data blocks in the layers that a volume wrote and needs, and adds the layers below them to `inherited`.
    fn own_blocks(
        &self,
        id: VolumeId,
        counted: &mut Counted,
        inherited: &mut Vec<(VolumeId, TreeId)>,
    ) -> u64 {
        let mut blocks = 0;
        for top in self.volumes.get(&id).into_iter().flat_map(|volume| volume.trees()) {
            for (tree, layer) in self.layers.chain(top) {
                if layer.volume != id {
                    inherited.push((id, tree));
                    break;
                }
                if !counted.insert(tree) {
                    break;
                }
                blocks += self.maps.held(tree);
            }
        }
        blocks
    }
}
