//! Garbage collection: rewrites a segment's live blocks at the end of the log, then removes the segment.
//!
//! ```text
//!  victim │ dead │ LIVE │ dead │ LIVE │   …   │ current segment ◀── LIVE LIVE, with their versions
//!           ▲ cursor: some records at each commit          then: a checkpoint, and the victim is removed
//! ```
//! [`victims`] chooses the segment, and [`segments`] removes it. Map pages are not copied; they are marked dirty, and the
//! next checkpoint rewrites them. Writes wait for each step, so they are admitted at the rate at which space is freed.
//!
//! A victim is read sequentially in large requests, however little of it is live, and the copies of many records form
//! one batch, because single-block I/O is slow.
//!
//! Invariants: a copy has the version and checksum of the original, and replaces it only where the map still points to
//! the original. A segment is removed only after a durable checkpoint that follows the last copy. A segment with a
//! corrupt live block is kept until the block is repaired.
//!
//! There is deliberately no separate log for relocated blocks. It would make no difference under random writes, and
//! would help only where part of a volume never changes.

use super::catalog::Catalog;
use super::engine::{Engine, OP_BLOCKS_MAX};
use super::read::reader::verify_all;
use super::upkeep_state::{Cursor, GcState};
use crate::log::disk::{aligned, freeze_buffer};
use crate::log::format::{BATCH_BLOCKS_MAX, BATCH_RECORDS_MAX};
use crate::log::{Batch, Location, LogError, Record, RecordKind, SegmentId, Survives, Window, WriteClass};
use crate::map::{BlockAddress, Content, MapError, PageReader};
use crate::safety::Rule;
use crate::types::Tail;
use bytes::BytesMut;
use std::io;
use types::BlockIndex;
use types::limits::BLOCK_BYTES;
use victims::Victim;

pub(super) mod burst;
mod segments;
#[cfg(test)]
mod tests;
mod victims;

/// Garbage collection pace: space to free, as a percentage of the data written in the same period. Above 100, so that
/// collection outpaces the writes.
const PACE_PERCENT: u64 = 125;

/// Returns the pace for a shortfall of the headroom: about 3 times the data at 25 %, 8 times at 50 %, and 45 times just
/// before the disk is full. It also pays for headers and map pages, which on a large disk can be five times the data.
fn pace_percent(shortfall_percent: u64) -> u64 {
    PACE_PERCENT + 4 * shortfall_percent + shortfall_percent.pow(3) / 250
}

/// Number of blocks of the segment being garbage-collected that are scanned in a commit that has no writes.
const SCAN_BLOCKS_MIN: usize = 64;

/// Maximum number of blocks in a batch of relocations, since guests wait while it is written.
const COPY_BLOCKS_MAX: usize = 256;

/// Usual size of the header of such a batch.
const COPY_HEADER_BLOCKS: u64 = 2;

const _: () = assert!(OP_BLOCKS_MAX <= COPY_BLOCKS_MAX && COPY_BLOCKS_MAX <= BATCH_BLOCKS_MAX);

/// Log records with live data that garbage collection rewrites as one batch.
#[derive(Default)]
struct RelocationBatch {
    records: Vec<Record>,
    data: BytesMut,
}

impl RelocationBatch {
    /// Returns whether the batch must be written before it takes more blocks. It ends where the current segment does,
    /// whose remaining `room` would otherwise stay unused.
    fn is_full(&self, next_blocks: usize, room: usize) -> bool {
        let blocks = self.data.len() / BLOCK_BYTES;
        let blocks_max = if blocks <= room { room.min(COPY_BLOCKS_MAX) } else { COPY_BLOCKS_MAX };
        blocks + next_blocks > blocks_max || self.records.len() >= BATCH_RECORDS_MAX
    }

    /// Reads the blocks of a log record and, if they match their checksums, adds the record to this garbage collection
    /// batch.
    fn take(&mut self, record: Record, read: impl FnOnce(&mut [u8]) -> io::Result<()>) -> io::Result<()> {
        let (from, checksums) = (self.data.len(), record.kind.checksums());
        if self.data.capacity() == 0 && !checksums.is_empty() {
            self.data = aligned(COPY_BLOCKS_MAX * BLOCK_BYTES);
        }
        self.data.resize(from + checksums.len() * BLOCK_BYTES, 0);
        let checksums = if record.kind.is_damaged() { &[] } else { checksums };
        let copied = read(&mut self.data[from..])
            .and_then(|()| verify_all(record.volume, record.first, &self.data[from..], checksums));
        match copied {
            Ok(()) => self.records.push(record),
            Err(_) => self.data.truncate(from),
        }
        copied
    }
}

impl GcState {
    fn begin(&mut self, victim: Option<Victim>) {
        let Some(Victim { segment, gain }) = victim else { return };
        self.cursor = Some(Cursor { segment, offset: 0, record: 0 });
        self.window = Some(Window::new(segment));
        self.gain = gain;
        self.victims_left = self.victims_left.saturating_sub(1);
    }
}

/// A run of live blocks within a record.
struct Run {
    skip: u32,
    count: u32,
}

