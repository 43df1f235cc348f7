//! Plans and performs the background work on layers: releases, merges and merged maps.
//!
//! A plan is made under the catalog lock after each snapshot operation. It visits only the layers of volumes that have an
//! unreferenced one, because a disk may have 100,000 layers.

use super::catalog::Catalog;
use super::engine::Engine;
use super::layers::LayerWork;
use crate::map::{MapError, PageReader, QuickHash, TreeId};
use std::collections::{BTreeSet, HashSet};
use types::VolumeId;

impl<T> Engine<T> {
    /// Does one step of background layer maintenance, first prefetching its map pages without the catalog lock.
    /// Returns whether there was one to do.
    pub(super) fn tidy_layers(&mut self, leaves: usize) -> bool {
        let ahead = self.reader.change(|catalog| {
            catalog.replan();
            catalog.work.zip(catalog.prefetch_plan())
        });
        if let Some((work, PrefetchPlan { tree, from, beside })) = ahead
            && !self.must_wait(work)
        {
            let is_release = matches!(work, LayerWork::Release(_) | LayerWork::ReleaseMerged(_));
            // Prefetch the map's leaf pages, unless the map is being freed and has no data blocks: its leaves are then
            // never read.
            if !is_release || self.reader.look(|catalog| catalog.maps.held(tree)) > 0 {
                self.reader.prefetch_leaves(tree, from, leaves, &beside);
            }
            self.reader.change(|catalog| catalog.tidy_layers(self.reader.pages(), leaves));
            return true;
        }
        false
    }
}

/// The block map leaves to prefetch for the next step of a layer merge or other background work on layers.
struct PrefetchPlan {
    tree: TreeId,
    from: u64,
    /// Block maps other than `tree` whose leaves for the same block range must also be prefetched.
    beside: Vec<TreeId>,
}

impl Catalog {
    /// Recomputes the background maintenance work on layers if the layer graph has changed.
    fn replan(&mut self) {
        if std::mem::take(&mut self.is_restructured) {
            self.plan_work();
        }
    }

    /// Returns the map leaves needed by the next step of background work on layers, or `None` if no work is pending.
    fn prefetch_plan(&self) -> Option<PrefetchPlan> {
        let (tree, from, beside) = match self.work? {
            LayerWork::Release(tree) | LayerWork::ReleaseMerged(tree) => (tree, 0, Vec::new()),
            LayerWork::Merge { tree, into } => (tree, 0, vec![into]),
            LayerWork::Compare { above, layers, from } => {
                let below = self.layers.chain(above).skip(1).take(layers);
                (above, from, below.map(|(tree, _)| tree).collect())
            }
            LayerWork::Add { layer, map } => {
                let adding = self.merged.maps.get(&map).and_then(|merged| merged.adding);
                let from = adding.filter(|adding| adding.layer == layer).map_or(0, |adding| adding.from);
                (layer, from, vec![map])
            }
        };
        Some(PrefetchPlan { tree, from, beside })
    }

    /// Performs one step of the pending background work on layers, such as a merge, covering up to `leaves` map leaves.
    fn tidy_layers(&mut self, pages: &dyn PageReader, leaves: usize) {
        // Update the plan of layer work first: a reader may have invalidated a replica since the plan was made.
        self.replan();
        let done = match self.work {
            None => return,
            Some(LayerWork::Release(tree)) => {
                let done = self.maps.release_some(pages, tree, leaves);
                if done {
                    self.layers.remove(tree);
                    self.compared.remove(&tree);
                    self.unmergeable.remove(&tree);
                }
                done
            }
            Some(LayerWork::Merge { tree, into }) => match self.maps.merge_some(pages, tree, into, leaves) {
                Ok(done) => {
                    if done {
                        self.finish_merge(tree, into);
                    }
                    done
                }
                Err(error) => {
                    self.abandon_merge(tree, &error);
                    true
                }
            },
            Some(LayerWork::Compare { above, layers, from }) => {
                let left = self.compare_layers(pages, (above, layers), from, leaves);
                self.work = left;
                left.is_none()
            }
            Some(LayerWork::Add { layer, map }) => self.add_to_merged(pages, layer, map, leaves),
            Some(LayerWork::ReleaseMerged(map)) => self.release_merged(pages, map, leaves),
        };
        if done {
            self.plan_work();
        }
    }

