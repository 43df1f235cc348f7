//! The transport-independent registers of a virtio device: status, features and queues (virtio 1.2, 2.1 and 3.1).
//!
//! ```text
//!  virtio-mmio  window of the device ──┐
//!                                      ├─▶ Register ──▶ DeviceRegisters ──▶ VirtioDevice
//!  virtio-pci   structure in a BAR ────┘
//! ```
//! A transport defines only the register offsets and the interrupt delivery. Everything else, including the saved
//! state, is common to both.

use super::device::{Interrupt, VirtioDevice};
use super::state::{MmioState, QueueFields};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use virtio_bindings::virtio_config::{
    VIRTIO_CONFIG_S_DRIVER_OK, VIRTIO_CONFIG_S_FAILED, VIRTIO_CONFIG_S_FEATURES_OK,
    VIRTIO_CONFIG_S_NEEDS_RESET,
};
use virtio_queue::{Queue, QueueState, QueueT};

/// Size of a virtqueue, which also limits a device's in-flight requests.
pub const QUEUE_SIZE: u16 = 128;

/// The reason why a virtio device's state can't be restored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The saved state of a virtqueue is inconsistent.
    #[error("the queue's state is invalid: {cause}")]
    BadQueue { cause: String },
    /// The saved device state has a different number of virtqueues than this device.
    #[error("the device has {here} queues here and {there} at the source")]
    OtherQueues { here: usize, there: usize },
    /// The saved state belongs to a different virtio device.
    #[error("{cause}")]
    OtherDevice { cause: String },
}

/// Selects the low or high 32 bits of a 64-bit value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Half {
    Low,
    High,
}

/// A virtio register that both transports have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Register {
    /// Selects which 32-bit half of the device's feature bits the guest reads.
    FeaturesSelect,
    /// The 32 device feature bits that `FeaturesSelect` selects (read-only).
    Features,
    /// Selects which 32-bit half of the driver's feature bits the guest writes.
    DriverSelect,
    DriverFeatures,
    Status,
    /// The generation counter of the virtio device's configuration space (read-only).
    Generation,
    /// Selects the virtqueue that the other queue registers refer to.
    QueueSelect,
    /// Maximum size of the selected queue (read-only), or 0 if the queue doesn't exist.
    QueueSizeMax,
    QueueSize,
    QueueReady,
    Descriptors(Half),
    Available(Half),
    Used(Half),
}

/// A virtio device and its common registers.
pub struct DeviceRegisters {
    device: Arc<dyn VirtioDevice>,
    interrupt: Interrupt,
    registers: Mutex<Registers>,
    /// Whether the driver has set `DRIVER_OK`. It is outside the `registers` lock, whose holder may wait for the
    /// device.
    has_driver: AtomicBool,
}

struct Registers {
    status: u32,
    features_select: u32,
    driver_features: u64,
    driver_select: u32,
    queue_select: u32,
    queues: Vec<Queue>,
    activated: bool,
}

impl Registers {
    fn new(queues: u16) -> Self {
        let queue = || Queue::new(QUEUE_SIZE).expect("the queue's size is a power of two");
        Self {
            status: 0,
            features_select: 0,
            driver_features: 0,
            driver_select: 0,
            queue_select: 0,
            queues: (0..queues).map(|_| queue()).collect(),
            activated: false,
        }
    }

    fn selected(&self) -> Option<&Queue> {
        self.queues.get(usize::try_from(self.queue_select).ok()?)
    }

    fn set_driver_features(&mut self, value: u32) {
        let value = u64::from(value);
        match self.driver_select {
            0 => self.driver_features = self.driver_features & !0xffff_ffff | value,
            1 => self.driver_features = self.driver_features & 0xffff_ffff | value << 32,
            _ => {}
        }
    }

    fn set_queue(&mut self, register: Register, value: u32) {
        let selected = usize::try_from(self.queue_select).unwrap_or(usize::MAX);
        let Some(queue) = self.queues.get_mut(selected).filter(|_| !self.activated) else { return };
        let halves = |half| match half {
            Half::Low => (Some(value), None),
            Half::High => (None, Some(value)),
        };
        match register {
            Register::QueueSize => queue.set_size(u16::try_from(value).unwrap_or(u16::MAX)),
            Register::QueueReady => queue.set_ready(value == 1),
            Register::Descriptors(half) => {
                let (low, high) = halves(half);
                queue.set_desc_table_address(low, high);
            }
            Register::Available(half) => {
                let (low, high) = halves(half);
                queue.set_avail_ring_address(low, high);
            }
            Register::Used(half) => {
                let (low, high) = halves(half);
                queue.set_used_ring_address(low, high);
            }
            _ => {}
        }
    }
}

