//! A read-ahead buffer for scanning a log segment sequentially. It pays off because a device returns a hundred adjacent
//! blocks about as fast as one.
//!
//! Its reads bypass the page cache, so they don't evict data that guests read. Of a large batch, only the header is
//! read until the caller asks for the data, because often none of that data is still live.

use super::SegmentId;
use super::disk::{Disk, aligned};
use super::format::FormatError;
use super::replay::{Batch, read_header};
use bytes::BytesMut;
use std::io;

/// Size of one read-ahead request.
const PIECE_BYTES: usize = 1 << 20;

/// A log batch of at least this size disables read-ahead for the following batch's header.
const LARGE_BYTES: u64 = 256 << 10;

/// A read-ahead buffer over a segment that is no longer being written.
#[derive(Debug)]
pub struct Window {
    segment: SegmentId,
    /// Offset of the buffered data in the segment.
    from: u64,
    piece: BytesMut,
    /// End offset of a segment range in which read-ahead failed. Reads below this offset fetch only the requested
    /// bytes.
    damaged_to: u64,
    /// Start and end offsets of the log batch that was read last; `None` unless that batch was large.
    large: Option<[u64; 2]>,
}

impl Window {
    /// Creates an empty read window on `segment`.
    #[must_use]
    pub fn new(segment: SegmentId) -> Self {
        Self { segment, from: 0, piece: BytesMut::new(), damaged_to: 0, large: None }
    }

    /// Reads the header of the batch at `offset`. The inner error means that there is no valid batch.
    ///
    /// # Errors
    /// Fails if the segment file can't be read.
    pub fn batch(&mut self, disk: &dyn Disk, offset: u64) -> io::Result<Result<Batch, FormatError>> {
        let segment = self.segment;
        let is_alone = self.large.is_some_and(|ends| ends.contains(&offset));
        let read = |offset, out: &mut [u8]| match is_alone && self.part(offset, out.len()).is_none() {
            true => disk.read(segment, offset, out),
            false => self.read(disk, offset, out),
        };
        let batch = read_header(segment, disk.segment_bytes(), offset, read)?;
        let ends = batch.as_ref().ok().map(|batch| [offset, batch.end]);
        self.large = ends.filter(|[begin, end]| end - begin >= LARGE_BYTES);
        Ok(batch)
    }

    /// Fills `out` completely. If read-ahead fails, reads only the requested bytes, since the bad blocks may lie
    /// outside them.
    ///
    /// # Errors
    /// Fails if the segment file can't be read.
    pub fn read(&mut self, disk: &dyn Disk, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if offset >= self.damaged_to && self.part(offset, out.len()).is_none() {
            self.fill(disk, offset);
        }
        match self.part(offset, out.len()) {
            Some(part) => out.copy_from_slice(part),
            None => disk.read(self.segment, offset, out)?,
        }
        Ok(())
    }

    fn part(&self, offset: u64, len: usize) -> Option<&[u8]> {
        let from = usize::try_from(offset.checked_sub(self.from)?).ok()?;
        self.piece.get(from..from.checked_add(len)?)
    }

