//! Finds a volume's disk by its serial number. It reads sysfs, because udev's links may be late, stale or absent.

use super::system::{failed, run};
use std::fs::{self, File};
use std::io::{Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use tonic::{Result, Status};

const SYSFS: &str = "/sys/block";

/// Time for the kernel to notice a new or resized disk. Kubelet repeats a call that fails.
const NOTICE_LIMIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Repeats a lookup until it succeeds or the kernel has had enough time.
pub fn patiently<T>(look: impl Fn() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match look() {
            Err(_) if start.elapsed() < NOTICE_LIMIT => std::thread::sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}

pub struct Disk {
    pub volume: String,
    pub path: PathBuf,
    /// The major and minor number.
    pub device: u64,
}

impl Disk {
    /// Returns the node's virtio disks.
    pub fn all() -> Result<impl Iterator<Item = Self>> {
        let entries = fs::read_dir(SYSFS).map_err(failed("list", Path::new(SYSFS)))?;
        Ok(entries.flatten().filter_map(|entry| {
            let volume = fs::read_to_string(entry.path().join("serial")).ok()?;
            let path = Path::new("/dev").join(entry.file_name());
            Some(Self { volume, device: fs::metadata(&path).ok()?.rdev(), path })
        }))
    }

    pub fn of(volume: &str) -> Result<Self> {
        let disk = Self::all()?.find(|disk| disk.volume == volume);
        disk.ok_or_else(|| {
            Status::not_found(format!("this node has no disk with the serial number {volume}"))
        })
    }

    pub fn size_bytes(&self) -> Result<u64> {
        File::open(&self.path)
            .and_then(|mut it| it.seek(SeekFrom::End(0)))
            .map_err(failed("open", &self.path))
    }

    /// Makes the kernel refuse writes, which a read-only mount of a device file does not.
    pub fn forbid_writes(&self) -> Result<()> {
        run(Command::new("blockdev").arg("--setro").arg(&self.path))
    }

    pub fn allow_writes(&self) -> Result<()> {
        run(Command::new("blockdev").arg("--setrw").arg(&self.path))
    }
}
