//! The virtio-pci transport (virtio 1.2, 4.1). A device's capabilities point to the structures in its BAR, called its
//! window.
//!
//! ```text
//!  window  0x0000 common configuration · 0x1000 interrupt status · 0x2000 device configuration · 0x3000 queue notify
//!          0x4000 MSI-X table · 0x5000 MSI-X pending bits
//! ```
//! All queues share one notify address, where an ioeventfd wakes the device's thread without an exit to user space. The
//! ioeventfd follows the BAR when the guest relocates it.

use super::config::{BAR0, COMMAND, ConfigSpace, Identity};
use super::msix::{CONTROL_ENABLED, CONTROL_MASKED, Msix};
use super::state::{AccessState, FunctionState};
use crate::virtio::device::{Cause, Interrupt, VirtioDevice};
use crate::virtio::registers::{DeviceRegisters, Half, Register};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use virtio_bindings::virtio_ids::{VIRTIO_ID_BLOCK, VIRTIO_ID_NET};

/// Size of a device's BAR in bytes.
pub const WINDOW_BYTES: u32 = 0x8000;

/// Offsets of the virtio structures within the BAR.
const COMMON: u64 = 0x0000;
const INTERRUPT_STATUS: u64 = 0x1000;
const DEVICE: u64 = 0x2000;
/// Offset of the queue notify address within the BAR.
pub const KICK: u64 = 0x3000;
const MESSAGES: u64 = 0x4000;
const MESSAGES_PENDING: u64 = 0x5000;
const STRUCTURE_BYTES: u64 = 0x1000;

/// Size of the common configuration structure, up to `queue_reset`.
const COMMON_BYTES: u32 = 0x3c;

const VENDOR: u16 = 0x1af4;
const DEVICE_BASE: u16 = 0x1040;
const SUBSYSTEM_BASE: u16 = 0x40;

/// PCI capability IDs: vendor-specific and MSI-X.
const CAPABILITY_VENDOR: u8 = 0x09;
const CAPABILITY_MSIX: u8 = 0x11;

/// `cfg_type` values of virtio's PCI capabilities.
const COMMON_CFG: u8 = 1;
const NOTIFY_CFG: u8 = 2;
const ISR_CFG: u8 = 3;
const DEVICE_CFG: u8 = 4;
const PCI_CFG: u8 = 5;

/// Sentinel address of a BAR that is disabled.
const WINDOW_DISABLED: u64 = u64::MAX;

/// Field offsets in the `PCI_CFG` capability, which gives access to the BAR through the configuration space.
const ACCESS_OFFSET: usize = 8;
const ACCESS_LENGTH: usize = 12;
const ACCESS_DATA: usize = 16;

/// Wakes a device's thread when the guest writes to its notify address.
pub trait Doorbell: Send {
    /// Sets the guest address whose writes notify the device; `None` disables the notification.
    fn set_address(&mut self, address: Option<u64>);
}

/// A virtio device exposed as a PCI function.
pub struct VirtioFunction {
    registers: DeviceRegisters,
    messages: Arc<Msix>,
    config: Mutex<Config>,
    /// Current BAR address, which MMIO dispatch reads for every device. It is kept outside `config`, whose lock is held
    /// across KVM calls while the BAR is relocated.
    window: AtomicU64,
}

struct Config {
    space: ConfigSpace,
    doorbell: Box<dyn Doorbell>,
    /// Configuration space offsets of the `PCI_CFG` and MSI-X capabilities.
    access: usize,
    msix: usize,
}

/// A field of the common configuration structure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Field {
    Shared(Register),
    ConfigVector,
    QueueVector,
    QueueCount,
}

/// Returns the field at `offset` in the virtio-pci common configuration, and the width with which a driver must access
/// it (virtio specification, 4.1.3.1). Offsets without a field read as zero.
fn field(offset: u64) -> Option<(Field, usize)> {
    let shared = |register, bytes| (Field::Shared(register), bytes);
    Some(match offset {
        0x00 => shared(Register::FeaturesSelect, 4),
        0x04 => shared(Register::Features, 4),
        0x08 => shared(Register::DriverSelect, 4),
        0x0c => shared(Register::DriverFeatures, 4),
        0x10 => (Field::ConfigVector, 2),
        0x12 => (Field::QueueCount, 2),
        0x14 => shared(Register::Status, 1),
        0x15 => shared(Register::Generation, 1),
        0x16 => shared(Register::QueueSelect, 2),
        0x18 => shared(Register::QueueSize, 2),
        0x1a => (Field::QueueVector, 2),
        0x1c => shared(Register::QueueReady, 2),
        0x20 => shared(Register::Descriptors(Half::Low), 4),
        0x24 => shared(Register::Descriptors(Half::High), 4),
        0x28 => shared(Register::Available(Half::Low), 4),
        0x2c => shared(Register::Available(Half::High), 4),
        0x30 => shared(Register::Used(Half::Low), 4),
        0x34 => shared(Register::Used(Half::High), 4),
        _ => return None,
    })
}

