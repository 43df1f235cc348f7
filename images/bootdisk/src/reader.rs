//! Blocking, byte-addressed reads from a disk's storage backend, bounded in time and amount. A small cache serves the
//! many small reads of file system parsers.

use super::{Disk, DiskBootError};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Timeout of one read. A volume stalls for seconds while its replica set changes, and forever if it is dead.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Size of one backend read. A 14 MiB kernel takes 56 round trips.
const CHUNK_BYTES: usize = 256 << 10;

/// Number of disk chunks in the read cache: enough for metadata tables, a few directories and the current file.
const CHUNKS_MAX: usize = 8;

/// Maximum number of bytes read while searching a VM's disks for boot files. Covers the largest kernel and initrd with
/// ample margin.
const BYTES_MAX: u64 = 2 << 30;

/// Maximum number of disk reads in one search for a disk's boot files. Cache hits count too, because a cycle of on-disk
/// pointers may fit in the cache. A 1 GiB initrd takes 260,000 reads.
const READS_MAX: u32 = 4_000_000;

/// A cached reader over one or more disks. The disks are concatenated at chunk boundaries, so a single offset
/// identifies any byte.
pub struct DiskReader {
    /// The disks, each with its start offset in the combined address space.
    disks: Vec<(u64, Arc<dyn Disk>)>,
    /// LRU cache of chunks by offset, most recently used last.
    chunks: VecDeque<(u64, Bytes)>,
    bytes_left: u64,
    reads_left: u32,
    limit: Duration,
}

