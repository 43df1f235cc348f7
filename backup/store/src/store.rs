//! The interface of a target's storage.

use bytes::Bytes;
use std::{io, ops::Range};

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
/// range yields [`io::ErrorKind::UnexpectedEof`].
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
