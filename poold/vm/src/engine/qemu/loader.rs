//! Finds the boot loader of a system that was installed with other UEFI variables, as after an import or from a template.

use crate::volumes::DiskBackend;
use bootdisk::{FirmwareBoot, GuestDisk, firmware_boot};
use std::sync::Arc;

/// Returns the loader on the first disk that boots with UEFI, if it needs a boot entry. The volumes must be active.
pub(super) fn find(disks: &[(u8, DiskBackend)]) -> Option<String> {
    disks.iter().find_map(|(_, disk)| match firmware_boot(Arc::new(GuestDisk(disk.backend.clone())))? {
        FirmwareBoot::Uefi { loader } => Some(loader),
        FirmwareBoot::Bios => None,
    })?
}
