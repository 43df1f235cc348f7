//! Log replay at startup: yields every record in order and finds the end of the log.
//!
//! An incomplete batch that was never durable is the torn tail of a crash, and the log ends before it. A batch was
//! durable if the next segment continues after it, or if a later intact batch says so; an incomplete one is then
//! reported as corruption. Readable records are still returned.

use super::disk::Disk;
use super::format::{BatchHeader, FormatError, Record};
use super::writer::LogEnd;
use super::{Location, LogError, SegmentId};
use crate::hashed::block_checksum;
use crate::safety::Rule;
use std::io;
use std::ops::Range;
use types::BlockIndex;
use types::limits::BLOCK_BYTES;

/// The rest of a segment is read ahead after this many consecutive batches below this size. A device reads such a batch
/// sequentially in less time than it takes to fetch its header alone.
const SMALL_BATCHES: usize = 8;
const SMALL_BATCH_BYTES: u64 = 64 << 10;

/// A record read during log replay, with the log location of its first data block.
pub struct ReplayedRecord {
    pub record: Record,
    /// Location of the record's data, if it has any.
    pub data: Location,
}

/// The result of replaying the log.
pub struct Replay {
    /// The position at which the writer continues the log.
    pub end: LogEnd,
    /// The number for the next new segment.
    pub next_segment: u64,
    /// Corruption found during replay, not counting a torn tail.
    pub damage: Vec<LogError>,
}

/// A decoded batch and its position in a segment.
pub struct Batch {
    pub header: BatchHeader,
    /// Hash of this batch, which the next batch in the log refers to.
    pub hash: [u8; 32],
    /// Byte offset of the batch's data in the segment.
    pub data: u64,
    /// Byte offset in the log segment at which this batch ends.
    pub end: u64,
}

/// An item yielded by log replay.
pub enum ReplayItem {
    /// The next record in log order.
    Record(ReplayedRecord),
    /// A gap in the log: batches that were durable are missing, so their records are unknown.
    Gap,
}

/// Reads the rest of a segment ahead, at most once.
struct ReadAhead<'a> {
    disk: &'a dyn Disk,
    segment: SegmentId,
    /// Length of the current series of small batches; `None` after the start.
    small_batches: Option<usize>,
}

impl ReadAhead<'_> {
    fn count_batch(&mut self, bytes: Range<u64>) {
        let is_small = bytes.end - bytes.start < SMALL_BATCH_BYTES;
        self.small_batches = self.small_batches.map(|count| if is_small { count + 1 } else { 0 });
        if self.small_batches == Some(SMALL_BATCHES) {
            self.start(bytes.end);
        }
    }

    fn start(&mut self, offset: u64) {
        self.small_batches = None;
        self.disk.read_ahead(self.segment, offset, self.disk.segment_bytes().saturating_sub(offset) as usize);
    }
}

/// Replays the log from the batch boundary `from`, passing each record or gap to `take`.
///
/// # Errors
/// Fails if the segment directory can't be listed.
pub fn replay(disk: &dyn Disk, from: LogEnd, mut take: impl FnMut(ReplayItem)) -> Result<Replay, LogError> {
    let all = disk.list().map_err(LogError::List)?;
    let segments: Vec<SegmentId> =
        all.iter().copied().filter(|segment| Some(*segment) >= from.segment).collect();
    let mut end = from;
    let mut damage = Vec::new();
    if from.segment.is_some() && segments.first().copied() != from.segment {
        let segment = from.segment.unwrap_or(SegmentId(0));
        damage.push(LogError::Damaged { segment, offset: 0, what: "the segment is missing".to_owned() });
        take(ReplayItem::Gap);
    }
    for (index, &segment) in segments.iter().enumerate() {
        // Verify block data only in the last log segment, where a crash may have torn a write. Blocks in other segments
        // are verified when they are read.
        let is_last = index + 1 == segments.len();
        let begin = if Some(segment) == from.segment { from.offset } else { 0 };
        let (mut offset, mut ahead) = (begin, ReadAhead { disk, segment, small_batches: Some(0) });
        if is_last {
            ahead.start(begin);
        }
        while let Some(found) = next_batch(disk, segment, offset, is_last) {
            let chained = found.header.lsn == end.lsn + 1 && found.header.previous == end.previous;
            // Accept a break in the hash chain at the start of a segment, where a new chain may begin after corruption.
            let begins = offset == 0 && found.header.lsn > end.lsn;
            if !chained && !begins {
                break;
            }
            if !chained {
                let what = format!("batches {} to {} are missing", end.lsn + 1, found.header.lsn - 1);
                damage.push(LogError::Damaged { segment, offset, what });
                take(ReplayItem::Gap);
            }
            ahead.count_batch(offset..found.end);
            offset = found.end;
            let (lsn, previous) = (found.header.lsn, found.hash);
            end = LogEnd { segment: Some(segment), offset, lsn, previous };
            emit_records(found, segment, &mut |record| take(ReplayItem::Record(record)));
        }
    }
    let mut is_damaged_at_end = false;
    for &segment in segments.last().into_iter().chain(&end.segment) {
        let offset = if end.segment == Some(segment) { end.offset } else { 0 };
        if let Some(lsn) = last_lsn_if_durable(disk, segment, offset, end.lsn + 1) {
            let what = format!("batch {} was durable but is missing", end.lsn + 1);
            damage.push(LogError::Damaged { segment, offset, what });
            take(ReplayItem::Gap);
            end.lsn = end.lsn.max(lsn);
            is_damaged_at_end = true;
            break;
        }
    }
    if is_damaged_at_end {
        // Leave the damaged segment untouched and continue the log in a new one.
        end.segment = segments.last().copied();
        end.offset = disk.segment_bytes();
    } else if end.segment != segments.last().copied() {
        // The last segment was created but never written, so continue the log at the start of that segment.
        end.segment = segments.last().copied();
        end.offset = 0;
    }
    let next_segment = all.last().map_or(1, |segment| segment.0 + 1);
    Ok(Replay { end, next_segment, damage })
}

