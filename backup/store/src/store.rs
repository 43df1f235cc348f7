//! The interface of a target's storage.

use bytes::Bytes;
use std::{io, ops::Range};

/// The file that marks a location as a target.
pub(crate) const MARKER: &str = "target.json";
/// Maximum size of one read. restic's largest packs have about half this size.
pub(crate) const READ_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of entries in a listing: the packs of about 60 TiB.
pub(crate) const LISTED_MAX: usize = 4_000_000;

/// A file on a target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredFile {
    /// Path from the target's root.
    pub path: String,
    pub size_bytes: u64,
}

/// Blocking access to the files of a target. Paths are relative to its root, and have no trailing slash.
///
/// Errors name the file. Only an absent file yields [`io::ErrorKind::NotFound`], and only a file that is too short for a
/// range yields [`io::ErrorKind::UnexpectedEof`]. A read yields [`io::ErrorKind::InvalidData`] only if the storage
/// knows the file to be corrupt. No other error says anything about a file.
pub trait Store: Send + Sync {
    /// Lists all complete files below a folder, at any depth. An absent folder is empty.
    fn list(&self, folder: &str) -> io::Result<Vec<StoredFile>>;
    /// Lists the names of a folder's subfolders.
    fn folders(&self, folder: &str) -> io::Result<Vec<String>>;
    /// Reads a whole file, or exactly the given range of it.
    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes>;
    /// Creates or replaces a file, atomically and durably.
    fn write(&self, path: &str, data: Bytes) -> io::Result<()>;
    /// Removes a file if it exists.
    fn remove(&self, path: &str) -> io::Result<()>;
}

/// Rejects a path that could leave the target. The root's path is empty.
pub(crate) fn check_path(path: &str) -> io::Result<()> {
    if !path.is_empty() && path.split('/').any(|name| matches!(name, "" | "." | "..")) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path is not within the target"));
    }
    Ok(())
}

/// Returns the length of a range that may be read into memory.
pub(crate) fn read_len(range: &Range<u64>) -> io::Result<usize> {
    let len = range.end.checked_sub(range.start).filter(|len| *len <= READ_BYTES_MAX);
    let too_large = || format!("bytes {range:?} exceed the limit of {READ_BYTES_MAX} for one read");
    len.map(|len| len as usize).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, too_large()))
}

/// Rejects a listing that has grown too long.
pub(crate) fn check_listed(count: usize) -> io::Result<()> {
    if count > LISTED_MAX {
        return Err(io::Error::other(format!("the folder has more than {LISTED_MAX} entries")));
    }
    Ok(())
}

/// Returns the error for a range that ends after its file.
pub(crate) fn too_short(range: &Range<u64>) -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, format!("the file is shorter than {} bytes", range.end))
}
