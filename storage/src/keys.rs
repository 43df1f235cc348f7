//! Identifiers of block maps, their pages and block versions. Log records and map pages both store them.

use serde::{Deserialize, Serialize};
use types::{Epoch, Sequence};

/// Identifies one map tree of a store. Ids are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TreeId(pub u64);

/// The version of a block, identified by the write that produced it. Versions are ordered like the writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct BlockVersion {
    /// Epoch of the write that produced the block.
    pub epoch: Epoch,
    /// Sequence number of the write that produced the block.
    pub sequence: Sequence,
}

/// Identifies one page of a map tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PageKey {
    pub tree: TreeId,
    /// Height of the page in the tree; leaves have level 0.
    pub level: u8,
    /// Position of this block map page among the pages on the same tree level.
    pub index: u64,
}
