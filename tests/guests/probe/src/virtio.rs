//! Polled driver for the first virtio block device (virtio 1.2, 5.2), with one request in flight at a time.

use crate::registers::{DeviceQuery, GENERATION, Registers};
use crate::sleep;
use core::ptr;
use core::sync::atomic::{Ordering, fence};

const DISK: DeviceQuery = DeviceQuery { kind: 2, windows: 0..1, slots: 1..17 };
const ENTRIES: usize = 8;
/// Descriptor flags: the chain continues; the buffer is device-writable.
pub const NEXT: u16 = 1;
pub const WRITE: u16 = 2;
/// Successive device status values: `ACKNOWLEDGE`, `DRIVER`, `FEATURES_OK`, `DRIVER_OK`.
const SETUP: [u32; 4] = [1, 3, 11, 15];
const FEATURE_FLUSH: u32 = 1 << 9;
const FEATURE_VERSION_1: u32 = 1;

/// Block size in bytes used by this guest.
pub const BLOCK: usize = 4096;
/// Maximum size of a disk request in bytes.
pub const TRANSFER: usize = 64 << 10;

#[repr(C, align(16))]
pub struct Descriptor {
    pub address: u64,
    pub len: u32,
    pub flags: u16,
    pub next: u16,
}

#[repr(C, align(4096))]
struct Rings {
    descriptors: [Descriptor; ENTRIES],
    available: [u16; 4 + ENTRIES],
    padding: [u8; 64],
    used: [u32; 2 + 2 * ENTRIES],
    header: [u64; 2],
    status: u8,
}

#[repr(C, align(4096))]
struct Buffer([u8; TRANSFER]);

static mut RINGS: Rings = Rings {
    descriptors: [const { Descriptor { address: 0, len: 0, flags: 0, next: 0 } }; ENTRIES],
    available: [0; 4 + ENTRIES],
    padding: [0; 64],
    used: [0; 2 + 2 * ENTRIES],
    header: [0; 2],
    status: 0,
};
static mut BUFFER: Buffer = Buffer([0; TRANSFER]);

/// Type of a virtio block request.
#[derive(Clone, Copy, PartialEq)]
pub enum Kind {
    Read,
    Write,
    Flush,
}

/// The guest's virtio block device. There is only one instance, which owns the static rings and data buffer.
pub struct Device {
    registers: Registers,
    blocks: u64,
    issued: u16,
}

/// Initializes the block device with a queue at the given ring addresses. Returns its registers and its size in
/// sectors, or `None` if the VM has no disk.
pub fn set_up(entries: u32, [descriptors, available, used]: [u64; 3]) -> Option<(Registers, u64)> {
    let device = Registers::find(DISK)?;
    device.write(0x70, 0);
    device.write(0x70, SETUP[0]);
    device.write(0x70, SETUP[1]);
    for (select, features) in [(0, FEATURE_FLUSH), (1, FEATURE_VERSION_1)] {
        device.write(0x24, select);
        device.write(0x20, features);
    }
    device.write(0x70, SETUP[2]);
    device.write(0x30, 0);
    device.write(0x38, entries);
    device.write_address(0x80, descriptors);
    device.write_address(0x90, available);
    device.write_address(0xa0, used);
    // Suppress interrupts, because this driver polls.
    //
    // SAFETY: the ring belongs to the caller, and the device does not use it yet.
    unsafe { ptr::write_volatile(available as *mut u16, 1) };
    device.write(0x44, 1);
    device.write(0x70, SETUP[3]);
    Some((device, sectors(&device)))
}

/// Reads the device size in sectors, retrying if a concurrent resize changes the configuration.
fn sectors(device: &Registers) -> u64 {
    loop {
        let before = device.read(GENERATION);
        let size = u64::from(device.config(0)) | u64::from(device.config(4)) << 32;
        if device.read(GENERATION) == before {
            return size;
        }
    }
}

impl Device {
    /// Initializes the block device, or returns `None` if the VM has no disk.
    pub fn open() -> Option<Self> {
        let rings = &raw mut RINGS;
        // SAFETY: only addresses are taken; the device is not running yet.
        let places = unsafe {
            [
                &raw const (*rings).descriptors as u64,
                &raw const (*rings).available as u64,
                &raw const (*rings).used as u64,
            ]
        };
        let (registers, sectors) = set_up(ENTRIES as u32, places)?;
        Some(Self { registers, blocks: sectors / 8, issued: 0 })
    }

    /// Returns the disk size in blocks.
    pub fn blocks(&self) -> u64 {
        self.blocks
    }

    /// Re-reads the disk size and returns whether it has changed.
    pub fn look_at_size(&mut self) -> bool {
        let blocks = sectors(&self.registers) / 8;
        core::mem::replace(&mut self.blocks, blocks) != blocks
    }

    /// Returns the data buffer used for disk requests.
    pub fn buffer(&mut self) -> &mut [u8; TRANSFER] {
        // SAFETY: the device accesses the buffer only during `transfer`, which holds `&mut self`.
        unsafe { &mut (*(&raw mut BUFFER)).0 }
    }

    /// Submits one request for the first `len` bytes of the buffer and waits for it without a timeout.
    pub fn transfer(&mut self, kind: Kind, block: u64, len: usize) -> Result<(), u8> {
        let rings = &raw mut RINGS;
        // SAFETY: the only request in flight owns the rings and the buffer until the used index advances.
        unsafe {
            let code: u64 = match kind {
                Kind::Read => 0,
                Kind::Write => 1,
                Kind::Flush => 4,
            };
            ptr::write_volatile(&raw mut (*rings).header, [code, block * (BLOCK as u64 / 512)]);
            ptr::write_volatile(&raw mut (*rings).status, 0xff);
            let mut chain = [(&raw const (*rings).header as u64, 16, 0), (0, 0, 0), (0, 0, 0)];
            let mut used = 1;
            if len > 0 {
                let flags = if kind == Kind::Read { WRITE } else { 0 };
                chain[used] = (&raw const BUFFER as u64, len as u32, flags);
                used += 1;
            }
            chain[used] = (&raw const (*rings).status as u64, 1, WRITE);
            for (index, &(address, len, flags)) in chain[..=used].iter().enumerate() {
                let last = index == used;
                let flags = flags | if last { 0 } else { NEXT };
                let descriptor = Descriptor { address, len, flags, next: index as u16 + 1 };
                ptr::write_volatile(&raw mut (*rings).descriptors[index], descriptor);
            }
            ptr::write_volatile(&raw mut (*rings).available[2 + usize::from(self.issued) % ENTRIES], 0);
            fence(Ordering::SeqCst);
            self.issued = self.issued.wrapping_add(1);
            ptr::write_volatile(&raw mut (*rings).available[1], self.issued);
            fence(Ordering::SeqCst);
            self.registers.kick(0);
            // Poll the used ring's index, which is the upper half of the ring's first 32-bit word.
            let mut polls = 0_u32;
            while (ptr::read_volatile(&raw const (*rings).used[0]) >> 16) as u16 != self.issued {
                sleep::back_off(polls);
                polls += 1;
            }
            fence(Ordering::SeqCst);
            match ptr::read_volatile(&raw const (*rings).status) {
                0 => Ok(()),
                status => Err(status),
            }
        }
    }
}
