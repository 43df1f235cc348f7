//! A test disk that can stall reads.

use crate::guest::FileDisk;
use bytes::Bytes;
use guest_io::{BlockBackend, BlockCompletion, BlockError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Completions of the reads that the disk is holding back. `None` means that reads complete immediately.
type Held = Option<Vec<BlockCompletion<Bytes>>>;

/// A disk that completes reads immediately until `hold` is called.
pub struct SlowDisk {
    disk: Arc<FileDisk>,
    held: Mutex<Held>,
}

impl SlowDisk {
    pub fn new(disk: Arc<FileDisk>) -> Self {
        Self { disk, held: Mutex::default() }
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes all later reads of this disk hang instead of completing.
    pub fn hold(&self) {
        self.held().get_or_insert_default();
    }

    /// Returns whether this disk is currently holding back a read.
    pub fn has_requests(&self) -> bool {
        self.held().as_ref().is_some_and(|held| !held.is_empty())
    }

    /// Fails all stalled reads, and stops stalling new ones.
    pub fn fail(&self) {
        let held = self.held().take();
        for done in held.into_iter().flatten() {
            done(Err(BlockError::Io { cause: "the disk is gone".to_owned() }));
        }
    }
}

impl BlockBackend for SlowDisk {
    fn capacity_bytes(&self) -> u64 {
        self.disk.capacity_bytes()
    }

    fn read(&self, offset: u64, len: usize, done: BlockCompletion<Bytes>) {
        if let Some(held) = &mut *self.held() {
            return held.push(done);
        }
        self.disk.read(offset, len, done);
    }

    fn write(&self, offset: u64, data: Bytes, done: BlockCompletion<()>) {
        self.disk.write(offset, data, done);
    }

    fn flush(&self, done: BlockCompletion<()>) {
        self.disk.flush(done);
    }

    fn discard(&self, offset: u64, len: u64, done: BlockCompletion<()>) {
        self.disk.discard(offset, len, done);
    }

    fn write_zeroes(&self, offset: u64, len: u64, done: BlockCompletion<()>) {
        self.disk.write_zeroes(offset, len, done);
    }
}
