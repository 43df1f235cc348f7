//! Finds, mounts, grows, freezes and unmounts the container's disks.

use crate::sys;
use crate::volume::{self, Signature};
use anyhow::{Context as _, Result, bail};
use guest_protocol::{Mount, Settings, boot};
use nix::errno::Errno;
use nix::mount::{MsFlags, umount};
use nix::sys::statfs::{EXT4_SUPER_MAGIC, fstatfs};
use nix::unistd::syncfs;
use std::fs::File;
use std::io::{Seek as _, SeekFrom};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;

/// Length of virtio's serial numbers.
const SERIAL_BYTES: usize = 20;

/// Pool volumes are thin and read as zeros, and no container runs `fstrim`.
const EXT4_OPTIONS: &str = "noinit_itable,discard";

/// Position of `s_blocks_count_lo` on the disk.
const EXT4_BLOCK_COUNT_OFFSET: u64 = 0x404;

nix::ioctl_write_ptr!(ext4_resize, b'f', 16, u64);
nix::ioctl_readwrite!(freeze, b'X', 119, libc::c_int);
nix::ioctl_readwrite!(thaw, b'X', 120, libc::c_int);

/// The mounted disks. The root is at `root`, and the content of the settings' mount N is at `volumes/N`.
#[derive(Default)]
pub struct Disks {
    mounted: Vec<Disk>,
    is_frozen: bool,
}

struct Disk {
    device: String,
    folder: String,
}

impl Disks {
    pub fn mount(&mut self, settings: &Settings) -> Result<()> {
        let root = find(&settings.root_serial).and_then(|device| self.add(device, "ext4", "root"));
        root.context("can't mount the root disk")?;
        for (index, mount) in settings.mounts.iter().enumerate() {
            self.add_volume(mount, index)
                .with_context(|| format!("can't mount volume {} on {}", mount.serial, mount.path))?;
        }
        Ok(())
    }

    fn add_volume(&mut self, mount: &Mount, index: usize) -> Result<()> {
        let folder = &format!("volumes/{index}");
        let device = find(&mount.serial)?;
        let kind = match volume::signature(&device)? {
            Signature::FileSystem(kind) => kind,
            Signature::None if mount.is_new => volume::format(&device).map(|()| "ext4")?,
            Signature::None => {
                bail!("it has no file system: format it, or name a volume that does not exist yet")
            }
            Signature::Other => {
                bail!("it holds partitions or unknown data: use a volume with ext4, XFS or Btrfs")
            }
        };
        self.add(device, kind, folder)?;
        // As with a bind mount in Docker, a client's folder hides the image's files.
        let is_copy = !mount.folder_digest.is_empty();
        let content = volume::content(folder, (!is_copy).then_some(&mount.path))?;
        if is_copy {
            // A container with a full volume must start, so that its user can delete files.
            sys::tolerate(crate::folder::prepare(index, folder.as_ref(), &mount.folder_digest));
        }
        sys::Tree::of(&content)?.attach(folder)
    }

    fn add(&mut self, device: String, kind: &str, folder: &str) -> Result<()> {
        sys::mount(kind, &device, folder, MsFlags::empty(), if kind == "ext4" { EXT4_OPTIONS } else { "" })?;
        let disk = Disk { device, folder: folder.to_owned() };
        sys::tolerate(disk.grow());
        self.mounted.push(disk);
        Ok(())
    }

    /// Grows each ext4 file system to the size of its disk.
    pub fn grow(&self) -> Result<()> {
        let results: Vec<_> = self.mounted.iter().map(Disk::grow).collect();
        results.into_iter().collect()
    }

    pub fn is_frozen(&self) -> bool {
        self.is_frozen
    }

    /// Freezes all file systems or none, and returns their number.
    pub fn freeze(&mut self) -> Result<usize> {
        self.is_frozen = true;
        // SAFETY: the call ignores its argument.
        self.control(|fd| unsafe { freeze(fd, &mut 0) }, Errno::EBUSY).inspect_err(|_| drop(self.thaw()))
    }

