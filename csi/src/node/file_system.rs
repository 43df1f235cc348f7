//! Creates, checks, mounts and grows the file system on a disk.
//!
//! A disk is formatted only if it has no signature and both of its ends are zeros. An interrupted `mkfs` leaves data, so
//! a marker file in the staging directory records that this data is ours.

use super::disk::Disk;
use super::system::{failed, run, run_accepting};
use crate::arguments::{Capability, FileSystem};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use tonic::{Result, Status};

const MARKER: &str = "formatting";

/// Length of a disk's ends. Partition tables, file systems and volume managers keep their headers within it.
const END_BYTES: u64 = 4 << 20;

/// Offset of `sb_inprogress` in the XFS superblock, which `mkfs.xfs` clears last.
const XFS_IN_PROGRESS: u64 = 126;

fn is_zero(disk: &Disk, offset: u64, length: u64) -> Result<bool> {
    let zeros = vec![0; length as usize];
    let mut bytes = zeros.clone();
    let read = File::open(&disk.path).and_then(|file| file.read_exact_at(&mut bytes, offset));
    read.map_err(failed("read", &disk.path))?;
    Ok(bytes == zeros)
}

/// Names the content of a disk, or returns `None` if it may be formatted.
fn content(disk: &Disk, staging: &Path) -> Result<Option<String>> {
    // Read first, because blkid exits with 2 both for no signature and for an unreadable disk.
    let size = disk.size_bytes()?;
    let end = END_BYTES.min(size);
    let is_blank = is_zero(disk, 0, end)? && is_zero(disk, size - end, end)?;
    let mut blkid = Command::new("blkid");
    blkid.args(["--probe", "--output=value", "--match-tag=TYPE", "--match-tag=PTTYPE"]).arg(&disk.path);
    let found = run_accepting(&mut blkid, &[0, 2])?.stdout;
    let was_interrupted = fs::read_to_string(staging.join(MARKER)).is_ok_and(|it| it == disk.volume);
    Ok(match String::from_utf8_lossy(&found).trim() {
        "" if is_blank || was_interrupted => None,
        "" => Some("data of an unknown format".into()),
        "xfs" if was_interrupted && !is_zero(disk, XFS_IN_PROGRESS, 1)? => None,
        signatures => Some(signatures.replace('\n', " and ")),
    })
}

fn format(disk: &Disk, kind: FileSystem, staging: &Path) -> Result<()> {
    let marker = staging.join(MARKER);
    let written = fs::write(&marker, &disk.volume).and_then(|()| File::open(&marker)?.sync_all());
    written.map_err(failed("write", &marker))?;
    // A new volume has nothing to discard. Even a small one gets the pool's block size, since it may grow.
    let options: &[&str] = match kind {
        FileSystem::Ext4 => &["-q", "-F", "-m0", "-b4096", "-Enodiscard"],
        FileSystem::Xfs => &["-q", "-f", "-K"],
    };
    run(Command::new(format!("mkfs.{}", kind.name())).args(options).arg(&disk.path))
}

pub fn remove_marker(staging: &Path) -> Result<()> {
    let marker = staging.join(MARKER);
    match fs::remove_file(&marker) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| File::open(staging)?.sync_all()).map_err(failed("remove", &marker)),
    }
}

/// Mounts a disk, after formatting it if it is empty.
pub fn mount(disk: &Disk, wanted: Option<FileSystem>, capability: &Capability, staging: &Path) -> Result<()> {
    let refuse = |cause: &str| Status::failed_precondition(format!("volume {} {cause}", disk.volume));
    let mut kind = wanted.unwrap_or_default();
    match content(disk, staging)? {
        None if capability.has("ro") => return Err(refuse("is empty, and can't be formatted read-only")),
        None => format(disk, kind, staging)?,
        Some(found) => {
            let usable = FileSystem::named(&found).filter(|it| wanted.is_none_or(|wanted| wanted == *it));
            let remedy = "it is left unchanged: choose another fsType, or volumeMode Block";
            kind = usable.ok_or_else(|| refuse(&format!("holds {found}, not {}; {remedy}", kind.name())))?;
            if kind == FileSystem::Ext4 && !capability.has("ro") {
                // 1 and 2 report repairs. With 8 the check could not run, as when another namespace still has a mount.
                run_accepting(Command::new("e2fsck").arg("-p").arg(&disk.path), &[0, 1, 2, 3, 8])?;
            }
        }
    }
    remove_marker(staging)?;
    // Volumes are thin, and a node's `fstrim` timer misses kubelet's mounts. A later `nodiscard` takes precedence.
    // A clone has the UUID of its origin, which may be mounted on the same node.
    let base = if kind == FileSystem::Xfs { "discard,nouuid" } else { "discard" };
    let options = capability.options.iter().fold(base.to_owned(), |all, option| all + "," + option);
    run(Command::new("mount").args(["-t", kind.name(), "-o", &options]).arg(&disk.path).arg(staging))
}

/// Grows a mounted file system to the size of its disk.
pub fn grow(disk: &Disk, kind: FileSystem, mount_point: &Path) -> Result<()> {
    match kind {
        FileSystem::Ext4 => run(Command::new("resize2fs").arg(&disk.path)),
        FileSystem::Xfs => run(Command::new("xfs_growfs").arg("-d").arg(mount_point)),
    }
}
