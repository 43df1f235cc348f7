//! Tracks the blocks of a resync that are queued or in flight, and batches adjacent blocks.
//!
//! ```text
//!  listed ──▶ waiting ───adjacent───▶ fetching ──▶ storing ──▶ settled
//!                ▲                       │ ├─ nothing to store ──▲
//!                └── the source is gone ─┘ └─ damaged ─▶ set aside ─▶ fetching, or settled as damaged
//! ```
//! Invariants: no block is in flight twice, and every listed block is waiting, in flight or settled.

use crate::hashed::Checksums;
use crate::wire::{FETCH_BLOCKS_MAX, WireRun, WireVersion};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use types::{BlockIndex, VolumeId};

/// Maximum number of blocks in flight per resync; hides the round-trip time but leaves bandwidth for guest I/O.
pub const BLOCKS_IN_FLIGHT: usize = 128;

/// A range of adjacent blocks that a resync copies together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockRun {
    pub first: BlockIndex,
    pub count: u32,
}

impl BlockRun {
    /// Returns the run's block indexes as a range, saturating on overflow. The indexes come unvalidated from a peer's
    /// block list; invalid ones are refused later, when they are requested.
    pub fn blocks(self) -> Range<u64> {
        self.first.0..self.first.0.saturating_add(u64::from(self.count))
    }
}

/// The stage that a block has reached while a resync is copying it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Fetching,
    Storing,
    /// The source replica failed to read the run that contains this block, so the block is fetched on its own.
    SetAside,
}

/// Fetched blocks that are to be stored on the resync target.
#[derive(Debug, PartialEq, Eq)]
pub struct FetchedBlocks {
    pub runs: Vec<WireRun>,
    pub checksums: Checksums,
    pub data: Bytes,
}

/// The queue of blocks to copy in one stage of a resync.
#[derive(Debug, Default)]
pub struct CopyQueue {
    waiting: VecDeque<BlockIndex>,
    in_flight: BTreeMap<BlockIndex, Step>,
    /// Number of blocks found so far that need copying; `settled` counts those that are done.
    listed: u64,
    settled: u64,
}

impl CopyQueue {
    /// Increases the count of blocks that the resync has to copy by `blocks`.
    pub fn list(&mut self, blocks: usize) {
        self.listed += blocks as u64;
    }

    /// Queues blocks for copying.
    pub fn push(&mut self, blocks: Vec<BlockIndex>) {
        self.waiting.extend(blocks);
    }

    /// Returns whether the queue is short enough to accept another batch of blocks to copy.
    pub fn wants_more(&self) -> bool {
        self.waiting.len() < BLOCKS_IN_FLIGHT
    }

    /// Returns whether no block is waiting to be copied or in flight.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }

    /// Returns the lowest block that is waiting or in flight.
    pub fn lowest(&self) -> Option<BlockIndex> {
        self.waiting.iter().chain(self.in_flight.keys().next()).min().copied()
    }

    /// Returns the number of blocks that are known to still need copying.
    pub fn left(&self) -> u64 {
        self.listed.saturating_sub(self.settled)
    }

    /// Returns the next run of blocks to fetch, if the in-flight limit allows.
    pub fn fetch_next(&mut self) -> Option<BlockRun> {
        let room = BLOCKS_IN_FLIGHT.saturating_sub(self.in_flight.len()).min(FETCH_BLOCKS_MAX);
        let mut next: Option<BlockRun> = None;
        while let Some(block) = self.waiting.front().copied() {
            if self.in_flight.contains_key(&block) {
                // Skip a block that is already being copied; it was queued twice.
                self.waiting.pop_front();
                self.settled += 1;
                continue;
            }
            match &mut next {
                None if room > 0 => next = Some(BlockRun { first: block, count: 1 }),
                Some(run) if run.blocks().end == block.0 && (run.count as usize) < room => run.count += 1,
                _ => break,
            }
            self.waiting.pop_front();
            self.in_flight.insert(block, Step::Fetching);
        }
        next
    }

    /// Requeues all blocks that are being fetched, after the replica that they were fetched from became unavailable.
    pub fn source_is_gone(&mut self) {
        let is_fetching = |(_, step): &(&BlockIndex, &Step)| **step == Step::Fetching;
        let fetching: Vec<BlockIndex> =
            self.in_flight.iter().filter(is_fetching).map(|(block, _)| *block).collect();
        for block in fetching.into_iter().rev() {
            self.in_flight.remove(&block);
            self.waiting.push_front(block);
        }
    }

    /// Marks blocks that the source replica failed to read, so that they are fetched one by one instead.
    pub fn set_aside(&mut self, blocks: BlockRun) {
        self.in_flight.extend(blocks.blocks().map(|block| (BlockIndex(block), Step::SetAside)));
    }

