//! The number and the age of the data blocks of each tree.

use super::hash::QuickHash;
use crate::keys::TreeId;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use types::Sequence;

/// Bounds on the sequence numbers of a tree's data. With them, garbage collection looks a block up in one layer instead
/// of one for each snapshot.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct WriteRange {
    oldest: Sequence,
    newest: Sequence,
}

impl WriteRange {
    /// The range of a tree from a checkpoint that records none.
    pub const UNKNOWN: Self = Self { oldest: Sequence(0), newest: Sequence::MAX };

    pub(super) fn of(sequence: Sequence) -> Self {
        Self { oldest: sequence, newest: sequence }
    }
}

/// The data that the trees hold. An unreadable page can leave a count too high, but never too low.
#[derive(Default)]
pub struct Held {
    trees: HashMap<TreeId, (u64, Option<WriteRange>), QuickHash>,
    total: u64,
}

impl Held {
    pub(super) fn total(&self) -> u64 {
        self.total
    }

    /// Returns a tree's number of data blocks, and their range if it ever had any.
    #[must_use]
    pub fn of(&self, tree: TreeId) -> (u64, Option<WriteRange>) {
        self.trees.get(&tree).copied().unwrap_or_default()
    }

    #[must_use]
    pub fn may_have(&self, tree: TreeId, write: Sequence) -> bool {
        self.of(tree).1.is_some_and(|range| (range.oldest..=range.newest).contains(&write))
    }

    /// Extends a tree's range by `added`.
    pub fn widen(&mut self, tree: TreeId, added: Option<WriteRange>) {
        let Some(added) = added else { return };
        let range = self.trees.entry(tree).or_default().1.get_or_insert(added);
        *range =
            WriteRange { oldest: range.oldest.min(added.oldest), newest: range.newest.max(added.newest) };
    }

    /// Records that a tree has lost `old` blocks and gained `new` ones.
    pub fn count(&mut self, tree: TreeId, old: u64, new: u64) {
        if old != new {
            let (count, _) = self.trees.entry(tree).or_default();
            let before = std::mem::replace(count, (*count + new).saturating_sub(old));
            self.total = self.total + *count - before;
        }
    }

    pub(super) fn forget(&mut self, tree: TreeId) {
        self.total -= self.trees.remove(&tree).unwrap_or_default().0;
    }
}