impl DiskReader {
    /// Creates a reader for one disk, without reading from it.
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Self::of(vec![disk])
    }

    /// Creates a reader for all disks of a VM, in order.
    pub fn of(disks: Vec<Arc<dyn Disk>>) -> Self {
        let mut next = 0_u64;
        let place = |disk: Arc<dyn Disk>| {
            let start = next;
            let end = start.saturating_add(disk.bytes());
            next = end.checked_next_multiple_of(CHUNK_BYTES as u64).unwrap_or(u64::MAX);
            (start, disk)
        };
        let disks = disks.into_iter().map(place).collect();
        Self {
            disks,
            chunks: VecDeque::new(),
            bytes_left: BYTES_MAX,
            reads_left: READS_MAX,
            limit: READ_TIMEOUT,
        }
    }

    /// Renews the read limits for one step of copying files. The indirect blocks of a file may be all over the disk.
    pub fn begin_step(&mut self) {
        (self.bytes_left, self.reads_left) = (BYTES_MAX + self.size() / 8, READS_MAX);
    }

    /// Returns a separate reader for each disk, with the disk's start offset in this reader.
    pub fn per_disk(&self) -> Vec<(u64, Self)> {
        self.disks.iter().map(|(start, disk)| (*start, Self::new(disk.clone()))).collect()
    }

    /// Translates a combined offset into a zero-based disk index and the offset on that disk.
    pub fn locate(&self, byte: u64) -> Option<(usize, u64)> {
        let disk = self.disks.iter().rposition(|(start, _)| *start <= byte)?;
        Some((disk, byte - self.disks[disk].0))
    }

    /// Returns the combined size of the disks in bytes.
    pub fn size(&self) -> u64 {
        self.disks.last().map_or(0, |(start, disk)| start.saturating_add(disk.bytes()))
    }

    /// Fills `out` with the bytes at `offset`.
    ///
    /// # Errors
    /// The range is out of bounds, the backend fails or times out, or the search has exceeded its read limits.
    pub fn read(&mut self, mut offset: u64, mut out: &mut [u8]) -> Result<(), DiskBootError> {
        self.check(offset, out.len())?;
        self.reads_left =
            self.reads_left.checked_sub(1).ok_or(DiskBootError::TooManyReads { max: READS_MAX })?;
        while !out.is_empty() {
            let start = offset - offset % CHUNK_BYTES as u64;
            let skip = usize::try_from(offset - start).expect("less than a chunk");
            let chunk = self.chunk(start)?;
            let part = chunk.get(skip..).unwrap_or_default();
            let len = part.len().min(out.len());
            if len == 0 {
                return Err(self.outside(offset, out.len()));
            }
            out[..len].copy_from_slice(&part[..len]);
            out = &mut out[len..];
            offset += len as u64;
        }
        Ok(())
    }

    fn check(&self, offset: u64, len: usize) -> Result<(), DiskBootError> {
        match offset.checked_add(len as u64) {
            Some(end) if end <= self.size() => Ok(()),
            _ => Err(self.outside(offset, len)),
        }
    }

    fn outside(&self, offset: u64, len: usize) -> DiskBootError {
        DiskBootError::OutOfBounds { what: "the disk", offset, len: len as u64, size: self.size() }
    }

    fn chunk(&mut self, start: u64) -> Result<Bytes, DiskBootError> {
        if let Some(at) = self.chunks.iter().position(|(cached, _)| *cached == start) {
            let found = self.chunks.remove(at).expect("just found");
            let bytes = found.1.clone();
            self.chunks.push_back(found);
            return Ok(bytes);
        }
        let outside = self.outside(start, 1);
        let (number, within) = self.locate(start).ok_or(outside)?;
        let disk = self.disks[number].1.clone();
        let rest = disk.bytes().saturating_sub(within);
        let len = usize::try_from(rest).map_or(CHUNK_BYTES, |rest| rest.min(CHUNK_BYTES));
        self.bytes_left = self
            .bytes_left
            .checked_sub(len as u64)
            .ok_or(DiskBootError::TooManyBytesRead { max: BYTES_MAX })?;
        let (sender, answer) = mpsc::sync_channel(1);
        // Start the read. Its callback ignores a send error, which only means that the wait below has timed out.
        disk.read(within, len, Box::new(move |read| drop(sender.send(read))));
        let read = answer.recv_timeout(self.limit);
        let silent = |_| DiskBootError::ReadTimeout { offset: start, len, limit: self.limit };
        let bytes = read.map_err(silent)?;
        let bytes = bytes.map_err(|source| DiskBootError::Read { offset: start, len, source })?;
        if self.chunks.len() == CHUNKS_MAX {
            self.chunks.pop_front();
        }
        self.chunks.push_back((start, bytes.clone()));
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::Image;
    use super::*;
    use crate::ReadDone;

    #[test]
    fn any_piece_of_the_disk_reads_as_it_is() {
        let bytes: Vec<u8> = (0..CHUNK_BYTES * 3 + 512).map(|at| (at / 7) as u8).collect();
        let mut reader = DiskReader::new(Image::new(bytes.clone()));
        for (offset, len) in
            [(0, 1), (5, 4096), (CHUNK_BYTES - 3, 7), (3, CHUNK_BYTES * 3), (bytes.len() - 1, 1)]
        {
            let mut out = vec![0; len];
            reader.read(offset as u64, &mut out).unwrap();
            assert_eq!(out, bytes[offset..offset + len]);
        }
        let outside = reader.read(bytes.len() as u64 - 1, &mut [0; 2]);
        assert!(matches!(outside, Err(DiskBootError::OutOfBounds { .. })));
        assert!(matches!(reader.read(u64::MAX, &mut [0; 2]), Err(DiskBootError::OutOfBounds { .. })));
    }

    #[test]
    fn several_disks_lie_behind_each_other_with_gaps_that_are_outside() {
        let disk = |byte: u8, len: usize| -> Arc<dyn Disk> { Image::new(vec![byte; len]) };
        let mut reader = DiskReader::of(vec![disk(1, 1000), disk(2, CHUNK_BYTES + 1), disk(3, 512)]);
        let starts: Vec<u64> = reader.per_disk().iter().map(|(start, _)| *start).collect();
        assert_eq!(starts, [0, CHUNK_BYTES as u64, 3 * CHUNK_BYTES as u64]);
        for (disk, start) in (1_u8..).zip(starts) {
            let mut out = [0; 512];
            reader.read(start, &mut out).unwrap();
            assert_eq!(out, [disk; 512]);
            assert_eq!(reader.locate(start + 7), Some((usize::from(disk) - 1, 7)));
        }
        assert!(matches!(reader.read(1000, &mut [0]), Err(DiskBootError::OutOfBounds { .. })));
        assert_eq!(reader.size(), 3 * CHUNK_BYTES as u64 + 512);
    }

    /// A disk whose reads fail with the given error, or never complete.
    struct Broken(Option<&'static str>);

    impl Disk for Broken {
        fn bytes(&self) -> u64 {
            1 << 20
        }

        fn read(&self, _: u64, _: usize, done: ReadDone) {
            match self.0 {
                Some(error) => done(Err(error.into())),
                None => std::mem::forget(done),
            }
        }
    }

    #[test]
    fn a_store_that_fails_or_is_silent_is_told_apart() {
        let mut failing = DiskReader::new(Arc::new(Broken(Some("no space"))));
        assert!(matches!(failing.read(0, &mut [0]), Err(DiskBootError::Read { .. })));
        let mut silent = DiskReader::new(Arc::new(Broken(None)));
        silent.limit = Duration::from_millis(10);
        assert!(matches!(silent.read(0, &mut [0]), Err(DiskBootError::ReadTimeout { .. })));
    }

    #[test]
    fn a_search_without_end_is_ended() {
        let mut reader = DiskReader::new(Image::new(vec![0; CHUNK_BYTES * (CHUNKS_MAX + 1)]));
        reader.bytes_left = 20 * CHUNK_BYTES as u64;
        let mut all = vec![0; CHUNK_BYTES * (CHUNKS_MAX + 1)];
        let ended = (0..3).find_map(|_| reader.read(0, &mut all).err());
        assert!(matches!(ended, Some(DiskBootError::TooManyBytesRead { .. })), "{ended:?}");
        let mut reader = DiskReader::new(Image::new(vec![0; 512]));
        reader.reads_left = 10;
        let ended = (0..11).find_map(|_| reader.read(0, &mut [0]).err());
        assert!(matches!(ended, Some(DiskBootError::TooManyReads { .. })), "{ended:?}");
    }
}
