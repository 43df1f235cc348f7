//! The messages of a session that copies a folder of the client into a container's volume.
//!
//! The input is a [`FolderRequest`] as one line of JSON, followed by the content of the files that it announces. The output is
//! a [`Comparison`] as JSON.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Maximum number of entries in a folder. The agent holds two listings, in a guest that may have little memory.
pub const ENTRIES_MAX: usize = 100_000;

/// Maximum size of a request or a comparison, in bytes.
pub const MESSAGE_BYTES_MAX: u64 = 64 << 20;

/// The mount point of a volume that holds single files of the client, each under its path in the container. The agent mounts
/// them on those paths.
pub const SINGLE_FILES_PATH: &str = "/.poold-files";

/// The entries of a folder by their relative paths, so that a directory precedes its content. The folder itself is `""`.
pub type Listing = BTreeMap<String, Entry>;

/// A file, directory or symbolic link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub content: EntryContent,
    /// Permission bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The time of the last modification, in Unix seconds.
    pub modified_s: u64,
}

/// The type and the data of an [`Entry`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryContent {
    Directory,
    Link {
        target: String,
    },
    /// A regular file, with its BLAKE3 digest in hexadecimal.
    File {
        bytes: u64,
        digest: String,
    },
    /// A socket, pipe or device, which is never copied.
    Special,
}

impl Entry {
    /// Describes the entry at `path`, without following a symbolic link there.
    ///
    /// # Errors
    /// Fails if the entry can't be read, or is a link whose target is not UTF-8.
    pub fn read(path: &Path) -> io::Result<Self> {
        let metadata = path.symlink_metadata()?;
        let content = if metadata.is_dir() {
            EntryContent::Directory
        } else if metadata.is_symlink() {
            let target = fs::read_link(path)?.into_os_string().into_string();
            EntryContent::Link { target: target.map_err(|_| io::Error::other("its target is not UTF-8"))? }
        } else if metadata.is_file() {
            let mut hasher = blake3::Hasher::new();
            hasher.update_reader(File::open(path)?)?;
            EntryContent::File { bytes: hasher.count(), digest: hasher.finalize().to_string() }
        } else {
            EntryContent::Special
        };
        let modified_s = metadata.mtime().try_into().unwrap_or(0);
        Ok(Self {
            content,
            mode: metadata.mode() & 0o7777,
            uid: metadata.uid(),
            gid: metadata.gid(),
            modified_s,
        })
    }

    /// Returns the properties whose change makes an entry a new version. Owners, times and the other permissions differ
    /// between checkouts of the same files.
    #[must_use]
    pub fn version(&self) -> (&EntryContent, bool) {
        let is_executable = matches!(self.content, EntryContent::File { .. }) && self.mode & 0o100 != 0;
        (&self.content, is_executable)
    }
}

/// A request of the client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderRequest {
    pub listing: Listing,
    /// The entries to copy, which an earlier comparison has named. `None` only compares.
    pub copies: Option<Vec<String>>,
}

/// The differences between a client's folder and the volume, before any copy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Comparison {
    /// The entries that have changed on the client only.
    pub changed: Vec<String>,
    /// The entries that have changed on both sides. Nothing is copied while there is one.
    pub conflicts: Vec<String>,
    /// The files that the client had at the last copy, and that only the volume has now.
    pub removed: Vec<String>,
    /// Whether the container's process waits for the copy.
    pub is_awaited: bool,
    /// Whether the last copy had the same versions of all entries.
    pub is_recorded: bool,
}
