//! Dedicated disks for test hosts: small in-memory disks, and volatile disks that lose unsynced data in a simulated
//! power cut.
//!
//! ```text
//!  DiskKind::Memory    HOST/ ── tmpfs                        keeps all written data until it is unmounted
//!  DiskKind::Volatile  HOST/ ── ext4 ── loop ── image        power cut: ext4 drops its cache and stops writing; the next
//!                                       └ disks/ (tmpfs)     mount replays the journal, as after a real power loss
//! ```
//! Data that ext4 had made durable survives a power cut. So do direct writes to already allocated blocks, because a
//! device's write cache is not simulated. A run's mounts use shared propagation, so that a namespace created in the
//! meantime does not keep a disk mounted.

use anyhow::{Context, Result, bail};
use nix::libc;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use crate::leftovers::{runs_dir, unmount_below};
use crate::output;
use crate::wait::wait_until;

/// `EXT4_IOC_SHUTDOWN`, which other file systems share: `_IOR('X', 125, u32)`.
const SHUTDOWN: libc::c_ulong = 2 << 30 | 4 << 16 | (b'X' as libc::c_ulong) << 8 | 125;

/// Shutdown flag that stops all writes without flushing the journal.
const NO_LOG_FLUSH: u32 = 2;

const NOTHING: Option<&str> = None;

/// Maximum time to wait for readers to close a host's files after its processes are killed.
const UNUSED_DEADLINE: Duration = Duration::from_secs(60);

/// Timeout for tools such as `mkfs.ext4` and `mount`, which normally take a fraction of a second.
const TOOL_DEADLINE: Duration = Duration::from_secs(120);

/// Size of the tmpfs for disk images. The images are sparse, so only written data uses memory.
const IMAGES_BYTES: u64 = 1 << 40;

/// Size of the scratch disk used to test whether this machine supports volatile disks.
const TRIAL_DISK_BYTES: u64 = 16 << 20;

/// The backing of a test host's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskKind {
    /// A tmpfs, which keeps all written data until it is unmounted.
    Memory,
    /// An ext4 file system that supports simulated power cuts.
    Volatile,
}

/// The disk of a host, mounted at its data directory.
#[derive(Debug)]
pub struct Disk {
    dir: PathBuf,
    image: Option<PathBuf>,
}

impl Disk {
    /// Creates a disk of `bytes` and mounts it at `dir`, the host's directory below the run directory `run`.
    pub(crate) fn mount(kind: DiskKind, bytes: u64, run: &Path, dir: &Path) -> Result<Self> {
        skip::check(skip::Need::Root).context("mount a test disk")?;
        match kind {
            DiskKind::Memory => {
                mount_memory(dir, bytes)?;
                Ok(Self { dir: dir.to_owned(), image: None })
            }
            DiskKind::Volatile => {
                let images = run.join("disks");
                if !images.exists() {
                    share(run)?;
                    fs::create_dir(&images)?;
                    mount_memory(&images, IMAGES_BYTES)?;
                }
                let name = dir.file_name().context("a host's directory has a name")?;
                let image = images.join(name);
                File::create(&image)
                    .and_then(|file| file.set_len(bytes))
                    .context("make the image of a disk")?;
                tool(Command::new("mkfs.ext4").arg("-q").arg(&image))?;
                let disk = Self { dir: dir.to_owned(), image: Some(image) };
                disk.attach()?;
                Ok(disk)
            }
        }
    }

    fn attach(&self) -> Result<()> {
        let image = self.image.as_ref().context("only a volatile disk is attached")?;
        tool(Command::new("mount").args(["-o", "loop"]).arg(image).arg(&self.dir))
    }

    /// Checks that the disk supports power cuts.
    ///
    /// # Errors
    /// Fails if the disk is not volatile.
    pub(crate) fn check_power(&self) -> Result<()> {
        if self.image.is_none() {
            bail!(
                "the disk at {} is in memory; a pool with volatile disks has power to cut",
                self.dir.display()
            );
        }
        Ok(())
    }

