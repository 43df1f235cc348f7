//! Builds a Debian cloud image from Debian's packages. As in the official image, cloud-init sets up users, the network
//! and the disk size.
//!
//! ```text
//!  mmdebstrap ──▶ root ──▶ ext4, the image ──copy──▶ xfs, the same system on XFS, built on demand
//! ```

use super::{disk, grub};
use crate::install::install;
use crate::{build, machine};
use anyhow::{Context as _, Result};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tests::artefact_cache::CacheEntry;
use tests::debian::bootstrap;

const RELEASE: &str = "bookworm";

/// The packages of Debian's official cloud image, minus those only needed for its boot partitions, plus the guest
/// agent.
const PACKAGES: &str = "systemd-sysv,systemd-resolved,udev,dbus,kmod,login,sudo,iproute2,e2fsprogs,xfsprogs,\
     linux-image-cloud-amd64,initramfs-tools,zstd,cloud-init,cloud-guest-utils,netplan.io,openssh-server,\
     qemu-guest-agent";

/// Size of the lab's cloud disk image in bytes, equal to that of Debian's official cloud image.
const DISK_BYTES: u64 = 2 << 30;

/// UUID of the root file system, which the boot menu refers to.
const UUID: &str = "5d1b6a3c-6f0e-4f0e-9a55-1c7f0c2a9e12";

/// Script that turns the root file system into an image: it removes the machine's identity and writes a boot menu like
/// `update-grub`. It also raises systemd's timeouts and disables steps that take minutes under emulation: generating a
/// 3072-bit RSA key, and locales.
const CUSTOMISE: &str = r#"set -e
cd "$1"
echo uninitialized > etc/machine-id
rm -f var/lib/dbus/machine-id etc/ssh/ssh_host_*
echo localhost > etc/hostname
echo "UUID=$2 / ext4 defaults 0 1" > etc/fstab
cat > etc/cloud/cloud.cfg.d/10_lab.cfg <<CONF
ssh_genkeytypes: [ed25519]
locale: false
CONF
mkdir -p etc/systemd/system.conf.d
cat > etc/systemd/system.conf.d/lab.conf <<CONF
[Manager]
DefaultTimeoutStartSec=900
DefaultTimeoutStopSec=900
DefaultDeviceTimeoutSec=900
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
rm -rf var/cache/apt/* var/lib/apt/lists/* usr/share/doc usr/share/locale usr/share/man usr/share/info usr/share/i18n
"#;

/// Script that copies the image's files to an XFS partition. It runs in its own mount namespace, so its mounts end with
/// it.
const TO_XFS: &str = r#"set -e
cd "$1"
mkdir from to
mount -o loop,ro,offset=$2 ext4 from
mount -o loop part to
cp -a from/. to
sed -i 's/ ext4 / xfs /' to/etc/fstab
umount to from
rmdir to from
"#;

/// The cache directory that holds the cloud image's files.
#[derive(Debug, Clone)]
pub struct Cloud(PathBuf);

fn cache_entry() -> CacheEntry {
    CacheEntry::of("cloud", &(RELEASE, PACKAGES, DISK_BYTES, UUID, CUSTOMISE, TO_XFS))
}

impl Cloud {
    /// Returns whether `cache` holds a cloud image built from the current recipe.
    pub fn is_made(cache: &Path) -> bool {
        cache_entry().path(cache).is_dir()
    }

    /// Returns the cloud image in `cache`, building it if there is none for the current recipe.
    pub fn make(cache: &Path) -> Result<Self> {
        let made = cache_entry().make(cache, |folder| {
            install(&["mmdebstrap"])?;
            println!("Building a Debian cloud image from packages (once, a minute or two) …");
            let root = folder.join("root");
            build::run(&mut bootstrap(RELEASE, PACKAGES, &root))?;
            build::run(Command::new("sh").args(["-c", CUSTOMISE, "sh"]).arg(&root).arg(UUID))?;
            disk::make(&folder.join("ext4"), DISK_BYTES, &root, UUID)?;
            fs::remove_dir_all(&root).context("remove the copy")
        })?;
        Ok(Self(made))
    }

    /// Returns the path of the ext4 image.
    pub fn ext4(&self) -> PathBuf {
        self.0.join("ext4")
    }

    /// Returns the path of the image with GRUB for BIOS boot, building it if necessary.
    pub fn with_grub(&self, cache: &Path) -> Result<PathBuf> {
        let recipe = (&self.0, grub::MODULES, grub::SCRIPT_PREFIX);
        let made = CacheEntry::of("grub", &recipe).make(cache, |folder| {
            install(&[machine::GRUB_TOOLS])?;
            let disk = folder.join("disk");
            build::run(Command::new("cp").arg("--sparse=always").arg(self.ext4()).arg(&disk))?;
            disk::add_bios_boot(&disk, DISK_BYTES)?;
            grub::install(&disk, UUID, folder)
        })?;
        Ok(made.join("disk"))
    }

    /// Returns the path of the image with an XFS root file system, building it if necessary.
    pub fn xfs(&self) -> Result<PathBuf> {
        let xfs = self.0.join("xfs");
        if !xfs.is_file() {
            install(&[machine::DISK_TOOLS])?;
            let part = self.0.join("part");
            fs::File::create(&part)?.set_len(disk::partition_bytes(DISK_BYTES))?;
            build::run(
                Command::new("mkfs.xfs").args(["-q", "-f", "-m", &format!("uuid={UUID}")]).arg(&part),
            )?;
            let mut copy = Command::new("unshare");
            copy.args(["--mount", "sh", "-c", TO_XFS, "sh"]).arg(&self.0);
            build::run(copy.arg(disk::PARTITION_START.to_string()))?;
            let unfinished = self.0.join("xfs.unfinished");
            disk::make_from_partition(&unfinished, DISK_BYTES, &part)?;
            fs::remove_file(&part).context("remove the partition")?;
            fs::rename(&unfinished, &xfs)?;
        }
        Ok(xfs)
    }
}
