//! Tracks which layers belong to which merged map.
//!
//! ```text
//!  volume ─▶ top ─▶ ┌ layer 4 ─▶ layer 3 ─▶ layer 2 ─▶ layer 1 ┐      a clone ─▶ its top ─▶ layer 3
//!                   └ merged map: each block ─▶ the layers that contain it, and its topmost address ────┘
//! ```
//! A merged map covers consecutive layers of a chain and records which of them contain each block. It owns no data, so
//! clones of one snapshot share it just as they share the blocks; the containing layer tells which volume wrote a
//! block. It grows layer by layer in the background ([`merging`](super::merging)) and is rebuilt after a restart.
//!
//! Invariants: if a merged map doesn't list a layer for a block, that layer doesn't contain the block; the content
//! recorded is that of the topmost listed layer. So before blocks are added to a layer, it leaves its merged maps
//! together with all layers above it, and its mark is never reused. Removing blocks from a layer needs no such care,
//! because the search continues below it.

use crate::map::{MARKS_MAX, QuickHash, TreeId};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// How exact the result of a block lookup must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Precision {
    /// The lookup must return the entry from the layer's own block map, not from a merged map.
    Exact,
    /// The lookup may return a stale log address from a merged map; the block's checksum reveals this when it is read.
    Quick,
    /// Like `Quick`, but only the block's content has to be right, not the version returned with it.
    Content,
}

/// The progress of adding a layer to a merged map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingLayer {
    pub layer: TreeId,
    /// The number with which the merged map tags the entries that come from this layer.
    pub mark: u16,
    /// Index of the layer's first block that is still to be added to the merged map.
    pub from: u64,
}

/// Metadata of a merged block map, which indexes the blocks of several layers at once.
#[derive(Debug, Default)]
pub struct MergedMap {
    /// The layers that the merged map covers, lowest first, each with its number (mark) within the map. A layer into
    /// which another was merged has the marks of both.
    pub layers: Vec<(TreeId, u16)>,
    /// The highest number (mark) assigned to a layer of this map so far.
    last: u16,
    pub adding: Option<PendingLayer>,
}

impl MergedMap {
    /// Returns the layer that `mark` identifies, if that layer is still part of this merged map.
    pub fn layer(&self, mark: u16) -> Option<TreeId> {
        let at = self.layers.binary_search_by_key(&mark, |(_, mark)| *mark).ok()?;
        Some(self.layers[at].0)
    }

    /// Continues merging `layer` into this map if that is under way; otherwise starts, giving the layer a new number
    /// (mark).
    pub fn begin_adding(&mut self, layer: TreeId) -> PendingLayer {
        match self.adding.filter(|adding| adding.layer == layer) {
            Some(adding) => adding,
            None => {
                self.last += 1;
                PendingLayer { layer, mark: self.last, from: 0 }
            }
        }
    }

    /// Returns whether one more layer can be added to the merged map. Each layer needs its own identifying number
    /// (mark).
    pub fn has_free_mark(&self) -> bool {
        self.last < MARKS_MAX
    }

    fn find(&self, layer: TreeId) -> Option<usize> {
        self.layers.iter().position(|(it, _)| *it == layer)
    }
}

/// All merged maps of a store.
#[derive(Debug, Default)]
pub struct MergedMaps {
    pub maps: BTreeMap<TreeId, MergedMap>,
    /// For each layer, the merged maps that include it, each with the highest number (mark) that identifies the layer
    /// in that map.
    of_layer: HashMap<TreeId, Vec<(TreeId, u16)>, QuickHash>,
    last: u64,
    /// Layers that can't be added to a merged map because one of their map pages is corrupt. The corruption is reported
    /// only when a read hits it.
    pub damaged: BTreeSet<TreeId>,
}

impl MergedMaps {
    /// Discards all merged block maps. Maps created afterwards get tree ids above `last`.
    pub fn begin(&mut self, last: TreeId) {
        *self = Self { last: last.0, ..Self::default() };
    }

    /// Returns the id for the next new merged map.
    pub fn fresh(&self) -> TreeId {
        TreeId(self.last + 1)
    }

    /// Returns the merged map with this id, creating it if necessary.
    pub fn map(&mut self, map: TreeId) -> &mut MergedMap {
        self.last = self.last.max(map.0);
        self.maps.entry(map).or_default()
    }