    /// Simulates a power cut, which discards unsynced data, and mounts the disk again. The disk must not be in use.
    ///
    /// # Errors
    /// Fails if the disk is not volatile, is still in use, or is also mounted elsewhere.
    pub fn cut_power(&self) -> Result<()> {
        self.check_power()?;
        let root = File::open(&self.dir)?;
        let how = NO_LOG_FLUSH;
        // SAFETY: the descriptor is valid, and the kernel reads one `u32` that outlives the call.
        let result = unsafe { libc::ioctl(root.as_raw_fd(), SHUTDOWN, &raw const how) };
        if result != 0 {
            return Err(io::Error::last_os_error()).context("cut the power of a disk");
        }
        drop(root);
        // Retry the unmount, because a checker may still be reading one of the host's files.
        let what = format!("{} is not in use and can be unmounted", self.dir.display());
        wait_until(UNUSED_DEADLINE, &what, || Ok(Some(umount2(&self.dir, MntFlags::empty())?)))?;
        self.attach()?;
        // While another mount holds the file system, mounting reuses it in its shut-down state.
        File::open(&self.dir).and_then(|root| root.sync_all()).with_context(|| {
            format!(
                "the disk at {} is still mounted elsewhere; stop programs that have a private mount namespace",
                self.dir.display()
            )
        })
    }

    /// Blocks all writes to a volatile disk, or lets them continue.
    pub(crate) fn set_frozen(&self, is_frozen: bool) -> Result<()> {
        self.check_power()?;
        // Without the mount, this would freeze the machine's own file system.
        tool(Command::new("mountpoint").arg(&self.dir))?;
        tool(Command::new("fsfreeze").arg(if is_frozen { "--freeze" } else { "--unfreeze" }).arg(&self.dir))
    }
}

/// An additional disk that a test can mount, unmount and swap as an operator would. Its contents survive unmounting.
#[derive(Debug)]
pub struct SpareDisk {
    content: PathBuf,
}

impl SpareDisk {
    /// Creates an in-memory disk of `bytes` below the run directory `run`, whose cleanup also unmounts the disk.
    ///
    /// # Errors
    /// Fails without root privileges.
    pub fn new(run: &Path, name: &str, bytes: u64) -> Result<Self> {
        let content = run.join("spare").join(name);
        fs::create_dir_all(&content)?;
        mount_memory(&content, bytes)?;
        Ok(Self { content })
    }

    /// Mounts the disk at `point`, creating the directory if needed.
    ///
    /// # Errors
    /// Fails without root privileges.
    pub fn mount_at(&self, point: &Path) -> Result<()> {
        fs::create_dir_all(point)?;
        mount(Some(&self.content), point, NOTHING, MsFlags::MS_BIND, NOTHING)
            .with_context(|| format!("mount a disk at {}", point.display()))
    }

    /// Returns the directory that holds the disk's contents, wherever else the disk is mounted.
    #[must_use]
    pub fn content(&self) -> &Path {
        &self.content
    }

    /// Destroys the disk, which must not be mounted anywhere.
    ///
    /// # Errors
    /// Fails if the disk is in use.
    pub fn destroy(self) -> Result<()> {
        unmount(&self.content)?;
        fs::remove_dir(&self.content).with_context(|| format!("remove {}", self.content.display()))
    }
}

/// Lazily unmounts the file system at `point`, even if it is in use.
///
/// # Errors
/// Fails if nothing is mounted at `point`.
pub fn unmount(point: &Path) -> Result<()> {
    umount2(point, MntFlags::MNT_DETACH).with_context(|| format!("unmount {}", point.display()))
}

/// Unmounts the file system at `point` like a plain `umount`.
///
/// # Errors
/// Fails if nothing is mounted at `point`, or a file on the disk is open.
pub fn unmount_unused(point: &Path) -> Result<()> {
    umount2(point, MntFlags::empty()).with_context(|| format!("unmount {}", point.display()))
}

/// Replaces the contents of `to` with a copy of `from`. The directory `to` itself is kept, since it may be a mount
/// point.
///
/// # Errors
/// Fails if a file can't be read or written.
pub fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    empty_folder(to)?;
    // Keep the copy sparse, because disk images and logs are sparse files.
    tool(Command::new("cp").args(["-a", "--sparse=always"]).arg(from.join(".")).arg(to))?;
    sync_tree(to)
}

