//! A directory handle that keeps referring to the same directory, whatever is mounted at its path later.
//!
//! A store creates, opens and renames files for as long as it runs. With path-based access, mounting another disk over
//! the store's path would redirect these operations, and the next checkpoint would destroy that disk's data.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// An open directory, shared between clones. Its file system stays busy until the last clone is dropped.
#[derive(Debug, Clone)]
pub struct PinnedFolder {
    path: PathBuf,
    _folder: Arc<File>,
}

impl PinnedFolder {
    /// Opens the directory that is currently at `path`.
    ///
    /// # Errors
    /// Fails if the directory doesn't exist or can't be opened.
    pub fn open(path: &Path) -> io::Result<Self> {
        let folder = File::open(path)?;
        // The kernel resolves `/proc/self/fd/N` to the open directory itself, not to its original path.
        let path = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd()));
        Ok(Self { path, _folder: Arc::new(folder) })
    }

    /// Returns a path to the directory that is valid in this process while the handle is open. Not suitable for
    /// display.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}
