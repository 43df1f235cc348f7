//! Btrfs reader based on the `lambutter` crate. It reads the last committed state and presents subvolumes as
//! directories of the root.

use super::tree::{Entries, Handle, Inode as TreeInode, LINK_BYTES_MAX, Sink, Stat, Tree, pump};
use super::{Fault, Node, OpenError, Reader};
use crate::numbers::u64_at;
use crate::volumes::{VolumeReadError, VolumeReader};
use lambutter::{Btrfs, Error, Inode, Path};
use std::collections::VecDeque;

/// Offset, size and fields of the primary superblock.
const SUPERBLOCK: u64 = 64 << 10;
const SUPERBLOCK_BYTES: usize = 4096;
const MAGIC: &[u8; 8] = b"_BHRfS_M";
const LOG_ROOT: usize = 96;
const LABEL_BYTES: usize = 256;

/// ID of the top-level subvolume, which contains all others.
const TOP: u64 = 5;

/// Maximum number of directories searched for the default subvolume. Distributions nest it three levels deep.
const DIRECTORIES_MAX: usize = 512;

/// The `kind_byte` value of a directory entry that is a directory.
const DIRECTORY: u8 = 2;

impl lambutter::BlockRead for VolumeReader {
    type Error = VolumeReadError;

    fn read_at(&mut self, start: u64, out: &mut [u8]) -> Result<(), VolumeReadError> {
        self.serve(start, out)
    }
}

/// A btrfs file system.
pub struct BtrfsReader {
    top: Btrfs<VolumeReader>,
    default: u64,
    has_log: bool,
    uuid: String,
    label: String,
}

impl Reader for BtrfsReader {
    const KIND: &'static str = "btrfs";
    /// Btrfs checksums file data, so an overwrite in place would corrupt the file.
    const IS_WRITTEN_IN_PLACE: bool = false;
    /// The file's inode and the current read offset.
    type File = (Inode, u64);

    fn open(window: VolumeReader) -> Result<Self, OpenError> {
        let Some(superblock) = window.peek::<SUPERBLOCK_BYTES>(SUPERBLOCK)? else {
            return Err(OpenError::WrongType);
        };
        if &superblock[64..72] != MAGIC {
            return Err(OpenError::WrongType);
        }
        let bytes = window.volume.bytes;
        let refused = |error: Error| OpenError::Other { cause: cause(&error) };
        let default = Btrfs::open(window.clone(), bytes).map_err(refused)?.subvolume();
        let top = Btrfs::open_subvol_id(window, bytes, TOP).map_err(refused)?;
        let label = superblock[299..299 + LABEL_BYTES].split(|byte| *byte == 0).next().unwrap_or_default();
        Ok(Self {
            top,
            default,
            has_log: u64_at(&superblock, LOG_ROOT) != 0,
            uuid: super::uuid(superblock[32..48].try_into().expect("sixteen bytes")),
            label: String::from_utf8_lossy(label).into_owned(),
        })
    }

    fn uuid(&self) -> String {
        self.uuid.clone()
    }

    fn label(&self) -> Option<String> {
        Some(self.label.clone())
    }

    fn lookup(&mut self, path: &str) -> Result<Node<Self::File>, Fault> {
        let path = Path::new(path.as_bytes()).ok_or(Fault::Missing)?;
        let inode = self.top.resolve(path).map_err(fault)?;
        let found = self.top.metadata(&inode).map_err(fault)?;
        Ok(match () {
            () if found.is_file() => Node::File { bytes: found.size, file: (inode, 0) },
            () if found.is_dir() => Node::Directory,
            () if found.is_symlink() && found.size <= LINK_BYTES_MAX => {
                let target = self.top.read_link(path).map_err(fault)?;
                Node::Link { target: String::from_utf8(target).map_err(|_| Fault::Missing)? }
            }
            () => Node::Special,
        })
    }

    fn read(&mut self, (inode, at): &mut Self::File, out: &mut [u8]) -> Result<usize, Fault> {
        let read = self.top.read_file_at(inode, *at, out).map_err(fault)?;
        *at += read as u64;
        Ok(read)
    }

    fn names(&mut self, folder: &str, max: usize) -> Result<Vec<String>, Fault> {
        let entries =
            self.top.read_dir(Path::new(folder.as_bytes()).ok_or(Fault::Missing)?).map_err(fault)?;
        Ok(entries.into_iter().take(max).filter_map(|entry| String::from_utf8(entry.name).ok()).collect())
    }

    /// Finds the default subvolume's path by breadth-first search, because only its ID is known.
    fn default_subvolume(&mut self) -> Result<String, Fault> {
        if self.default == TOP {
            return Ok(String::new());
        }
        let mut folders = VecDeque::from([String::new()]);
        for _ in 0..DIRECTORIES_MAX {
            let Some(folder) = folders.pop_front() else { break };
            let path = if folder.is_empty() { "/" } else { &folder };
            let entries =
                self.top.read_dir(Path::new(path.as_bytes()).ok_or(Fault::Missing)?).map_err(fault)?;
            for entry in entries.into_iter().filter(|entry| entry.kind_byte == DIRECTORY) {
                let Ok(name) = String::from_utf8(entry.name) else { continue };
                let path = format!("{folder}/{name}");
                if entry.inode.subvolume() == self.default {
                    return Ok(path);
                }
                if folders.len() < DIRECTORIES_MAX {
                    folders.push_back(path);
                }
            }
        }
        Err(Fault::Damaged(format!("its default subvolume {} is not found", self.default)))
    }
}

impl Tree for BtrfsReader {
    fn root(&mut self) -> Result<Handle, Fault> {
        self.top.resolve("/".into()).map(Handle::Btrfs).map_err(fault)
    }

    fn stat(&mut self, inode: &TreeInode) -> Result<Stat, Fault> {
        let Handle::Btrfs(inode) = inode.handle else { return Err(Fault::Missing) };
        self.top.metadata(&inode).map(|found| Stat { mode: found.mode, bytes: found.size }).map_err(fault)
    }

    fn entries(&mut self, directory: &TreeInode) -> Result<Entries, Fault> {
        let entries = self.top.read_dir(Path::new(&directory.path).ok_or(Fault::Missing)?).map_err(fault)?;
        Ok(entries.into_iter().map(|entry| (entry.name, Handle::Btrfs(entry.inode))).collect())
    }

    fn link(&mut self, link: &TreeInode) -> Result<Vec<u8>, Fault> {
        self.top.read_link(Path::new(&link.path).ok_or(Fault::Missing)?).map_err(fault)
    }

    fn content(&mut self, file: &TreeInode, bytes: u64, sink: Sink) -> Result<(), Fault> {
        let Handle::Btrfs(inode) = file.handle else { return Err(Fault::Missing) };
        pump(bytes, sink, |at, out| self.top.read_file_at(&inode, at, out).map_err(fault))
    }

    fn has_unreplayed_log(&self) -> bool {
        self.has_log
    }
}

fn fault(error: Error) -> Fault {
    match error {
        Error::NotFound | Error::NotARegularFile | Error::NotASymlink | Error::NotASubvolume => {
            Fault::Missing
        }
        error => Fault::Damaged(cause(&error)),
    }
}

fn cause(error: &Error) -> String {
    match error {
        Error::UnsupportedFeature(name) => format!("btrfs with an unsupported feature: {name}"),
        Error::UnsupportedProfile(name) => {
            format!("btrfs with an unsupported multi-device profile: {name}")
        }
        Error::UnsupportedChecksum(name) => format!("btrfs with an unsupported checksum type: {name}"),
        error => format!("damaged btrfs: {error}"),
    }
}
