//! Access to a file system by inode, which suits whole trees: names are bytes, and a directory is read only once.

use super::Fault;

/// Maximum number of entries in a directory, whose names are held in memory.
pub const ENTRIES_MAX: usize = 1 << 20;
/// Maximum length of a symbolic link's target, as in Linux.
pub const LINK_BYTES_MAX: u64 = 4096;
/// Size of one read of a file. It is large because the XFS and btrfs libraries scan the file's extents for each.
const READ_BYTES: u64 = 8 << 20;

/// An inode's mode, with its type bits, and its size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stat {
    pub mode: u32,
    pub bytes: u64,
}

/// The entries of a directory, without `.` and `..`.
pub type Entries = Vec<(Vec<u8>, Handle)>;

/// Receives the next bytes of a file, and returns whether to continue.
pub type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> bool;

/// A reader's reference to a file.
#[derive(Debug, Clone, Copy)]
pub enum Handle {
    Number(u64),
    Btrfs(lambutter::Inode),
    /// FAT has no inodes; the directory entry says everything.
    Fat(Stat),
}

impl Handle {
    /// Returns the inode number, preceded by the subvolume's on btrfs. FAT has none.
    #[must_use]
    pub fn id(self) -> Option<u128> {
        match self {
            Self::Number(number) => Some(number.into()),
            Self::Btrfs(inode) => Some(u128::from(inode.subvolume()) << 64 | u128::from(inode.objectid())),
            Self::Fat(_) => None,
        }
    }
}

/// A file, directory or link. Some libraries need its path, which has no symbolic links.
#[derive(Debug, Clone)]
pub struct Inode {
    pub(crate) path: Vec<u8>,
    pub handle: Handle,
}

impl Inode {
    /// Returns the inode of one of this directory's entries.
    #[must_use]
    pub fn child(&self, name: &[u8], handle: Handle) -> Self {
        Self { path: [self.path.strip_suffix(b"/").unwrap_or(&self.path), b"/", name].concat(), handle }
    }

    pub(super) fn number(&self) -> Result<u64, Fault> {
        if let Handle::Number(number) = self.handle { Ok(number) } else { Err(Fault::Missing) }
    }
}

/// The operations of one file system type. Each expects an inode of the fitting type.
pub trait Tree {
    fn root(&mut self) -> Result<Handle, Fault>;

    fn stat(&mut self, inode: &Inode) -> Result<Stat, Fault>;

    /// Lists a directory, and may stop when it has more than [`ENTRIES_MAX`] entries.
    fn entries(&mut self, directory: &Inode) -> Result<Entries, Fault>;

    fn link(&mut self, link: &Inode) -> Result<Vec<u8>, Fault>;

    /// Reads a file of the given size.
    fn content(&mut self, file: &Inode, bytes: u64, sink: Sink) -> Result<(), Fault>;

    /// Returns whether a log that this reader does not replay may hold the guest's last `fsync` calls.
    fn has_unreplayed_log(&self) -> bool {
        false
    }
}

/// Passes `bytes` bytes to `sink`, from a function that reads at ascending offsets.
pub fn pump(
    bytes: u64,
    sink: Sink,
    mut read: impl FnMut(u64, &mut [u8]) -> Result<usize, Fault>,
) -> Result<(), Fault> {
    let mut buffer = Vec::new();
    for start in (0..bytes).step_by(READ_BYTES as usize) {
        buffer.resize((bytes - start).min(READ_BYTES) as usize, 0);
        let mut filled = 0;
        while filled < buffer.len() {
            let at = start + filled as u64;
            match read(at, &mut buffer[filled..])? {
                0 => return Err(Fault::Damaged(format!("it ends after {at} of {bytes} bytes"))),
                len => filled += len,
            }
        }
        if !sink(&buffer) {
            break;
        }
    }
    Ok(())
}