impl<T> Engine<T> {
    /// Whether a segment is being garbage-collected.
    pub(super) fn is_collecting(&self) -> bool {
        self.gc.cursor.is_some() && self.gc.no_space_at != self.log.segment()
    }

    /// Whether an idle store should look for another victim, because the last search found one. On a disk that is short
    /// of space, the checkpoint after each victim leads to that search.
    pub(super) fn may_have_more_garbage(&self) -> bool {
        self.gc.found_victim
            && self.gc.victims_left > 0
            && self.gc.no_space_at.is_none()
            && !self.is_short_of_space()
    }

    /// Does one step of garbage collection, if any is due. `written` is the number of blocks just committed; `should_scan`
    /// permits a search for a new victim.
    pub(super) fn collect_garbage(&mut self, written: usize, should_scan: bool) -> Result<(), LogError> {
        if written > 0 {
            self.gc.series = None;
            self.gc.written_blocks += written;
            self.gc.victims_left = self.segments.len();
        }
        if !should_scan && self.gc.no_space_at.is_some() && self.gc.no_space_at == self.log.segment() {
            return Ok(());
        }
        self.gc.no_space_at = None;
        let shortfall = self.shortfall_percent();
        if self.gc.cursor.is_none() {
            let is_pressed = shortfall.is_some();
            if !should_scan && !self.gc.found_victim && !is_pressed {
                return Ok(());
            }
            let victim = self.victim(is_pressed).filter(|_| !is_pressed || self.is_worth_collecting());
            self.gc.found_victim = victim.is_some();
            self.gc.is_pressed = is_pressed || (self.gc.is_pressed && victim.is_none());
            self.gc.begin(victim);
        }
        let (pace, segment) = (pace_percent(shortfall.unwrap_or(0)), self.segment_blocks());
        let should_scan = written as u64 * pace * segment / (100 * self.gc.gain.max(1));
        let should_scan = usize::try_from(should_scan).expect("a batch is small") + SCAN_BLOCKS_MIN;
        match self.try_collect(should_scan) {
            // Running out of space during garbage collection loses no data: the blocks stay in their old segment, and
            // collection is retried at the next scan of all segments.
            Err(LogError::NoSpace) => {
                self.gc.no_space_at = self.log.segment();
                if self.is_full() {
                    // The disk is full, so abandon this segment. Relocating one with less live data may still be
                    // possible.
                    (self.gc.cursor, self.gc.found_victim) = (None, false);
                }
                Ok(())
            }
            result => result,
        }
    }

    /// Returns whether garbage-collecting one more segment is likely to free space.
    fn is_worth_collecting(&mut self) -> bool {
        let data_blocks =
            self.reader.look(|catalog| catalog.maps.held_total() + catalog.recent_segments.total());
        let log_blocks = self.log_blocks();
        self.gc.is_worthwhile(data_blocks, log_blocks)
    }

    fn try_collect(&mut self, mut should_scan: usize) -> Result<(), LogError> {
        let Some(from) = self.gc.cursor else { return Ok(()) };
        if !self.admits(WriteClass::GarbageCollection, 0) {
            // Check for disk space before scanning: live map pages are only marked dirty here, but take space at the
            // next checkpoint.
            return Err(LogError::NoSpace);
        }
        let mut window = self.gc.window.take().unwrap_or_else(|| Window::new(from.segment));
        let mut copies = RelocationBatch::default();
        let mut cursor = from;
        while should_scan > 0 {
            // Treat an unreadable header as the end of the segment. Any live data after it keeps the segment from being
            // removed.
            let Ok(Ok(batch)) = window.batch(self.reader.disk(), cursor.offset) else {
                self.write_copies(copies)?;
                self.gc.cursor = None;
                self.gc.cleaned.insert(from.segment);
                if !Rule::SegmentAwaitsCheckpoint.holds() {
                    self.account_segments();
                    let behind = SegmentId(from.segment.0 + 1);
                    self.remove_dead(self.reader.look(|catalog| self.dead_before(catalog, behind)));
                }
                return Ok(());
            };
            cursor = self.copy_records(&batch, cursor, &mut should_scan, &mut window, &mut copies)?;
        }
        self.write_copies(copies)?;
        self.gc.cursor = Some(cursor);
        self.gc.window = Some(window);
        Ok(())
    }

    /// Relocates the live blocks of a batch, starting at the record `from`. Returns the cursor at which to continue.
    fn copy_records(
        &mut self,
        batch: &Batch,
        from: Cursor,
        should_scan: &mut usize,
        window: &mut Window,
        copies: &mut RelocationBatch,
    ) -> Result<Cursor, LogError> {
        if from.record == 0 {
            self.reader.prefetch(|catalog| catalog.missed_by_collection(&batch.header.records));
        }
        let mut offset = batch.data;
        for (index, record) in batch.header.records.iter().enumerate() {
            let data = Location {
                segment: from.segment,
                offset: u32::try_from(offset).expect("a segment is below 4 GiB"),
            };
            let blocks = record.kind.checksums().len();
            offset += (blocks * BLOCK_BYTES) as u64;
            if index < from.record {
                continue;
            }
            if *should_scan == 0 {
                return Ok(Cursor { record: index, ..from });
            }
            *should_scan = should_scan.saturating_sub(blocks.max(1));
            if let RecordKind::Pages { .. } = record.kind {
                self.rewrite_pages(record, data);
            } else {
                self.copy_record(record, data, window, copies)?;
            }
        }
        Ok(Cursor { offset: batch.end, record: 0, ..from })
    }

