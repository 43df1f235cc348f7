//! Volume operations other than reads and writes: snapshots, clones, and allocation and change queries.

use super::config::VolumeError;
use super::core::{BlockQuery, QueryResult};
use super::handle::{BLOCK, VolumeHandle};
use super::task::Message;
use crate::types::{Lineage, Tail, View, VolumeOp};
use std::ops::Range;
use types::{BlockIndex, SnapshotId, StoreId, VolumeId};

/// One batch of a paginated list of disjoint byte ranges, in ascending order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ranges {
    pub ranges: Vec<Range<u64>>,
    /// Byte offset at which the next page starts; `None` on the last page.
    pub next: Option<u64>,
}

impl VolumeHandle {
    /// Takes a snapshot of all previously acknowledged writes; it is durable on every in-sync replica on return.
    /// Idempotent: a repeated call returns the same position.
    ///
    /// # Errors
    /// Fails if the volume has too many snapshots, or is fenced, draining or closed.
    pub async fn snapshot(&self, snapshot: SnapshotId) -> Result<Tail, VolumeError> {
        self.operate(VolumeOp::Snapshot { snapshot }).await
    }

    /// Deletes a snapshot if it exists, and returns the position of the deletion in the write order. The space is
    /// reclaimed in the background.
    ///
    /// # Errors
    /// Fails if the volume is fenced, draining or closed.
    pub async fn delete_snapshot(&self, snapshot: SnapshotId) -> Result<Tail, VolumeError> {
        self.operate(VolumeOp::DeleteSnapshot { snapshot }).await
    }

    /// Reverts the volume to a snapshot, discarding all later writes. The caller must ensure that there are no
    /// concurrent writes.
    ///
    /// # Errors
    /// Fails if the snapshot doesn't exist, or the volume is fenced, draining or closed.
    pub async fn revert(&self, snapshot: SnapshotId) -> Result<Tail, VolumeError> {
        self.operate(VolumeOp::Revert { snapshot }).await
    }

    /// Makes an unwritten volume a linked clone of another volume's snapshot; both share unmodified blocks. `at` is the
    /// position that [`snapshot`](Self::snapshot) returned. A replica whose store lacks the snapshot gets a full copy.
    ///
    /// # Errors
    /// Fails if the volume has been written to, or is fenced, draining or closed.
    pub async fn clone_of(
        &self,
        origin: VolumeId,
        snapshot: SnapshotId,
        at: Tail,
    ) -> Result<Tail, VolumeError> {
        self.operate(VolumeOp::Clone { origin, snapshot, at }).await
    }

    async fn operate(&self, op: VolumeOp) -> Result<Tail, VolumeError> {
        self.ask(VolumeError::Closed, |answer| Message::Op { op, answer }).await
    }

    pub(super) async fn query(&self, look: BlockQuery) -> Result<QueryResult, VolumeError> {
        self.ask(VolumeError::Closed, |answer| Message::Query { look, answer }).await
    }

    /// Returns the snapshots in creation order, and the in-sync stores.
    ///
    /// # Errors
    /// Fails if the volume is not active.
    pub async fn lineage(&self) -> Result<(Lineage, Vec<StoreId>), VolumeError> {
        match self.query(BlockQuery::Lineage).await? {
            QueryResult::Lineage { lineage, members } => Ok((lineage, members)),
            other => unreachable!("{other:?} answers another question"),
        }
    }

    /// Returns all allocated byte ranges of a volume or snapshot within the given range, in a single response.
    ///
    /// # Errors
    /// Fails if the range is out of bounds, the snapshot doesn't exist, or the volume is fenced or closed.
    pub async fn allocated(&self, view: View, offset: u64, len: u64) -> Result<Vec<Range<u64>>, VolumeError> {
        self.check(offset, len)?;
        let range = offset..offset + len;
        let end = BlockIndex(range.end.div_ceil(BLOCK));
        let mut ranges = Vec::new();
        let mut next = Some(BlockIndex(offset / BLOCK));
        while let Some(from) = next {
            let looked = self.query(BlockQuery::Allocated { view, from, end }).await?;
            next = add_blocks(&mut ranges, looked);
        }
        for part in &mut ranges {
            *part = part.start.max(range.start)..part.end.min(range.end);
        }
        ranges.retain(|part| !part.is_empty());
        Ok(ranges)
    }

    /// Returns the next batch of byte ranges, from `offset` on, in which `view` differs from snapshot `since`.
    ///
    /// # Errors
    /// Fails if the snapshot doesn't exist, or the volume is fenced or closed.
    pub async fn changed(&self, view: View, since: SnapshotId, offset: u64) -> Result<Ranges, VolumeError> {
        let from = BlockIndex(offset / BLOCK);
        let mut ranges = Vec::new();
        let next = add_blocks(&mut ranges, self.query(BlockQuery::Changed { view, since, from }).await?);
        let size = self.size_bytes();
        ranges.iter_mut().for_each(|range| range.end = range.end.min(size));
        Ok(Ranges { ranges, next: next.map(|block| block.0 * BLOCK) })
    }
}

/// Merges one batch of a paginated block list into the byte ranges in `ranges`. Returns the block at which the next
/// batch starts, if any.
fn add_blocks(ranges: &mut Vec<Range<u64>>, looked: QueryResult) -> Option<BlockIndex> {
    let QueryResult::Blocks { blocks, full } = looked else { unreachable!("an answer to another question") };
    for block in &blocks {
        let bytes = block.0 * BLOCK..(block.0 + 1) * BLOCK;
        match ranges.last_mut() {
            Some(last) if last.end == bytes.start => last.end = bytes.end,
            _ => ranges.push(bytes),
        }
    }
    blocks.last().filter(|_| full).map(|last| BlockIndex(last.0 + 1))
}
