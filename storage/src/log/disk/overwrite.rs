//! Detects whether the file system overwrites segments in place, which preallocation and file reuse rely on.
//!
//! btrfs overwrites in place for files with the NOCOW attribute (`chattr +C`), which new files inherit from their
//! directory. The attribute also disables btrfs checksums, but the store checksums every block itself. ZFS and bcachefs
//! always allocate new space for a write.

use nix::sys::statfs::{BTRFS_SUPER_MAGIC, FsType, fstatfs};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;

/// `FS_NOCOW_FL` of linux/fs.h.
const NOCOW: libc::c_int = 0x0080_0000;

const ZFS: FsType = FsType(0x2fc1_2fc1);
const BCACHEFS: FsType = FsType(0xca45_1a4e);

/// How the file system handles an overwrite of existing file data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Overwrite {
    /// The file system overwrites file data in place, without allocating new space.
    InPlace,
    /// Only files with the NOCOW attribute are overwritten in place. Segment files created by older releases lack that
    /// attribute.
    InPlaceIfMarked,
    /// The file system allocates new space for every overwrite, so the disk can fill up even within a preallocated
    /// segment.
    CopyOnWrite,
}

impl Overwrite {
    /// Configures `dir` so that new files are overwritten in place, if its file system supports that.
    pub(super) fn configure(dir: &Path) -> io::Result<Self> {
        let folder = File::open(dir)?;
        Ok(match fstatfs(&folder)?.filesystem_type() {
            BTRFS_SUPER_MAGIC => match set_nocow(&folder) {
                Ok(()) => Self::InPlaceIfMarked,
                // Setting NOCOW can fail on a full disk, where the store must still open. Keep copy-on-write instead of
                // returning the error.
                Err(error) => {
                    tracing::warn!(%error, "copy-on-write can't be turned off for segments");
                    Self::CopyOnWrite
                }
            },
            ZFS | BCACHEFS => Self::CopyOnWrite,
            _ => Self::InPlace,
        })
    }

    /// Whether the file at `path` can be recycled for another segment.
    pub(super) fn can_reuse(self, path: &Path) -> bool {
        match self {
            Self::InPlace => true,
            Self::InPlaceIfMarked => {
                File::open(path).and_then(|file| flags(&file)).is_ok_and(|flags| flags & NOCOW != 0)
            }
            Self::CopyOnWrite => false,
        }
    }
}

fn flags(file: &File) -> io::Result<libc::c_int> {
    let mut flags: libc::c_int = 0;
    // SAFETY: the descriptor is valid, and the kernel writes one `int` to `flags`.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_GETFLAGS, &raw mut flags) };
    if result == 0 { Ok(flags) } else { Err(io::Error::last_os_error()) }
}

fn set_nocow(folder: &File) -> io::Result<()> {
    /// `FS_COMPR_FL` and `FS_NOCOMP_FL`, which btrfs rejects in combination with NOCOW.
    const COMPRESSION: libc::c_int = 0x4 | 0x400;
    let before = flags(folder)?;
    if before & NOCOW != 0 {
        return Ok(());
    }
    let wanted = before & !COMPRESSION;
    // btrfs also rejects NOCOW while a compression flag is still set, so clear those flags in one call and set NOCOW in
    // a second.
    for flags in [wanted, wanted | NOCOW] {
        // SAFETY: the descriptor is valid, and the kernel reads one `int` from `flags`.
        if unsafe { libc::ioctl(folder.as_raw_fd(), libc::FS_IOC_SETFLAGS, &raw const flags) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::log::disk::{Disk as _, FileDisk};
    use crate::log::{SEGMENT_BYTES, SegmentId};
    use nix::sched::{CloneFlags, unshare};
    use std::fs::{self, File};
    use std::io::Write as _;
    use std::path::Path;
    use std::process::Command;

    const MIB: usize = 1 << 20;

    /// Runs a test on a small btrfs file system that is mounted only for the test's thread. Requires root.
    fn on_btrfs(test: impl FnOnce(&Path) + Send) {
        skip::require(skip::Need::Root);
        skip::require_tools("mkfs.btrfs");
        let dir = tempfile::tempdir().unwrap();
        let script = "mount --make-rprivate /; truncate -s 256M image; mkfs.btrfs -q image; mkdir mnt; mount -o loop image mnt";
        std::thread::scope(|scope| {
            scope.spawn(|| {
                unshare(CloneFlags::CLONE_NEWNS).unwrap();
                let made = Command::new("sh").args(["-ec", script]).current_dir(&dir).output().unwrap();
                assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
                test(&dir.path().join("mnt"));
            });
        });
    }

    /// Fills the file system, as another program might.
    fn fill(mount: &Path) {
        let mut file = File::create(mount.join("other")).unwrap();
        let mut len = 0;
        for step in [16 << 20, 1 << 20, 1 << 16] {
            while nix::fcntl::posix_fallocate(&file, len, step).is_ok() {
                len += step;
            }
        }
        file.flush().unwrap();
        file.sync_all().unwrap();
    }

    #[test]
    fn a_reused_segment_keeps_its_space_on_a_full_btrfs() {
        on_btrfs(|mount| {
            let disk = FileDisk::open(&mount.join("segments"), None).unwrap();
            disk.create(SegmentId(1)).unwrap();
            disk.write_through(SegmentId(1), 0, &[&vec![1; 8 * MIB]]).unwrap();
            disk.remove(SegmentId(1)).unwrap();
            disk.create(SegmentId(2)).unwrap();
            fill(mount);
            disk.write_through(SegmentId(2), 0, &[&vec![2; 8 * MIB]]).unwrap();
            let mut read = vec![0; 8 * MIB];
            disk.read_device(SegmentId(2), 0, &mut read).unwrap();
            assert!(read.iter().all(|byte| *byte == 2));
        });
    }

    #[test]
    fn files_of_an_older_release_on_btrfs_are_read_and_never_reused() {
        on_btrfs(|mount| {
            let dir = mount.join("segments");
            fs::create_dir(&dir).unwrap();
            assert!(Command::new("chattr").arg("+c").arg(&dir).status().unwrap().success());
            for name in ["0000000000000001.seg", "7.spare"] {
                let mut file = File::create(dir.join(name)).unwrap();
                file.write_all(&[5; 4096]).unwrap();
                file.set_len(SEGMENT_BYTES).unwrap();
            }
            let disk = FileDisk::open(&dir, None).unwrap();
            let mut read = [0; 4096];
            disk.read(SegmentId(1), 0, &mut read).unwrap();
            assert_eq!(read, [5; 4096]);
            disk.remove(SegmentId(1)).unwrap();
            assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
            disk.create(SegmentId(2)).unwrap();
            disk.remove(SegmentId(2)).unwrap();
            assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "a new file becomes a spare");
        });
    }
}
