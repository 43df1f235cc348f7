//! Lists and reads any file on a guest's disks. Unlike in the search for a kernel, the read limits apply to each step
//! instead of the whole.

use crate::fs::contents::{self, Contents};
use crate::fs::tree::{ENTRIES_MAX, LINK_BYTES_MAX, Tree};
use crate::fs::{self, Browsable, Fault, OpenError};
use crate::partitions::Purpose;
use crate::reader::DiskReader;
use crate::volumes::{Volume, VolumeReader, volumes};
use crate::{Disk, DiskBootError, fstab};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

pub use crate::fs::tree::{Entries, Handle, Inode, Sink, Stat};
pub use crate::fstab::{Mount, mounts};

/// Failure to read from a guest's file system.
#[derive(Debug, thiserror::Error)]
pub enum BrowseError {
    /// The storage below the disk has failed.
    #[error(transparent)]
    Disk(DiskBootError),
    /// A single step has exceeded the read limits.
    #[error("the file system is damaged: its structures contain a cycle")]
    Endless,
    /// The guest's data is damaged or unsupported. Other files may be readable.
    #[error("{cause}")]
    Unreadable { cause: String },
}

impl BrowseError {
    /// Creates [`Self::Unreadable`].
    pub fn unreadable(cause: impl Into<String>) -> Self {
        Self::Unreadable { cause: cause.into() }
    }
}

impl From<DiskBootError> for BrowseError {
    fn from(error: DiskBootError) -> Self {
        match error {
            DiskBootError::File { cause, .. } => Self::Unreadable { cause },
            DiskBootError::Partitions { kind, cause } => {
                Self::unreadable(format!("the {kind} partition table is unusable: {cause}"))
            }
            DiskBootError::OutOfBounds { .. } | DiskBootError::TooLarge { .. } => {
                Self::unreadable(error.to_string())
            }
            DiskBootError::TooManyBytesRead { .. } | DiskBootError::TooManyReads { .. } => Self::Endless,
            error => Self::Disk(error),
        }
    }
}

/// A partition or logical volume whose data can't be read.
#[derive(Debug)]
pub struct Unsupported {
    /// The device's path in the guest, or else its description.
    pub device: String,
    /// The size, or 0 if it is unknown.
    pub bytes: u64,
    pub cause: String,
}

/// The file systems on a guest's disks. Swap space, boot code and empty partitions are left out.
#[derive(Default)]
pub struct GuestDisks {
    pub readable: Vec<GuestFileSystem>,
    pub unsupported: Vec<Unsupported>,
}

impl GuestDisks {
    /// Opens all file systems, and replays their journals in memory.
    ///
    /// # Errors
    /// A disk can't be read, or the first one's partition table is damaged.
    pub fn open(disks: Vec<Arc<dyn Disk>>) -> Result<Self, BrowseError> {
        let disk = Rc::new(RefCell::new(DiskReader::of(disks)));
        let (all, mut found) = (volumes(&disk)?, Self::default());
        for volume in all.found {
            let is_mirror = found.readable.iter().any(|other| other.volume.grub == volume.grub);
            if is_mirror || volume.partition.is_some_and(|part| part.purpose == Purpose::GrubCode) {
                continue;
            }
            disk.borrow_mut().begin_step();
            let window = VolumeReader::new(&disk, volume.clone());
            let cause = match fs::open(&window) {
                Ok(system) => {
                    found.readable.push(GuestFileSystem { system, volume, disk: disk.clone() });
                    continue;
                }
                Err(OpenError::Disk(error)) => return Err(error.into()),
                Err(OpenError::Other { cause }) => cause,
                Err(OpenError::WrongType) => match contents::of(&window)? {
                    Contents::Empty | Contents::Known("swap") => continue,
                    Contents::Encrypted(name) => format!("it is encrypted with {name}"),
                    Contents::Unknown => "it has no known file system".to_owned(),
                    contents => format!("{} is not supported", contents.name()),
                },
            };
            found.unsupported.push(Unsupported { device: volume.device, bytes: volume.bytes, cause });
        }
        let others = all.unreadable.into_iter();
        found.unsupported.extend(others.map(|part| Unsupported {
            device: part.name,
            bytes: 0,
            cause: part.cause,
        }));
        Ok(found)
    }
}

