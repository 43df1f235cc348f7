//! The file system interface that boot menus use, independent of the file system type.
//!
//! All paths start with `/` and are relative to the file system's own root; btrfs subvolumes appear as directories of
//! that root. Symbolic links are followed. A missing path yields `None`. Corruption yields [`DiskBootError::File`],
//! which fails one menu command; any other error aborts the search.

use crate::DiskBootError;
use std::fs::File;

/// Maximum size of a menu, environment block or fstab, in bytes.
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// The type of the object at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathKind {
    File { bytes: u64 },
    Directory,
}

/// Raw sectors of the volume that holds a file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sectors {
    /// Byte offset on the disk at which these sectors start.
    pub place: u64,
    pub content: Vec<u8>,
}

/// A read-only file system on a guest disk.
pub trait FileSystem {
    /// Returns the location of the file system for messages, e.g. `partition 2`.
    fn place(&self) -> String;

    /// Returns the file system type for messages, e.g. `ext4`.
    fn kind(&self) -> &'static str;

    /// Returns the file system's UUID, formatted as `root=UUID=…` and GRUB's `search --fs-uuid` expect it.
    fn uuid(&self) -> Option<String>;

    /// Returns the file system label.
    fn label(&self) -> Option<String>;

    /// Returns GRUB's names for the device without parentheses, the usual name first, e.g. `hd0,gpt2` or
    /// `lvm/system-boot`.
    fn grub_names(&self) -> Vec<String>;

    /// Returns the device path in the guest, e.g. `/dev/vda2`.
    fn device(&self) -> String;

    /// Returns the path of the default subvolume, e.g. `/@/.snapshots/1/snapshot`, or an empty string for the file
    /// system's root.
    ///
    /// # Errors
    /// The disk can't be read.
    fn default_subvolume(&self) -> Result<String, DiskBootError> {
        Ok(String::new())
    }

    /// Returns the type of the object at `path`, or `None` if the path doesn't exist.
    ///
    /// # Errors
    /// The disk can't be read, or the file system is damaged.
    fn find(&self, path: &str) -> Result<Option<PathKind>, DiskBootError>;

    /// Lists a bounded number of names in a directory. The list is empty if the directory doesn't exist.
    ///
    /// # Errors
    /// The disk can't be read, or the file system is damaged.
    fn names(&self, folder: &str) -> Result<Vec<String>, DiskBootError>;

    /// Reads a whole file of at most `max` bytes.
    ///
    /// # Errors
    /// The disk can't be read, the file system is damaged, or the file is larger than `max`.
    fn read(&self, path: &str, max: u64) -> Result<Option<Vec<u8>>, DiskBootError>;

    /// Appends a file of at most `max` bytes to `copy` in chunks, and returns the file's size.
    ///
    /// # Errors
    /// The disk can't be read, the file system is damaged, the file is missing or larger than `max`, or writing to
    /// `copy` fails.
    fn copy(&self, path: &str, max: u64, copy: &mut File) -> Result<u64, DiskBootError>;

    /// Returns the disk offset of a file's content if the file can be overwritten in place: it has at most 1,024 bytes,
    /// is contiguous, and is neither compressed, shared nor checksummed.
    ///
    /// # Errors
    /// The disk can't be read, or the file system is damaged.
    fn overwrite_offset(&self, path: &str) -> Result<Option<u64>, DiskBootError>;

    /// Reads raw bytes of the underlying volume. Returns `None` if they are outside the volume or not contiguous on the
    /// disk.
    ///
    /// # Errors
    /// The disk can't be read.
    fn sectors(&self, _start: u64, _len: usize) -> Result<Option<Sectors>, DiskBootError> {
        Ok(None)
    }
}

impl dyn FileSystem + '_ {
    /// Reads a small file as text, or returns `None` if the file doesn't exist.
    pub(crate) fn text(&self, path: &str) -> Result<Option<String>, DiskBootError> {
        let bytes = self.read(path, TEXT_BYTES_MAX)?;
        Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    pub(crate) fn has_file(&self, path: &str) -> Result<bool, DiskBootError> {
        Ok(matches!(self.find(path)?, Some(PathKind::File { .. })))
    }
}
