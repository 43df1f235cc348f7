//! Applies discard and write-zeroes requests to a replica. Only a block that currently reads as data gets a tombstone.
//!
//! A tombstone has two purposes: it hides the data of lower layers, and it tells a resync that a replica that was
//! offline must drop its data for the block. A block that was never written, or that already has a tombstone, needs no
//! new one.
//!
//! Invariant: a complete replica has an entry for every block of a view that ever held data. So a replica that is being
//! resynced records every discard in full, because the block may not have been copied yet, and stores every tombstone
//! that it receives. For the same reason tombstones are never dropped: no replica knows how far behind the other
//! replicas are.

use super::catalog::Catalog;
use crate::log::Record;
use crate::map::{
    BlockVersion, InMemory, LEAF_BLOCKS, ListSlice, MapError, MissingPage, PageKey, PageReader, TreeId,
};
use crate::safety::Rule;
use crate::types::View;
use std::ops::Range;
use types::{BlockIndex, VolumeId};

impl Catalog {
    /// Applies a write of zeros to the top layer of its volume.
    pub(super) fn discard(&mut self, pages: &dyn PageReader, record: &Record) -> Result<(), MapError> {
        let volume = self.volume(record.volume);
        let (top, is_incomplete) = (volume.top, volume.replica.is_incomplete());
        let version = BlockVersion { epoch: record.epoch, sequence: record.sequence };
        let blocks = blocks_of(record);
        if is_incomplete && Rule::ResyncKeepsDiscards.holds() {
            return self.maps.put_run(pages, top, blocks, version, None).map(drop);
        }
        for (leaf, slots) in leaves(blocks) {
            let mut visible = self.visible_data(pages, top, leaf, slots)?;
            while visible != 0 {
                let from = visible.trailing_zeros();
                let to = from + (visible >> from).trailing_ones();
                let run = u64::from(from)..u64::from(to);
                visible &= !mask(&run);
                let first = leaf * LEAF_BLOCKS;
                self.maps.put_run(pages, top, first + run.start..first + run.end, version, None)?;
            }
        }
        Ok(())
    }

    /// Returns the uncached map pages that are needed to apply a write of zeros.
    pub(super) fn missed_by_discard(&mut self, record: &Record) -> Vec<MissingPage> {
        let Some(top) = self.top_of(record.volume, View::Live) else { return Vec::new() };
        let missed = |(leaf, slots)| match self.visible_data(&InMemory, top, leaf, slots) {
            Err(MapError::Missing(page)) => Some(page),
            _ => None,
        };
        leaves(blocks_of(record)).filter_map(missed).collect()
    }

    /// Returns which of the blocks in the bitmap `slots` of leaf `index` currently hold data: the topmost layer that
    /// has an entry for them has no tombstone.
    fn visible_data(
        &mut self,
        pages: &dyn PageReader,
        top: TreeId,
        index: u64,
        mut slots: u128,
    ) -> Result<u128, MapError> {
        let mut visible = 0;
        for (tree, _) in self.layers.chain(top) {
            let found = self.maps.occupancy(pages, PageKey { tree, level: 0, index })?;
            visible |= slots & found.entries & !found.tombstones;
            slots &= !found.entries;
            if slots == 0 {
                break;
            }
        }
        Ok(visible)
    }

    /// Lists up to `limit` blocks in `range` that have an entry other than a tombstone in any layer of the volume or
    /// snapshot. Returns `None` if that volume or snapshot doesn't exist.
    pub(super) fn written_with_data(
        &mut self,
        pages: &dyn PageReader,
        (id, view): (VolumeId, View),
        range: &Range<BlockIndex>,
        limit: usize,
    ) -> Result<Option<ListSlice>, MapError> {
        let Some(top) = self.top_of(id, view) else { return Ok(None) };
        let list = |(tree, _)| self.maps.with_data(pages, tree, range.clone(), limit);
        let lists = self.layers.chain(top).map(list).collect::<Result<Vec<_>, _>>()?;
        Ok(Some(ListSlice::union(lists, limit)))
    }
}

fn blocks_of(record: &Record) -> Range<u64> {
    record.first.0..record.first.0 + u64::from(record.count)
}

/// Splits a range of blocks into leaf indexes, each with a bitmap of the slots covered.
fn leaves(blocks: Range<u64>) -> impl Iterator<Item = (u64, u128)> {
    (blocks.start / LEAF_BLOCKS..blocks.end.div_ceil(LEAF_BLOCKS)).map(move |leaf| {
        let first = leaf * LEAF_BLOCKS;
        (leaf, mask(&(blocks.start.saturating_sub(first)..(blocks.end - first).min(LEAF_BLOCKS))))
    })
}

/// Returns a bitmap with the bits of `slots` set.
fn mask(slots: &Range<u64>) -> u128 {
    let below = |slot: u64| if slot < LEAF_BLOCKS { (1 << slot) - 1 } else { u128::MAX };
    below(slots.end) & !below(slots.start)
}
