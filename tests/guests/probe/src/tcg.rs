//! Works around a race in the dirty page tracking of QEMU's emulated CPU (TCG).
//!
//! QEMU 7.2 reads a page's dirty bit before it locks the TLB (`tlb_set_page_full`, `notdirty_write`). If a migration
//! clears the bit in between, writes through that TLB entry are not tracked. A further write through another entry is.
//! Under KVM the guest makes no such write, so that it can't hide a fault of the built-in engine.

use core::arch::x86_64::__cpuid;
use core::ptr;

/// CPUID leaf with the hypervisor's signature.
const HYPERVISOR_LEAF: u32 = 0x4000_0000;
/// Start address of the second mapping of memory, which `entry.s` sets up.
const ALIAS: u64 = 512 << 30;

/// Returns whether the guest runs directly on TCG.
pub fn is_accelerator() -> bool {
    __cpuid(HYPERVISOR_LEAF).ebx == u32::from_le_bytes(*b"TCGT")
}

/// Rewrites the first word of a page with the value that it has, so a stale page stays stale.
///
/// # Safety
/// `page` must be the address of a page of memory that no device writes.
pub unsafe fn mark_dirty(page: u64) {
    let word = (ALIAS + page) as *mut u64;
    // SAFETY: the alias maps the same page, whose content does not change.
    unsafe { ptr::write_volatile(word, ptr::read_volatile(word)) };
}