/// Returns the PCI base class and subclass for a virtio device type.
fn class_of(kind: u32) -> u16 {
    match kind {
        VIRTIO_ID_BLOCK => 0x0100,
        VIRTIO_ID_NET => 0x0200,
        _ => 0x00ff,
    }
}

/// Builds a virtio capability that points to a structure in the BAR, without the two-byte capability header.
fn structure(kind: u8, offset: u64, bytes: u32, more: &[u8]) -> Vec<u8> {
    let length = u8::try_from(16 + more.len()).expect("20 bytes at most");
    let mut content = vec![length, kind, 0, 0, 0, 0];
    content.extend((offset as u32).to_le_bytes());
    content.extend(bytes.to_le_bytes());
    content.extend(more);
    content
}

impl Config {
    fn new(kind: u32, window: u32, vectors: u16, doorbell: Box<dyn Doorbell>) -> Self {
        let number = u16::try_from(kind).expect("kinds of devices are below 64");
        let mut space = ConfigSpace::new(Identity {
            vendor: VENDOR,
            device: DEVICE_BASE + number,
            class: class_of(kind),
            subsystem: SUBSYSTEM_BASE + number,
        });
        space.add_window(window, WINDOW_BYTES);
        let whole = STRUCTURE_BYTES as u32;
        for (kind, offset, bytes) in
            [(COMMON_CFG, COMMON, COMMON_BYTES), (ISR_CFG, INTERRUPT_STATUS, 1), (DEVICE_CFG, DEVICE, whole)]
        {
            space.add_capability(CAPABILITY_VENDOR, &structure(kind, offset, bytes, &[]));
        }
        // The notify capability's offset multiplier is 0, so all queues share one notification address.
        space.add_capability(CAPABILITY_VENDOR, &structure(NOTIFY_CFG, KICK, 4, &[0; 4]));
        let access = space.add_capability(CAPABILITY_VENDOR, &structure(PCI_CFG, 0, 0, &[0; 4]));
        space.allow(access + ACCESS_OFFSET, &[0xff; 8]);
        let mut table = (vectors - 1).to_le_bytes().to_vec();
        table.extend((MESSAGES as u32).to_le_bytes());
        table.extend((MESSAGES_PENDING as u32).to_le_bytes());
        let msix = space.add_capability(CAPABILITY_MSIX, &table);
        space.allow(msix + 2, &(CONTROL_ENABLED | CONTROL_MASKED).to_le_bytes());
        Self { space, doorbell, access, msix }
    }

    /// Moves the queue notification doorbell to its place within the BAR, wherever the guest has now mapped that.
    fn place_doorbell(&mut self) {
        self.doorbell.set_address(self.space.window().map(|start| u64::from(start) + KICK));
    }

    /// Returns the BAR offset and length that the `PCI_CFG` capability selects, if `at` is its data field and the
    /// length is valid.
    fn access(&self, at: usize) -> Option<(u64, usize)> {
        let length = self.space.u32_at(self.access + ACCESS_LENGTH);
        let is_data = at == self.access + ACCESS_DATA && [1, 2, 4].contains(&length);
        is_data.then(|| (self.space.u32_at(self.access + ACCESS_OFFSET).into(), length as usize))
    }
}

impl VirtioFunction {
    /// Creates the PCI function for a virtio device. `messages` is its MSI-X table, `window` its initial BAR address.
    pub fn new(
        device: Arc<dyn VirtioDevice>,
        interrupt: Interrupt,
        messages: Arc<Msix>,
        window: u32,
        doorbell: Box<dyn Doorbell>,
    ) -> Self {
        let config = Config::new(device.kind(), window, messages.vectors(), doorbell);
        let (config, window) = (Mutex::new(config), AtomicU64::new(WINDOW_DISABLED));
        Self { registers: DeviceRegisters::new(device, interrupt), messages, config, window }
    }

    /// Returns the underlying virtio device.
    pub fn device(&self) -> &Arc<dyn VirtioDevice> {
        self.registers.device()
    }

    /// Returns whether a guest driver is using the device.
    pub fn has_driver(&self) -> bool {
        self.registers.has_driver()
    }

    fn config(&self) -> MutexGuard<'_, Config> {
        self.config.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the BAR's address range, or `None` while it is disabled.
    pub fn window(&self) -> Option<Range<u64>> {
        let start = self.window.load(Ordering::SeqCst);
        (start != WINDOW_DISABLED).then(|| start..start + u64::from(WINDOW_BYTES))
    }

    /// Updates the BAR address and doorbell after the guest has relocated, enabled or disabled the BAR.
    fn place_window(&self, config: &mut Config) {
        self.window.store(config.space.window().map_or(WINDOW_DISABLED, u64::from), Ordering::SeqCst);
        config.place_doorbell();
    }

    /// Handles a guest read of the configuration space.
    pub fn read_config(&self, at: usize, out: &mut [u8]) {
        let config = self.config();
        if let Some((offset, length)) = config.access(at) {
            // Release the config space lock before accessing the device. A busy device would otherwise block everyone
            // else who needs that lock.
            drop(config);
            out.fill(0);
            let length = length.min(out.len());
            return self.read(offset, &mut out[..length]);
        }
        config.space.read(at, out);
    }

