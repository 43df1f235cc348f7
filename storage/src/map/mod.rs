//! Block maps: the version and location of each block of a replica, as copy-on-write trees of 4 KiB pages stored in the
//! log.
//!
//! ```text
//!  root ─▶ node (level 4) ─▶ … ─▶ node (level 1) ─▶ leaf (level 0) ─▶ blocks in the log
//!          256 children: place, newest sequence below        128 blocks: version, place, checksum
//! ```
//! A page is modified in memory and written to a new address in the log by the next checkpoint. After a crash before
//! that, replay of the log's records repeats the change. The pages of all trees share one cache; a clean page may be
//! evicted at any time and is reread on demand. Scattered updates go to a [`journal`] instead of their pages.
//!
//! Invariants: a dirty page and all its ancestors are in memory. A page is written after its children. Each page and
//! data block belongs to exactly one tree, so a segment's live count is the number of its blocks and pages that are
//! still needed. A voided block stays in its tree until a copy or a write replaces it.
//!
//! Merged maps use the same page format to index several layers at once. This module deliberately does no I/O: pages
//! come from a [`PageReader`], and the checkpoint code writes them.

mod cache;
mod deltas;
mod hash;
mod held;
mod journal;
mod journaling;
mod list_slice;
mod merged;
mod page;
mod recount;
mod tree;
mod voids;
mod walk;
mod writeback;

#[cfg(test)]
mod tests;

pub use crate::keys::{BlockVersion, PageKey, TreeId};
pub use cache::{InMemory, LiveCounts, MapError, Maps, MissingPage, PageReader, Root, VoidLeaves};
pub use hash::QuickHash;
pub use held::{Held, WriteRange};
pub use journal::DELTA_BYTES_MAX;
pub use list_slice::ListSlice;
pub use merged::{LeavesToIndex, MARKS_MAX, MergedLookup};
pub use page::{BlockAddress, Content, Entry, LEAF_BLOCKS, PAGE_BYTES, Page};
pub use writeback::{CHECKPOINT_PAGES_MAX, PageWriteback};
