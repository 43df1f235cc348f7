//! Keeps a reserve on the host's disk, which may also hold the Raft log and a block store.

use crate::error::{ImageError, Result};
use catalogue::FREE_BYTES_MIN;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use types::ByteCount;

pub const BLOCK_BYTES: u64 = 4096;
/// Size of the buffers for file contents.
pub const BUFFER_BYTES: usize = 256 << 10;
/// The free space is checked after this many bytes, since other processes use it too.
const CHECK_BYTES: u64 = 8 << 20;
/// With less free space, a block store on the same disk throttles its guests.
const FREE_PERCENT_MIN: u64 = 10;
/// More than the files that can be created between two checks.
const FREE_INODES_MIN: u64 = 2 * CHECK_BYTES / BLOCK_BYTES;

/// The space that has been written in a folder.
pub struct Space {
    folder: PathBuf,
    pub used_bytes: u64,
    next_check: u64,
    buffer: Vec<u8>,
}

impl Space {
    pub fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), used_bytes: 0, next_check: 0, buffer: Vec::new() }
    }

    /// Fails unless `bytes` fit beside the reserve.
    pub fn require(&self, bytes: u64) -> Result<()> {
        let disk = rustix::fs::statvfs(&self.folder)?;
        let capacity =
            (disk.f_blocks.saturating_sub(disk.f_bfree) + disk.f_bavail).saturating_mul(disk.f_frsize);
        let reserve = FREE_BYTES_MIN.max(capacity / 100 * FREE_PERCENT_MIN);
        if bytes + reserve > disk.f_bavail.saturating_mul(disk.f_frsize) {
            return Err(ImageError::NoSpace { needed: ByteCount(bytes), reserve: ByteCount(reserve) });
        }
        // Btrfs reports no inodes at all.
        if disk.f_files > 0 && disk.f_favail < FREE_INODES_MIN { Err(ImageError::NoInodes) } else { Ok(()) }
    }

    /// Counts bytes that are about to be written.
    pub fn claim(&mut self, bytes: u64) -> Result<()> {
        self.used_bytes += bytes;
        if self.used_bytes >= self.next_check {
            self.next_check = self.used_bytes + CHECK_BYTES;
            self.require(CHECK_BYTES)?;
        }
        Ok(())
    }

    /// Copies `content` to `offset` in a new file, leaving holes for zeros. Returns the number of bytes read.
    pub fn copy(&mut self, mut content: impl Read, file: &File, offset: u64) -> Result<u64> {
        let (mut buffer, mut done) = (std::mem::take(&mut self.buffer), 0);
        while content.by_ref().take(BUFFER_BYTES as u64).read_to_end(&mut buffer)? > 0 {
            for run in images::runs(&buffer) {
                let start = offset + done + run.start as u64;
                self.claim((start % BLOCK_BYTES + run.len() as u64).next_multiple_of(BLOCK_BYTES))?;
                file.write_all_at(&buffer[run], start)?;
            }
            done += buffer.len() as u64;
            buffer.clear();
        }
        self.buffer = buffer;
        Ok(done)
    }
}
