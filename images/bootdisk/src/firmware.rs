//! Finds out which firmware starts a disk's own boot loader, for machines that have firmware.

use crate::fs::contents::Contents;
use crate::inspect::{is_for_uefi, open};
use crate::partitions::Purpose;
use crate::{Disk, FileSystem};
use std::sync::Arc;

const WINDOWS_LOADER: &str = "/EFI/Microsoft/Boot/bootmgfw.efi";

/// Boot loaders in a vendor's directory, in order of preference. shim comes first, since Secure Boot needs it.
const VENDOR_LOADERS: [&str; 5] =
    ["shimx64.efi", "shim.efi", "grubx64.efi", "systemd-bootx64.efi", "loader.efi"];

/// The loader that UEFI starts without a boot entry.
const DEFAULT_LOADER: &str = "/EFI/BOOT/BOOTX64.EFI";

/// Maximum number of vendor directories that are searched, and maximum length of their names.
const VENDORS_MAX: usize = 32;
const VENDOR_BYTES_MAX: usize = 64;

/// The way in which firmware boots a disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FirmwareBoot {
    Bios,
    /// `loader` is a path on the EFI system partition, such as `\EFI\debian\shimx64.efi`, that needs a boot entry.
    Uefi {
        loader: Option<String>,
    },
}

/// Returns how firmware boots the disk, or `None` if it has no boot loader. UEFI is preferred if both would work.
#[must_use]
pub fn firmware_boot(disk: Arc<dyn Disk>) -> Option<FirmwareBoot> {
    let (contents, has_code) = open(disk).ok()?;
    let partitions: Vec<&dyn FileSystem> =
        contents.found.iter().map(|it| &**it).filter(|it| is_for_uefi(*it)).collect();
    if let Some(path) = partitions.iter().find_map(|partition| loader(*partition)) {
        return Some(FirmwareBoot::Uefi {
            loader: (path != DEFAULT_LOADER).then(|| path.replace('/', "\\")),
        });
    }
    // The firmware may well read an EFI partition that can't be read here.
    let is_unread =
        contents.others.iter().any(|it| it.purpose == Purpose::Efi && it.contents == Contents::Fat);
    let is_uefi = is_unread || !(has_code || partitions.is_empty());
    if is_uefi { Some(FirmwareBoot::Uefi { loader: None }) } else { has_code.then_some(FirmwareBoot::Bios) }
}

fn loader(partition: &dyn FileSystem) -> Option<String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let mut vendors = partition.names("/EFI").unwrap_or_default();
    vendors.retain(|name| {
        name.len() <= VENDOR_BYTES_MAX && name.bytes().all(is_plain) && !name.eq_ignore_ascii_case("boot")
    });
    vendors.truncate(VENDORS_MAX);
    let paths =
        VENDOR_LOADERS.iter().flat_map(|file| vendors.iter().map(move |name| format!("/EFI/{name}/{file}")));
    // On a disk with two systems, GRUB's menu offers Windows too.
    paths
        .chain([WINDOWS_LOADER, DEFAULT_LOADER].map(str::to_owned))
        .find(|path| partition.has_file(path).unwrap_or(false))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Image, fat, gpt};

    /// Inspects a disk whose boot sector starts with `code`, and whose FAT partition has these files.
    fn boot(code: u8, paths: &[&str]) -> Option<FirmwareBoot> {
        let files: Vec<(&str, &[u8])> = paths.iter().map(|path| (*path, &b"MZ"[..])).collect();
        let mut disk = gpt(&[([0x42; 16], fat(&files))]);
        disk[0] = code;
        firmware_boot(Image::new(disk))
    }

    #[test]
    fn the_installed_loader_selects_the_firmware() {
        let uefi = |path: &str| Some(FirmwareBoot::Uefi { loader: Some(path.to_owned()) });
        assert_eq!(
            boot(0, &["EFI/debian/grubx64.efi", "EFI/debian/shimx64.efi"]),
            uefi(r"\EFI\debian\shimx64.efi")
        );
        let windows = ["EFI/Boot/bootx64.efi", "EFI/Microsoft/Boot/bootmgfw.efi"];
        assert_eq!(boot(0x33, &windows), uefi(r"\EFI\Microsoft\Boot\bootmgfw.efi"));
        assert_eq!(
            boot(0, &["EFI/BOOT/BOOTX64.EFI", "EFI/BOOT/grubx64.efi"]),
            Some(FirmwareBoot::Uefi { loader: None })
        );
        assert_eq!(boot(0x33, &["EFI/BOOT/BOOTIA32.EFI"]), Some(FirmwareBoot::Bios));
        assert_eq!(boot(0, &["data.txt"]), None);
    }
}
