//! Register access for virtio devices, over the MMIO transport (virtio 1.2, 4.2) or the PCI transport (4.1), where
//! capabilities locate the register structures in memory. This guest's drivers use the MMIO register offsets for both.

use core::arch::asm;
use core::ops::Range;
use core::ptr;

const WINDOWS_START: u64 = 0xd000_0000;
const WINDOW: u64 = 0x1000;
const MAGIC: u32 = 0x7472_6976;

/// I/O ports for PCI configuration access, and the enable bit of a configuration address.
const CONFIG_ADDRESS: u16 = 0xcf8;
const CONFIG_DATA: u16 = 0xcfc;
const ENABLED: u32 = 1 << 31;
/// PCI vendor ID of virtio, and the base that is added to the virtio device type to form the PCI device ID.
const VENDOR: u32 = 0x1af4;
const DEVICE_BASE: u32 = 0x1040;
/// Offset of the subsystem IDs, in which a transitional device gives its virtio type.
const SUBSYSTEM: u32 = 0x2c;
/// IDs of the q35 machine's host bridge. That machine has its virtio devices on bus 1.
const Q35: u32 = 0x29c0_8086;
const SLOTS_PER_BUS: u32 = 32;
/// PCI command register bits that enable memory space access and bus mastering.
const COMMAND: u32 = 1 << 1 | 1 << 2;
const CAPABILITY_VENDOR: u32 = 0x09;

/// MMIO offset of the configuration generation register.
pub const GENERATION: u64 = 0xfc;

/// A virtio device type, and the MMIO windows and PCI slots to search for it. The ranges exclude the seed disk, which
/// is also a block device.
pub struct DeviceQuery {
    pub kind: u32,
    pub windows: Range<u64>,
    pub slots: Range<u32>,
}

/// Addresses of a virtio device's registers.
#[derive(Clone, Copy)]
pub struct Registers {
    common: u64,
    kick: u64,
    /// Distance between the notification registers of consecutive queues.
    kick_stride: u64,
    config: u64,
    on_pci: bool,
}

fn port_out(port: u16, value: u32) {
    // SAFETY: port I/O in this VM can't corrupt the program's memory.
    unsafe { asm!("out dx, eax", in("dx") port, in("eax") value, options(nomem, nostack, preserves_flags)) };
}

fn port_in(port: u16) -> u32 {
    let value: u32;
    // SAFETY: port I/O in this VM can't corrupt the program's memory.
    unsafe { asm!("in eax, dx", in("dx") port, out("eax") value, options(nomem, nostack, preserves_flags)) };
    value
}

/// Reads 32 bits from a slot's PCI configuration space.
fn slot_word(slot: u32, at: u32) -> u32 {
    port_out(CONFIG_ADDRESS, ENABLED | slot << 11 | at);
    port_in(CONFIG_DATA)
}

/// Returns whether the guest runs on QEMU's q35 machine.
pub fn is_q35() -> bool {
    slot_word(0, 0) == Q35
}

/// Returns the address of the virtio PCI structure of type `wanted` (virtio 1.2, 4.1.4).
fn structure(slot: u32, wanted: u32) -> Option<u64> {
    let mut at = slot_word(slot, 0x34) & 0xfc;
    // Limit the iterations in case the capability list is cyclic: the PCI configuration space holds at most 64 entries.
    for _ in 0..64 {
        if at == 0 {
            return None;
        }
        let head = slot_word(slot, at);
        if head & 0xff == CAPABILITY_VENDOR && head >> 24 == wanted {
            let window = slot_word(slot, 0x10 + (slot_word(slot, at + 4) & 7) * 4) & !0xf;
            return Some(u64::from(window) + u64::from(slot_word(slot, at + 8)));
        }
        at = head >> 8 & 0xfc;
    }
    None
}

impl Registers {
    /// Finds the registers of the first matching device, on the PCI bus or else in the MMIO windows.
    pub fn find(wanted: DeviceQuery) -> Option<Self> {
        Self::in_slot(wanted.kind, wanted.slots).or_else(|| Self::in_window(wanted.kind, wanted.windows))
    }

    fn in_window(kind: u32, windows: Range<u64>) -> Option<Self> {
        let mut starts = windows.map(|window| WINDOWS_START + window * WINDOW);
        // SAFETY: any MMIO window can be read; one without a device reads as all ones.
        let word = |address: u64| unsafe { ptr::read_volatile(address as *const u32) };
        let start = starts.find(|start| word(*start) == MAGIC && word(*start + 8) == kind)?;
        Some(Self { common: start, kick: start + 0x50, kick_stride: 0, config: start + 0x100, on_pci: false })
    }

