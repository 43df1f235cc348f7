//! Reads a raw disk from an input that can't seek, without a temporary copy.

use crate::{
    CompressionFormat, DiskStream, Extent, Format, ImageError, Unpacker,
    bytes::{big, index},
    detect::{DetectedFormat, DiskKind, HEAD_BYTES, HeadAndTail, TAIL_BYTES, vhd_footer},
    disk::SECTOR_BYTES,
    truncation,
};
use std::io::{self, Cursor, Read};
use types::limits::CHUNK_BYTES;

/// A sequential input whose first bytes can be inspected. As a reader, it still begins with them.
pub struct Pipe {
    head: Cursor<Vec<u8>>,
    rest: Box<dyn Read + Send>,
    is_declared_raw: bool,
    is_compressed: bool,
}

/// Reads `len` bytes, or fewer at the end of the input.
pub(crate) fn read_up_to(input: &mut impl Read, len: usize) -> Result<Vec<u8>, ImageError> {
    let (mut data, mut filled) = (vec![0; len], 0);
    while filled < len {
        match input.read(&mut data[filled..]) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error.downcast().unwrap_or_else(ImageError::Io)),
        }
    }
    data.truncate(filled);
    Ok(data)
}

impl Pipe {
    /// Begins to read. A compressed input is decompressed, unless it is declared as raw.
    ///
    /// # Errors
    /// Fails if the first bytes can't be read.
    pub fn open(input: impl Read + Send + 'static, format: Option<Format>) -> Result<Self, ImageError> {
        let pipe = Self { is_declared_raw: format == Some(Format::Raw), ..Self::uncompressed(input)? };
        match CompressionFormat::of(pipe.head()).filter(|_| !pipe.is_declared_raw) {
            Some(packing) => {
                Ok(Self { is_compressed: true, ..Self::uncompressed(Unpacker::of_stream(pipe, packing)?)? })
            }
            None => Ok(pipe),
        }
    }

    /// Like [`open`](Self::open), but never runs a decompressor.
    ///
    /// # Errors
    /// Fails if the first bytes can't be read.
    pub fn uncompressed(mut input: impl Read + Send + 'static) -> Result<Self, ImageError> {
        let head = Cursor::new(read_up_to(&mut input, HEAD_BYTES)?);
        Ok(Self { head, rest: Box::new(input), is_declared_raw: false, is_compressed: false })
    }

    /// Returns the first [`HEAD_BYTES`].
    #[must_use]
    pub fn head(&self) -> &[u8] {
        self.head.get_ref()
    }

    fn ends(&self) -> HeadAndTail {
        HeadAndTail { len: self.head().len() as u64, head: self.head().to_vec(), tail: Vec::new() }
    }

    /// Returns whether the input begins like a raw disk. All other formats need random access.
    #[must_use]
    pub fn is_raw(&self) -> bool {
        !self.head().is_empty() && (self.is_declared_raw || self.ends().detect() == DetectedFormat::Raw)
    }

    /// Checks the end of a raw disk of unknown size, after `len` bytes. Calls `unchecked` with that length if nothing shows
    /// whether the disk is complete.
    ///
    /// # Errors
    /// Fails if the disk ends within a sector.
    pub fn check_raw_end(&self, len: u64, unchecked: impl FnOnce(u64)) -> Result<(), ImageError> {
        // A decompressor notices a missing end by itself.
        if self.is_compressed {
            return Ok(());
        }
        if !len.is_multiple_of(SECTOR_BYTES) {
            return Err(ImageError::EndsInSector { len });
        }
        if self.is_declared_raw || truncation::declared_ends(self.head()).next().is_none() {
            unchecked(len);
        }
        Ok(())
    }

    /// Reads the input as a raw disk, which must have exactly `size` bytes if that is given. Otherwise its end is
    /// [checked](Self::check_raw_end).
    #[must_use]
    pub fn into_stream(mut self, size: Option<u64>, unchecked: impl Fn(u64) + Send + 'static) -> DiskStream {
        let (mut offset, mut ahead, mut has_ended) = (0, Vec::new(), false);
        DiskStream::new(size, move || {
            if offset == 0 {
                ahead = read_up_to(&mut self, CHUNK_BYTES)?;
            }
            // One chunk is held back, because the last sector may be a footer.
            let mut data = std::mem::take(&mut ahead);
            if !has_ended {
                ahead = read_up_to(&mut self, CHUNK_BYTES)?;
                has_ended = ahead.len() < CHUNK_BYTES;
                if has_ended {
                    data.append(&mut ahead);
                    let disk_bytes = self.disk_bytes(offset, &data)?;
                    // A footer, which is not part of the disk, proves its end.
                    if size.is_none() && disk_bytes == offset + data.len() as u64 {
                        self.check_raw_end(disk_bytes, &unchecked)?;
                    }
                    data.truncate(index(disk_bytes - offset));
                    ahead = data.split_off(data.len().min(CHUNK_BYTES));
                }
                let seen = offset + (data.len() + if has_ended { ahead.len() } else { 0 }) as u64;
                match size {
                    Some(size) if seen > size => return Err(ImageError::Longer { size }),
                    Some(size) if seen < size && has_ended => {
                        return Err(ImageError::CutOff { problem: format!("it has {seen} of {size} bytes") });
                    }
                    _ => {}
                }
            }
            let extent = Extent::with_data(offset, data);
            offset = extent.end();
            Ok((extent.len > 0).then_some(extent))
        })
    }

    /// Checks the complete input, whose `last` bytes begin at `offset`, and returns the size of its disk.
    fn disk_bytes(&self, offset: u64, last: &[u8]) -> Result<u64, ImageError> {
        let (len, tail) =
            (offset + last.len() as u64, last[last.len().saturating_sub(TAIL_BYTES)..].to_vec());
        let ends = HeadAndTail { len, tail, ..self.ends() };
        match ends.detect() {
            _ if self.is_declared_raw => Ok(len),
            DetectedFormat::Foreign(foreign) => Err(ImageError::Foreign(foreign)),
            DetectedFormat::Disk(DiskKind::Vhd) => {
                let footer = vhd_footer(&[], &ends.tail).filter(|it| big(it, 60, 4) == crate::vhd::FIXED);
                let size = footer.map(|it| big(it, 48, 8)).filter(|size| (offset + 1..len).contains(size));
                size.ok_or_else(crate::patched::cut_off)
            }
            _ => truncation::check(&ends).map(|()| len),
        }
    }
}

impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&mut self.head).chain(&mut self.rest).read(buffer)
    }
}