    /// Marks a block that the resync source failed to read as done, once it needs no copying or has been stored as
    /// damaged.
    pub fn settle_aside(&mut self, block: BlockIndex) {
        self.settle(BlockRun { first: block, count: 1 }.blocks(), Step::SetAside);
    }

    /// Handles blocks fetched from a resync source, and returns those that must be written to the replica being
    /// resynced, if any.
    ///
    /// # Errors
    /// Fails if the response doesn't match the requested blocks.
    pub fn fetched(
        &mut self,
        volume: VolumeId,
        asked: BlockRun,
        runs: &[WireRun],
        data: &Bytes,
        is_wanted: impl Fn(WireVersion) -> bool,
    ) -> Result<Option<FetchedBlocks>, FetchMismatch> {
        covers(asked, runs, data)?;
        let (mut stored, mut numbers, mut parts) = (Vec::new(), Vec::new(), Vec::new());
        let mut at = 0;
        for run in runs {
            let behind = at + run.data_bytes();
            let blocks = BlockRun { first: run.first, count: run.count }.blocks();
            if is_wanted(run.version) {
                self.in_flight.extend(blocks.clone().map(|block| (BlockIndex(block), Step::Storing)));
                stored.push(*run);
                parts.push(data.slice(at..behind));
                numbers.extend(blocks.filter(|_| !run.zero));
            } else {
                self.settle(blocks.clone(), Step::Fetching);
                self.settle(blocks, Step::SetAside);
            }
            at = behind;
        }
        // Concatenate the wanted parts only if some runs were skipped. Usually none are, and the fetched buffer is
        // reused without a copy.
        let is_all = parts.iter().map(Bytes::len).sum::<usize>() == data.len();
        let data = if is_all { data.clone() } else { parts.concat().into() };
        let checksums = Checksums::of(volume, numbers.into_iter(), &data);
        Ok((!stored.is_empty()).then_some(FetchedBlocks { runs: stored, checksums, data }))
    }

    /// Records that the resync target has stored a range of blocks. Returns how many of those blocks were in flight.
    pub fn stored(&mut self, blocks: BlockRun) -> u64 {
        self.settle(blocks.blocks(), Step::Storing)
    }

    /// Completes those of `blocks` that are in flight at step `from`, and returns their number. Blocks at another step
    /// are left alone, because a block that needed no write may have been queued again since.
    fn settle(&mut self, blocks: Range<u64>, from: Step) -> u64 {
        let before = self.in_flight.len();
        for block in blocks.map(BlockIndex) {
            if self.in_flight.get(&block) == Some(&from) {
                self.in_flight.remove(&block);
            }
        }
        let settled = (before - self.in_flight.len()) as u64;
        self.settled += settled;
        settled
    }
}

/// Error: a replica's response to a `Fetch` request doesn't contain exactly the requested blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchMismatch;

