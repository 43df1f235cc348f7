//! File system readers for finding a kernel, behind the [`FileSystem`](crate::FileSystem) trait.
//!
//! ```text
//!  volume ─┬─ ext4   ext2, ext3 and ext4: a library, with a journal replayed in front of it
//!          ├─ xfs    a library, which replays the log itself
//!          ├─ btrfs  a library; the state of the last commit
//!          └─ FAT    a library
//! ```
//! The data is written by guests and untrusted. Panics of the libraries are caught, each reader bounds its allocations,
//! and the disk reader bounds the amount read.

pub mod btrfs;
pub mod contents;
pub mod ext4;
pub mod fat;
mod system;
#[cfg(test)]
mod tests;
pub mod tree;
pub mod xfs;

use crate::partitions::Purpose;
use crate::reader::DiskReader;
use crate::volumes::{VolumeReadError, VolumeReader, Volumes, volumes};
use crate::{DiskBootError, FileSystem};
use contents::Contents;
use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;
pub use system::Browsable;
use system::OpenFileSystem;

/// The reason why a volume can't be opened as a file system.
#[derive(Debug)]
pub enum OpenError {
    /// Reading the underlying disk failed, which ends the search for a bootable file system.
    Disk(DiskBootError),
    /// The volume doesn't hold this type of file system.
    WrongType,
    /// The file system is damaged or uses an unsupported feature.
    Other { cause: String },
}

impl OpenError {
    pub fn other(cause: &str) -> Self {
        Self::Other { cause: cause.to_owned() }
    }
}

impl From<DiskBootError> for OpenError {
    fn from(error: DiskBootError) -> Self {
        match error {
            // Report an out-of-bounds read as damage to this file system only, not as an error of the whole disk.
            DiskBootError::OutOfBounds { .. } => Self::other(&format!("damaged: {error}")),
            error => Self::Disk(error),
        }
    }
}

impl From<VolumeReadError> for OpenError {
    fn from(error: VolumeReadError) -> Self {
        Self::other(&format!("damaged: {error}"))
    }
}

/// The file, directory or other entry found at a path. A symbolic link is returned as such, not followed.
pub enum Node<F> {
    File {
        bytes: u64,
        file: F,
    },
    Directory,
    Link {
        target: String,
    },
    /// A device node, socket or FIFO.
    Special,
}

/// The reason why a file system library failed a lookup or read.
#[derive(Debug)]
pub enum Fault {
    /// The file system has no file or directory at the requested path.
    Missing,
    Damaged(String),
}

/// Adapter for the library that reads one file system type. Disk errors are recorded in the `VolumeReader`.
pub trait Reader: tree::Tree + Sized {
    const KIND: &'static str;

    /// Whether file contents can be overwritten in place.
    const IS_WRITTEN_IN_PLACE: bool;

    /// Handle of an open file.
    type File;

    fn open(window: VolumeReader) -> Result<Self, OpenError>;

    fn uuid(&self) -> String;

    fn label(&self) -> Option<String>;

    /// Looks up a path in which only the last component may be a symbolic link.
    fn lookup(&mut self, path: &str) -> Result<Node<Self::File>, Fault>;

    /// Reads the next bytes of a file and returns their number, or 0 at end of file.
    fn read(&mut self, file: &mut Self::File, out: &mut [u8]) -> Result<usize, Fault>;

    /// Lists at most `max` names in a directory.
    fn names(&mut self, folder: &str, max: usize) -> Result<Vec<String>, Fault>;

    /// Returns the path of the default subvolume.
    fn default_subvolume(&mut self) -> Result<String, Fault> {
        Ok(String::new())
    }
}

/// A partition or volume that holds no readable file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkippedVolume {
    /// Location of the volume for messages, e.g. `partition 2`.
    pub place: String,
    pub purpose: Purpose,
    pub contents: Contents,
    /// The reason why the volume is unreadable; `None` if `contents` already explains it.
    pub cause: Option<String>,
}

impl fmt::Display for SkippedVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { place, purpose, contents, cause } = self;
        match (cause, purpose) {
            (Some(cause), _) => write!(f, "{place}: {cause}"),
            (None, Purpose::Efi) => write!(f, "{place}: UEFI boot loaders"),
            (None, Purpose::GrubCode) => write!(f, "{place}: GRUB boot code"),
            (None, Purpose::Data) => write!(f, "{place}: {}", contents.name()),
        }
    }
}

/// The readable file systems of a disk, and the volumes that were skipped.
pub struct DiskContents {
    /// Readable file systems, in disk order.
    pub found: Vec<Rc<dyn FileSystem>>,
    pub others: Vec<SkippedVolume>,
}

impl DiskContents {
    /// Opens all readable file systems of a disk.
    ///
    /// # Errors
    /// The disk can't be read, or its partition table is damaged.
    pub fn of(disk: &Rc<RefCell<DiskReader>>) -> Result<Self, DiskBootError> {
        let Volumes { found: volumes, unreadable } = volumes(disk)?;
        let unreadable = unreadable.into_iter().map(|part| SkippedVolume {
            place: part.name,
            purpose: Purpose::Data,
            contents: Contents::Unknown,
            cause: Some(part.cause),
        });
        let (mut found, mut others) = (Vec::new(), Vec::new());
        for volume in volumes {
            let place = volume.name.clone();
            let purpose = volume.partition.map_or(Purpose::Data, |partition| partition.purpose);
            let window = VolumeReader::new(disk, volume);
            let cause = match open(&window) {
                Ok(system) => {
                    found.push(system as Rc<dyn FileSystem>);
                    continue;
                }
                Err(OpenError::Disk(error)) => return Err(error),
                Err(OpenError::Other { cause }) => Some(cause),
                Err(OpenError::WrongType) => None,
            };
            others.push(SkippedVolume { place, purpose, contents: contents::of(&window)?, cause });
        }
        others.extend(unreadable);
        Ok(Self { found, others })
    }
}

/// Detects and opens the file system on a volume.
///
/// # Errors
/// Fails if the file system is unreadable, with [`OpenError::WrongType`] if it is of no supported type.
pub fn open(window: &VolumeReader) -> Result<Rc<dyn Browsable>, OpenError> {
    fn system<R: Reader + 'static>(window: &VolumeReader) -> Result<Rc<dyn Browsable>, OpenError> {
        Ok(Rc::new(OpenFileSystem::<R>::open(window)?))
    }
    let kinds = [
        system::<ext4::Ext4Reader>,
        system::<xfs::XfsReader>,
        system::<btrfs::BtrfsReader>,
        system::<fat::FatReader>,
    ];
    for open in kinds {
        match open(window) {
            Err(OpenError::WrongType) => {}
            opened => return opened,
        }
    }
    Err(OpenError::WrongType)
}

/// Formats a UUID as `blkid` does.
fn uuid(bytes: &[u8; 16]) -> String {
    let digits = |range: std::ops::Range<usize>| -> String {
        bytes[range].iter().map(|byte| format!("{byte:02x}")).collect()
    };
    [0..4, 4..6, 6..8, 8..10, 10..16].map(digits).join("-")
}
