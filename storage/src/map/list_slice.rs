//! Lists of blocks that are built incrementally, in slices.
//!
//! Building a list may visit every leaf of a volume and blocks reads and writes meanwhile, so the lock is released
//! between slices. A concurrent change may or may not appear in the list, as if the list had been requested a moment
//! later.

use std::collections::BTreeSet;
use std::ops::Range;
use types::BlockIndex;

/// Number of leaf pages that a block map scan visits at a time, which takes some tens of microseconds. Small in tests,
/// so that their scans take several slices.
pub const SLICE_LEAVES: usize = if cfg!(test) { 3 } else { 128 };

/// A partial result of a block map scan, with the position at which the scan continues.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListSlice {
    /// The blocks that this part of the scan found, in ascending order.
    pub blocks: Vec<BlockIndex>,
    /// The block at which to continue the listing, or `None` if the list is complete.
    pub next: Option<BlockIndex>,
}

impl ListSlice {
    /// Merges partial block lists for the same range. The result ends where the least complete list ends, and has at
    /// most `limit` blocks.
    pub fn union(lists: impl IntoIterator<Item = Self>, limit: usize) -> Self {
        let (mut found, mut next) = (BTreeSet::new(), None);
        for list in lists {
            found.extend(list.blocks);
            next = [next, list.next].into_iter().flatten().min();
        }
        let is_certain = |block: &BlockIndex| next.is_none_or(|next| *block < next);
        let mut blocks: Vec<BlockIndex> = found.into_iter().take_while(is_certain).collect();
        if let Some(beyond) = blocks.get(limit).copied() {
            blocks.truncate(limit);
            next = Some(beyond);
        }
        Self { blocks, next }
    }

    /// Collects up to `limit` blocks of `range` by calling `slice` repeatedly with the remaining range and limit.
    /// Returns `None` if `slice` does, which means that there is nothing to list.
    ///
    /// # Errors
    /// Returns the error of `slice`.
    pub fn gather<E>(
        range: Range<BlockIndex>,
        limit: usize,
        mut slice: impl FnMut(Range<BlockIndex>, usize) -> Result<Option<Self>, E>,
    ) -> Result<Option<Vec<BlockIndex>>, E> {
        let (mut found, mut from) = (Vec::new(), range.start);
        loop {
            let Some(Self { blocks, next }) = slice(from..range.end, limit - found.len())? else {
                return Ok(None);
            };
            found.extend(blocks);
            match next {
                Some(next) if found.len() < limit => from = next,
                _ => return Ok(Some(found)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(blocks: &[u64], next: Option<u64>) -> ListSlice {
        ListSlice { blocks: blocks.iter().copied().map(BlockIndex).collect(), next: next.map(BlockIndex) }
    }

    #[test]
    fn lists_count_together_only_as_far_as_all_of_them_reach() {
        let both = || [list(&[1, 5, 9], Some(12)), list(&[2, 5, 20, 30], None)];
        assert_eq!(ListSlice::union(both(), 9), list(&[1, 2, 5, 9], Some(12)));
        assert_eq!(ListSlice::union(both(), 3), list(&[1, 2, 5], Some(9)));
        assert_eq!(ListSlice::union([list(&[4], None)], 1), list(&[4], None));
        assert_eq!(ListSlice::union([], 1), ListSlice::default());
    }
}