    /// Handles a guest write to the configuration space.
    pub fn write_config(&self, at: usize, data: &[u8]) {
        let mut config = self.config();
        if let Some((offset, length)) = config.access(at) {
            drop(config);
            return self.write(offset, &data[..length.min(data.len())]);
        }
        let before = config.space.window();
        config.space.write(at, data);
        if config.space.window() != before {
            self.place_window(&mut config);
        }
        self.messages.set_control(config.space.u16_at(config.msix + 2));
    }

    /// Handles a guest read from the BAR.
    pub fn read(&self, offset: u64, out: &mut [u8]) {
        out.fill(0);
        let within = offset % STRUCTURE_BYTES;
        match offset - within {
            COMMON => {
                if let Some((field, _)) = field(within).filter(|(_, bytes)| *bytes == out.len()) {
                    let value = self.read_field(field).to_le_bytes();
                    out.copy_from_slice(&value[..out.len()]);
                }
            }
            INTERRUPT_STATUS if within == 0 => {
                // Reading the interrupt status clears it (4.1.4.5).
                let causes = self.registers.interrupt().status().swap(0, Ordering::SeqCst);
                if let Some(first) = out.first_mut() {
                    *first = causes as u8;
                }
            }
            DEVICE => self.registers.read_config(within, out),
            MESSAGES => self.messages.read_table(within, out),
            MESSAGES_PENDING if within < 8 => {
                let pending = self.messages.pending().to_le_bytes();
                let bytes = pending.iter().skip(within as usize);
                out.iter_mut().zip(bytes).for_each(|(to, from)| *to = *from);
            }
            _ => {}
        }
    }

    fn selected_queue(&self) -> Cause {
        Cause::Queue(u16::try_from(self.registers.read(Register::QueueSelect)).unwrap_or(u16::MAX))
    }

    fn read_field(&self, field: Field) -> u32 {
        match field {
            Field::Shared(register) => self.registers.read(register),
            Field::ConfigVector => self.messages.vector(Cause::Config).into(),
            Field::QueueVector => self.messages.vector(self.selected_queue()).into(),
            Field::QueueCount => self.device().queue_count().into(),
        }
    }

    /// Handles a guest write to the BAR. Writes to unknown registers, or in the wrong device state, are ignored.
    pub fn write(&self, offset: u64, data: &[u8]) {
        let within = offset % STRUCTURE_BYTES;
        match offset - within {
            COMMON => {
                let Some((field, _)) = field(within).filter(|(_, bytes)| *bytes == data.len()) else {
                    return;
                };
                let mut value = [0; 4];
                value[..data.len()].copy_from_slice(data);
                self.write_field(field, u32::from_le_bytes(value));
            }
            // Handle a queue notification that KVM did not deliver through the ioeventfd.
            KICK => self.device().kick(),
            MESSAGES => self.messages.write_table(within, data),
            _ => {}
        }
    }

    fn write_field(&self, field: Field, value: u32) {
        let vector = value as u16;
        match field {
            Field::Shared(register) => {
                if register == Register::Status && value == 0 {
                    self.messages.reset_vectors();
                }
                self.registers.write(register, value);
            }
            Field::ConfigVector => self.messages.set_vector(Cause::Config, vector),
            Field::QueueVector => self.messages.set_vector(self.selected_queue(), vector),
            Field::QueueCount => {}
        }
    }

    /// Saves the state of this virtio PCI function. Its device must be quiesced and drained.
    pub fn save(&self, slot: u8) -> FunctionState {
        let config = self.config();
        let (space, access) = (&config.space, config.access);
        FunctionState {
            slot,
            command: space.u16_at(COMMAND),
            window: space.u32_at(BAR0),
            access: AccessState {
                offset: space.u32_at(access + ACCESS_OFFSET),
                length: space.u32_at(access + ACCESS_LENGTH),
            },
            messages: self.messages.save(),
            device: self.registers.save(),
        }
    }

    /// Restores a saved state. The device stays quiesced until it is resumed.
    ///
    /// # Errors
    /// The state is invalid or belongs to another device.
    pub fn restore(&self, state: &FunctionState) -> Result<(), String> {
        self.messages.restore(&state.messages)?;
        self.registers.restore(&state.device).map_err(|error| error.to_string())?;
        let mut config = self.config();
        let (access, msix) = (config.access, config.msix);
        // Restore the config space through guest-style writes, so that a saved state can change only guest-writable
        // bits.
        config.space.write(COMMAND, &state.command.to_le_bytes());
        config.space.write(BAR0, &state.window.to_le_bytes());
        config.space.write(access + ACCESS_OFFSET, &state.access.offset.to_le_bytes());
        config.space.write(access + ACCESS_LENGTH, &state.access.length.to_le_bytes());
        config.space.write(msix + 2, &state.messages.control.to_le_bytes());
        self.place_window(&mut config);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