/// Validates queue states from the guest or a peer, and builds independent queues from them.
fn queues_of(states: impl Iterator<Item = QueueState>) -> Result<Vec<Queue>, RestoreError> {
    let queue = |state: QueueState| {
        Queue::try_from(state).map_err(|error| RestoreError::BadQueue { cause: error.to_string() })
    };
    states.map(queue).collect()
}

fn half_of(value: u64, half: Half) -> u32 {
    match half {
        Half::Low => value as u32,
        Half::High => (value >> 32) as u32,
    }
}

impl DeviceRegisters {
    /// Creates registers in their reset state for `device`, which raises `interrupt`.
    pub fn new(device: Arc<dyn VirtioDevice>, interrupt: Interrupt) -> Self {
        let registers = Mutex::new(Registers::new(device.queue_count()));
        Self { device, interrupt, registers, has_driver: AtomicBool::new(false) }
    }

    /// Returns the virtio device that these registers control.
    pub fn device(&self) -> &Arc<dyn VirtioDevice> {
        &self.device
    }

    /// Returns the interrupt through which the device notifies the guest.
    pub fn interrupt(&self) -> &Interrupt {
        &self.interrupt
    }

    fn registers(&self) -> MutexGuard<'_, Registers> {
        self.registers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a guest driver is using the device. Unlike a status read, it never waits for the device, which
    /// may be busy or blocked on a missing page.
    pub fn has_driver(&self) -> bool {
        self.has_driver.load(Ordering::SeqCst)
    }

    fn note_driver(&self, registers: &Registers) {
        let has_driver = registers.status & VIRTIO_CONFIG_S_DRIVER_OK != 0;
        self.has_driver.store(has_driver, Ordering::SeqCst);
    }

    /// Handles a guest read of one of the virtio device's transport registers.
    pub fn read(&self, register: Register) -> u32 {
        let registers = self.registers();
        let of_queue = |value: fn(&Queue) -> u64, half| {
            registers.selected().map_or(0, |queue| half_of(value(queue), half))
        };
        match register {
            Register::FeaturesSelect => registers.features_select,
            Register::Features => match registers.features_select {
                0 => half_of(self.device.features(), Half::Low),
                1 => half_of(self.device.features(), Half::High),
                _ => 0,
            },
            Register::DriverSelect => registers.driver_select,
            Register::DriverFeatures => match registers.driver_select {
                0 => half_of(registers.driver_features, Half::Low),
                1 => half_of(registers.driver_features, Half::High),
                _ => 0,
            },
            Register::Status => registers.status | self.needs_reset(&registers),
            Register::Generation => self.device.config_generation(),
            Register::QueueSelect => registers.queue_select,
            Register::QueueSizeMax => registers.selected().map_or(0, |_| u32::from(QUEUE_SIZE)),
            Register::QueueSize => registers.selected().map_or(0, |queue| u32::from(queue.size())),
            Register::QueueReady => registers.selected().map_or(0, |queue| u32::from(queue.ready())),
            Register::Descriptors(half) => of_queue(|queue| queue.desc_table(), half),
            Register::Available(half) => of_queue(|queue| queue.avail_ring(), half),
            Register::Used(half) => of_queue(|queue| queue.used_ring(), half),
        }
    }

    /// Handles a guest read of the device's configuration space. Bytes past its end read as zero.
    pub fn read_config(&self, offset: u64, out: &mut [u8]) {
        out.fill(0);
        let config = self.device.config();
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        for (to, from) in out.iter_mut().zip(config.iter().skip(start)) {
            *to = *from;
        }
    }

    /// Returns the `NEEDS_RESET` status bit if the device is broken or still resetting. The status register must not
    /// read as 0 until the reset has finished. A driver that doesn't wait for 0 carries over at most this bit.
    fn needs_reset(&self, registers: &Registers) -> u32 {
        let is_resetting = registers.status == 0 && self.device.is_resetting();
        if is_resetting || self.device.is_broken() { VIRTIO_CONFIG_S_NEEDS_RESET } else { 0 }
    }

