//! The log writer: appends batches, syncs them and opens new segments.

use super::disk::{Disk, is_out_of_space};
use super::format::{BatchHeader, Record};
use super::{Location, LogError, SegmentId};
use crate::safety::Rule;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use types::limits::BLOCK_BYTES;

/// Appends batches at the end of the log.
pub struct LogWriter {
    disk: Arc<dyn Disk>,
    segment: Option<SegmentId>,
    next_segment: u64,
    offset: u64,
    lsn: u64,
    durable_lsn: u64,
    previous: [u8; 32],
    unsynced: BTreeSet<SegmentId>,
    unsynced_bytes: u64,
    /// Whether nothing has been appended since the log was opened.
    is_fresh: bool,
    /// Whether a failed write may have left part of a batch beyond the end of the log.
    has_partial_batch: bool,
    /// Whether the current log segment was created in an emergency, so that its space may not be preallocated.
    is_sparse: bool,
    failed: bool,
}

/// The position of a batch that was appended to the log.
pub struct AppendedBatch {
    /// Log sequence number of the batch.
    pub lsn: u64,
    /// Location of the batch's first data block; the other blocks follow contiguously.
    pub data: Location,
}

/// The durability level of an appended batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Survives {
    /// The batch survives a process crash, but not necessarily a power loss.
    Process,
    /// The batch is synced and survives a power loss.
    Power,
}

/// The kind of a log batch for admission control, which determines how much of a nearly full disk the batch may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteClass {
    /// Data written by guests.
    Data,
    /// Discard and write-zeroes requests. They dirty pages of the block map, but may free space.
    Discard,
    /// Blocks relocated by garbage collection.
    GarbageCollection,
    /// Checkpoints, deletions and other log records that dirty no map page. They may use all free space, including the
    /// disk's reserve.
    Unrestricted,
}

/// The position and hash-chain state at the end of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogEnd {
    /// The log's last segment, or `None` if the log has no segments.
    pub segment: Option<SegmentId>,
    /// Offset of the first free byte in the last segment.
    pub offset: u64,
    /// Log sequence number of the last batch.
    pub lsn: u64,
    /// Hash of the header of the log's last batch; the next batch's header links to it.
    pub previous: [u8; 32],
}

impl LogEnd {
    /// The end position of an empty log, where the first batch is written.
    pub const BEGIN: Self = Self { segment: None, offset: 0, lsn: 0, previous: [0; 32] };
}

impl LogWriter {
    /// Creates a log writer that appends where replay ended. Replayed batches count as durable only after the next
    /// sync.
    pub fn new(disk: Arc<dyn Disk>, end: LogEnd, next_segment: u64) -> Self {
        Self {
            disk,
            segment: end.segment,
            next_segment,
            offset: end.offset,
            lsn: end.lsn,
            durable_lsn: 0,
            previous: end.previous,
            unsynced: end.segment.into_iter().collect(),
            unsynced_bytes: 0,
            is_fresh: true,
            has_partial_batch: false,
            is_sparse: false,
            failed: false,
        }
    }

    /// Returns the log segment that batches are currently appended to, or `None` if the log has no segment yet.
    #[must_use]
    pub fn segment(&self) -> Option<SegmentId> {
        self.segment
    }

    /// Returns the current end of the log.
    #[must_use]
    pub fn end(&self) -> LogEnd {
        LogEnd { segment: self.segment, offset: self.offset, lsn: self.lsn, previous: self.previous }
    }

    /// Returns the number of preallocated blocks that are still free in the current log segment.
    #[must_use]
    pub fn blocks_left(&self) -> u64 {
        let is_allocated = self.segment.is_some() && !self.is_sparse;
        if is_allocated {
            self.disk.segment_bytes().saturating_sub(self.offset) / BLOCK_BYTES as u64
        } else {
            0
        }
    }

    /// Returns the number of bytes appended since the last sync.
    #[must_use]
    pub fn unsynced_bytes(&self) -> u64 {
        self.unsynced_bytes
    }

    /// Returns the number of the next segment to be created.
    #[must_use]
    pub fn next_segment(&self) -> u64 {
        self.next_segment
    }

