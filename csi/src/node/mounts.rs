//! The mount table, and bind mounts.

use super::disk::Disk;
use super::system::{failed, run};
use crate::arguments::{Access, Capability, FileSystem};
use nix::{NixPath as _, errno::Errno};
use std::fs;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use tonic::Result;

const TABLE: &str = "/proc/self/mountinfo";

/// The options that restrict one mount instead of the whole file system.
const RESTRICTIONS: [(&str, u64); 4] = [
    ("ro", libc::MOUNT_ATTR_RDONLY),
    ("nosuid", libc::MOUNT_ATTR_NOSUID),
    ("nodev", libc::MOUNT_ATTR_NODEV),
    ("noexec", libc::MOUNT_ATTR_NOEXEC),
];

pub struct Mount {
    pub path: PathBuf,
    /// The device that holds the file system, or whose device file is mounted.
    pub device: u64,
    /// `Mount(None)` for a file system that the driver does not support.
    pub access: Access,
    options: String,
}

impl Mount {
    /// Parses a line of `proc_pid_mountinfo(5)`.
    fn parse(line: &str) -> Option<Self> {
        let (mount, file_system) = line.split_once(" - ")?;
        let [_, _, device, _, path, options, ..] = mount.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
        let path = PathBuf::from(escapes.iter().fold(path.to_owned(), |it, (from, to)| it.replace(from, to)));
        let (kind, options) = (file_system.split(' ').next()?, options.to_owned());
        if kind.ends_with("tmpfs")
            && let Ok(file) = fs::metadata(&path)
            && file.file_type().is_block_device()
        {
            return Some(Self { path, device: file.rdev(), access: Access::Block, options });
        }
        let (major, minor) = device.split_once(':')?;
        let device = libc::makedev(major.parse().ok()?, minor.parse().ok()?);
        Some(Self { path, device, access: Access::Mount(FileSystem::named(kind)), options })
    }

    fn all() -> Result<Vec<Self>> {
        let table = fs::read(TABLE).map_err(failed("read", Path::new(TABLE)))?;
        Ok(String::from_utf8_lossy(&table).lines().filter_map(Self::parse).collect())
    }

    /// Returns the topmost mount at a path.
    pub fn at(path: &Path) -> Result<Option<Self>> {
        Ok(Self::all()?.into_iter().rfind(|mount| mount.path == path))
    }

    pub fn of(disk: &Disk) -> Result<Vec<Self>> {
        Ok(Self::all()?.into_iter().filter(|it| it.device == disk.device && it.path != disk.path).collect())
    }

    pub fn has(&self, option: &str) -> bool {
        self.options.split(',').any(|it| it == option)
    }

    /// Returns whether this mount presents the disk in the wanted form.
    pub fn presents(&self, disk: &Disk, wanted: Access) -> bool {
        let is_any = wanted == Access::Mount(None) && self.access != Access::Block;
        self.device == disk.device && (self.access == wanted || is_any)
    }

    pub fn satisfies(&self, disk: &Disk, wanted: &Capability) -> bool {
        self.presents(disk, wanted.access)
            && self.has("ro") == wanted.has("ro")
            && RESTRICTIONS.iter().all(|(option, _)| self.has(option) || !wanted.has(option))
    }

    pub fn unmount(&self) -> Result<()> {
        nix::mount::umount(&self.path).map_err(failed("unmount", &self.path))
    }
}

/// Creates a bind mount with the capability's restrictions.
pub fn bind(source: &Path, target: &Path, capability: &Capability) -> Result<()> {
    let restrictions = RESTRICTIONS.iter().filter(|(option, _)| capability.has(option));
    match bind_atomically(source, target, restrictions.clone().map(|(_, bit)| bit).sum()) {
        // Linux before 5.12.
        Err(Errno::ENOSYS) => {
            let options = restrictions.fold("bind".to_owned(), |all, (option, _)| all + "," + option);
            run(Command::new("mount").args(["-o", &options]).arg(source).arg(target))
        }
        result => result.map_err(failed("mount", target)),
    }
}

/// Sets the attributes before the mount appears. A later remount would not propagate out of the driver's container.
fn bind_atomically(source: &Path, target: &Path, attr_set: u64) -> nix::Result<()> {
    use libc::{
        AT_EMPTY_PATH, AT_FDCWD, MOVE_MOUNT_F_EMPTY_PATH, OPEN_TREE_CLOEXEC, OPEN_TREE_CLONE, syscall,
    };
    let (source, target) =
        (source.with_nix_path(ToOwned::to_owned)?, target.with_nix_path(ToOwned::to_owned)?);
    let (source, target, empty) = (source.as_ptr(), target.as_ptr(), c"".as_ptr());
    let attributes = libc::mount_attr { attr_set, attr_clr: 0, propagation: 0, userns_fd: 0 };
    let size = size_of_val(&attributes);
    // SAFETY: the strings end with NUL, they and `attributes` outlive the calls, and `open_tree` returns a new descriptor.
    unsafe {
        let tree = syscall(libc::SYS_open_tree, AT_FDCWD, source, OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC);
        let tree = OwnedFd::from_raw_fd(Errno::result(tree)? as RawFd);
        let fd = tree.as_raw_fd();
        Errno::result(syscall(
            libc::SYS_mount_setattr,
            fd,
            empty,
            AT_EMPTY_PATH,
            &raw const attributes,
            size,
        ))?;
        Errno::result(syscall(libc::SYS_move_mount, fd, empty, AT_FDCWD, target, MOVE_MOUNT_F_EMPTY_PATH))?;
    }
    Ok(())
}
