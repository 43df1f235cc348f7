//! Block lookup through merged maps, and the background work that builds those maps.
//!
//! A read consults the volume's top layer and one merged map, however many layers there are. If the merged map's
//! address is stale, which the checksum reveals, the layer that it names has the current address. Layers are added in
//! the background, lowest first, when no other layer work is due. An unreadable merged map is dropped, and lookups go
//! layer by layer until it is rebuilt.

use super::catalog::Catalog;
use super::layers::{Layer, LayerWork};
use super::merged::{MergedMap, PendingLayer, Precision};
use super::volume::Volume;
use crate::map::{BlockVersion, Content, Entry, LeavesToIndex, MapError, MergedLookup, PageReader, TreeId};
use types::{BlockIndex, VolumeId};

/// Minimum number of layers that justifies a new merged map. Lower in tests, where chains are short.
const LAYERS_MIN: usize = if cfg!(test) { 2 } else { 4 };

/// Maximum number of merged maps that a block lookup consults; in a chain of clones, each clone may have its own. If
/// more would be needed, one map is built for the whole chain.
const MAPS_MAX: usize = if cfg!(test) { 2 } else { 3 };

/// (The next layer to index, the existing merged map to add it to). `None` means that a new merged map is needed.
type Next = (TreeId, Option<TreeId>);

/// The next step of a block lookup through a chain of layers.
pub enum Search {
    /// Look for the block in the given layer.
    At(TreeId),
    /// A merged map reports that `layer` contains the block; `content` is the block's content, if known.
    Indexed { layer: TreeId, map: TreeId, content: Option<Content> },
    /// Continue the block lookup in the parent of the given layer.
    Below(TreeId),
}

impl Catalog {
    /// Looks up a block in a volume's layer chain, and returns the topmost entry and its layer. The entry's block
    /// version is valid only if `precision` requires it and the layer belongs to this volume.
    pub fn find(
        &mut self,
        pages: &dyn PageReader,
        (volume, top): (VolumeId, TreeId),
        block: BlockIndex,
        precision: Precision,
    ) -> Result<Option<(Layer, Entry)>, MapError> {
        // `unknown` is set to a merged block map that couldn't locate the block. The search then bypasses that map and
        // visits the layers that it covers one by one.
        let (mut next, mut unknown, mut passed) = (Some(top), None, 0);
        while let Some(tree) = next {
            self.layers.check_depth(passed);
            passed += 1;
            let (tree, noted) = match self.search(pages, tree, block, unknown)? {
                Search::At(tree) => (tree, None),
                Search::Indexed { layer, map, content } => (layer, Some((map, content))),
                Search::Below(tree) => {
                    next = self.layers.get(tree).and_then(|layer| layer.parent);
                    continue;
                }
            };
            let Some(layer) = self.layers.get(tree) else { return Ok(None) };
            let is_enough = match precision {
                Precision::Exact => false,
                Precision::Quick => layer.volume != volume,
                Precision::Content => true,
            };
            if let Some((_, Some(content))) = noted.filter(|_| is_enough) {
                return Ok(Some((layer, Entry { version: BlockVersion::default(), content })));
            }
            if let Some(entry) = self.maps.get(pages, tree, block)? {
                if let Some((map, Some(content))) = noted
                    && content != entry.content
                    && let Err(error) = self.maps.update_merged_address(pages, map, block, entry.content)
                    && !error.is_missing()
                {
                    self.lose_merged(map, &error);
                }
                return Ok(Some((layer, entry)));
            }
            // Continue in the parent layer without the merged map: a layer merge in progress may have moved the block
            // there, and the merged map doesn't reflect that.
            unknown = noted.map(|(map, _)| map).or(unknown);
            next = layer.parent;
        }
        Ok(None)
    }

    /// Returns the next step of a block lookup that has reached `layer`. `unknown` is a merged map to bypass. A corrupt
    /// merged map is dropped, so the only possible error is a cache miss.
    pub(super) fn search(
        &mut self,
        pages: &dyn PageReader,
        layer: TreeId,
        block: BlockIndex,
        unknown: Option<TreeId>,
    ) -> Result<Search, MapError> {
        let found = self.merged.of(layer).filter(|(map, _)| Some(*map) != unknown);
        let Some((map, mark)) = found else { return Ok(Search::At(layer)) };
        let merged = &self.merged.maps[&map];
        Ok(match self.maps.lookup_merged(pages, (map, mark), block, |mark| merged.layer(mark).is_some()) {
            Ok(MergedLookup::InLayer(mark, content)) => {
                let layer = merged.layer(mark).expect("only marks of its layers are found");
                Search::Indexed { layer, map, content }
            }
            Ok(MergedLookup::Nowhere) => Search::Below(merged.layers[0].0),
            Ok(MergedLookup::Unknown) => Search::At(layer),
            Err(error) if error.is_missing() => return Err(error),
            Err(error) => {
                self.lose_merged(map, &error);
                Search::At(layer)
            }
        })
    }