    /// Appends one batch. With `Survives::Power`, also makes it and all earlier batches durable.
    ///
    /// # Errors
    /// `NoSpace` changes nothing, and the append may be retried. After any other error the log must not be used again.
    pub fn append(
        &mut self,
        records: Vec<Record>,
        data: &[&[u8]],
        room: WriteClass,
        survives: Survives,
    ) -> Result<AppendedBatch, LogError> {
        if self.is_fresh && Rule::LostBatchesStayLost.holds() {
            // Write an empty batch first after each opening of the log. A power loss may have left stale batches beyond
            // the end of the log, whose predecessor was lost. If an owner resent the same writes, an identical batch
            // would link the stale ones back into the hash chain. An empty batch can't, since no lost batch is ever
            // empty.
            self.write_with_reserve(Vec::new(), &[], WriteClass::Unrestricted, Survives::Process)?;
            self.sync()?;
            self.is_fresh = false;
        }
        let written = self.write_with_reserve(records, data, room, survives)?;
        if survives == Survives::Power {
            self.sync()?;
        }
        Ok(written)
    }

    fn write_with_reserve(
        &mut self,
        records: Vec<Record>,
        data: &[&[u8]],
        room: WriteClass,
        survives: Survives,
    ) -> Result<AppendedBatch, LogError> {
        if room != WriteClass::Unrestricted {
            return self.write_batch(records, data, room, survives);
        }
        loop {
            match self.write_batch(records.clone(), data, room, survives) {
                Err(LogError::NoSpace) if self.disk.release_reserve() => {}
                written => return written,
            }
        }
    }

    fn write_batch(
        &mut self,
        records: Vec<Record>,
        data: &[&[u8]],
        room: WriteClass,
        survives: Survives,
    ) -> Result<AppendedBatch, LogError> {
        let data_bytes: usize = data.iter().map(|part| part.len()).sum();
        debug_assert_eq!(data_bytes % BLOCK_BYTES, 0);
        let header = |segment: SegmentId, log: &Self, records: Vec<Record>| BatchHeader {
            segment: segment.0,
            lsn: log.lsn + 1,
            previous: log.previous,
            durable_lsn: log.durable_lsn,
            records,
        };
        // Encode the header to learn whether the batch fits in the current segment. If it doesn't, encode it again with
        // the new segment number; that is rare, and simpler than estimating the header's length.
        let mut encoded = header(self.segment.unwrap_or(SegmentId(0)), self, records.clone()).encode();
        let needed = (encoded.bytes.len() + data_bytes) as u64;
        if self.segment.is_none() || self.offset + needed > self.disk.segment_bytes() {
            if self.has_partial_batch {
                // Before leaving this segment, overwrite the batch of an earlier failed write with an empty one. It may
                // be complete on disk and would otherwise be replayed.
                self.write_batch(Vec::new(), &[], WriteClass::Unrestricted, Survives::Process)?;
            }
            // Sync the old segment before creating the new one, so that only the last segment can have a torn tail.
            self.sync()?;
            let segment = self.open_segment(room)?;
            encoded = header(segment, self, records).encode();
        }
        let segment = self.segment.expect("one was opened above");
        let header_bytes = encoded.bytes.len() as u64;
        let batch_bytes = header_bytes + data_bytes as u64;
        assert!(batch_bytes <= self.disk.segment_bytes(), "a batch fits into a segment");
        let parts: Vec<&[u8]> = std::iter::once(&encoded.bytes[..]).chain(data.iter().copied()).collect();
        // Write and sync a durable batch in one call if no earlier batch is unsynced. Otherwise only write it; a later
        // sync covers all batches.
        if survives == Survives::Power && self.unsynced.is_empty() {
            let written = self.io("write", segment, |disk| disk.write_through(segment, self.offset, &parts));
            self.track_partial_batch(&written);
            // Any error except `NoSpace` puts the log into the failed state. `NoSpace` is recoverable even if the sync
            // caused it, because this batch was the only one not yet durable and will be rewritten.
            self.failed = written.as_ref().is_err_and(|error| !matches!(error, LogError::NoSpace));
            written?;
        } else {
            let written = self.io("write", segment, |disk| disk.write_parts(segment, self.offset, &parts));
            self.track_partial_batch(&written);
            written?;
            self.unsynced.insert(segment);
            self.unsynced_bytes += batch_bytes;
        }
        let offset = u32::try_from(self.offset + header_bytes).expect("a segment is smaller than 4 GiB");
        self.offset += batch_bytes;
        self.lsn += 1;
        self.previous = encoded.hash;
        Ok(AppendedBatch { lsn: self.lsn, data: Location { segment, offset } })
    }