    fn fill(&mut self, disk: &dyn Disk, from: u64) {
        let len = disk.segment_bytes().saturating_sub(from).min(PIECE_BYTES as u64);
        let len = usize::try_from(len).expect("a piece is small");
        if self.piece.capacity() < len {
            self.piece = aligned(PIECE_BYTES);
        }
        self.piece.resize(len, 0);
        self.from = from;
        if disk.read_device(self.segment, from, &mut self.piece).is_err() {
            self.piece.clear();
            self.damaged_to = from + len as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::disk::DiskUsage;
    use crate::log::{FileDisk, LogEnd, LogWriter, Record, RecordKind, Survives, WriteClass};
    use crate::map::TreeId;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use types::limits::BLOCK_BYTES;
    use types::{BlockIndex, Epoch, Sequence, VolumeId};

    /// A disk with one unreadable block.
    struct BadBlock {
        disk: FileDisk,
        bad: u64,
        reads: AtomicU64,
        bytes: AtomicU64,
    }

    impl Disk for BadBlock {
        fn list(&self) -> io::Result<Vec<SegmentId>> {
            self.disk.list()
        }
        fn create(&self, segment: SegmentId) -> io::Result<()> {
            self.disk.create(segment)
        }
        fn remove(&self, segment: SegmentId) -> io::Result<()> {
            self.disk.remove(segment)
        }
        fn write(&self, segment: SegmentId, offset: u64, bytes: &[u8]) -> io::Result<()> {
            self.disk.write(segment, offset, bytes)
        }
        fn read(&self, segment: SegmentId, offset: u64, out: &mut [u8]) -> io::Result<()> {
            self.reads.fetch_add(1, Ordering::Relaxed);
            self.bytes.fetch_add(out.len() as u64, Ordering::Relaxed);
            if (offset..offset + out.len() as u64).contains(&self.bad) {
                return Err(io::Error::other("a bad block"));
            }
            self.disk.read(segment, offset, out)
        }
        fn sync(&self, segment: SegmentId) -> io::Result<()> {
            self.disk.sync(segment)
        }
        fn usage(&self) -> io::Result<DiskUsage> {
            self.disk.usage()
        }
    }

    #[test]
    fn of_large_batches_only_the_headers_are_read() {
        const BATCHES: u64 = 20;
        let dir = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(dir.path(), None).unwrap();
        let disk =
            Arc::new(BadBlock { disk, bad: u64::MAX, reads: AtomicU64::new(0), bytes: AtomicU64::new(0) });
        let mut log = LogWriter::new(disk.clone(), LogEnd::BEGIN, 1);
        for sequence in (1..=BATCHES).map(Sequence) {
            let (volume, layer, epoch, first) = (VolumeId(1), TreeId(0), Epoch(1), BlockIndex(0));
            let kind = RecordKind::Moved { checksums: vec![0; 128] };
            let record = Record { volume, layer, epoch, sequence, first, count: 128, kind };
            log.append(
                vec![record],
                &[&vec![7; 128 * BLOCK_BYTES]],
                WriteClass::Unrestricted,
                Survives::Process,
            )
            .unwrap();
        }
        let (mut window, mut offset, mut records) = (Window::new(SegmentId(1)), 0, 0);
        while let Ok(batch) = window.batch(&*disk, offset).unwrap() {
            (offset, records) = (batch.end, records + batch.header.records.len() as u64);
        }
        assert_eq!(records, BATCHES);
        assert!(disk.bytes.load(Ordering::Relaxed) <= PIECE_BYTES as u64 + BATCHES * BLOCK_BYTES as u64);
    }

    #[test]
    fn a_bad_block_costs_no_other_and_the_rest_is_read_in_pieces() {
        const SEGMENT: SegmentId = SegmentId(1);
        let dir = tempfile::tempdir().unwrap();
        let (pieces, blocks) = (3, (3 * PIECE_BYTES / BLOCK_BYTES) as u64);
        let bad = (PIECE_BYTES + 7 * BLOCK_BYTES) as u64;
        let disk = FileDisk::open(dir.path(), None).unwrap();
        let disk = BadBlock { disk, bad, reads: AtomicU64::new(0), bytes: AtomicU64::new(0) };
        disk.create(SEGMENT).unwrap();
        let offset = |block: u64| block * BLOCK_BYTES as u64;
        for block in 0..blocks {
            disk.write(SEGMENT, offset(block), &[block as u8; BLOCK_BYTES]).unwrap();
        }
        let mut window = Window::new(SEGMENT);
        let mut out = vec![0; BLOCK_BYTES];
        for block in 0..blocks {
            let read = window.read(&disk, offset(block), &mut out);
            assert_eq!(read.is_err(), offset(block) == bad, "block {block}");
            assert!(read.is_err() || out.iter().all(|byte| *byte == block as u8), "block {block}");
        }
        let in_bad_piece = (PIECE_BYTES / BLOCK_BYTES) as u64;
        assert_eq!(disk.reads.load(Ordering::Relaxed), pieces + in_bad_piece);
    }
}