    fn rewrite_pages(&self, record: &Record, data: Location) {
        let RecordKind::Pages { keys, .. } = &record.kind else { return };
        for (index, key) in (0..).zip(keys) {
            let place = BlockAddress::from(data.after_blocks(index));
            let rewritten =
                self.reader.look_up(|catalog, pages| catalog.maps.rewrite_page(pages, *key, place));
            if let Err(error) = rewritten {
                // Only log the corrupt map page. The replica is invalidated later, when an operation needs the page.
                tracing::error!(%error, "a page of the map is damaged");
            }
        }
    }

    fn copy_record(
        &mut self,
        record: &Record,
        data: Location,
        window: &mut Window,
        copies: &mut RelocationBatch,
    ) -> Result<(), LogError> {
        if self.reader.look(|catalog| catalog.keeps_whole(record, data.segment)) {
            return self.copy(record.clone(), data, window, copies);
        }
        let runs = self.reader.look_up(|catalog, pages| catalog.live_runs(pages, record, data));
        let runs = match runs {
            Ok(runs) => runs,
            Err(error) => {
                tracing::error!(%error, volume = %record.volume, "the replica has lost its map");
                self.reader.change(|catalog| catalog.invalidate(record.volume));
                return Ok(());
            }
        };
        for run in runs {
            let (from, to) = (run.skip as usize, (run.skip + run.count) as usize);
            let kind = record.kind.moved(from..to);
            let first = BlockIndex(record.first.0 + u64::from(run.skip));
            let Record { volume, layer, epoch, sequence, .. } = *record;
            let moved = Record { volume, layer, epoch, sequence, first, count: run.count, kind };
            self.copy(moved, data.after_blocks(run.skip), window, copies)?;
        }
        Ok(())
    }

    /// Adds a log record to garbage collection's batch of records to relocate. A record with corrupt content stays in
    /// its segment.
    fn copy(
        &mut self,
        record: Record,
        data: Location,
        window: &mut Window,
        copies: &mut RelocationBatch,
    ) -> Result<(), LogError> {
        let room = self.log.blocks_left().saturating_sub(COPY_HEADER_BLOCKS) as usize;
        if copies.is_full(record.kind.checksums().len(), room) {
            self.write_copies(std::mem::take(copies))?;
        }
        let read = |out: &mut [u8]| window.read(self.reader.disk(), u64::from(data.offset), out);
        if let Err(error) = copies.take(record, read) {
            tracing::error!(%error, segment = data.segment.0, "the segment can't be garbage-collected");
        }
        Ok(())
    }

    fn write_copies(&mut self, copies: RelocationBatch) -> Result<(), LogError> {
        if copies.records.is_empty() {
            return Ok(());
        }
        let data = freeze_buffer(copies.data);
        let parts: &[&[u8]] = if data.is_empty() { &[] } else { &[&data] };
        let written =
            self.append(copies.records.clone(), parts, WriteClass::GarbageCollection, Survives::Process)?;
        self.index(copies.records, written.data);
        Ok(())
    }
}

impl Catalog {
    /// Returns whether garbage collection must relocate a record unchanged, because it is one of its volume's recent
    /// operations.
    fn keeps_whole(&self, record: &Record, segment: SegmentId) -> bool {
        let tail = Tail { epoch: record.epoch, sequence: record.sequence };
        let is_operation =
            matches!(record.kind, RecordKind::Write { .. } | RecordKind::Zero | RecordKind::Op(_));
        let volume = self.volumes.get(&record.volume);
        is_operation && volume.is_some_and(|volume| volume.recent.is_in(tail, segment))
    }

    /// Returns the runs of blocks in a log record that are still live, i.e. that some block map points to.
    fn live_runs(
        &mut self,
        pages: &dyn PageReader,
        record: &Record,
        data: Location,
    ) -> Result<Vec<Run>, MapError> {
        let mut runs: Vec<Run> = Vec::new();
        let trees = self.layers_with(record);
        for (skip, _) in (0..).zip(record.kind.checksums()) {
            let (block, here) =
                (BlockIndex(record.first.0 + u64::from(skip)), BlockAddress::from(data.after_blocks(skip)));
            let mut is_here = false;
            for tree in &trees {
                let entry = self.maps.get(pages, *tree, block);
                let entry = self.ignore_clone_only_damage(record.volume, entry)?;
                is_here = matches!(entry.map(|entry| entry.content), Some(Content::Data { place, .. }) if place == here);
                if is_here {
                    break;
                }
            }
            match runs.last_mut() {
                _ if !is_here => {}
                Some(run) if run.skip + run.count == skip => run.count += 1,
                _ => runs.push(Run { skip, count: 1 }),
            }
        }
        Ok(runs)
    }
}
