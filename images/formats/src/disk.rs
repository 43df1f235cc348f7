//! Random-access interface to a virtual disk, independent of its image format.

use crate::{ImageError, bytes::index};
use nix::{
    errno::Errno,
    unistd::{Whence, lseek},
};
use std::{
    fs::File,
    io::{self, Seek as _, SeekFrom},
    os::unix::fs::FileExt as _,
};

/// Size of a sector.
pub const SECTOR_BYTES: u64 = 512;

/// Kind of a contiguous range (run) of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Run {
    /// The range is allocated and may contain data.
    Data,
    /// The disk range reads as zeros.
    Zeros,
}

/// Format-specific backend of a [`Disk`]. It is accessed only within the disk's size.
pub trait Content: Send + Sync {
    /// Returns whether the extent at `offset` holds data or zeros, and a lower bound on its length.
    ///
    /// # Errors
    /// The image can't be read.
    fn run(&mut self, offset: u64) -> Result<(Run, u64), ImageError>;

    /// Fills `buffer` from `offset`. The whole range lies within the disk.
    ///
    /// # Errors
    /// The image can't be read, or is damaged.
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), ImageError>;
}

/// An open virtual disk. Reads past its end return zeros.
pub struct Disk {
    size: u64,
    content: Box<dyn Content>,
}

impl Disk {
    /// Creates a disk of `size` bytes backed by `content`.
    pub fn new(size: u64, content: impl Content + 'static) -> Self {
        Self { size, content: Box::new(content) }
    }

    /// Opens a file or block device as a raw disk.
    ///
    /// # Errors
    /// Fails if the file's length can't be determined.
    pub fn raw(mut file: File) -> io::Result<Self> {
        // Seek to the end, because the metadata of a block device does not include its size.
        let size = file.seek(SeekFrom::End(0))?;
        Ok(Self::new(size, file))
    }

    /// Returns the virtual disk size in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns whether the range at `offset` holds data or zeros, and a lower bound on its length.
    ///
    /// # Errors
    /// The image can't be read.
    pub fn run(&mut self, offset: u64) -> Result<(Run, u64), ImageError> {
        let rest = self.size.saturating_sub(offset);
        if rest == 0 {
            return Ok((Run::Zeros, u64::MAX - offset));
        }
        let (run, len) = self.content.run(offset)?;
        Ok((run, len.clamp(1, rest)))
    }

    /// Fills `buffer` from `offset`, with zeros past the end of the disk.
    ///
    /// # Errors
    /// The image can't be read, or is damaged.
    pub fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), ImageError> {
        let there = index(self.size.saturating_sub(offset)).min(buffer.len());
        let (inside, behind) = buffer.split_at_mut(there);
        behind.fill(0);
        self.content.read(offset, inside)
    }
}

/// Finds holes with `SEEK_DATA` and `SEEK_HOLE`. If the file system lacks them, the whole file counts as data.
impl Content for File {
    fn run(&mut self, offset: u64) -> Result<(Run, u64), ImageError> {
        let seek = |whence| {
            let at = lseek(&*self, i64::try_from(offset).map_err(|_| Errno::EOVERFLOW)?, whence)?;
            Ok::<u64, Errno>(u64::try_from(at).unwrap_or(offset) - offset)
        };
        Ok(match seek(Whence::SeekData) {
            Ok(0) => (Run::Data, seek(Whence::SeekHole).unwrap_or(u64::MAX)),
            Ok(hole) => (Run::Zeros, hole),
            // `ENXIO` means that no data follows the offset, so the rest of the file is a hole.
            Err(Errno::ENXIO) => (Run::Zeros, u64::MAX),
            Err(_) => (Run::Data, u64::MAX),
        })
    }

    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), ImageError> {
        self.read_exact_at(buffer, offset).map_err(|error| match error.kind() {
            // The file was truncated after it was opened.
            io::ErrorKind::UnexpectedEof => ImageError::Changed,
            _ => error.into(),
        })
    }
}
