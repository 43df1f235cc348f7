//! A disk wrapper that injects I/O errors and delays on request, for fault campaigns against a real daemon.
//!
//! Invariant: an operation with an injected error has no effect; an operation with an injected delay does its work
//! first, like a device that is slow to respond. Torn and misdirected writes are deliberately left to the simulated
//! disk.

use super::{Disk, DiskUsage, ReadDone};
use crate::log::SegmentId;
use std::io;
use std::sync::Arc;
use types::{DiskFaults, DiskOperation};

/// A [`Disk`] wrapped with fault injection.
pub struct FaultyDisk<D> {
    disk: D,
    faults: Arc<DiskFaults>,
}

impl<D: Disk> FaultyDisk<D> {
    /// Wraps `disk`; `faults` controls which operations fail or are delayed.
    pub fn new(disk: D, faults: Arc<DiskFaults>) -> Self {
        Self { disk, faults }
    }
}

impl<D: Disk> Disk for FaultyDisk<D> {
    fn segment_bytes(&self) -> u64 {
        self.disk.segment_bytes()
    }

    fn list(&self) -> io::Result<Vec<SegmentId>> {
        self.disk.list()
    }

    fn create(&self, segment: SegmentId) -> io::Result<()> {
        self.faults.check(DiskOperation::Write)?;
        self.faults.around_sync(|| self.disk.create(segment))
    }

    fn remove(&self, segment: SegmentId) -> io::Result<()> {
        self.faults.check(DiskOperation::Write)?;
        self.disk.remove(segment)
    }

    fn write(&self, segment: SegmentId, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.faults.check(DiskOperation::Write)?;
        self.disk.write(segment, offset, bytes)
    }

    fn write_parts(&self, segment: SegmentId, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        self.faults.check(DiskOperation::Write)?;
        self.disk.write_parts(segment, offset, parts)
    }

    fn write_through(&self, segment: SegmentId, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        self.faults.check(DiskOperation::Write)?;
        self.faults.around_sync(|| self.disk.write_through(segment, offset, parts))
    }

    fn read(&self, segment: SegmentId, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.faults.check(DiskOperation::Read)?;
        self.disk.read(segment, offset, out)
    }

    fn read_async(&self, segment: SegmentId, offset: u64, len: usize, done: ReadDone) {
        match self.faults.check(DiskOperation::Read) {
            Ok(()) => self.disk.read_async(segment, offset, len, done),
            Err(error) => done(Err(error)),
        }
    }

    fn read_ahead(&self, segment: SegmentId, offset: u64, len: usize) {
        self.disk.read_ahead(segment, offset, len);
    }

    fn sync(&self, segment: SegmentId) -> io::Result<()> {
        self.faults.around_sync(|| self.disk.sync(segment))
    }

    fn read_device(&self, segment: SegmentId, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.faults.check(DiskOperation::Read)?;
        self.disk.read_device(segment, offset, out)
    }

    fn read_device_async(&self, segment: SegmentId, offset: u64, len: usize, done: ReadDone) {
        match self.faults.check(DiskOperation::Read) {
            Ok(()) => self.disk.read_device_async(segment, offset, len, done),
            Err(error) => done(Err(error)),
        }
    }

    fn usage(&self) -> io::Result<DiskUsage> {
        self.disk.usage()
    }

    fn available(&self) -> io::Result<u64> {
        self.disk.available()
    }

    fn create_in_emergency(&self, segment: SegmentId) -> io::Result<()> {
        self.faults.check(DiskOperation::Write)?;
        self.faults.around_sync(|| self.disk.create_in_emergency(segment))
    }

    fn release_reserve(&self) -> bool {
        self.disk.release_reserve()
    }
}

#[cfg(test)]
mod tests {
    use super::super::FileDisk;
    use super::*;
    use std::time::Duration;
    use std::time::Instant;

    #[test]
    fn a_disk_fails_and_hesitates_as_it_is_told_and_is_well_again() {
        let folder = tempfile::tempdir().unwrap();
        let faults = Arc::new(DiskFaults::default());
        let disk = FaultyDisk::new(FileDisk::open(folder.path(), None).unwrap(), faults.clone());
        let (segment, block) = (SegmentId(1), vec![7; 4096]);
        disk.create(segment).unwrap();
        disk.write_through(segment, 0, &[&block]).unwrap();
        let is_eio = |result: io::Result<()>| result.unwrap_err().raw_os_error() == Some(libc::EIO);
        let mut read = vec![0; 4096];
        faults.fail(DiskOperation::Read);
        assert!(is_eio(disk.read(segment, 0, &mut read)));
        faults.fail(DiskOperation::Sync);
        assert!(is_eio(disk.sync(segment)) && is_eio(disk.write_through(segment, 4096, &[&block])));
        disk.write(segment, 8192, &block).unwrap();
        faults.fail(DiskOperation::Write);
        assert!(is_eio(disk.write(segment, 0, &block)) && is_eio(disk.remove(segment)));
        faults.clear();
        faults.delay_syncs(Duration::from_millis(30));
        let begin = Instant::now();
        disk.sync(segment).unwrap();
        assert!(begin.elapsed() >= Duration::from_millis(30));
        disk.read(segment, 0, &mut read).unwrap();
        assert_eq!(read, block, "what failed has done nothing");
    }
}
