//! The segment files underneath the log, behind the [`Disk`] trait so that tests can lose and tear writes.
//!
//! - [`files`]: segments as files, written with direct I/O.
//! - [`spares`]: preallocated and recycled segment files.
//! - [`reads`]: the queue of asynchronous reads.
//! - [`access`]: file creation and durability.
//! - [`overwrite`]: handling of copy-on-write file systems.
//! - [`reserve`]: space reserved for checkpoints.
//! - [`aligned`]: aligned buffers for direct I/O.
//! - [`faulty`]: fault injection.

mod access;
mod aligned;
mod faulty;
mod files;
mod open_files;
mod overwrite;
mod reads;
mod reserve;
mod spares;

pub use aligned::{ALIGNMENT, aligned, filled_by, freeze_buffer, is_aligned};
pub use faulty::FaultyDisk;
pub use files::FileDisk;
pub use reads::ReadDone;
pub use reserve::write_beside_store;

use super::{SEGMENT_BYTES, SegmentId};
use bytes::BytesMut;
use std::io;

/// Storage for the log's segment files.
///
/// A new segment may contain stale data of a recycled segment, including whole batches. Only their headers show that
/// they belong to another segment.
pub trait Disk: Send + Sync + 'static {
    /// Returns the size of a segment in bytes.
    fn segment_bytes(&self) -> u64 {
        SEGMENT_BYTES
    }
    /// Lists all segments in ascending order.
    fn list(&self) -> io::Result<Vec<SegmentId>>;
    /// Creates a full-size segment. On return, its creation and all earlier segment removals are durable.
    fn create(&self, segment: SegmentId) -> io::Result<()>;
    fn remove(&self, segment: SegmentId) -> io::Result<()>;
    /// Writes to a segment. Offset and length must be multiples of 4 KiB.
    fn write(&self, segment: SegmentId, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Writes `parts` contiguously; each part consists of whole blocks. On return the data survives a crash of the
    /// process.
    fn write_parts(&self, segment: SegmentId, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        let mut at = offset;
        for part in parts {
            self.write(segment, at, part)?;
            at += part.len() as u64;
        }
        Ok(())
    }
    /// Like `write_parts`, but on return the data also survives a power loss. Earlier writes may still be volatile.
    fn write_through(&self, segment: SegmentId, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        self.write_parts(segment, offset, parts)?;
        self.sync(segment)
    }
    /// Reads from a segment at `offset` and fills all of `out`. Bytes past the segment's written end are unspecified.
    fn read(&self, segment: SegmentId, offset: u64, out: &mut [u8]) -> io::Result<()>;
    /// Reads exactly `len` bytes and passes the result to `done`, either immediately or later on one of the disk's
    /// threads.
    fn read_async(&self, segment: SegmentId, offset: u64, len: usize, done: ReadDone) {
        let mut data = BytesMut::zeroed(len);
        let result = self.read(segment, offset, &mut data);
        done(result.map(|()| data));
    }
    /// Announces a `read`, so that the device can begin with it.
    fn read_ahead(&self, _segment: SegmentId, _offset: u64, _len: usize) {}
    /// Makes all writes to a segment durable.
    fn sync(&self, segment: SegmentId) -> io::Result<()>;
    /// Fills `out` from the device, bypassing all host caches, so that an intact cached copy can't hide corruption on
    /// the device.
    fn read_device(&self, segment: SegmentId, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.read(segment, offset, out)
    }
    /// Like `read_async`, but bypasses the page cache if the file system supports direct I/O.
    fn read_device_async(&self, segment: SegmentId, offset: u64, len: usize, done: ReadDone) {
        self.read_async(segment, offset, len, done);
    }
    /// Returns the used bytes and the capacity, either of the file system or under the configured size limit.
    fn usage(&self) -> io::Result<DiskUsage>;
    /// Returns the number of bytes that can still be written in an emergency, ignoring the size limit.
    fn available(&self) -> io::Result<u64> {
        self.usage().map(DiskUsage::free)
    }
    /// Creates a segment after `create` ran out of space. Ignores the size limit and may create a sparse file, so
    /// writes to the segment can fail. Use only for writes that free space.
    fn create_in_emergency(&self, _segment: SegmentId) -> io::Result<()> {
        Err(io::Error::from(io::ErrorKind::StorageFull))
    }
    /// Releases part of the disk space reserved for checkpoints to the file system. Returns `false` if no reserve is
    /// left.
    fn release_reserve(&self) -> bool {
        false
    }
}

/// Whether an operation failed for lack of space.
#[must_use]
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Space usage of the disk that holds the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    pub used: u64,
    /// The part of `used` that the log's segments take.
    pub log: u64,
    /// Total capacity of the disk in bytes.
    pub capacity: u64,
}

impl DiskUsage {
    /// Returns the space that the log takes beyond its `live` bytes.
    #[must_use]
    pub fn garbage(self, live: u64) -> u64 {
        self.log.min(self.used).saturating_sub(live)
    }

    /// Returns the disk's free space in bytes.
    #[must_use]
    pub fn free(self) -> u64 {
        self.capacity.saturating_sub(self.used)
    }
}