    fn lose_merged(&mut self, map: TreeId, error: &MapError) {
        tracing::warn!(%error, "a merged map is damaged and will be rebuilt");
        self.merged.retire(map);
        self.is_restructured = true;
    }

    /// Returns the next background task that extends or releases a merged map, if any. These tasks run only when no
    /// other work on block map layers is due.
    pub fn next_merged_work(&self) -> Option<LayerWork> {
        let mut volumes = self.layers.by_volume().filter_map(|(id, _)| self.volumes.get(&id));
        if let Some((layer, map)) = volumes.find_map(|volume| self.to_add(volume)) {
            return Some(LayerWork::Add { layer, map: map.unwrap_or(self.merged.fresh()) });
        }
        let useless = self.merged.maps.iter().find(|(_, merged)| merged.layers.len() < 2);
        useless.map(|(map, _)| LayerWork::ReleaseMerged(*map))
    }

    /// Returns the next layer to add to a merged map, if reads of the volume consult too many maps.
    fn to_add(&self, volume: &Volume) -> Option<Next> {
        let parent = |layer: TreeId| self.layers.get(layer)?.parent;
        // Walk down from the top layer's parent. Collect layers in `single` until one belongs to a merged map; from
        // there on, count in `below` the maps that a read must consult.
        let (mut single, mut below, mut lies_on) = (Vec::new(), 0, None);
        let mut next = parent(volume.top);
        for passed in 0.. {
            let Some(layer) = next else { break };
            self.layers.check_depth(passed);
            let merged = self.merged.of(layer);
            if merged.is_none() && below == 0 {
                single.push(layer);
                next = parent(layer);
                continue;
            }
            lies_on = lies_on.or(Some(layer));
            below += 1;
            next = parent(merged.map_or(layer, |(map, _)| self.merged.maps[&map].layers[0].0));
        }
        let next = if below > MAPS_MAX {
            self.next_from_below(volume)?
        } else {
            let lowest = *single.last()?;
            match lies_on.and_then(|below| self.merged.ending_at(below)) {
                None if single.len() < LAYERS_MIN => return None,
                map => (lowest, map.or_else(|| self.merged.beginning_with(lowest))),
            }
        };
        (!self.merged.damaged.contains(&next.0)).then_some(next)
    }

    /// Returns the next layer to index, working upwards from the bottom of the volume's chain. The goal is one merged
    /// map that covers all layers below the top layer.
    fn next_from_below(&self, volume: &Volume) -> Option<Next> {
        let chain: Vec<TreeId> = self.layers.chain(volume.top).skip(1).map(|(layer, _)| layer).collect();
        let lowest = *chain.last()?;
        let end_of = |merged: &MergedMap| {
            let (first, last) = (merged.layers.first()?, merged.layers.last()?);
            let fits = first.0 == lowest && merged.has_free_mark();
            chain.iter().position(|layer| *layer == last.0).filter(|_| fits)
        };
        let ends = self.merged.maps.iter().filter_map(|(map, merged)| Some((end_of(merged)?, *map)));
        match ends.min() {
            Some((end, map)) => Some((*chain.get(end.checked_sub(1)?)?, Some(map))),
            None => Some((lowest, self.merged.beginning_with(lowest))),
        }
    }

    /// Frees up to `leaves` leaf pages of a merged map that is no longer needed. Returns true once the whole map is
    /// freed.
    pub fn release_merged(&mut self, pages: &dyn PageReader, map: TreeId, leaves: usize) -> bool {
        self.merged.retire(map);
        let done = self.maps.release_some(pages, map, leaves);
        if done {
            self.merged.maps.remove(&map);
        }
        done
    }

    /// Adds up to `leaves` leaf pages of a layer to a merged map. Returns whether the layer is finished or has failed.
    pub fn add_to_merged(
        &mut self,
        pages: &dyn PageReader,
        layer: TreeId,
        map: TreeId,
        leaves: usize,
    ) -> bool {
        let merged = self.merged.map(map);
        let PendingLayer { mark, from, .. } = merged.begin_adding(layer);
        merged.adding = Some(PendingLayer { layer, mark, from });
        let to_note = LeavesToIndex { layer, merged: map, mark, from, leaves };
        match self.maps.index_leaves(pages, to_note, |mark| merged.layer(mark).is_some()) {
            Ok(Some(from)) => {
                merged.adding = Some(PendingLayer { layer, mark, from });
                return false;
            }
            Ok(None) => self.merged.add(map),
            Err(error) => self.cannot_add(map, layer, &error),
        }
        true
    }

    fn cannot_add(&mut self, map: TreeId, layer: TreeId, error: &MapError) {
        tracing::warn!(%error, "reads of a volume with many layers stay slow: one of its maps is damaged");
        if error.key().tree == map {
            self.merged.retire(map);
        } else {
            self.merged.damaged.insert(layer);
        }
    }
}
