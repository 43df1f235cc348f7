//! Volume operations other than reads and writes: snapshots, clones, allocation and change queries, and scrub.

use super::config::VolumeError;
use super::core::{BlockQuery, QueryResult};
use super::handle::{BLOCK, VolumeHandle};
use super::task::Message;
use crate::types::{Lineage, Tail, View, VolumeOp};
use std::ops::Range;
use std::time::Duration;
use types::{BlockIndex, SnapshotId, StoreId, VolumeId};

/// One batch of a paginated list of disjoint byte ranges, in ascending order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ranges {
    pub ranges: Vec<Range<u64>>,
    /// Byte offset at which the next page starts; `None` on the last page.
    pub next: Option<u64>,
}

/// Progress of a scrub, summed over all replicas and snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScrubProgress {
    /// Number of blocks read and verified against their checksums.
    pub checked: u64,
    /// Number of damaged blocks found.
    pub damaged: u64,
    /// Number of damaged blocks repaired from another replica.
    pub repaired: u64,
    /// Share of the volume's blocks that the scrub has passed so far, in permille.
    pub permille: u32,
}

/// Scope and pace of a scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScrubOptions {
    /// Restricts the scrub to this store's replica; `None` scrubs all in-sync replicas.
    pub store: Option<StoreId>,
    /// Pause after every 256 scrubbed blocks, which limits the scrub's rate.
    pub pace: Duration,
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

    async fn query(&self, look: BlockQuery) -> Result<QueryResult, VolumeError> {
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

    /// Scrubs the volume and its snapshots: verifies all data on the in-sync replicas against its checksums, and
    /// repairs damaged blocks from intact replicas. Calls `progress` after each step.
    ///
    /// # Errors
    /// Fails if the volume is fenced or closed, or the selected store has no in-sync replica. Unrepairable blocks are
    /// only counted.
    pub async fn scrub(
        &self,
        options: ScrubOptions,
        mut progress: impl FnMut(ScrubProgress),
    ) -> Result<ScrubProgress, VolumeError> {
        let (lineage, mut members) = self.lineage().await?;
        if let Some(store) = options.store {
            members.retain(|member| *member == store);
            if members.is_empty() {
                return Err(VolumeError::NoReplica { store });
            }
        }
        let snapshots = lineage.snapshots.iter().map(|info| View::Snapshot(info.snapshot));
        let parts = (lineage.snapshots.len() as u64 + 1) * members.len() as u64;
        let mut total = ScrubProgress::default();
        let mut part = 0;
        for view in snapshots.chain([View::Live]) {
            for &store in &members {
                let mut next = Some(BlockIndex(0));
                while let Some(from) = next {
                    next = match self.query(BlockQuery::Verify { store, view, from }).await {
                        Ok(QueryResult::Verified { checked, damaged, next }) => {
                            total.checked += checked;
                            self.repair(store, view, damaged, &mut total).await;
                            next
                        }
                        Ok(other) => unreachable!("{other:?} answers another question"),
                        Err(error @ (VolumeError::Fenced { .. } | VolumeError::Closed)) => return Err(error),
                        // The snapshot was deleted or the replica left the in-sync set during the scrub.
                        Err(_) => None,
                    };
                    total.permille = self.permille_of(part, next, parts);
                    progress(total);
                    tokio::time::sleep(options.pace).await;
                }
                part += 1;
            }
        }
        Ok(total)
    }

    /// Returns the progress, in permille, of a scrub that makes `parts` passes over the volume. `next` is the block at
    /// which pass `part` continues, or `None` if that pass has ended.
    fn permille_of(&self, part: u64, next: Option<BlockIndex>, parts: u64) -> u32 {
        let blocks = (self.size_bytes() / BLOCK).max(1);
        let at = next.map_or(blocks, |next| next.0.min(blocks));
        let done = u128::from(part) * u128::from(blocks) + u128::from(at);
        let permille = done * 1000 / (u128::from(parts) * u128::from(blocks)).max(1);
        u32::try_from(permille).unwrap_or(1000).min(1000)
    }

    async fn repair(&self, store: StoreId, view: View, damaged: Vec<BlockIndex>, total: &mut ScrubProgress) {
        for first in damaged {
            total.damaged += 1;
            // A replica may learn of a resize before the owner does, so the block can lie beyond the size that the
            // owner knows.
            let len = BLOCK.min(self.size_bytes().saturating_sub(first.0.saturating_mul(BLOCK)));
            let len = usize::try_from(len).expect("a block is small");
            let Ok(data) = self.read_view(view, first.0 * BLOCK, len).await else {
                if view != View::Live {
                    // The live volume may share the snapshot's damaged block. Read the block from the live volume too,
                    // so that it is recorded as unreadable if that read fails.
                    let _ = self.read_view(View::Live, first.0 * BLOCK, len).await;
                }
                continue;
            };
            let mut block = data.to_vec();
            block.resize(usize::try_from(BLOCK).expect("a block is small"), 0);
            let data = block.into();
            let repaired =
                self.ask(VolumeError::Closed, |answer| Message::Repair { store, first, data, answer }).await;
            total.repaired += u64::from(repaired.is_ok());
        }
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
