//! Finds the boot loader of a system that was installed with other UEFI variables, as after an import or from a template.

use crate::volumes::DiskBackend;
use bootdisk::{Disk, FirmwareBoot, ReadDone, firmware_boot};
use guest_io::BlockBackend;
use std::sync::Arc;

struct SearchedDisk(Arc<dyn BlockBackend>);

impl Disk for SearchedDisk {
    fn bytes(&self) -> u64 {
        self.0.capacity_bytes()
    }

    fn read(&self, offset: u64, len: usize, done: ReadDone) {
        self.0.read(offset, len, Box::new(move |read| done(read.map_err(Into::into))));
    }
}

/// Returns the loader on the first disk that boots with UEFI, if it needs a boot entry. The volumes must be active.
pub(super) fn find(disks: &[(u8, DiskBackend)]) -> Option<String> {
    disks.iter().find_map(|(_, disk)| match firmware_boot(Arc::new(SearchedDisk(disk.backend.clone())))? {
        FirmwareBoot::Uefi { loader } => Some(loader),
        FirmwareBoot::Bios => None,
    })?
}
