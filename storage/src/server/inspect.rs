//! Reads a store that no server has open, without changing it.
//!
//! Opening a store replays its log, and saves a checkpoint if it finds damage. Here such writes are discarded, so that a recovery can
//! print its plan and still leave the host as it was.

use crate::log::disk::DiskUsage;
use crate::log::{Disk, SegmentId};
use crate::replica::{Checkpoints, Engine, Promises, Reader, SmallFiles, StoreError};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Replays the store in `dir` in memory, and returns a reader of its volumes.
///
/// # Errors
/// Fails if the store doesn't exist or can't be read.
pub fn inspect(dir: &Path) -> Result<Reader, StoreError> {
    let folder = |name| ReadOnly(dir.join(name));
    let (promises, checkpoints) =
        (Promises::new(folder("promises")), Checkpoints::new(folder("checkpoints")));
    match Engine::<()>::open(Arc::new(folder("segments")), promises, checkpoints) {
        Ok(engine) => Ok(engine.reader().clone()),
        Err(error) => Err(StoreError::Open { dir: dir.to_owned(), cause: error.to_string() }),
    }
}

/// A store directory that serves reads and silently discards writes.
struct ReadOnly(PathBuf);

impl SmallFiles for ReadOnly {
    fn list(&self) -> io::Result<Vec<String>> {
        let names = fs::read_dir(&self.0)?.map(|entry| Ok(entry?.file_name().into_string().ok()));
        names.filter_map(Result::transpose).collect()
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.0.join(name))
    }

    fn write(&self, _name: &str, _content: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    fn rename(&self, _from: &str, _to: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_names(&self) -> io::Result<()> {
        Ok(())
    }
}

impl Disk for ReadOnly {
    fn list(&self) -> io::Result<Vec<SegmentId>> {
        let id = |name: &String| u64::from_str_radix(name.strip_suffix(".seg")?, 16).ok().map(SegmentId);
        let mut segments: Vec<SegmentId> = SmallFiles::list(self)?.iter().filter_map(id).collect();
        segments.sort_unstable();
        Ok(segments)
    }

    fn read(&self, segment: SegmentId, offset: u64, out: &mut [u8]) -> io::Result<()> {
        File::open(self.0.join(format!("{:016x}.seg", segment.0)))?.read_exact_at(out, offset)
    }

    fn create(&self, _segment: SegmentId) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _segment: SegmentId) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, _segment: SegmentId, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self, _segment: SegmentId) -> io::Result<()> {
        Ok(())
    }

    fn usage(&self) -> io::Result<DiskUsage> {
        // Report an empty disk: this read-only wrapper drops all writes, so it never runs out of space.
        Ok(DiskUsage { used: 0, log: 0, capacity: u32::MAX.into() })
    }
}
