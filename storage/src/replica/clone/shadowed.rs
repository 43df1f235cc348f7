//! Releases the blocks of a deleted volume that its clone has overwritten (shadowed).
//!
//! ```text
//!  clone ─▶ top ─▶ layer of the deleted volume ─▶ layer of one before it       they have no other child and are no snapshots
//!           block 7     block 7, block 9                  block 7
//!                       └ released                        └ released
//! ```
//! Layers of the same volume are merged. Layers of different volumes can't be, because the volume id is part of each
//! checksum and is stored per layer. Instead, blocks shadowed by higher layers are released, and a layer that becomes
//! empty leaves the chain. The search is repeated at a checkpoint once the volume has written enough to make it
//! worthwhile.
//!
//! Invariant: a released block was reachable only through the layers that shadow it. As after a merge, a block that a
//! resync later voids in the upper layer can't be recovered from the lower one.

use crate::map::{LEAF_BLOCKS, PageReader, TreeId};
use crate::replica::catalog::Catalog;
use crate::replica::layers::{LayerWork, ShadowScan};
use std::collections::BTreeSet;
use types::Sequence;

impl Catalog {
    /// Finds a layer whose ancestors are used by no other layer, so that a scan can free the ancestor blocks that it
    /// has overwritten.
    pub fn next_shadowed(&self, unreferenced: &BTreeSet<TreeId>) -> Option<LayerWork> {
        let is_inherited =
            |tree: &TreeId| unreferenced.contains(tree) && self.layers.only_child(*tree).is_some();
        let children = unreferenced.iter().filter_map(|tree| self.layers.only_child(*tree));
        let heads: BTreeSet<TreeId> = children.filter(|tree| !is_inherited(tree)).collect();
        heads.into_iter().find_map(|head| {
            let below = self.layers.chain(head).skip(1).map(|(tree, _)| tree).take_while(is_inherited);
            let run: Vec<TreeId> = std::iter::once(head).chain(below).collect();
            run.iter().enumerate().find_map(|(at, &above)| {
                let layers = run.len() - 1 - at;
                let unfinished =
                    self.compared.get(&above).filter(|scan| scan.layers == layers).and_then(|scan| scan.next);
                let from = unfinished.or_else(|| self.is_to_compare(above, layers).then_some(0))?;
                Some(LayerWork::Compare { above, layers, from })
            })
        })
    }

    fn is_to_compare(&self, above: TreeId, layers: usize) -> bool {
        let Some(before) = self.compared.get(&above) else { return layers > 0 };
        let written = self.written_to(above).0.saturating_sub(before.written.0);
        // Scan the layer for shadowed blocks again if it has gained ancestors, or has had about as many writes since
        // the last scan as its map has leaves.
        layers > before.layers || (layers > 0 && written > self.maps.held(above) / LEAF_BLOCKS)
    }

    /// Returns the sequence number of the last write to layer `tree` if it is a volume's top layer. Returns 0 for other
    /// layers, which are immutable.
    fn written_to(&self, tree: TreeId) -> Sequence {
        let volume = self.layers.get(tree).and_then(|layer| self.volumes.get(&layer.volume));
        let volume = volume.filter(|volume| volume.top == tree);
        volume.map_or(Sequence(0), |volume| volume.replica.last_write().sequence)
    }

    /// Releases the blocks in the nearest `layers` ancestors of layer `above` that `above` has overwritten. Processes
    /// at most `leaves` map leaves, and returns the remaining work.
    pub fn compare_layers(
        &mut self,
        pages: &dyn PageReader,
        (above, layers): (TreeId, usize),
        from: u64,
        leaves: usize,
    ) -> Option<LayerWork> {
        if from == 0 {
            let written = self.written_to(above);
            self.compared.insert(above, ShadowScan { layers, written, next: None });
        }
        let below: Vec<TreeId> =
            self.layers.chain(above).skip(1).take(layers).map(|(tree, _)| tree).collect();
        let next = self.maps.release_shadowed(pages, above, &below, from, leaves);
        self.compared.entry(above).and_modify(|scan| scan.next = next.as_ref().ok().copied().flatten());
        match next {
            Ok(Some(from)) => return Some(LayerWork::Compare { above, layers, from }),
            Ok(None) => {}
            // Only log a warning: the corrupt map page is dealt with when a read needs it.
            Err(error) => {
                tracing::warn!(%error, "blocks that a clone has overwritten can't be freed: a map is damaged")
            }
        }
        for tree in below {
            if self.maps.is_empty(pages, tree).is_ok_and(|is_empty| is_empty) {
                self.layers.bypass(tree);
                self.is_restructured = true;
            }
        }
        None
    }
}
