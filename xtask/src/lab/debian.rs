//! Builds a Debian disk image like one that an operator would import: a root file system with its own kernel, initrd
//! and boot menu.

use super::disk;
use crate::build;
use crate::install::install;
use anyhow::{Context, Result};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tests::artefact_cache::CacheEntry;
use tests::debian::bootstrap;
use tests::debian::kernel::only_entry;

const RELEASE: &str = "bookworm";

/// Packages that Debian needs to boot to a login prompt and to power off cleanly.
const PACKAGES: &str = "systemd-sysv,udev,dbus,kmod,e2fsprogs,linux-image-cloud-amd64,initramfs-tools,zstd";

const DISK_BYTES: u64 = 1 << 30;

/// UUID of the root file system, which the boot menu refers to.
const UUID: &str = "5d1b6a3c-6f0e-4f0e-9a55-1c7f0c2a9e11";

/// Script that customises the root file system before it becomes a disk: a host name, a root user without a password, a
/// boot menu like that of `update-grub`, and longer systemd timeouts. In a pool in the lab, a guest gets only part of
/// one emulated CPU, and even its serial port does not appear within the default 90 s.
const CUSTOMISE: &str = r#"set -e
cd "$1"
echo lab > etc/hostname
sed -i 's/^root:[^:]*:/root::/' etc/shadow
echo "UUID=$2 / ext4 errors=remount-ro 0 1" > etc/fstab
mkdir -p etc/systemd/system.conf.d
cat > etc/systemd/system.conf.d/lab.conf <<CONF
[Manager]
DefaultTimeoutStartSec=600
DefaultTimeoutStopSec=600
DefaultDeviceTimeoutSec=600
CONF
version=$(ls lib/modules)
mkdir -p boot/grub
cat > boot/grub/grub.cfg <<MENU
menuentry 'Debian GNU/Linux' {
	search --no-floppy --fs-uuid --set=root $2
	linux	/boot/vmlinuz-$version root=UUID=$2 ro console=ttyS0 quiet norandmaps
	initrd	/boot/initrd.img-$version
}
MENU
rm -rf var/cache/apt/archives/*.deb var/lib/apt/lists/* usr/share/doc usr/share/locale
"#;

/// A Debian disk image with a partition table, like a cloud image.
#[derive(Debug, Clone)]
pub struct Debian {
    pub disk: PathBuf,
    /// Copies of the kernel and initrd from the image's `/boot`, for VMMs that cannot read them from the disk.
    pub kernel: PathBuf,
    pub initrd: PathBuf,
}

impl Debian {
    /// Returns the Debian image in `cache`, building it if there is none for the current recipe.
    pub fn make(cache: &Path) -> Result<Self> {
        let kept = CacheEntry::of("debian", &(RELEASE, PACKAGES, DISK_BYTES, UUID, CUSTOMISE));
        let made = kept.make(cache, |folder| {
            install(&["mmdebstrap"])?;
            println!("building a Debian disk image (once, a minute or two)");
            fill(folder)
        })?;
        let file = |name: &str| made.join(name);
        Ok(Self { disk: file("disk"), kernel: file("vmlinuz"), initrd: file("initrd") })
    }
}

fn fill(folder: &Path) -> Result<()> {
    let root = folder.join("root");
    build::run(&mut bootstrap(RELEASE, PACKAGES, &root))?;
    let text = root.to_str().context("the path is not valid UTF-8")?;
    build::run(Command::new("sh").args(["-c", CUSTOMISE, "sh", text, UUID]))?;
    for (prefix, name) in [("vmlinuz-", "vmlinuz"), ("initrd.img-", "initrd")] {
        fs::copy(only_entry(&root.join("boot"), prefix)?, folder.join(name)).context("copy out of /boot")?;
    }
    disk::make(&folder.join("disk"), DISK_BYTES, &root, UUID)?;
    fs::remove_dir_all(&root).context("remove the copy")
}
