//! The boot error type, and the helper that writes boot data to guest memory.

use crate::boot_error::BootError;
use guest_memory::memory::Memory;
use vm_memory::{Bytes, GuestAddress};

/// Address and size of a loaded initrd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Initrd {
    pub address: u64,
    pub bytes: u64,
}

/// Writes bytes at a guest address.
pub(super) fn write(memory: &Memory, bytes: &[u8], address: GuestAddress) -> Result<(), BootError> {
    memory.ram().write_slice(bytes, address).map_err(|_| BootError::Memory { address: address.0 })
}
