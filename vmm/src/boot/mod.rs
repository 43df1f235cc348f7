//! Loads a kernel into guest memory and sets up the first vCPU at its entry point.
//!
//! ```text
//!  0x0500 GDT · 0x6000 PVH start info / 0x7000 boot_params · 0x9000 page tables · 0x2_0000 command line · 0xe_0000 ACPI · 0xe_f000 generation
//!  0xf_0000 SMBIOS · 1 MiB kernel                                       initrd: at the end of low memory
//! ```

pub(crate) mod acpi;
mod cpu;
mod disk;
pub(crate) mod generation;
mod kernel;
mod linux;
mod pci;
mod pvh;
pub(crate) mod smbios;
mod write;

pub use crate::boot_error::BootError;
pub use bootdisk::{DiskBoot, DiskBootError};
pub(crate) use disk::write_back;
pub use kernel::{BootConfig, KernelKind, kernel_kind, load, load_disk};
pub use smbios::SERIAL as SMBIOS_SERIAL;

use crate::bus::{I8042_COMMAND, I8042_RESET};
use vm_memory::GuestAddress;

/// Guest address of the global descriptor table.
pub(crate) const GDT: GuestAddress = GuestAddress(0x500);
/// PVH start information, followed by its memory map and module list.
pub(crate) const START_INFO: GuestAddress = GuestAddress(0x6000);
/// Linux' `boot_params`, the "zero page".
pub(crate) const BOOT_PARAMS: GuestAddress = GuestAddress(0x7000);
/// Guest address of the first page table that the kernel's 64-bit entry point uses.
pub(crate) const PAGE_TABLES: GuestAddress = GuestAddress(0x9000);
/// Initial stack pointer for the kernel's first instructions.
pub(crate) const STACK: u64 = 0x8ff0;
/// Guest address of the NUL-terminated kernel command line.
pub(crate) const CMDLINE: GuestAddress = GuestAddress(0x2_0000);
/// End of conventional memory, where the extended BIOS data area starts.
pub(crate) const EBDA_START: u64 = 0x9_fc00;
/// The x86 reset vector as addressed in real mode (f000:fff0).
pub(crate) const RESET_VECTOR: GuestAddress = GuestAddress(0xf_fff0);
/// Code at the reset vector, which resets the machine through the keyboard controller. Without EFI and with
/// hardware-reduced ACPI, Linux ignores the reset register and jumps here.
///
/// ```text
///     mov al, 0xfe
///     out 0x64, al
///  1: hlt
///     jmp 1b
/// ```
pub(crate) const RESET_CODE: [u8; 7] = [0xb0, I8042_RESET, 0xe6, I8042_COMMAND as u8, 0xf4, 0xeb, 0xfd];
/// Guest address at which kernels are loaded (1 MiB).
pub(crate) const HIMEM_START: u64 = 0x10_0000;

/// The kernel entry point and its boot protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entry {
    /// PVH entry: 32-bit protected mode without paging, with the address of the start info structure in `ebx`.
    Pvh { address: u64 },
    /// 64-bit long mode with identity paging, `boot_params` in `rsi`.
    Linux64 { address: u64 },
}

pub(crate) use cpu::enter;
