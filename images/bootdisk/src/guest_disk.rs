//! Reads a guest's disk through its block backend.

use crate::disk::{Disk, ReadDone};
use guest_io::BlockBackend;
use std::sync::Arc;

/// Adapts a guest's block backend so that the boot loader can read it before the guest starts.
pub struct GuestDisk(pub Arc<dyn BlockBackend>);

impl Disk for GuestDisk {
    fn bytes(&self) -> u64 {
        self.0.capacity_bytes()
    }

    fn read(&self, offset: u64, len: usize, done: ReadDone) {
        self.0.read(offset, len, Box::new(move |read| done(read.map_err(Into::into))));
    }
}
