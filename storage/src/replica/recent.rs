//! A volume's most recent ordered operations, kept so that a new owner can bring the other in-sync replicas up to the
//! longest tail.
//!
//! Members of the in-sync set differ by at most the writes that an owner had in flight, so one write window's worth is
//! kept. A store with many volumes or little space keeps less; a member that lacks more is then resynced instead.

use super::live::LiveSegments;
use crate::limits::{WINDOW_BYTES, write_cost};
use crate::log::Location;
use crate::log::SegmentId;
use crate::types::{Tail, VolumeOp};
use std::collections::VecDeque;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Sequence};

/// Number of recent writes that a store's volumes share: full windows of small writes for 32 volumes. Each is in every checkpoint.
const STORE_WRITES_MAX: usize = 32 * WINDOW_BYTES / BLOCK_BYTES;

/// The payload of a recent write or other operation on a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WritePayload {
    /// A write of data, with the location of its first block and the checksums of all blocks.
    Data { location: Location, checksums: Vec<u64> },
    /// A write of zeros.
    Zeros,
    /// A volume operation other than a write.
    Op(VolumeOp),
}

/// One of a volume's recent ordered operations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecentWrite {
    /// The operation's position in the volume's write order.
    pub tail: Tail,
    /// Index of the first block that the operation wrote.
    pub first: BlockIndex,
    /// Number of consecutive blocks that the operation wrote.
    pub count: u32,
    pub payload: WritePayload,
    /// The log segment that holds this write's record.
    pub segment: SegmentId,
}

impl RecentWrite {
    fn data_blocks(&self) -> usize {
        match &self.payload {
            WritePayload::Data { checksums, .. } => checksums.len(),
            WritePayload::Zeros | WritePayload::Op(_) => 0,
        }
    }

    /// Returns the number of log blocks that this write protects from garbage collection, counting at least one.
    fn blocks(&self) -> u64 {
        self.data_blocks().max(1) as u64
    }

    fn cost(&self) -> usize {
        write_cost(self.data_blocks() * BLOCK_BYTES)
    }
}

/// A volume's most recent operations, in order and without gaps.
#[derive(Debug, Default)]
pub struct RecentWrites {
    writes: VecDeque<RecentWrite>,
    cost: usize,
}

impl RecentWrites {
    /// Appends a write to the recent writes, and drops the oldest ones that no longer fit in the owner's write window.
    pub fn push(&mut self, write: RecentWrite, live: &mut LiveSegments) {
        live.retain_blocks(write.segment, write.blocks());
        self.cost += write.cost();
        self.writes.push_back(write);
        self.keep_share(1, live);
    }

    /// Drops the oldest writes beyond the window, and beyond the share of one of a store's `volumes`.
    pub fn keep_share(&mut self, volumes: usize, live: &mut LiveSegments) {
        self.trim(WINDOW_BYTES, STORE_WRITES_MAX / volumes.max(1), live);
    }

    /// Drops the older half of the writes, by their size.
    pub fn halve(&mut self, live: &mut LiveSegments) {
        self.trim(self.cost / 2, usize::MAX, live);
    }

    fn trim(&mut self, cost_max: usize, writes_max: usize, live: &mut LiveSegments) {
        while self.cost > cost_max || self.writes.len() > writes_max {
            let Some(oldest) = self.writes.pop_front() else { return };
            self.cost -= oldest.cost();
            live.release_blocks(oldest.segment, oldest.blocks());
        }
    }

    /// Iterates over the recent writes and operations, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &RecentWrite> {
        self.writes.iter()
    }

    /// Returns whether the write or operation at position `tail` is still tracked as recent and is logged in `segment`.
    #[must_use]
    pub fn is_in(&self, tail: Tail, segment: SegmentId) -> bool {
        self.position(tail).is_some_and(|at| self.writes[at].segment == segment)
    }

    /// Updates the log location of the recent write at `tail` after garbage collection has relocated it.
    pub fn moved(&mut self, tail: Tail, data: Location, live: &mut LiveSegments) {
        let Some(at) = self.position(tail) else { return };
        let write = &mut self.writes[at];
        live.retain_blocks(data.segment, write.blocks());
        live.release_blocks(std::mem::replace(&mut write.segment, data.segment), write.blocks());
        if let WritePayload::Data { location, .. } = &mut write.payload {
            *location = data;
        }
    }

    fn position(&self, tail: Tail) -> Option<usize> {
        self.writes
            .binary_search_by_key(&tail.sequence, |write| write.tail.sequence)
            .ok()
            .filter(|at| self.writes[*at].tail == tail)
    }

    /// Forgets all recent writes, and releases their references to log segments.
    pub fn clear(&mut self, live: &mut LiveSegments) {
        self.writes.drain(..).for_each(|write| live.release_blocks(write.segment, write.blocks()));
        self.cost = 0;
    }

    /// Returns the write that directly follows `sequence`, if it is still among the recent writes.
    #[must_use]
    pub fn next_after(&self, sequence: Sequence) -> Option<&RecentWrite> {
        let at = self.writes.partition_point(|write| write.tail.sequence <= sequence);
        self.writes.get(at).filter(|write| write.tail.sequence == sequence.next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Epoch;

    fn write(sequence: u64, blocks: usize) -> RecentWrite {
        let location = Location { segment: SegmentId(sequence), offset: 0 };
        RecentWrite {
            tail: Tail { epoch: Epoch(1), sequence: Sequence(sequence) },
            first: BlockIndex(0),
            count: blocks as u32,
            payload: WritePayload::Data { location, checksums: vec![0; blocks] },
            segment: SegmentId(sequence),
        }
    }

    #[test]
    fn as_much_is_kept_as_an_owner_may_have_in_flight() {
        let (mut recent, mut live) = (RecentWrites::default(), LiveSegments::default());
        let in_window = (WINDOW_BYTES / BLOCK_BYTES / 256) as u64;
        (1..=in_window + 1).for_each(|sequence| recent.push(write(sequence, 256), &mut live));
        assert_eq!(recent.next_after(Sequence(0)), None);
        assert!(!live.is_needed(SegmentId(1)) && live.is_needed(SegmentId(2)));
        assert_eq!(recent.next_after(Sequence(1)), Some(&write(2, 256)));
        assert_eq!(recent.next_after(Sequence(in_window + 1)), None);
        recent.clear(&mut live);
        assert!(!live.is_needed(SegmentId(in_window)));
    }
}
