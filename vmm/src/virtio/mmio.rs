//! The virtio-mmio transport, version 2 (virtio 1.2, 4.2), which maps offsets in a device's window to registers.

use super::device::{Interrupt, VirtioDevice};
use super::registers::{DeviceRegisters, Half, Register, RestoreError};
use super::state::MmioState;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Size of a device's register window in bytes.
pub const WINDOW_BYTES: u64 = 0x1000;
/// Offset of the register that is written to kick a queue.
pub const QUEUE_NOTIFY: u64 = 0x50;

const MAGIC: u32 = 0x7472_6976;
const VERSION: u32 = 2;
const VENDOR: u32 = 0x4c4f_4f50;
const CONFIG_START: u64 = 0x100;

/// A virtio device attached through an MMIO register window.
pub struct MmioTransport {
    registers: DeviceRegisters,
}

/// Maps an offset to the common virtio register that the guest can read there.
fn readable(offset: u64) -> Option<Register> {
    Some(match offset {
        0x10 => Register::Features,
        0x34 => Register::QueueSizeMax,
        0x44 => Register::QueueReady,
        0x70 => Register::Status,
        0xfc => Register::Generation,
        _ => return None,
    })
}

/// Maps an offset to the common virtio register that the guest can write there.
fn writable(offset: u64) -> Option<Register> {
    Some(match offset {
        0x14 => Register::FeaturesSelect,
        0x20 => Register::DriverFeatures,
        0x24 => Register::DriverSelect,
        0x30 => Register::QueueSelect,
        0x38 => Register::QueueSize,
        0x44 => Register::QueueReady,
        0x70 => Register::Status,
        0x80 => Register::Descriptors(Half::Low),
        0x84 => Register::Descriptors(Half::High),
        0x90 => Register::Available(Half::Low),
        0x94 => Register::Available(Half::High),
        0xa0 => Register::Used(Half::Low),
        0xa4 => Register::Used(Half::High),
        _ => return None,
    })
}

impl MmioTransport {
    /// Creates a virtio-mmio transport for `device`, which signals the guest through `interrupt`.
    pub fn new(device: Arc<dyn VirtioDevice>, interrupt: Interrupt) -> Self {
        Self { registers: DeviceRegisters::new(device, interrupt) }
    }

    /// Returns the underlying virtio device.
    pub fn device(&self) -> &Arc<dyn VirtioDevice> {
        self.registers.device()
    }

    /// Handles a guest read. Offsets without a register read as zero.
    pub fn read(&self, offset: u64, out: &mut [u8]) {
        if offset >= CONFIG_START {
            return self.registers.read_config(offset - CONFIG_START, out);
        }
        out.fill(0);
        if out.len() == 4 {
            out.copy_from_slice(&self.read_register(offset).to_le_bytes());
        }
    }

    fn read_register(&self, offset: u64) -> u32 {
        match offset {
            0x00 => MAGIC,
            0x04 => VERSION,
            0x08 => self.device().kind(),
            0x0c => VENDOR,
            0x60 => self.registers.interrupt().status().load(Ordering::SeqCst),
            // Shared memory region length and address: all ones means that the selected region doesn't exist.
            0xb0..=0xbc => u32::MAX,
            _ => readable(offset).map_or(0, |register| self.registers.read(register)),
        }
    }

    /// Handles a guest write to the virtio-mmio registers. A write to an unknown register, or in the wrong device
    /// state, is ignored.
    pub fn write(&self, offset: u64, data: &[u8]) {
        let Ok(bytes) = <[u8; 4]>::try_from(data) else { return };
        let value = u32::from_le_bytes(bytes);
        match offset {
            QUEUE_NOTIFY => self.device().kick(),
            0x64 => {
                self.registers.interrupt().status().fetch_and(!value, Ordering::SeqCst);
            }
            _ => {
                if let Some(register) = writable(offset) {
                    self.registers.write(register, value);
                }
            }
        }
    }

    /// Saves the transport and device state. The device must be quiesced and drained.
    pub fn save(&self) -> MmioState {
        self.registers.save()
    }

    /// Restores a saved state. The device stays quiesced until it is resumed.
    ///
    /// # Errors
    /// The state is invalid or belongs to another device.
    pub fn restore(&self, state: &MmioState) -> Result<(), RestoreError> {
        self.registers.restore(state)
    }
}