/// Makes the harness's own writes at and below `path` durable, so that a power cut loses only the product's.
pub(crate) fn sync_tree(path: &Path) -> Result<()> {
    let kind = fs::symlink_metadata(path)?.file_type();
    if kind.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| sync_tree(&entry?.path()))?;
    }
    if kind.is_dir() || kind.is_file() {
        File::open(path)
            .and_then(|file| file.sync_all())
            .with_context(|| format!("sync {}", path.display()))?;
    }
    Ok(())
}

/// Removes all entries of a directory but keeps the directory.
///
/// # Errors
/// Fails if an entry can't be removed.
pub fn empty_folder(folder: &Path) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.with_context(|| format!("remove {}", path.display()))?;
    }
    Ok(())
}

/// Returns whether this machine supports volatile disks and power cuts. The result is cached.
#[must_use]
pub fn has_volatile_disks() -> bool {
    static FOUND: OnceLock<bool> = OnceLock::new();
    *FOUND.get_or_init(|| {
        let run = runs_dir().join(format!("disks-{}", std::process::id()));
        let works = try_volatile_disk(&run).is_ok();
        unmount_below(&run);
        fs::remove_dir_all(&run).ok();
        works
    })
}

fn try_volatile_disk(run: &Path) -> Result<()> {
    let dir = run.join("host");
    fs::create_dir_all(&dir)?;
    Disk::mount(DiskKind::Volatile, TRIAL_DISK_BYTES, run, &dir)?.cut_power()
}

fn mount_memory(dir: &Path, bytes: u64) -> Result<()> {
    skip::check(skip::Need::Root).context("mount a tmpfs")?;
    let options = format!("size={bytes},mode=0700");
    mount(Some("pool-tests"), dir, Some("tmpfs"), MsFlags::empty(), Some(options.as_str()))
        .with_context(|| format!("mount a tmpfs at {}", dir.display()))
}

/// Makes `dir` a shared mount, so that mounts and unmounts below it propagate to namespaces created later.
fn share(dir: &Path) -> Result<()> {
    mount(Some(dir), dir, NOTHING, MsFlags::MS_BIND, NOTHING)
        .and_then(|()| mount(NOTHING, dir, NOTHING, MsFlags::MS_SHARED, NOTHING))
        .with_context(|| format!("share the mounts below {}", dir.display()))
}

fn tool(command: &mut Command) -> Result<()> {
    output::run(command, TOOL_DEADLINE)?.ok().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    fn volatile_disk() -> (tempfile::TempDir, PathBuf, Disk) {
        skip::require(skip::Need::Root);
        if !has_volatile_disks() {
            skip::skip(skip::Need::Machine("loop devices"));
        }
        let run = tempfile::tempdir().unwrap();
        let dir = run.path().join("h1");
        fs::create_dir(&dir).unwrap();
        let disk = Disk::mount(DiskKind::Volatile, 64 << 20, run.path(), &dir).unwrap();
        (run, dir, disk)
    }

    #[test]
    fn a_power_cut_fails_if_another_mount_holds_the_disk() {
        let (run, dir, disk) = volatile_disk();
        let other = run.path().join("other");
        fs::create_dir(&other).unwrap();
        mount(Some(&dir), &other, NOTHING, MsFlags::MS_BIND, NOTHING).unwrap();
        let result = disk.cut_power();
        unmount_below(run.path());
        assert!(format!("{:#}", result.unwrap_err()).contains("still mounted elsewhere"));
    }

    #[test]
    fn a_cut_of_power_takes_what_was_not_synced_and_nothing_else() {
        let (run, dir, disk) = volatile_disk();
        let mut file = File::create(dir.join("synced")).unwrap();
        file.write_all(b"first").unwrap();
        file.sync_all().unwrap();
        File::open(&dir).unwrap().sync_all().unwrap();
        let source = tempfile::tempdir().unwrap();
        fs::write(source.path().join("file"), "copied").unwrap();
        copy_folder(source.path(), &dir.join("copy")).unwrap();
        file.write_all(b"second").unwrap();
        fs::write(dir.join("lost"), "lost").unwrap();
        drop(file);
        disk.cut_power().unwrap();
        assert_eq!(fs::read_to_string(dir.join("synced")).unwrap(), "first");
        assert_eq!(fs::read_to_string(dir.join("copy/file")).unwrap(), "copied");
        assert!(!dir.join("lost").exists());
        unmount_below(run.path());
    }
}