/// Checks that `runs` are exactly the requested blocks and that `data` has the matching length.
fn covers(asked: BlockRun, runs: &[WireRun], data: &Bytes) -> Result<(), FetchMismatch> {
    let (mut next, mut count, mut bytes) = (asked.first, 0, 0);
    for run in runs {
        next = run.end().filter(|_| run.first == next).ok_or(FetchMismatch)?;
        count += u64::from(run.count);
        bytes += run.data_bytes();
    }
    if count == u64::from(asked.count) && bytes == data.len() { Ok(()) } else { Err(FetchMismatch) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hashed::HashedBlocks;
    use types::limits::BLOCK_BYTES;
    use types::{Epoch, Sequence};

    const VOLUME: VolumeId = VolumeId(1);

    fn version(sequence: u64) -> WireVersion {
        WireVersion { epoch: Epoch(1), sequence: Sequence(sequence) }
    }

    fn run(first: u64, count: u32, sequence: u64, zero: bool) -> WireRun {
        WireRun { first: BlockIndex(first), count, version: version(sequence), zero }
    }

    fn copies(blocks: impl IntoIterator<Item = u64>) -> CopyQueue {
        let mut copies = CopyQueue::default();
        let blocks: Vec<_> = blocks.into_iter().map(BlockIndex).collect();
        copies.list(blocks.len());
        copies.push(blocks);
        copies
    }

    fn fetched(copies: &mut CopyQueue) -> Vec<Range<u64>> {
        std::iter::from_fn(|| copies.fetch_next()).map(BlockRun::blocks).collect()
    }

    #[test]
    fn neighbours_go_together_and_no_block_goes_twice() {
        let mut copies = copies((0..20).chain([22, 23, 30, 5, 31]));
        assert_eq!(fetched(&mut copies), [0..16, 16..20, 22..24, 30..32]);
        assert_eq!(copies.left(), 24, "the one that was listed twice is settled");
    }

    #[test]
    fn what_is_on_its_way_is_bounded_and_comes_again_when_its_source_is_gone() {
        const MAX: u64 = BLOCKS_IN_FLIGHT as u64;
        let mut copies = copies(0..MAX + 40);
        let first = fetched(&mut copies);
        assert_eq!(first.iter().map(|blocks| blocks.end - blocks.start).sum::<u64>(), MAX);
        copies.source_is_gone();
        assert_eq!(fetched(&mut copies), first);
        let stored: Vec<_> = (16..32).map(|block| run(block, 1, 4, true)).collect();
        let asked = BlockRun { first: BlockIndex(16), count: 16 };
        assert!(copies.fetched(VOLUME, asked, &stored, &Bytes::new(), |_| true).unwrap().is_some());
        assert_eq!((copies.fetch_next(), copies.stored(asked), copies.left()), (None, 16, MAX + 24));
        assert_eq!(copies.fetch_next(), Some(BlockRun { first: BlockIndex(MAX), count: 16 }));
        assert_eq!(copies.fetch_next(), None);
    }

    #[test]
    fn a_block_that_is_listed_again_is_waited_for() {
        let mut copies = copies([7, 8]);
        let asked = copies.fetch_next().unwrap();
        let runs = [run(7, 1, 4, true), run(8, 1, 0, true)];
        copies.fetched(VOLUME, asked, &runs, &Bytes::new(), |version| version.sequence.0 > 0).unwrap();
        copies.push(vec![BlockIndex(8)]);
        assert_eq!(copies.fetch_next(), Some(BlockRun { first: BlockIndex(8), count: 1 }));
        assert_eq!(copies.stored(asked), 1);
        assert!(!copies.is_empty(), "block 8 is being fetched");
    }

    #[test]
    fn a_block_that_no_volume_has_is_no_answer() {
        for first in [u64::MAX, u64::MAX - 1] {
            let mut copies = copies((first..=u64::MAX).chain([7]));
            let asked = copies.fetch_next().unwrap();
            assert_eq!(asked.first.0, first);
            assert_eq!(copies.fetch_next(), Some(BlockRun { first: BlockIndex(7), count: 1 }));
            for runs in [vec![run(first, asked.count, 4, true)], vec![]] {
                let stored = copies.fetched(VOLUME, asked, &runs, &Bytes::new(), |_| true);
                assert_eq!(stored, Err(FetchMismatch));
            }
            assert!(!copies.is_empty());
        }
    }

    #[test]
    fn only_what_is_wanted_is_stored_with_its_own_data() {
        let mut copies = copies(7..13);
        let asked = copies.fetch_next().unwrap();
        let data: Bytes = [1_u8, 2, 3].map(|fill| vec![fill; BLOCK_BYTES]).concat().into();
        let runs = [run(7, 1, 4, false), run(8, 2, 9, false), run(10, 2, 3, true), run(12, 1, 0, true)];
        let wanted = |version: WireVersion| [3, 9].contains(&version.sequence.0);
        let stored = copies.fetched(VOLUME, asked, &runs, &data, wanted).unwrap().unwrap();
        assert_eq!(stored.runs, runs[1..3]);
        let content = HashedBlocks::new(VOLUME, BlockIndex(8), data.slice(BLOCK_BYTES..));
        assert_eq!((&stored.data, &stored.checksums), (content.data(), content.checksums()));
        assert_eq!((copies.left(), copies.stored(asked), copies.left()), (4, 4, 0));
        assert!(copies.is_empty());
    }

    #[test]
    fn an_answer_to_another_question_is_refused() {
        let data = Bytes::from(vec![1; 2 * BLOCK_BYTES]);
        let answers = [
            vec![],
            vec![run(7, 1, 4, false)],
            vec![run(7, 3, 4, false)],
            vec![run(8, 2, 4, false)],
            vec![run(7, 2, 4, true)],
            vec![run(7, 1, 4, false), run(7, 1, 4, false)],
            vec![run(7, u32::MAX, 4, true), run(9, 2, 4, false)],
        ];
        for runs in answers {
            let mut copies = copies(7..9);
            let asked = copies.fetch_next().unwrap();
            let stored = copies.fetched(VOLUME, asked, &runs, &data, |_| true);
            assert_eq!(stored, Err(FetchMismatch), "{runs:?}");
            copies.source_is_gone();
            assert_eq!(copies.fetch_next(), Some(asked), "nothing has changed");
        }
    }
}
