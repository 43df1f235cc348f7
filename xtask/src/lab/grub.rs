//! Installs GRUB for BIOS boot in a disk image. Only the image is written; no device or mount of the host is touched.
//!
//! ```text
//!  sector 0: boot code ──▶ sector 34, the BIOS boot partition: GRUB's core and modules ──▶ the system's own boot menu
//! ```
//! This replaces `grub-bios-setup`, which would probe the host's devices.

use super::disk::{BIOS_BOOT_BYTES, BIOS_BOOT_SECTOR, SECTOR};
use crate::build;
use anyhow::{Context as _, Result, ensure};
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

/// Directory of GRUB's images and modules, from Debian's package `grub-pc-bin`.
const FOLDER: &str = "/usr/lib/grub/i386-pc";

/// The GRUB modules that the boot menu needs.
pub const MODULES: [&str; 7] =
    ["biosdisk", "part_gpt", "ext2", "search", "search_fs_uuid", "normal", "linux"];

/// Start of GRUB's embedded script; the file system's UUID follows. Without `timeout=0`, GRUB would wait at the menu
/// for input.
pub const SCRIPT_PREFIX: &str = "set timeout=0\nsearch.fs_uuid ";
const SCRIPT_SUFFIX: &str = " root\nset prefix=($root)/boot/grub\n";

/// Size of the boot code that precedes the partition table in sector 0.
const CODE_BYTES: usize = 440;

/// Offset in the boot sector of the core image's sector number (GRUB_BOOT_MACHINE_KERNEL_SECTOR).
const NEXT_AT: usize = 0x5c;

/// Offset, within the first sector of GRUB's core image, of the field that holds the start sector of the rest of that
/// image (struct grub_pc_bios_boot_blocklist).
const REST_AT: usize = 500;

/// Installs GRUB on a disk whose only file system has the UUID `uuid`. `work` is a directory for temporary files.
pub fn install(disk: &Path, uuid: &str, work: &Path) -> Result<()> {
    let (script, made) = (work.join("grub.script"), work.join("grub.core"));
    fs::write(&script, format!("{SCRIPT_PREFIX}{uuid}{SCRIPT_SUFFIX}"))?;
    let mut make = Command::new("grub-mkimage");
    make.args(["-O", "i386-pc", "-d", FOLDER, "-p", "/boot/grub", "-c"]).arg(&script);
    build::run(make.arg("-o").arg(&made).args(MODULES))?;
    let first = Path::new(FOLDER).join("boot.img");
    let mut first = fs::read(&first).with_context(|| format!("read {}", first.display()))?;
    let mut core = fs::read(&made)?;
    link(&mut first, &mut core, BIOS_BOOT_SECTOR)?;
    let disk = File::options().write(true).open(disk).with_context(|| format!("open {}", disk.display()))?;
    disk.write_all_at(&first[..CODE_BYTES], 0)?;
    disk.write_all_at(&core, BIOS_BOOT_SECTOR * SECTOR)?;
    fs::remove_file(script)?;
    fs::remove_file(made).context("remove GRUB's core")
}

/// Patches the sector numbers in GRUB's boot sector and core image, so that they load a core image stored at `sector`.
fn link(first: &mut [u8], core: &mut [u8], sector: u64) -> Result<()> {
    ensure!(first.len() >= CODE_BYTES && core.len() as u64 > SECTOR, "GRUB's images are too short");
    ensure!(
        core.len() as u64 <= BIOS_BOOT_BYTES,
        "GRUB's core has {} bytes and does not fit in the space reserved for it",
        core.len()
    );
    first[NEXT_AT..NEXT_AT + 8].copy_from_slice(&sector.to_le_bytes());
    core[REST_AT..REST_AT + 8].copy_from_slice(&(sector + 1).to_le_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_names_the_sector_of_the_next() {
        let (mut first, mut core) = (vec![0; 512], vec![0; 2048]);
        link(&mut first, &mut core, 34).unwrap();
        assert_eq!((first[0x5c], core[500]), (34, 35));
        assert!(first.iter().chain(&core).filter(|byte| **byte != 0).count() == 2);
        assert!(link(&mut first, &mut vec![0; 4 << 20], 34).is_err());
        assert!(link(&mut first, &mut [0; 12], 34).is_err());
    }
}