    fn in_slot(kind: u32, slots: Range<u32>) -> Option<Self> {
        let id = VENDOR | (DEVICE_BASE + kind) << 16;
        let (first, kick_stride) = if is_q35() { (SLOTS_PER_BUS, 4) } else { (0, 0) };
        let has_kind = |slot| slot_word(slot, 0) == id || slot_word(slot, SUBSYSTEM) == VENDOR | kind << 16;
        let slot = slots.map(|slot| first + slot).find(|slot| has_kind(*slot))?;
        port_out(CONFIG_ADDRESS, ENABLED | slot << 11 | 4);
        port_out(CONFIG_DATA, COMMAND);
        let (common, kick) = (structure(slot, 1)?, structure(slot, 2)?);
        // Not every device has a device-specific configuration structure.
        Some(Self { common, kick, kick_stride, config: structure(slot, 4).unwrap_or(common), on_pci: true })
    }

    /// Maps an MMIO register offset to its offset and width in bytes in the PCI common configuration.
    fn place(register: u64) -> (u64, u8) {
        match register {
            0x10 => (0x04, 4),
            0x14 => (0x00, 4),
            0x20 => (0x0c, 4),
            0x24 => (0x08, 4),
            0x30 => (0x16, 2),
            0x38 => (0x18, 2),
            0x44 => (0x1c, 2),
            0x70 => (0x14, 1),
            GENERATION => (0x15, 1),
            // Address registers of the descriptor table, the available ring and the used ring.
            _ => (0x20 + (register - 0x80) / 0x10 * 8 + register % 0x10, 4),
        }
    }

    /// Reads the register with the given MMIO offset.
    pub fn read(&self, register: u64) -> u32 {
        let (at, bytes) = if self.on_pci { Self::place(register) } else { (register, 4) };
        let address = self.common + at;
        // SAFETY: the registers are mapped, and reading them is harmless.
        unsafe {
            match bytes {
                1 => ptr::read_volatile(address as *const u8).into(),
                2 => ptr::read_volatile(address as *const u16).into(),
                _ => ptr::read_volatile(address as *const u32),
            }
        }
    }

    /// Writes the register with the given MMIO offset.
    pub fn write(&self, register: u64, value: u32) {
        let (at, bytes) = if self.on_pci { Self::place(register) } else { (register, 4) };
        let address = self.common + at;
        // SAFETY: the registers are mapped, and the device writes only to buffers that the virtqueues point to.
        unsafe {
            match bytes {
                1 => ptr::write_volatile(address as *mut u8, value as u8),
                2 => ptr::write_volatile(address as *mut u16, value as u16),
                _ => ptr::write_volatile(address as *mut u32, value),
            }
        }
    }

    /// Writes a 64-bit address to a pair of 32-bit registers.
    pub fn write_address(&self, register: u64, address: u64) {
        self.write(register, address as u32);
        self.write(register + 4, (address >> 32) as u32);
    }

    /// Notifies the device that a queue has new buffers.
    pub fn kick(&self, queue: u16) {
        // SAFETY: the address is the device's write-only notification register.
        unsafe {
            if self.on_pci {
                ptr::write_volatile((self.kick + self.kick_stride * u64::from(queue)) as *mut u16, queue);
            } else {
                ptr::write_volatile(self.kick as *mut u32, queue.into());
            }
        }
    }

    /// Reads 32 bits of the device-specific configuration.
    pub fn config(&self, at: u64) -> u32 {
        // SAFETY: the device's configuration space is mapped, and reading it is harmless.
        unsafe { ptr::read_volatile((self.config + at) as *const u32) }
    }

    /// Reads one byte of the device-specific configuration.
    pub fn config_byte(&self, at: u64) -> u8 {
        // SAFETY: the configuration is mapped, and reading it is harmless.
        unsafe { ptr::read_volatile((self.config + at) as *const u8) }
    }
}

/// Stops the VM. Status 0 powers it off, and any other value signals a crash, which q35 can't report.
pub fn exit(status: u8) {
    const EXIT_PORT: u16 = 0xf4;
    const Q35_PM1_CONTROL: u16 = 0x604;
    const SLEEP_ENABLE: u16 = 1 << 13;
    if is_q35() {
        // SAFETY: port I/O in this VM can't corrupt the program's memory.
        unsafe {
            asm!("out dx, ax", in("dx") Q35_PM1_CONTROL, in("ax") SLEEP_ENABLE, options(nomem, nostack))
        };
    } else {
        crate::serial::out(EXIT_PORT, status);
    }
}