/// Returns the valid batch at `offset`, if any. A read error counts as corruption, like a checksum mismatch.
fn next_batch(disk: &dyn Disk, segment: SegmentId, offset: u64, may_be_torn: bool) -> Option<Batch> {
    if let Ok(Ok(found)) = read_batch(disk, segment, offset, may_be_torn) {
        return Some(found);
    }
    // Read the batch again, verifying only its header. If it is known to have been durable, it is not torn but has
    // corrupt blocks, which later reads will detect.
    let found = read_batch(disk, segment, offset, false).ok()?.ok()?;
    last_lsn_if_durable(disk, segment, found.end, found.header.lsn).map(|_| found)
}

/// Scans a segment's intact batch headers from `offset` on, and returns their highest LSN. Returns `None` unless one of
/// them records that batch `lsn` had become durable.
fn last_lsn_if_durable(disk: &dyn Disk, segment: SegmentId, offset: u64, lsn: u64) -> Option<u64> {
    let mut bytes = vec![0; BLOCK_BYTES];
    let (mut was_durable, mut last) = (false, 0);
    for offset in (offset..disk.segment_bytes()).step_by(BLOCK_BYTES) {
        if disk.read(segment, offset, &mut bytes).is_ok()
            && BatchHeader::encoded_len(&bytes).is_ok()
            && let Ok(Ok(found)) = read_batch(disk, segment, offset, false)
        {
            was_durable |= found.header.durable_lsn >= lsn;
            last = last.max(found.header.lsn);
        }
    }
    was_durable.then_some(last)
}

/// Reads the batch at `offset`, and with `verify_data` also checks its data blocks. The inner error means that there is
/// no valid batch.
///
/// # Errors
/// Fails if the segment file can't be read.
pub fn read_batch(
    disk: &dyn Disk,
    segment: SegmentId,
    offset: u64,
    verify_data: bool,
) -> Result<Result<Batch, FormatError>, LogError> {
    let io = |source| LogError::Io { action: "read", segment, source };
    let found =
        read_header(segment, disk.segment_bytes(), offset, |offset, out| disk.read(segment, offset, out));
    let found = found.map_err(io)?;
    if verify_data
        && Rule::BatchIsWhole.holds()
        && let Ok(batch) = &found
        && !data_is_whole(disk, segment, batch.data, &batch.header).map_err(io)?
    {
        return Ok(Err(FormatError::BadHeader));
    }
    Ok(found)
}

/// Reads the batch header at `offset` of a segment, using `read`. The inner error means that there is no valid header.
///
/// # Errors
/// Returns the error of `read`.
pub fn read_header(
    segment: SegmentId,
    segment_bytes: u64,
    offset: u64,
    mut read: impl FnMut(u64, &mut [u8]) -> io::Result<()>,
) -> io::Result<Result<Batch, FormatError>> {
    if offset + BLOCK_BYTES as u64 > segment_bytes {
        return Ok(Err(FormatError::NoBatch));
    }
    let mut bytes = vec![0; BLOCK_BYTES];
    read(offset, &mut bytes)?;
    let len = match BatchHeader::encoded_len(&bytes) {
        Ok(len) if offset + len as u64 <= segment_bytes => len,
        Ok(_) => return Ok(Err(FormatError::BadHeader)),
        Err(error) => return Ok(Err(error)),
    };
    if len > bytes.len() {
        let first = bytes.len();
        bytes.resize(len, 0);
        read(offset + first as u64, &mut bytes[first..])?;
    }
    let (header, hash) = match BatchHeader::decode(&bytes, segment) {
        Ok(decoded) => decoded,
        Err(error) => return Ok(Err(error)),
    };
    let data = offset + len as u64;
    let end = data + (header.data_blocks() * BLOCK_BYTES) as u64;
    if end > segment_bytes {
        return Ok(Err(FormatError::BadHeader));
    }
    Ok(Ok(Batch { header, hash, data, end }))
}

fn data_is_whole(disk: &dyn Disk, segment: SegmentId, data: u64, header: &BatchHeader) -> io::Result<bool> {
    let mut offset = data;
    let mut content = Vec::new();
    for record in &header.records {
        let checksums = record.kind.checksums();
        // Read the record's blocks in one request, because single-block reads are slow.
        content.resize(checksums.len() * BLOCK_BYTES, 0);
        disk.read(segment, offset, &mut content)?;
        offset += content.len() as u64;
        if record.kind.is_damaged() {
            continue;
        }
        let blocks = (record.first.0..).zip(content.chunks_exact(BLOCK_BYTES)).zip(checksums);
        for ((index, block), checksum) in blocks {
            if block_checksum(record.volume, BlockIndex(index), block) != *checksum {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

fn emit_records(found: Batch, segment: SegmentId, take: &mut impl FnMut(ReplayedRecord)) {
    let mut offset = found.data;
    for record in found.header.records {
        let blocks = record.kind.checksums().len();
        let data =
            Location { segment, offset: u32::try_from(offset).expect("a segment is smaller than 4 GiB") };
        take(ReplayedRecord { record, data });
        offset += (blocks * BLOCK_BYTES) as u64;
    }
}