    fn track_partial_batch(&mut self, written: &Result<(), LogError>) {
        self.has_partial_batch = written.is_err();
    }

    /// Makes all appended batches durable.
    ///
    /// # Errors
    /// A failed sync must never be retried; the log is unusable afterwards.
    pub fn sync(&mut self) -> Result<(), LogError> {
        for segment in std::mem::take(&mut self.unsynced) {
            if let Err(error) = self.io("sync", segment, |disk| disk.sync(segment)) {
                self.failed = true;
                return Err(error);
            }
        }
        (self.durable_lsn, self.unsynced_bytes) = (self.lsn, 0);
        Ok(())
    }

    fn open_segment(&mut self, room: WriteClass) -> Result<SegmentId, LogError> {
        let segment = SegmentId(self.next_segment);
        self.is_sparse = match self.io("create", segment, |disk| disk.create(segment)) {
            Err(LogError::NoSpace) if room == WriteClass::Unrestricted => {
                self.io("create", segment, |disk| disk.create_in_emergency(segment)).map(|()| true)?
            }
            created => created.map(|()| false)?,
        };
        self.next_segment += 1;
        self.segment = Some(segment);
        self.offset = 0;
        Ok(segment)
    }

    fn io(
        &self,
        action: &'static str,
        segment: SegmentId,
        act: impl FnOnce(&dyn Disk) -> io::Result<()>,
    ) -> Result<(), LogError> {
        assert!(!self.failed, "the log is not used after a failed sync");
        // Report a full disk as `NoSpace` on writes too, since some file systems run out of space even in a
        // preallocated segment. A failed sync loses data whatever the cause, so it is always an I/O error.
        act(&*self.disk).map_err(|source| match is_out_of_space(&source) && action != "sync" {
            true => LogError::NoSpace,
            false => LogError::Io { action, segment, source },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{FileDisk, RecordKind, ReplayItem, replay};
    use crate::map::TreeId;
    use types::{BlockIndex, Epoch, Sequence, VolumeId};

    fn zero(sequence: u64) -> Vec<Record> {
        vec![Record {
            volume: VolumeId(1),
            layer: TreeId(0),
            epoch: Epoch(1),
            sequence: Sequence(sequence),
            first: BlockIndex(0),
            count: 1,
            kind: RecordKind::Zero,
        }]
    }

    /// Opens the log and returns its writer and the sequence numbers of its records.
    fn open(disk: &Arc<dyn Disk>) -> (LogWriter, Vec<u64>) {
        let mut found = Vec::new();
        let replayed = replay(&**disk, LogEnd::BEGIN, |replayed| match replayed {
            ReplayItem::Record(replayed) => found.push(replayed.record.sequence.0),
            ReplayItem::Gap => unreachable!("nothing durable is lost"),
        })
        .unwrap();
        assert!(replayed.damage.is_empty(), "{:?}", replayed.damage);
        (LogWriter::new(disk.clone(), replayed.end, replayed.next_segment), found)
    }

    #[test]
    fn what_a_loss_of_power_has_cut_off_does_not_come_back_with_what_was_before_it() {
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(dir.path(), None).unwrap());
        let (mut log, _) = open(&disk);
        log.append(zero(1), &[], WriteClass::Unrestricted, Survives::Process).unwrap();
        log.sync().unwrap();
        let lost = log.append(zero(2), &[], WriteClass::Unrestricted, Survives::Process).unwrap().data;
        log.append(zero(3), &[], WriteClass::Unrestricted, Survives::Process).unwrap();
        // Simulate a power loss in which the last batch reached the disk but its predecessor did not.
        let header = u64::from(lost.offset) - BLOCK_BYTES as u64;
        disk.write(lost.segment, header, &[0; BLOCK_BYTES]).unwrap();
        let (mut log, found) = open(&disk);
        assert_eq!(found, [1]);
        // Repeat the sync and the append from before the power loss, so that the new batch is byte-identical to the
        // lost one.
        log.sync().unwrap();
        log.append(zero(2), &[], WriteClass::Unrestricted, Survives::Process).unwrap();
        assert_eq!(open(&disk).1, [1, 2]);
    }
}