    /// Among the merged maps that contain `layer`, returns the one that covers the most layers below it, with the
    /// number (mark) that identifies `layer` in that map.
    pub fn of(&self, layer: TreeId) -> Option<(TreeId, u16)> {
        match &self.of_layer.get(&layer)?[..] {
            [only] => Some(*only),
            several => several.iter().copied().max_by_key(|(map, _)| (self.maps[map].find(layer), *map)),
        }
    }

    /// Removes `layer` and the layers above it from all merged maps. Must be called before `layer` gains blocks or is
    /// deleted.
    pub fn leave(&mut self, layer: TreeId) {
        for (map, _) in self.of_layer.get(&layer).cloned().unwrap_or_default() {
            self.cut(map, layer);
        }
        self.stop_adding(layer);
    }

    /// Prepares for merging `layer` into its parent `into`: truncates every merged map that covers only one of the two
    /// layers.
    pub fn merge(&mut self, layer: TreeId, into: TreeId) {
        for (one, other) in [(layer, into), (into, layer)] {
            for (map, _) in self.of_layer.get(&one).cloned().unwrap_or_default() {
                if self.maps[&map].find(other).is_none() {
                    self.cut(map, one);
                }
            }
            self.stop_adding(one);
        }
    }

    /// Replaces `layer` with its parent `into` in all merged maps, after the two layers have been merged.
    pub fn merged(&mut self, layer: TreeId, into: TreeId) {
        for (map, mark) in self.of_layer.remove(&layer).unwrap_or_default() {
            let layers = &mut self.maps.get_mut(&map).expect("a layer is part of maps that there are").layers;
            layers.iter_mut().filter(|(it, _)| *it == layer).for_each(|(it, _)| *it = into);
            let marks = self.of_layer.entry(into).or_default();
            marks.retain(|(other, _)| *other != map);
            marks.push((map, mark));
        }
    }

    /// Removes a layer and all layers above it from one merged map.
    fn cut(&mut self, map: TreeId, layer: TreeId) {
        let Some(merged) = self.maps.get_mut(&map) else { return };
        let Some(at) = merged.find(layer) else { return };
        merged.adding = None;
        for (gone, _) in merged.layers.split_off(at) {
            if let Some(maps) = self.of_layer.get_mut(&gone) {
                maps.retain(|(other, _)| *other != map);
                if maps.is_empty() {
                    self.of_layer.remove(&gone);
                }
            }
        }
    }

    /// Cancels the indexing of `layer` into any merged map, because the part that is already indexed may become
    /// incomplete.
    fn stop_adding(&mut self, layer: TreeId) {
        let is_it = |merged: &&mut MergedMap| merged.adding.is_some_and(|adding| adding.layer == layer);
        self.maps.values_mut().filter(is_it).for_each(|merged| merged.adding = None);
        self.damaged.remove(&layer);
    }

    /// Finishes adding the pending layer to a merged map.
    pub fn add(&mut self, map: TreeId) {
        let Some(merged) = self.maps.get_mut(&map) else { return };
        let Some(PendingLayer { layer, mark, .. }) = merged.adding.take() else { return };
        merged.layers.push((layer, mark));
        self.of_layer.entry(layer).or_default().push((map, mark));
    }

    /// Detaches all layers from a merged map, so that lookups no longer use it.
    pub fn retire(&mut self, map: TreeId) {
        let Some(merged) = self.maps.get_mut(&map) else { return };
        merged.adding = None;
        if let Some((lowest, _)) = merged.layers.first().copied() {
            self.cut(map, lowest);
        }
    }

    /// Finds a merged map whose top layer is `layer`, and that can take another.
    pub fn ending_at(&self, layer: TreeId) -> Option<TreeId> {
        let fits = |merged: &MergedMap| {
            merged.layers.last().is_some_and(|last| last.0 == layer) && merged.has_free_mark()
        };
        self.of_layer.get(&layer)?.iter().map(|(map, _)| *map).filter(|map| fits(&self.maps[map])).max()
    }

    /// Finds an empty merged map to which `layer` is being added.
    pub fn beginning_with(&self, layer: TreeId) -> Option<TreeId> {
        let fits = |merged: &MergedMap| {
            merged.layers.is_empty() && merged.adding.is_some_and(|it| it.layer == layer)
        };
        self.maps.iter().rev().find(|(_, merged)| fits(merged)).map(|(map, _)| *map)
    }
}
