//! The content of a disk as a sequence of extents, from any kind of source.

use crate::{ImageError, Source, Step, disk::SECTOR_BYTES};
use types::limits::CHUNK_BYTES;

/// A range of a disk, in whole sectors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Extent {
    pub offset: u64,
    pub len: u64,
    /// At most [`CHUNK_BYTES`]; empty if the range has only zeros.
    pub data: Vec<u8>,
}

impl Extent {
    /// Creates an extent with data, padded to whole sectors.
    #[must_use]
    pub fn with_data(offset: u64, mut data: Vec<u8>) -> Self {
        data.resize(data.len().next_multiple_of(SECTOR_BYTES as usize), 0);
        Self { offset, len: data.len() as u64, data }
    }

    #[must_use]
    pub fn zeros(offset: u64, len: u64) -> Self {
        Self { offset, len: len.next_multiple_of(SECTOR_BYTES), data: Vec::new() }
    }

    #[must_use]
    pub fn end(&self) -> u64 {
        self.offset + self.len
    }
}

type NextExtent = dyn FnMut() -> Result<Option<Extent>, ImageError> + Send;

/// A disk that is read once, in ascending order.
pub struct DiskStream {
    /// `None` if only the end of the last extent tells.
    pub size: Option<u64>,
    next: Box<NextExtent>,
}

impl DiskStream {
    pub(crate) fn new(
        size: Option<u64>,
        next: impl FnMut() -> Result<Option<Extent>, ImageError> + Send + 'static,
    ) -> Self {
        Self { size, next: Box::new(next) }
    }

    /// Returns a disk of zeros.
    #[must_use]
    pub fn empty(size: u64) -> Self {
        Self::new(Some(size), || Ok(None))
    }
}

impl Iterator for DiskStream {
    type Item = Result<Extent, ImageError>;

    fn next(&mut self) -> Option<Self::Item> {
        (self.next)().transpose()
    }
}

impl From<Source> for DiskStream {
    fn from(mut source: Source) -> Self {
        let (mut buffer, mut at) = (vec![0; CHUNK_BYTES], 0);
        Self::new(Some(source.size()), move || {
            let extent = match source.next(&mut buffer)? {
                Step::Data { offset, len } => Extent::with_data(offset, buffer[..len].to_vec()),
                Step::Zeros { end } => Extent::zeros(at, end - at),
                Step::End => return Ok(None),
            };
            at = extent.end();
            Ok(Some(extent))
        })
    }
}
