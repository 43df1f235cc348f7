//! Tracks blocks that no in-sync replica can read. The list is not persisted: the next owner finds them again by a read
//! or scrub.

use super::Owner;
use super::writes::{Write, WriteKind};
use crate::owner::faults::UnreadableBlocks;
use crate::types::{View, VolumeOp};
use std::collections::BTreeSet;
use types::BlockIndex;
use types::limits::BLOCK_BYTES;

/// Maximum number of unreadable blocks tracked; a dying disk may have millions.
const REMEMBERED_MAX: usize = 4096;

/// Maximum number of offsets of unreadable blocks in a fault report.
const OFFSETS_MAX: usize = 8;

/// The known unreadable blocks of a volume's live content and of its snapshots.
#[derive(Debug, Default)]
pub struct Unreadable {
    blocks: BTreeSet<(View, u64)>,
    is_partial: bool,
    revision: u64,
    /// Whether a read has failed while an in-sync member was unreachable, so that its block is not listed.
    has_unconfirmed: bool,
}

impl Unreadable {
    fn note(&mut self, view: View, block: BlockIndex) {
        if self.blocks.len() < REMEMBERED_MAX {
            self.revision += u64::from(self.blocks.insert((view, block.0)));
        } else {
            self.is_partial |= !self.blocks.contains(&(view, block.0));
        }
    }

    /// Removes blocks from the list of unreadable blocks, after they were read successfully or overwritten.
    pub fn forget(&mut self, view: View, first: BlockIndex, count: u32) {
        self.forget_range(view, first.0, first.0.saturating_add(u64::from(count)));
    }

    fn forget_range(&mut self, view: View, first: u64, end: u64) {
        if !self.blocks.is_empty() {
            self.revision += self.blocks.extract_if((view, first)..(view, end), |_| true).count() as u64;
            self.is_partial &= !self.blocks.is_empty();
        }
    }

    /// Forgets the unreadable blocks that an acknowledged write or operation has replaced.
    pub fn forget_replaced(&mut self, write: &Write) {
        match write.kind {
            WriteKind::Data(_) | WriteKind::Zeros => self.forget(View::Live, write.first, write.count),
            WriteKind::Op(VolumeOp::Revert { .. }) => self.forget_range(View::Live, 0, u64::MAX),
            WriteKind::Op(VolumeOp::DeleteSnapshot { snapshot }) => {
                self.forget_range(View::Snapshot(snapshot), 0, u64::MAX);
            }
            WriteKind::Op(VolumeOp::Snapshot { .. } | VolumeOp::Clone { .. }) => {}
        }
    }

    /// Returns the number of unreadable blocks in the live data and in snapshots, and the byte offsets of the first few
    /// live ones.
    pub fn summary(&self) -> UnreadableBlocks {
        let live = self.blocks.range((View::Live, 0)..(View::Live, u64::MAX));
        let count = live.clone().count();
        let offsets = live.take(OFFSETS_MAX).map(|(_, block)| block.saturating_mul(BLOCK_BYTES as u64));
        UnreadableBlocks {
            revision: self.revision,
            count: count as u64,
            in_snapshots: (self.blocks.len() - count) as u64,
            is_partial: self.is_partial,
            offsets: offsets.collect(),
        }
    }
}

impl Owner {
    /// Returns the blocks known to be unreadable in any view, in ascending order.
    #[must_use]
    pub fn unreadable_blocks(&self) -> Vec<BlockIndex> {
        let blocks: BTreeSet<u64> = self.unreadable.blocks.iter().map(|(_, block)| *block).collect();
        blocks.into_iter().map(BlockIndex).collect()
    }

    fn reaches_all_members(&self) -> bool {
        self.view().is_some_and(|view| view.isr.len() == self.readable().len())
    }

    /// Records a block that every reachable in-sync member has failed to read.
    pub(super) fn note_failed_read(&mut self, view: View, block: BlockIndex) {
        if self.reaches_all_members() {
            self.note_unreadable(view, block);
        } else {
            self.unreadable.has_unconfirmed = true;
        }
    }

    /// Raises the revision once an unconfirmed read can be confirmed, so that the daemon repeats its damage check. The
    /// last check may have recorded a block that is not listed here, and whose overwrite would change no revision.
    pub(super) fn advance_unreadable(&mut self) {
        if self.unreadable.has_unconfirmed && self.reaches_all_members() {
            self.unreadable.has_unconfirmed = false;
            self.unreadable.revision += 1;
        }
    }

    /// Records a block that every in-sync member has failed to read.
    pub(super) fn note_unreadable(&mut self, view: View, block: BlockIndex) {
        // Don't record the block if its snapshot has been deleted meanwhile: replicas report reads of a deleted
        // snapshot as damage too.
        if self.unknown_view_error(view).is_none() {
            self.unreadable.note(view, block);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::SnapshotId;

    #[test]
    fn the_list_is_bounded_and_says_when_it_is_partial() {
        let mut list = Unreadable::default();
        list.note(View::Snapshot(SnapshotId(1)), BlockIndex(3));
        (0..10_000).for_each(|block| list.note(View::Live, BlockIndex(block)));
        list.forget(View::Live, BlockIndex(1), 3);
        let summary = list.summary();
        assert_eq!((summary.count, summary.in_snapshots), (REMEMBERED_MAX as u64 - 4, 1));
        assert_eq!(summary.offsets, [0, 4, 5, 6, 7, 8, 9, 10].map(|block| block * BLOCK_BYTES as u64));
        assert!(summary.is_partial);
    }

    #[test]
    fn the_summary_changes_with_the_list_and_never_repeats() {
        let mut list = Unreadable::default();
        let mut seen = vec![list.summary()];
        // Blocks are found and overwritten in turn, both among the listed offsets and after them.
        for block in (0..2 * OFFSETS_MAX as u64).map(BlockIndex) {
            for is_unreadable in [true, false, true] {
                let mut change = || {
                    if is_unreadable {
                        list.note(View::Live, block);
                    } else {
                        list.forget(View::Live, block, 1);
                    }
                    list.summary()
                };
                let summary = change();
                assert!(!seen.contains(&summary), "{summary:?}");
                assert_eq!(change(), summary, "a repeated check must not cause another one");
                seen.push(summary);
            }
        }
    }
}
