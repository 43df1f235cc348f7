//! Counts the blocks that an origin has overwritten, but that stay on the disk for its linked clones.
//!
//! ```text
//!  origin ─▶ top ─┐
//!                 ├─▶ layer of a deleted snapshot: its blocks under the origin's top belong to the clone alone
//!  clone  ─▶ top ─┘
//! ```
//! The count needs a scan of the layer's map. Each query advances it by a bounded step, and gets the last complete result.

use crate::{
    map::{LEAF_BLOCKS, MapError, PageKey, PageReader, TreeId},
    replica::{
        catalog::{Catalog, OriginProgress, OverwrittenScan},
        read::reader::Reader,
    },
};
use std::collections::BTreeMap;
use types::{Sequence, VolumeId};

/// Number of map leaves that one query scans, for all layers together. They cover 1 GiB.
const LEAVES_PER_QUERY: usize = 2048;

/// A layer is scanned again when the layers above it have changed by this fraction of its size. That bounds both the
/// error of its count and the scanning for each block written.
const RESCAN_DIVISOR: u64 = 64;

/// An unnamed layer of an origin, which a clone also needs.
pub(super) struct SharedLayer {
    pub tree: TreeId,
    pub origin: VolumeId,
    /// The oldest clone that needs the layer.
    pub clone: VolumeId,
    /// For each view of the origin that can read from the layer, the layers that lie above it.
    views: Vec<Vec<TreeId>>,
    held: u64,
    progress: OriginProgress,
}

impl OverwrittenScan {
    fn is_outdated(&self, layer: &SharedLayer) -> bool {
        self.begun_at.is_none_or(|then| {
            let OriginProgress { blocks_above, written } = layer.progress;
            blocks_above.abs_diff(then.blocks_above) > layer.held / RESCAN_DIVISOR
                || written.0.abs_diff(then.written.0) > layer.held
        })
    }
}

impl Catalog {
    /// Returns the shared layers in the chains that clones inherit. `inherited` has the oldest clone first.
    pub(super) fn shared_layers(&self, inherited: &[(VolumeId, TreeId)]) -> Vec<SharedLayer> {
        let mut found: BTreeMap<TreeId, Option<SharedLayer>> = BTreeMap::new();
        for (clone, top) in inherited {
            for (tree, layer) in self.layers.chain(*top) {
                if found.contains_key(&tree) {
                    break;
                }
                found.insert(tree, self.shared_layer(tree, layer.volume, *clone));
            }
        }
        found.into_values().flatten().collect()
    }

    fn shared_layer(&self, tree: TreeId, origin: VolumeId, clone: VolumeId) -> Option<SharedLayer> {
        let volume = self.volumes.get(&origin).filter(|volume| !volume.names(tree))?;
        // A view that lies above a snapshot reads no more of the layer than that snapshot does.
        let above = |view: TreeId| {
            let mut layers = vec![view];
            for (below, _) in self.layers.chain(view).skip(1).take_while(|(below, _)| !volume.names(*below)) {
                if below == tree {
                    return Some(layers);
                }
                layers.push(below);
            }
            None
        };
        let views: Vec<_> = volume.trees().filter_map(above).collect();
        let blocks_above = views.iter().flatten().map(|layer| self.maps.held(*layer)).sum();
        let (held, progress) =
            (self.maps.held(tree), OriginProgress { blocks_above, written: volume.durable });
        // Without a view, the whole layer already counts towards a clone.
        (held > 0 && !views.is_empty()).then_some(SharedLayer { tree, origin, clone, views, held, progress })
    }

    /// Scans the layer's first leaf from block `from` on. Returns the block behind it, and the number of its blocks that no
    /// view reads.
    fn scan_leaf(
        &mut self,
        pages: &dyn PageReader,
        layer: &SharedLayer,
        from: u64,
    ) -> Result<Option<(u64, u64)>, MapError> {
        let Some(leaf) = self.maps.next_leaf(pages, layer.tree, from, Sequence(0))? else { return Ok(None) };
        let own = self.maps.occupancy(pages, leaf)?;
        let mut unread = own.entries & !own.tombstones;
        for view in &layer.views {
            let mut covered = 0;
            for tree in view {
                covered |= self.maps.occupancy(pages, PageKey { tree: *tree, ..leaf })?.entries;
            }
            unread &= covered;
        }
        Ok(Some((leaf.first_block() + LEAF_BLOCKS, unread.count_ones().into())))
    }
}

impl Reader {
    /// Advances the scans that are due, and returns the overwritten blocks of each layer.
    pub(super) fn overwritten_blocks(&self, layers: &[SharedLayer]) -> Vec<u64> {
        let mut known = self.change(|catalog| std::mem::take(&mut catalog.overwritten));
        let (mut scans, mut leaves_left) = (BTreeMap::new(), LEAVES_PER_QUERY);
        for layer in layers {
            let mut scan = known.remove(&layer.tree).unwrap_or_default();
            if scan.running.is_none() && scan.is_outdated(layer) {
                let is_untouched = layer.progress.blocks_above == 0 && scan.begun_at.is_none();
                (scan.begun_at, scan.running) = (Some(layer.progress), (!is_untouched).then_some((0, 0)));
            }
            while let Some((from, count)) = scan.running.filter(|_| leaves_left > 0) {
                leaves_left -= 1;
                scan.running =
                    match self.change_after_yield(|catalog| catalog.scan_leaf(self.pages(), layer, from)) {
                        Ok(Some((next, unread))) => Some((next, count + unread)),
                        Ok(None) => {
                            scan.overwritten = count;
                            None
                        }
                        // The last result stays. Reads and scrubs deal with a damaged map.
                        Err(_) => None,
                    };
            }
            scans.insert(layer.tree, scan);
        }
        let counts = layers.iter().map(|layer| scans[&layer.tree].overwritten.min(layer.held)).collect();
        self.change(|catalog| catalog.overwritten = scans);
        counts
    }
}
