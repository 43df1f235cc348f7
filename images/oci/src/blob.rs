//! A blob: a file or a member of an archive, which may be compressed.

use crate::error::{ImageError, Result};
use crate::limits::DOCUMENT_BYTES_MAX;
use images::{CompressionFormat, Unpacker};
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::rc::Rc;

/// Enough bytes for the magic number of each compression format, and for the version of squashfs.
const MAGIC_BYTES: u64 = 32;

/// The unread part of a blob. Clones read independently.
#[derive(Clone)]
pub struct Blob {
    file: Rc<File>,
    range: Range<u64>,
}

impl Blob {
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        Ok(Self { range: 0..file.metadata()?.len(), file: Rc::new(file) })
    }

    /// Returns another range of the same file.
    pub fn at(&self, range: Range<u64>) -> Self {
        Self { file: self.file.clone(), range }
    }

    pub fn size(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Reads a manifest or a configuration.
    pub fn document(mut self) -> Result<Vec<u8>> {
        if self.size() > DOCUMENT_BYTES_MAX {
            return Err(ImageError::DocumentTooLarge);
        }
        let mut content = Vec::new();
        self.read_to_end(&mut content)?;
        Ok(content)
    }

    /// Detects the compression by content, since media types are often wrong. Refuses squashfs by name.
    pub fn compression(&self) -> Result<Option<CompressionFormat>> {
        let mut head = Vec::new();
        self.clone().take(MAGIC_BYTES).read_to_end(&mut head)?;
        if head.starts_with(b"hsqs") && head.ends_with(&[4, 0, 0, 0]) {
            return Err(ImageError::Squashfs);
        }
        Ok(CompressionFormat::of(&head))
    }
}

impl Read for Blob {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = self.size().min(buffer.len() as u64) as usize;
        let len = self.file.read_at(&mut buffer[..wanted], self.range.start)?;
        self.range.start += len as u64;
        Ok(len)
    }
}

pub fn decompressed<'a>(
    format: Option<CompressionFormat>,
    input: impl Read + 'a,
) -> io::Result<Box<dyn Read + 'a>> {
    Ok(match format {
        Some(format) => Box::new(Unpacker::of_stream(input, format)?),
        None => Box::new(input),
    })
}