    /// Abandons the merge of a layer whose block map has a corrupt page. The layer is kept while clones depend on it.
    fn abandon_merge(&mut self, tree: TreeId, error: &MapError) {
        self.unmergeable.insert(tree);
        let owner = self.layers.get(tree).map(|layer| layer.volume);
        match owner.filter(|volume| self.depends_on(*volume, tree)) {
            Some(volume) => {
                tracing::error!(%error, %volume, "a layer can't be merged; its replica needs a full resync");
                self.invalidate(volume);
            }
            None => {
                tracing::warn!(%error, "a layer that clones share can't be merged; scrub the clones to repair it")
            }
        }
    }

    fn plan_work(&mut self) {
        self.work = self.next_work().or_else(|| self.next_merged_work());
        match self.work {
            Some(LayerWork::Release(tree)) => self.merged.leave(tree),
            Some(LayerWork::Merge { tree, into }) => self.merged.merge(tree, into),
            Some(LayerWork::Compare { .. } | LayerWork::Add { .. } | LayerWork::ReleaseMerged(_)) | None => {}
        }
    }

    /// Returns the layers that are neither a top layer nor a snapshot. A volume refers only to its own layers, each once.
    pub(super) fn unreferenced(&self) -> BTreeSet<TreeId> {
        let mut found = BTreeSet::new();
        for (id, trees) in self.layers.by_volume() {
            let volume = self.volumes.get(&id);
            if volume.is_none_or(|volume| trees.len() != volume.snapshots.len() + 1) {
                let referenced: HashSet<_, QuickHash> = volume.iter().flat_map(|it| it.trees()).collect();
                found.extend(trees.iter().filter(|tree| !referenced.contains(tree)));
            }
        }
        found
    }

    /// Returns the volumes that have one of `trees` in their chain of layers, or in that of a snapshot.
    pub(super) fn dependents(&self, mut trees: Vec<TreeId>) -> BTreeSet<VolumeId> {
        let (mut seen, mut found) = (BTreeSet::new(), BTreeSet::new());
        while let Some(tree) = trees.pop() {
            let Some(layer) = self.layers.get(tree).filter(|_| seen.insert(tree)) else { continue };
            if !found.contains(&layer.volume)
                && self.volumes.get(&layer.volume).is_some_and(|it| it.names(tree))
            {
                found.insert(layer.volume);
            }
            trees.extend(self.layers.children(tree));
        }
        found
    }

    fn next_work(&self) -> Option<LayerWork> {
        let unreferenced = self.unreferenced();
        if let Some(tree) = unreferenced.iter().find(|tree| self.layers.children(**tree).next().is_none()) {
            return Some(LayerWork::Release(*tree));
        }
        let merge = unreferenced.iter().find_map(|&into| {
            let tree = self.layers.only_child(into).filter(|child| !self.unmergeable.contains(child))?;
            // Layers of different volumes can't be merged, because the volume id is part of each block's checksum.
            (self.layers.get(tree)?.volume == self.layers.get(into)?.volume)
                .then_some(LayerWork::Merge { tree, into })
        });
        merge.or_else(|| self.next_shadowed(&unreferenced))
    }

    /// Redirects all references from a fully merged layer to its parent `into`, and removes the layer.
    fn finish_merge(&mut self, tree: TreeId, into: TreeId) {
        if let Some(volume) = self.layers.get(tree).and_then(|layer| self.volumes.get_mut(&layer.volume)) {
            if volume.top == tree {
                volume.top = into;
            }
            volume.snapshots.values_mut().filter(|snapshot| snapshot.tree == tree).for_each(|snapshot| {
                snapshot.tree = into;
            });
        }
        self.merged.merged(tree, into);
        // Layer `into` now holds more blocks, so forget the earlier searches for shadowed blocks in both layers.
        self.compared.remove(&tree);
        self.compared.remove(&into);
        self.layers.merged(tree, into);
    }
}
