//! Tracks and removes the log segments without live data. No step visits the others, of which a disk has 16,384 per TiB.

use crate::log::SegmentId;
use crate::replica::catalog::Catalog;
use crate::replica::engine::Engine;
use crate::replica::upkeep_state::UpkeepBudget;
use types::limits::BLOCK_BYTES;

/// Maximum number of segments removed in one step, since a write that arrives meanwhile must wait.
const REMOVALS_MAX: usize = 16;

impl<T> Engine<T> {
    /// Updates the amount of live data, and the set of segments that have none.
    pub(in crate::replica) fn account_segments(&mut self) {
        self.reader.change(|catalog| {
            self.gc.empty.extend(catalog.maps.take_emptied());
            self.gc.empty.extend(catalog.recent_segments.take_emptied());
            self.gc.empty.retain(|segment| self.segments.contains(segment) && !catalog.needs(*segment));
            self.space.live = catalog.maps.live_total() * BLOCK_BYTES as u64;
        });
    }

    /// Returns the number of finished segments without live data.
    pub(in crate::replica) fn dead_segments(&self) -> usize {
        self.gc.empty.len()
            - usize::from(self.log.segment().is_some_and(|current| self.gc.empty.contains(&current)))
    }

    /// Returns the number of segments that the next checkpoint will free.
    fn collected_segments(&self) -> usize {
        self.dead_segments() + self.gc.cleaned.difference(&self.gc.empty).count()
    }

    /// Returns the size of those segments, and of the part of the victim that has been collected.
    pub(in crate::replica) fn collected_blocks(&self) -> u64 {
        let cursor = self.gc.cursor.filter(|cursor| !self.gc.empty.contains(&cursor.segment));
        self.collected_segments() as u64 * self.segment_blocks()
            + cursor.map_or(0, |it| it.offset / BLOCK_BYTES as u64)
    }

    /// Returns the number of log segments that are still needed or being written.
    #[must_use]
    pub fn segments_in_use(&self) -> usize {
        self.segments.len() - self.collected_segments()
    }

    /// Returns the log segments older than segment `behind` that hold no live data.
    pub(in crate::replica) fn dead_before(&self, catalog: &Catalog, behind: SegmentId) -> Vec<SegmentId> {
        self.gc.empty.range(..behind).copied().filter(|segment| !catalog.needs(*segment)).collect()
    }

    /// Queues log segments without live data for removal. They must precede a durable checkpoint, so that a replay
    /// after a crash doesn't need them.
    pub(in crate::replica) fn remove_dead(&mut self, dead: Vec<SegmentId>) {
        for segment in dead {
            self.segments.remove(&segment);
            self.gc.empty.remove(&segment);
            self.dead_segments.push_back(segment);
        }
        // A segment that garbage collection fully processed but that still has live blocks is corrupt; mark it as
        // stuck.
        let cleaned = std::mem::take(&mut self.gc.cleaned);
        for segment in cleaned.into_iter().filter(|segment| self.segments.contains(segment)) {
            let live = self.reader.look(|catalog| catalog.live_of(segment));
            self.gc.stuck.insert(segment, live);
        }
        self.gc.stuck.retain(|segment, _| self.segments.contains(segment));
        if self.gc.cursor.is_some_and(|cursor| !self.segments.contains(&cursor.segment)) {
            self.gc.cursor = None;
        }
        self.gc.no_space_at = None;
    }

    /// Removes dead log segments that are queued for deletion. Removal is slow, so it takes one per commit, or several
    /// if the store is idle or short of space.
    pub(in crate::replica) fn remove_some(&mut self, share: UpkeepBudget) {
        if self.dead_segments.is_empty() {
            return;
        }
        let several = share.is_idle || self.is_short_of_space();
        let count = if several { self.dead_segments.len().min(REMOVALS_MAX) } else { 1 };
        for segment in self.dead_segments.drain(..count) {
            // A segment can be removed while reads are in flight: a read with a stale address gets an error or a
            // checksum mismatch, and looks the block up again.
            if let Err(error) = self.reader.disk().remove(segment) {
                tracing::warn!(%error, segment = segment.0, "a dead segment can't be removed");
                // Keep tracking the segment, so that the next checkpoint retries the removal.
                self.segments.insert(segment);
                self.gc.empty.insert(segment);
            }
        }
        self.space.poll_now(self.reader.disk());
    }
}

impl Catalog {
    /// Returns the number of live blocks and pages in a segment.
    pub(super) fn live_of(&self, segment: SegmentId) -> u64 {
        self.maps.live().get(&segment).copied().unwrap_or(0) + self.recent_segments.count(segment)
    }
}
