//! VM generation ID (Microsoft, "Virtual Machine Generation ID"): 16 bytes in guest memory that change when the VM's
//! disks or memory are reverted or cloned. On a change, Linux 5.18 and later reseeds its random number generator, and
//! Windows domain controllers create new identifiers.

use super::write::write;
use crate::boot_error::BootError;
use guest_memory::memory::Memory;
use vm_memory::{Bytes, GuestAddress};

/// Guest address of the VM generation ID, in the reserved range after the ACPI tables. Guests that were booted by a
/// release without the generation ID device don't use this address.
pub(crate) const ADDRESS: GuestAddress = GuestAddress(0xe_f000);

/// Writes the generation ID to guest memory, and returns whether it changed.
pub(crate) fn put(memory: &Memory, generation: [u8; 16]) -> Result<bool, BootError> {
    let mut known = [0; 16];
    let read = memory.ram().read_slice(&mut known, ADDRESS);
    read.map_err(|_| BootError::Memory { address: ADDRESS.0 })?;
    if known == generation {
        return Ok(false);
    }
    write(memory, &generation, ADDRESS)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_generation_is_noticed_once() {
        let memory = Memory::new(types::ByteCount(16 << 20)).unwrap();
        assert_eq!([1, 1, 2, 2].map(|id| put(&memory, [id; 16]).unwrap()), [true, false, true, false]);
    }
}
