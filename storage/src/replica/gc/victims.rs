//! Decides whether garbage is collected, and in which segment.
//!
//! While space is ample, the victim has little live data that has not changed for a long time. Otherwise it is the
//! segment with the least live data. One ranking of all segments yields a fixed share of them, so the cost for each
//! victim does not grow with the disk.

use crate::limits::WINDOW_BYTES;
use crate::log::SegmentId;
use crate::replica::catalog::Catalog;
use crate::replica::engine::Engine;
use std::cmp::Reverse;
use std::ops::RangeInclusive;
use types::limits::BLOCK_BYTES;

/// Garbage collection starts when the live share of the log falls below the disk's usage percentage, clamped to this
/// range. A higher threshold would make it write more than twice as much as the guests. A lower one leaves more
/// garbage, which matters less on an emptier disk.
const LIVE_PERCENT: RangeInclusive<u64> = 50..=70;

/// Lower end of [`LIVE_PERCENT`] during a burst of writes. Collection would take the disk from the guests, to copy blocks
/// that the burst may be about to overwrite.
const DEFERRED_LIVE_PERCENT: u64 = 33;

/// Maximum percentage of live data in a segment chosen for garbage collection; above it, almost nothing is freed.
const VICTIM_PERCENT_MAX: u64 = 95;

/// Under space pressure, recent writes may amount to one part in this many of the garbage. Each counts as live in addition
/// to the blocks that the maps point to, so those of many volumes could make every segment of a small disk look full.
const RECENT_SHARE_DIVISOR: u64 = 4;

/// A log with at most this many segments in use is not collected unless the disk is short of space.
const SEGMENTS_MIN: u64 = 6;

/// Under space pressure, age counts only within the newest part in this many of the log. Its map pages are about to be
/// replaced, so relocating them would be wasted.
const YOUNG_SHARE_DIVISOR: usize = 16;

/// A ranking yields one victim for this many segments, and visits this many each time it takes the catalog lock.
const SEGMENTS_PER_VICTIM: usize = 256;

/// A ranking that found no victim is repeated once a block has changed for this many segments.
const SEGMENTS_PER_CHANGE: u64 = 64;

/// The next segment to be garbage-collected.
pub(super) struct Victim {
    pub segment: SegmentId,
    /// Number of its blocks that are not live.
    pub gain: u64,
}

/// What the choice of a victim depends on, apart from the segment.
#[derive(Clone, Copy)]
struct Search {
    current: SegmentId,
    is_pressed: bool,
    /// Maximum number of blocks that the collection may write.
    budget: u64,
    /// Number of map pages in the store.
    pages: u64,
}

impl<T> Engine<T> {
    /// Picks the next victim, if the log holds too much garbage or the disk `is_pressed` for space.
    pub(super) fn victim(&mut self, is_pressed: bool) -> Option<Victim> {
        let current = self.log.segment().filter(|_| is_pressed || self.is_wasteful())?;
        if is_pressed {
            self.limit_recent_writes();
        }
        let (garbage, budget) = (self.garbage_blocks(), self.gc_budget());
        let change = |[old_garbage, old_budget]: [u64; 2]| {
            garbage.abs_diff(old_garbage).max(budget.abs_diff(old_budget))
        };
        if self
            .gc
            .fruitless_at
            .is_some_and(|old| change(old) < self.segments.len() as u64 / SEGMENTS_PER_CHANGE)
        {
            return None;
        }
        let search = Search {
            current,
            is_pressed,
            budget,
            pages: self.reader.look(|catalog| catalog.maps.pages_total()),
        };
        let victim = self.next_ranked(search).or_else(|| {
            self.gc.ranked = self.rank(search);
            self.next_ranked(search)
        });
        self.gc.fruitless_at = victim.is_none().then_some([garbage, budget]);
        victim
    }

    /// Drops the oldest recent writes of all volumes, until they fit into one write window or their share of the garbage.
    fn limit_recent_writes(&mut self) {
        let blocks_max =
            (self.garbage_blocks() / RECENT_SHARE_DIVISOR).max((WINDOW_BYTES / BLOCK_BYTES) as u64);
        while self.reader.look(|catalog| catalog.recent_segments.total()) > blocks_max {
            self.reader.change_after_yield(|Catalog { volumes, recent_segments, .. }| {
                volumes.values_mut().for_each(|volume| volume.recent.halve(recent_segments));
            });
            self.account_segments();
            self.gc.fruitless_at = None;
        }
    }

    fn is_wasteful(&self) -> bool {
        let lowest = if self.gc.is_deferred { DEFERRED_LIVE_PERCENT } else { *LIVE_PERCENT.start() };
        let (live_percent, in_use) =
            (self.space.percent().clamp(lowest, *LIVE_PERCENT.end()), self.segments_in_use() as u64);
        in_use > SEGMENTS_MIN
            && in_use * self.segment_blocks() * live_percent > self.reader.look(Catalog::live_blocks) * 100
    }

    fn next_ranked(&mut self, search: Search) -> Option<Victim> {
        loop {
            let segment = self.gc.ranked.pop()?;
            if let Some(gain) = self.reader.look(|catalog| self.gain(catalog, segment, search)) {
                return Some(Victim { segment, gain });
            }
        }
    }

    /// Returns the best victims, best last.
    fn rank(&self, search: Search) -> Vec<SegmentId> {
        let (mut segments, mut scores) = (self.segments.iter().copied(), Vec::new());
        let age_max = if search.is_pressed {
            self.segments.len().div_ceil(YOUNG_SHARE_DIVISOR) as u64
        } else {
            u64::MAX
        };
        while segments.len() > 0 {
            self.reader.change_after_yield(|catalog| {
                scores.extend(segments.by_ref().take(SEGMENTS_PER_VICTIM).filter_map(|segment| {
                    let gain = self.gain(catalog, segment, search)?;
                    // Benefit over cost: (blocks freed × age) / (blocks read + blocks rewritten).
                    let age = search.current.0.saturating_sub(segment.0).min(age_max);
                    Some((Reverse(gain * age * 1_000 / (2 * self.segment_blocks() - gain)), segment))
                }));
            });
        }
        scores.sort_unstable();
        scores.truncate(self.segments.len().div_ceil(SEGMENTS_PER_VICTIM));
        scores.into_iter().rev().map(|(_, segment)| segment).collect()
    }

    /// Returns the number of blocks that collecting a segment frees, or `None` if it is not to be collected.
    fn gain(&self, catalog: &Catalog, segment: SegmentId, search: Search) -> Option<u64> {
        let (blocks, live) = (self.segment_blocks(), catalog.live_of(segment));
        let is_hopeless =
            live * 100 > blocks * VICTIM_PERCENT_MAX || self.gc.stuck.get(&segment) == Some(&live);
        if live == 0 || is_hopeless || segment == search.current || self.gc.cleaned.contains(&segment) {
            return None;
        }
        let mapped = catalog.maps.live().get(&segment).copied().unwrap_or(0);
        (live + search.pages.min(catalog.maps.pages_dirtied_by(mapped)) <= search.budget)
            .then_some(blocks - live)
    }
}
