//! Handles discard and write-zeroes requests over long ranges by zeroing only the blocks that hold data.
//!
//! `mkfs` and `fstrim` discard whole disks that are mostly unwritten. The owner skips these holes, which keeps them out
//! of the replicas' logs. This matters most for replicas that are being resynced or run an older release, because they
//! store a tombstone for every discarded block.
//!
//! Invariant: a hole is skipped only after every write that may have created it is acknowledged.

use super::VolumeHandle;
use crate::limits::ZERO_BLOCKS_MAX;
use crate::map::LEAF_BLOCKS;
use crate::owner::config::{VolumeError, VolumeState, VolumeStatus};
use crate::owner::core::{BlockQuery, QueryResult};
use crate::owner::spans::Span;
use crate::owner::task::Message;
use crate::types::View;
use std::ops::Range;
use types::BlockIndex;

/// When zeroing a range, unallocated holes of up to this many blocks are zeroed too instead of skipped. They touch at
/// most two map leaves, whereas skipping them costs a round trip.
const HOLE_BLOCKS_MAX: u64 = LEAF_BLOCKS;

const RUN_BLOCKS_MAX: u64 = ZERO_BLOCKS_MAX as u64;

impl VolumeHandle {
    /// Makes whole blocks read as zero.
    pub(super) async fn zero_blocks(&self, first: u64, end: u64) -> Result<(), VolumeError> {
        if first >= end {
            return Ok(());
        }
        let _held = self.spans.hold(Span::whole(first..end)).await;
        let mut at = first;
        while at < end {
            let listed = if end - at > HOLE_BLOCKS_MAX { self.blocks_with_data(at..end).await } else { None };
            let (runs, next) = match listed {
                Some((blocks, is_full)) => runs_of(&blocks, is_full, end),
                None => {
                    let next = end.min(at + RUN_BLOCKS_MAX);
                    (std::iter::once(at..next).collect(), next)
                }
            };
            let mut answers = Vec::with_capacity(runs.len());
            for run in runs {
                let count = u32::try_from(run.end - run.start).expect("a run is bounded");
                answers.push(self.submit(BlockIndex(run.start), count, None).await?);
            }
            for answer in answers {
                answer.await.map_err(|_| VolumeError::Closed)??;
            }
            at = next;
        }
        Ok(())
    }

    /// Returns the first allocated blocks in `range` and whether more may follow. Returns `None` if the query fails; a
    /// persistent error is then reported by the caller's next write.
    async fn blocks_with_data(&self, range: Range<u64>) -> Option<(Vec<BlockIndex>, bool)> {
        let (from, end) = (BlockIndex(range.start), BlockIndex(range.end));
        let look = BlockQuery::Allocated { view: View::Live, from, end };
        let looked = self.ask(VolumeError::Closed, |answer| Message::Query { look, answer }).await;
        let Ok(QueryResult::Blocks { blocks, full }) = looked else { return None };
        // Wait until all issued writes are acknowledged. The query result may reflect a discard that one replica has
        // applied but that is still in flight and could be lost.
        let issued = self.status().issued;
        let is_active = |status: &VolumeStatus| status.state == VolumeState::Active;
        let mut watch = self.watch();
        let status =
            *watch.wait_for(|status| status.acknowledged >= issued || !is_active(status)).await.ok()?;
        is_active(&status).then_some((blocks, full))
    }
}

/// Merges one batch of listed `blocks` into ranges to zero, ignoring blocks from `end` on. Also returns the block at
/// which to continue the listing.
fn runs_of(blocks: &[BlockIndex], is_full: bool, end: u64) -> (Vec<Range<u64>>, u64) {
    let mut runs: Vec<Range<u64>> = Vec::new();
    for &BlockIndex(block) in blocks.iter().take_while(|block| block.0 < end) {
        match runs.last_mut() {
            Some(run) if block - run.end <= HOLE_BLOCKS_MAX && block - run.start < RUN_BLOCKS_MAX => {
                run.end = block + 1;
            }
            _ => runs.push(block..block + 1),
        }
    }
    let next = runs.last().filter(|_| is_full).map_or(end, |run| run.end);
    (runs, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(blocks: impl IntoIterator<Item = u64>, is_full: bool, end: u64) -> (Vec<Range<u64>>, u64) {
        runs_of(&blocks.into_iter().map(BlockIndex).collect::<Vec<_>>(), is_full, end)
    }

    #[test]
    fn runs_span_small_holes_and_skip_large_ones() {
        assert_eq!(runs([], false, 9_000), (vec![], 9_000));
        assert_eq!(runs([3, 4, 100, 500], false, 9_000), (vec![3..101, 500..501], 9_000));
        assert_eq!(runs(0..5_000, true, 9_000), (vec![0..4_096, 4_096..5_000], 5_000));
        assert_eq!(runs([7, 300, 9_000], false, 9_000), (vec![7..8, 300..301], 9_000));
    }
}
