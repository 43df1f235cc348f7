//! Inspects an archive of which only excerpts are at hand, so that a browser can show an appliance before it uploads it.

use crate::{
    PackageError,
    upload::{Description, describe},
};
use std::{cell::OnceCell, collections::BTreeMap, io, ops::Range, os::unix::fs::FileExt};

/// The result of checking an appliance archive of which only some byte ranges have been supplied.
#[derive(Debug, PartialEq, Eq)]
pub enum Inspection {
    /// More data is needed: the caller must add this byte range of the archive to the excerpts and inspect them again.
    Needs(Range<u64>),
    /// The excerpts are sufficient.
    Done(Description),
}

/// Inspects an archive of `len` bytes. `excerpts` holds the available parts, keyed by offset.
///
/// # Errors
/// Fails if the file is not an appliance or the appliance is incomplete.
pub fn inspect(len: u64, excerpts: BTreeMap<u64, Vec<u8>>) -> Result<Inspection, PackageError> {
    let archive = Excerpts { len, parts: excerpts, missing: OnceCell::new() };
    let description = describe(&archive, len);
    match archive.missing.into_inner() {
        Some(range) => Ok(Inspection::Needs(range)),
        None => description.map(Inspection::Done),
    }
}

struct Excerpts {
    len: u64,
    parts: BTreeMap<u64, Vec<u8>>,
    /// Byte range of the first read that could not be served from `parts`.
    missing: OnceCell<Range<u64>>,
}

impl FileExt for Excerpts {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if offset >= self.len {
            return Ok(0);
        }
        let part = self.parts.range(..=offset).next_back();
        let rest = part.and_then(|(start, data)| data.get(usize::try_from(offset - start).ok()?..));
        let Some(rest) = rest.filter(|rest| !rest.is_empty()) else {
            self.missing.get_or_init(|| offset..offset.saturating_add(buffer.len() as u64).min(self.len));
            return Err(io::ErrorKind::NotFound.into());
        };
        let len = rest.len().min(buffer.len());
        buffer[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
