//! Initial MSRs and KVM capabilities of a guest. No firmware runs, so the VMM does the firmware's setup.
//!
//! The setup was compared with Firecracker (`arch/x86_64`), Cloud Hypervisor (`configure_vcpu`, `boot_msr_entries`) and
//! QEMU (`kvm_arch_init`, `kvm_arch_init_vcpu`, `x86_cpu_reset_hold`). These steps of theirs are not adopted:
//!
//! | step | reason |
//! |---|---|
//! | zero the SYSENTER and SYSCALL registers; set PAT, FCW and MXCSR | KVM creates a vCPU with the same values |
//! | zero the TSC | KVM starts it at zero and synchronises the vCPUs; QEMU writes it only at a reset, for which we build a new machine |
//! | delivery modes of LINT0 and LINT1 (Firecracker, Cloud Hypervisor) | KVM sets ExtINT on the boot vCPU, nothing raises LINT1, and Linux programs both |
//! | machine check banks (QEMU) | no machine checks are injected, and KVM's default banks satisfy guests |
//! | the host's microcode revision (QEMU with `-cpu host`) | it would be wrong after a migration |
//! | `IA32_FEATURE_CONTROL`, nested state, exception payloads, pending triple faults (QEMU) | they serve nested virtualisation, SGX and SMM, which are hidden |
//! | `KVM_GET_SREGS2` (QEMU) | it adds the page directory pointers of 32-bit PAE kernels |
//! | `KVM_GET_XSAVE2` | without AMX the state fits into 4 KiB |
//! | a split irqchip, 32-bit APIC IDs (Cloud Hypervisor) | they serve more than 255 vCPUs; Firecracker uses the kernel's irqchip, too |
//! | bus lock exits, disabled HLT and MWAIT exits, enforced KVM features (QEMU) | options that QEMU leaves off by default |
//!
//! KVM's quirks stay at their defaults. The boot vCPU's CR0, CR4, EFER and segments are in `boot::cpu`.

use crate::error::{MachineError, kvm};
use crate::msr_access::read_msrs;
use crate::state_error::StateError;
use kvm_bindings::{
    KVM_CAP_X86_NOTIFY_VMEXIT, KVM_X86_NOTIFY_VMEXIT_ENABLED, Msrs, kvm_enable_cap, kvm_msr_entry,
};
use kvm_host::cpuid::MSR_ARCH_CAPABILITIES;
use kvm_ioctls::{VcpuFd, VmFd};
use std::ops::RangeInclusive;
use types::MachineVersion;

pub(crate) const MSR_MISC_ENABLE: u32 = 0x1a0;
const MISC_ENABLE_FAST_STRINGS: u64 = 1;

pub(crate) const MSR_MTRR_DEFAULT_TYPE: u32 = 0x2ff;
const MTRR_ENABLED_WRITE_BACK: u64 = 1 << 11 | 6;

/// Guest-writable MSRs that `KVM_GET_MSR_INDEX_LIST` omits: `IA32_DEBUGCTL`, which enables bus lock detection, and the
/// variable, fixed and default MTRRs.
const UNLISTED: [RangeInclusive<u32>; 6] = [
    0x1d9..=0x1d9,
    0x200..=0x20f,
    0x250..=0x250,
    0x258..=0x259,
    0x268..=0x26f,
    MSR_MTRR_DEFAULT_TYPE..=MSR_MTRR_DEFAULT_TYPE,
];

/// Returns the MSRs to include in a machine's saved state, given those that KVM lists.
pub(crate) fn saved_msrs(listed: &[u32], version: MachineVersion) -> Vec<u32> {
    let mut indices = listed.to_vec();
    if version >= MachineVersion::CONSISTENT_CPU {
        indices.extend(UNLISTED.into_iter().flatten().filter(|msr| !listed.contains(msr)));
    }
    indices
}

/// Enables Intel's notify VM exits, as QEMU does by default, so that a guest can't block all interrupts with an endless
/// chain of exceptions. KVM handles the exit itself. Must be called before the first vCPU is created.
///
/// # Errors
/// KVM advertises the capability but fails to enable it.
pub(crate) fn enable_notify_exits(vm: &VmFd) -> Result<(), MachineError> {
    if vm.check_extension_raw(KVM_CAP_X86_NOTIFY_VMEXIT.into()) <= 0 {
        return Ok(());
    }
    // Leave the notify window (the argument's upper 32 bits, in cycles) at 0; the CPU adds a safe minimum to it.
    let args = [KVM_X86_NOTIFY_VMEXIT_ENABLED.into(), 0, 0, 0];
    let cap = kvm_enable_cap { cap: KVM_CAP_X86_NOTIFY_VMEXIT, args, ..Default::default() };
    vm.enable_cap(&cap).map_err(kvm("enable notify exits"))
}

/// Sets a new vCPU's `ARCH_CAPABILITIES`, which lists the vulnerabilities that don't affect its CPU.
///
/// # Errors
/// KVM rejects the MSR value.
pub(crate) fn set_arch_capabilities(fd: &VcpuFd, value: u64) -> Result<(), MachineError> {
    if value == 0 { Ok(()) } else { write_msr(fd, MSR_ARCH_CAPABILITIES, value) }
}

/// Sets the MSRs that a kernel expects from firmware, on a vCPU that is about to boot. A restored vCPU keeps its saved values.
///
/// # Errors
/// KVM fails to read or write an MSR.
pub(crate) fn set_boot_msrs(fd: &VcpuFd, version: MachineVersion) -> Result<(), MachineError> {
    // Enable fast strings in IA32_MISC_ENABLE: without them, Linux on Intel drops ERMS but keeps FSRM, and Linux 6.1
    // then hangs. Every release migrates this MSR, so the bit is set for all machine versions. Keep the bits that KVM
    // has set, which report that branch and event sampling are unavailable.
    let present = read_msrs(fd, &[MSR_MISC_ENABLE])?.first().map_or(0, |msr| msr.data);
    write_msr(fd, MSR_MISC_ENABLE, present | MISC_ENABLE_FAST_STRINGS)?;
    // Enable MTRRs, because without them Linux before 6.2 does not use PAT. Skip this for older machine versions, since
    // older releases would lose the MSR in a migration.
    if version >= MachineVersion::CONSISTENT_CPU {
        write_msr(fd, MSR_MTRR_DEFAULT_TYPE, MTRR_ENABLED_WRITE_BACK)?;
    }
    Ok(())
}

pub(crate) fn write_msr(fd: &VcpuFd, index: u32, data: u64) -> Result<(), MachineError> {
    let msrs =
        Msrs::from_entries(&[kvm_msr_entry { index, data, ..Default::default() }]).expect("one entry fits");
    match fd.set_msrs(&msrs).map_err(kvm("set an MSR"))? {
        1 => Ok(()),
        _ => Err(StateError::Msr { msr: index }.into()),
    }
}