    pub fn thaw(&mut self) -> Result<usize> {
        // SAFETY: the call ignores its argument.
        self.control(|fd| unsafe { thaw(fd, &mut 0) }, Errno::EINVAL).inspect(|_| self.is_frozen = false)
    }

    /// Applies `call` to each file system. The error `repeated` means that it is in the wanted state already.
    fn control(&self, call: impl Fn(i32) -> nix::Result<i32>, repeated: Errno) -> Result<usize> {
        for disk in &self.mounted {
            match call(File::open(&disk.folder)?.as_raw_fd()) {
                Err(error) if error != repeated => bail!("{}: {}", disk.device, error.desc()),
                _ => {}
            }
        }
        Ok(self.mounted.len())
    }
}

/// Leaves the file systems clean.
impl Drop for Disks {
    fn drop(&mut self) {
        sys::tolerate(self.thaw());
        for Disk { device, folder } in self.mounted.iter().rev() {
            // A loop device or a nested namespace may keep the file system mounted.
            let _ = File::open(folder).map(syncfs);
            sys::tolerate(sys::mount("", device, folder, MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, ""));
            while umount(folder.as_str()).is_ok() {}
        }
    }
}

impl Disk {
    fn grow(&self) -> Result<()> {
        let folder = File::open(&self.folder)?;
        let found = fstatfs(&folder)?;
        let (mut device, mut current) = (File::open(&self.device)?, [0; 4]);
        let blocks = device.seek(SeekFrom::End(0))? / found.block_size() as u64;
        device.read_exact_at(&mut current, EXT4_BLOCK_COUNT_OFFSET)?;
        if found.filesystem_type() != EXT4_SUPER_MAGIC || blocks == u64::from(u32::from_le_bytes(current)) {
            return Ok(());
        }
        let remount = |options| sys::mount("", &self.device, &self.folder, MsFlags::MS_REMOUNT, options);
        // Without this option, the resize itself writes all new inode tables.
        remount("init_itable")?;
        // SAFETY: the call reads one `u64`.
        let grown = unsafe { ext4_resize(folder.as_raw_fd(), &raw const blocks) };
        sys::tolerate(remount(EXT4_OPTIONS));
        grown.map(drop).with_context(|| format!("can't grow the file system of {}", self.device))
    }
}

/// Lists the devices and serial numbers of the disks whose attribute `ro` has this value.
fn list(ro: &str) -> impl Iterator<Item = (String, String)> {
    let folder = std::env::current_dir().unwrap_or_default().join("dev");
    let names = sys::names("sys/block")
        .into_iter()
        .filter(move |name| sys::text(format!("sys/block/{name}/ro")) == ro);
    names.map(move |name| {
        (format!("{}/{name}", folder.display()), sys::text(format!("sys/block/{name}/serial")))
    })
}

fn find(serial: &str) -> Result<String> {
    let visible = &serial[..serial.floor_char_boundary(SERIAL_BYTES)];
    let found = list("0").find(|(_, serial)| serial == visible);
    Ok(found.with_context(|| format!("the VM has no writable virtio disk named {serial}"))?.0)
}

/// Returns the seed disk's device and the settings on it.
pub fn find_seed() -> Result<(String, Settings)> {
    for (device, _) in list("1").filter(|(_, serial)| serial.starts_with("seed")) {
        let mut disk = File::open(&device)?;
        let mut trailer = [0; boot::TRAILER_BYTES];
        let end = disk.seek(SeekFrom::End(-(boot::TRAILER_BYTES as i64)))?;
        disk.read_exact_at(&mut trailer, end)?;
        if let Some(bytes) = boot::settings_bytes(&trailer).filter(|bytes| *bytes <= end) {
            let mut json = vec![0; bytes as usize];
            disk.read_exact_at(&mut json, end - bytes)?;
            let settings =
                serde_json::from_slice(&json).context("can't read the settings: upgrade poold-guest")?;
            return Ok((device, settings));
        }
    }
    bail!("the VM has no seed disk with a container's settings")
}