    /// Handles a guest write to a register. Writes in the wrong device state are ignored.
    pub fn write(&self, register: Register, value: u32) {
        let mut registers = self.registers();
        match register {
            Register::FeaturesSelect => registers.features_select = value,
            Register::DriverFeatures => registers.set_driver_features(value),
            Register::DriverSelect => registers.driver_select = value,
            Register::QueueSelect => registers.queue_select = value,
            Register::Status => {
                self.set_status(&mut registers, value);
                self.note_driver(&registers);
            }
            _ => registers.set_queue(register, value),
        }
    }

    fn set_status(&self, registers: &mut Registers, value: u32) {
        if value == 0 {
            self.device.reset();
            self.interrupt.status().store(0, Ordering::SeqCst);
            let kept = (registers.features_select, registers.queue_select);
            *registers = Registers::new(self.device.queue_count());
            (registers.features_select, registers.queue_select) = kept;
            return;
        }
        registers.status = value & !VIRTIO_CONFIG_S_NEEDS_RESET;
        if registers.driver_features & !self.device.features() != 0 {
            // Clear `FEATURES_OK`, because the driver accepted features that the device didn't offer.
            registers.status &= !VIRTIO_CONFIG_S_FEATURES_OK;
        }
        let running = VIRTIO_CONFIG_S_FEATURES_OK | VIRTIO_CONFIG_S_DRIVER_OK;
        let may_run = registers.status & (running | VIRTIO_CONFIG_S_FAILED) == running;
        let needed = usize::from(self.device.queues_needed());
        if !registers.activated && may_run && registers.queues.iter().take(needed).all(Queue::ready) {
            registers.activated = true;
            match queues_of(registers.queues.iter().map(Queue::state)) {
                Ok(queues) => self.device.activate(queues, registers.driver_features),
                Err(error) => {
                    tracing::warn!(%error, "the guest set up an invalid queue");
                    self.device.mark_broken();
                }
            }
        }
    }

    /// Saves the registers, queues and device state. The device must be quiesced and drained.
    pub fn save(&self) -> MmioState {
        let registers = self.registers();
        let mut queues = self.device.queue_states();
        if queues.is_empty() {
            queues = registers.queues.iter().map(Queue::state).collect();
        }
        MmioState {
            status: registers.status | self.needs_reset(&registers),
            features_select: registers.features_select,
            driver_features: registers.driver_features,
            driver_select: registers.driver_select,
            queue_select: registers.queue_select,
            interrupt_status: self.interrupt.status().load(Ordering::SeqCst),
            queues: queues.iter().map(QueueFields::of).collect(),
            activated: registers.activated,
            device: self.device.save(),
        }
    }

    /// Restores a saved state. The device stays quiesced until it is resumed.
    ///
    /// # Errors
    /// The state is invalid or belongs to another device.
    pub fn restore(&self, state: &MmioState) -> Result<(), RestoreError> {
        let (here, there) = (usize::from(self.device.queue_count()), state.queues.len());
        if here != there {
            return Err(RestoreError::OtherQueues { here, there });
        }
        let queues = || queues_of(state.queues.iter().map(QueueFields::state));
        let of_registers = queues()?;
        self.device.restore(&state.device).map_err(|cause| RestoreError::OtherDevice { cause })?;
        let restored = Registers {
            status: state.status & !VIRTIO_CONFIG_S_NEEDS_RESET,
            features_select: state.features_select,
            driver_features: state.driver_features,
            driver_select: state.driver_select,
            queue_select: state.queue_select,
            queues: of_registers,
            activated: state.activated,
        };
        self.note_driver(&restored);
        *self.registers() = restored;
        self.interrupt.status().store(state.interrupt_status, Ordering::SeqCst);
        if state.activated {
            self.device.activate(queues()?, state.driver_features);
        }
        if state.status & VIRTIO_CONFIG_S_NEEDS_RESET != 0 {
            self.device.mark_broken();
        }
        Ok(())
    }
}

impl QueueFields {
    fn of(queue: &QueueState) -> Self {
        Self {
            size: queue.size,
            ready: queue.ready,
            desc: queue.desc_table,
            avail: queue.avail_ring,
            used: queue.used_ring,
            next_avail: queue.next_avail,
            next_used: queue.next_used,
            event_idx: queue.event_idx_enabled,
        }
    }

    fn state(&self) -> QueueState {
        QueueState {
            max_size: QUEUE_SIZE,
            next_avail: self.next_avail,
            next_used: self.next_used,
            event_idx_enabled: self.event_idx,
            size: self.size,
            ready: self.ready,
            desc_table: self.desc,
            avail_ring: self.avail,
            used_ring: self.used,
        }
    }
}
