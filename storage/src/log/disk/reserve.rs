//! The reserve: a file that holds space for checkpoints and garbage collection, so that other programs can't take it.
//!
//! Without a reserve, a full disk could not recover: freeing a segment needs a checkpoint, and a checkpoint needs
//! space. The reserve counts as free in the disk's usage, and the engine decides which writes may use that last space.
//! A copy-on-write file system can't reserve space.

use super::access::allocate;
use super::is_out_of_space;
use crate::log::SEGMENT_BYTES;
use crate::pinned::PinnedFolder;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;

const NAME: &str = "reserve";

/// Step size in which the store's reserved disk space is released. One step is enough to record an owner's epoch, or to
/// write a checkpoint file or a batch of map pages.
pub(super) const STEP_BYTES: u64 = 4 << 20;

/// Disk space that is left free when the reserve file grows, because the Raft log may be on the same file system.
const LEFT_FREE_BYTES: u64 = 32 << 20;

/// Returns the target size of the space reserve for a store with `segments` log segments. Garbage collection needs one
/// segment for relocated blocks and one for the map pages that they change; a large store may also have two segments of
/// dirty pages. Small stores need less: one with two segments has little to collect, and one with a single segment
/// never frees it.
fn target_bytes(segments: u64) -> u64 {
    match segments {
        0..2 => 0,
        2 => STEP_BYTES,
        3..128 => STEP_BYTES + 2 * SEGMENT_BYTES,
        128.. => STEP_BYTES + 4 * SEGMENT_BYTES,
    }
}

/// Runs `write`, which writes a small file next to a closed store. If the file system is full, frees part of the
/// store's reserved space and retries. Otherwise a store on a full disk could never be opened to delete data.
///
/// # Errors
/// Returns the error of `write`.
pub fn write_beside_store(store: &Path, write: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let release = || {
        PinnedFolder::open(&store.join("segments")).is_ok_and(|dir| Reserve::open(dir).release(STEP_BYTES))
    };
    loop {
        match write() {
            Err(error) if is_out_of_space(&error) && release() => {}
            result => return result,
        }
    }
}

/// A file that reserves disk space in a segment directory.
pub(super) struct Reserve {
    dir: PinnedFolder,
    bytes: Mutex<u64>,
}

impl Reserve {
    /// Opens the file that reserves disk space, adopting one left by an earlier run.
    pub(super) fn open(dir: PinnedFolder) -> Self {
        // Count only allocated bytes, because copying the directory may have made the reserve file sparse.
        let allocated = |file: fs::Metadata| file.len().min(super::access::allocated_bytes(&file));
        let bytes = fs::metadata(dir.path().join(NAME)).map_or(0, allocated);
        Self { dir, bytes: Mutex::new(bytes) }
    }

    /// Returns the current size of the disk space reserve, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        *self.lock()
    }

    /// Resizes the reserved disk space to suit a store with `segments` log segments, as far as the file system's
    /// `available` bytes allow.
    pub(super) fn adjust(&self, segments: u64, available: u64) {
        let mut bytes = self.lock();
        let possible = *bytes + available.saturating_sub(LEFT_FREE_BYTES) / STEP_BYTES * STEP_BYTES;
        if let Err(error) = self.resize(&mut bytes, target_bytes(segments).min(possible)) {
            tracing::warn!(%error, "no space can be reserved for checkpoints");
        }
    }

    /// Releases up to `wanted` bytes of the reserved space to the file system. Returns whether anything was released.
    pub(super) fn release(&self, wanted: u64) -> bool {
        let mut bytes = self.lock();
        let before = *bytes;
        if let Err(error) = self.resize(&mut bytes, before.saturating_sub(wanted)) {
            tracing::warn!(%error, "the space reserved for checkpoints can't be released");
        }
        *bytes < before
    }

    fn resize(&self, bytes: &mut u64, to: u64) -> io::Result<()> {
        if to == *bytes {
            return Ok(());
        }
        let file = File::options().write(true).create(true).truncate(false).open(self.path())?;
        let grown = if to > *bytes { allocate(&file, to) } else { Ok(()) };
        let size = if grown.is_ok() { to } else { *bytes };
        file.set_len(size)?;
        *bytes = size;
        if size == 0 {
            fs::remove_file(self.path())?;
        }
        // Backdate the reserve file, because the newest modification time in the directory is taken as the time of the
        // store's last write.
        file.set_modified(UNIX_EPOCH)?;
        // Sync the reserve file so that the space released from it becomes usable: a journaling file system reuses
        // freed blocks only after a journal commit.
        file.sync_all().and(grown)
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join(NAME)
    }

    fn lock(&self) -> MutexGuard<'_, u64> {
        self.bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