/// A readable file system. Its methods follow no symbolic links.
pub struct GuestFileSystem {
    system: Rc<dyn Browsable>,
    volume: Volume,
    disk: Rc<RefCell<DiskReader>>,
}

impl GuestFileSystem {
    /// Returns the device's path in the guest, such as `/dev/vda2`.
    #[must_use]
    pub fn device(&self) -> &str {
        &self.volume.device
    }

    /// Returns the size of the device.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.volume.bytes
    }

    /// Returns the type, label and UUID as text.
    #[must_use]
    pub fn description(&self) -> String {
        let label = self.system.label().map(|label| format!(", LABEL={label}")).unwrap_or_default();
        format!("{}{label}, UUID={}", self.system.kind(), self.system.uuid().unwrap_or_default())
    }

    /// Returns whether a device, as an fstab names it, is this file system.
    #[must_use]
    pub fn is_device(&self, device: &str) -> bool {
        let device = &device.replace('"', "");
        // udev and LVM differ in how they group the digits of IDs.
        let plain = |name: &str| name.replace(['-', ':'], "").to_lowercase();
        let matches = |alias: &String| {
            alias == device || (plain(alias).contains("uuid") && plain(alias) == plain(device))
        };
        fstab::is_device(&*self.system, device) || self.volume.aliases.iter().any(matches)
    }

    /// Returns the directories that may be a guest's root, beginning with the default subvolume.
    pub fn subvolumes(&self) -> Result<Vec<String>, BrowseError> {
        Ok(fstab::roots_of(&*self.system)?)
    }

    /// Returns whether the guest's last `fsync` calls may be missing.
    pub fn has_unreplayed_log(&self) -> Result<bool, BrowseError> {
        self.step(|tree| Ok(tree.has_unreplayed_log()))
    }

    /// Returns the top directory, in which btrfs subvolumes are directories.
    pub fn root(&self) -> Result<Inode, BrowseError> {
        Ok(Inode { path: b"/".to_vec(), handle: self.step(|tree| tree.root())? })
    }

    /// Reads an inode's mode and size.
    pub fn stat(&self, inode: &Inode) -> Result<Stat, BrowseError> {
        self.step(|tree| tree.stat(inode))
    }

    /// Lists a directory completely, or fails.
    pub fn entries(&self, directory: &Inode) -> Result<Entries, BrowseError> {
        let entries = self.step(|tree| tree.entries(directory))?;
        if entries.len() > ENTRIES_MAX {
            return Err(BrowseError::unreadable(format!("it has more than {ENTRIES_MAX} entries")));
        }
        Ok(entries)
    }

    /// Reads the target of a symbolic link.
    pub fn link(&self, link: &Inode) -> Result<Vec<u8>, BrowseError> {
        if self.stat(link)?.bytes > LINK_BYTES_MAX {
            return Err(BrowseError::unreadable("the link's target is too long"));
        }
        self.step(|tree| tree.link(link))
    }

    /// Passes all bytes of a regular file to `sink`, with zeros for holes.
    pub fn content(&self, file: &Inode, sink: Sink) -> Result<(), BrowseError> {
        let bytes = self.stat(file)?.bytes;
        self.step(|tree| {
            tree.content(file, bytes, &mut |data| {
                self.disk.borrow_mut().begin_step();
                sink(data)
            })
        })
    }

    fn step<T>(&self, mut run: impl FnMut(&mut dyn Tree) -> Result<T, Fault>) -> Result<T, BrowseError> {
        self.disk.borrow_mut().begin_step();
        let mut result = None;
        self.system.with_tree(&mut |tree| run(tree).map(|value| result = Some(value)))?;
        result.ok_or_else(|| BrowseError::unreadable("its directory lists it, but it can't be found"))
    }
}
