//! Counts the live blocks anew, after a tree was lost and its blocks can't be released one by one.

use super::cache::{LiveCounts, MapError, Maps, PageReader};
use super::page::{BlockAddress, LEAF_BLOCKS, NODE_CHILDREN};
use crate::keys::{PageKey, TreeId};
use types::Sequence;

impl Maps {
    /// Reads all trees, and returns those that are damaged. They are removed. There must be no merged maps.
    pub fn recount(&mut self, reader: &dyn PageReader) -> Vec<TreeId> {
        let (mut live, mut damaged) = (LiveCounts::new(), Vec::new());
        for tree in self.roots.keys().copied().collect::<Vec<_>>() {
            match self.count_tree(reader, tree) {
                Ok(counts) => {
                    counts.into_iter().for_each(|(segment, count)| *live.entry(segment).or_default() += count)
                }
                Err(error) => {
                    tracing::error!(%error, "a map is damaged");
                    self.drop_root(tree);
                    damaged.push(tree);
                }
            }
        }
        self.set_live(live);
        damaged
    }

    fn count_tree(&mut self, reader: &dyn PageReader, tree: TreeId) -> Result<LiveCounts, MapError> {
        let mut counts = LiveCounts::new();
        let mut count = |place: BlockAddress| *counts.entry(place.segment).or_default() += 1;
        let mut nodes = vec![PageKey::root(tree)];
        self.place_of(nodes[0]).into_iter().for_each(&mut count);
        while let Some(node) = nodes.pop() {
            if self.load(reader, node)? {
                for slot in 0..NODE_CHILDREN as usize {
                    let Some(place) = self.page(node).child(slot).place else { continue };
                    count(place);
                    nodes.extend((node.level > 1).then(|| node.child(slot)));
                }
            }
            self.shrink();
        }
        let mut from = 0;
        while let Some(leaf) = self.next_leaf(reader, tree, from, Sequence(0))? {
            let page = self.page(leaf);
            (0..LEAF_BLOCKS as usize)
                .filter_map(|slot| page.entry(slot)?.content.place())
                .for_each(&mut count);
            from = leaf.first_block() + LEAF_BLOCKS;
            self.shrink();
        }
        Ok(counts)
    }
}
