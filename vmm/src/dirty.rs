//! KVM dirty page logging with manual protection. Fetching the log doesn't clear it; each range is cleared just before
//! its pages are read. A write between fetch and clear keeps its bit, and a write after the clear sets it again.
//!
//! `kvm-ioctls` has no `KVM_CLEAR_DIRTY_LOG`; the wrapper here follows Documentation/virt/kvm/api.rst 4.117.

use kvm_bindings::{
    KVM_CAP_MANUAL_DIRTY_LOG_PROTECT2, KVM_DIRTY_LOG_INITIALLY_SET, KVM_DIRTY_LOG_MANUAL_PROTECT_ENABLE,
    kvm_clear_dirty_log, kvm_clear_dirty_log__bindgen_ty_1, kvm_dirty_log, kvm_enable_cap,
};
use kvm_ioctls::VmFd;
use std::io;
use vmm_sys_util::ioctl::ioctl_with_ref;
use vmm_sys_util::ioctl_iowr_nr;

/// The ioctl type number of KVM.
const KVMIO: u32 = 0xAE;

vmm_sys_util::ioctl_iow_nr!(KVM_GET_DIRTY_LOG, KVMIO, 0x42, kvm_dirty_log);
ioctl_iowr_nr!(KVM_CLEAR_DIRTY_LOG, KVMIO, 0xc0, kvm_clear_dirty_log);

/// `KVM_CLEAR_DIRTY_LOG` requires a multiple of this many pages, unless the range reaches the end of the memory slot.
pub const CLEAR_GRANULE_PAGES: u64 = 64;

/// Copies a slot's dirty log into `words`. `kvm-ioctls` would allocate a buffer for each call, whose page faults take
/// longer than the copy.
///
/// # Errors
/// The slot has no dirty log.
///
/// # Safety
/// `words` must have a bit for each page of the slot.
pub unsafe fn fetch(vm: &VmFd, slot: u32, words: &mut [u64]) -> io::Result<()> {
    let mut log = kvm_dirty_log { slot, ..Default::default() };
    log.__bindgen_anon_1.dirty_bitmap = words.as_mut_ptr().cast();
    // SAFETY: the descriptor is a VM, and the kernel writes only the words that cover the slot.
    let result = unsafe { ioctl_with_ref(vm, KVM_GET_DIRTY_LOG(), &log) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Enables manual dirty log protection. Must be called before dirty logging starts on any slot.
///
/// # Errors
/// The kernel doesn't support it (before 5.7).
pub fn enable_manual_protect(vm: &VmFd) -> io::Result<()> {
    let flags = KVM_DIRTY_LOG_MANUAL_PROTECT_ENABLE | KVM_DIRTY_LOG_INITIALLY_SET;
    let mut capability = kvm_enable_cap { cap: KVM_CAP_MANUAL_DIRTY_LOG_PROTECT2, ..Default::default() };
    capability.args[0] = u64::from(flags);
    vm.enable_cap(&capability).map_err(|error| io::Error::from_raw_os_error(error.errno()))
}

/// Clears exactly the dirty bits that are set in `words`, and write-protects those pages again. `first_page` is
/// relative to the slot and a multiple of 64.
///
/// # Errors
/// KVM rejects the range.
pub fn clear(vm: &VmFd, slot: u32, first_page: u64, pages: u32, words: &[u64]) -> io::Result<()> {
    debug_assert!(first_page.is_multiple_of(CLEAR_GRANULE_PAGES));
    assert!(words.len() as u64 * 64 >= u64::from(pages), "the bitmap covers the range");
    let log = kvm_clear_dirty_log {
        slot,
        num_pages: pages,
        first_page,
        __bindgen_anon_1: kvm_clear_dirty_log__bindgen_ty_1 {
            // The cast is harmless: the kernel only reads the bitmap, although KVM's struct declares the pointer
            // mutable.
            dirty_bitmap: words.as_ptr().cast_mut().cast(),
        },
    };
    // SAFETY: the descriptor is a VM; the structure and the bitmap, checked above to cover `pages`, outlive the call.
    let result = unsafe { ioctl_with_ref(vm, KVM_CLEAR_DIRTY_LOG(), &log) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
