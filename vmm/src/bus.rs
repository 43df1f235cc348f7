//! Dispatches the guest's port I/O and MMIO accesses to the emulated devices: serial console, CMOS clock, reset and
//! power-off ports, and virtio devices on MMIO or PCI.

use crate::cmos::{CMOS_DATA, CMOS_INDEX, Cmos};
use crate::exit::GuestExit;
use crate::pci::bus::{CONFIG_ADDRESS, CONFIG_END, PLUG_CHANGED, PLUG_END};
use crate::pci::{FIRST_DISK, PciBus, PciState};
use crate::state::StateError;
use crate::virtio::mmio::WINDOW_BYTES;
use crate::virtio::{MmioState, MmioTransport, VirtioDevice};
use guest_io::ConsoleRing;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;
use vm_superio::serial::NoEvents;
use vm_superio::{Serial, SerialState, Trigger};
use vmm_sys_util::eventfd::EventFd;

/// First port of the serial console (COM1), and its interrupt.
pub const SERIAL_PORT: u16 = 0x3f8;
pub const SERIAL_IRQ: u32 = 4;
/// The keyboard controller's command port, and the command that resets a PC.
pub const I8042_COMMAND: u16 = 0x64;
pub const I8042_RESET: u8 = 0xfe;
/// ACPI sleep registers, and the value that powers the guest off: the `_S5_` sleep type plus the enable bit.
pub const SLEEP_CONTROL_PORT: u16 = 0x600;
pub const SLEEP_STATUS_PORT: u16 = 0x601;
pub const SLEEP_TYPE_OFF: u8 = 5;
const SLEEP_OFF: u8 = SLEEP_TYPE_OFF << 2 | 1 << 5;
/// IRQ of the ACPI power button.
pub const POWER_BUTTON_IRQ: u32 = 3;
/// IRQ that signals a change of the VM generation ID. On a PC it belongs to the keyboard.
pub const GENERATION_IRQ: u32 = 1;
/// Exit port for guests without ACPI: writing 0 powers off, and any other value reports a crash.
pub const EXIT_PORT: u16 = 0xf4;
/// Base address and IRQ of the first virtio-mmio device.
pub const VIRTIO_BASE: u64 = 0xd000_0000;
pub const VIRTIO_IRQ: u32 = 5;

/// The serial console's interrupt.
pub struct SerialInterrupt(pub EventFd);

impl Trigger for SerialInterrupt {
    type E = io::Error;

    fn trigger(&self) -> io::Result<()> {
        self.0.write(1)
    }
}

type Uart = Serial<SerialInterrupt, NoEvents, ConsoleRing>;

/// Maximum amount of buffered console input: enough for a long pasted line, but not for a file.
const INPUT_BYTES_MAX: usize = 64 << 10;

/// The UART, and the console input that doesn't fit in its FIFO yet.
struct SerialPort {
    uart: Uart,
    pending_input: VecDeque<u8>,
}

impl SerialPort {
    /// Moves as much pending input into the UART's FIFO as fits.
    fn refill(&mut self) {
        let room = self.uart.fifo_capacity().min(self.pending_input.len());
        if room == 0 {
            return;
        }
        let next: Vec<u8> = self.pending_input.iter().take(room).copied().collect();
        match self.uart.enqueue_raw_bytes(&next) {
            // Remove only the input bytes that the UART accepted. In loopback mode it accepts none, so all stay
            // pending.
            Ok(taken) => drop(self.pending_input.drain(..taken)),
            Err(error) => tracing::debug!(?error, "serial input"),
        }
    }
}

/// The virtio devices of a machine, by transport.
pub enum Devices {
    /// virtio-mmio devices, which are fixed until the next boot.
    Mmio(Vec<MmioTransport>),
    /// Devices on a PCI bus, which supports hot-plug.
    Pci(Box<PciBus>),
}

/// All devices that a guest can reach through ports and MMIO.
pub struct Bus {
    serial: Mutex<SerialPort>,
    cmos: Mutex<Cmos>,
    devices: Devices,
}

impl Bus {
    /// Creates a bus with a serial console, a CMOS clock and these virtio devices.
    pub fn new(console: ConsoleRing, interrupt: EventFd, devices: Devices) -> Self {
        Self {
            serial: Mutex::new(SerialPort {
                uart: Serial::new(SerialInterrupt(interrupt), console),
                pending_input: VecDeque::new(),
            }),
            cmos: Mutex::default(),
            devices,
        }
    }

    /// Returns the virtio devices in MMIO or slot order, followed by force-removed devices that still have requests to
    /// complete.
    pub fn devices(&self) -> Vec<Arc<dyn VirtioDevice>> {
        match &self.devices {
            Devices::Mmio(devices) => devices.iter().map(|device| device.device().clone()).collect(),
            Devices::Pci(bus) => {
                let slots = bus.devices().into_iter().map(|(_, slot)| slot);
                slots.chain(bus.pulled_devices()).map(|slot| slot.device().clone()).collect()
            }
        }
    }

    /// Returns the indices of the disks whose writes are stalled for lack of space.
    pub fn disks_without_space(&self) -> Vec<usize> {
        match &self.devices {
            Devices::Mmio(devices) => {
                let devices = devices.iter().enumerate();
                devices.filter(|(_, device)| device.device().lacks_space()).map(|(index, _)| index).collect()
            }
            Devices::Pci(bus) => {
                let full = bus.devices().into_iter().filter(|(_, slot)| slot.device().lacks_space());
                full.map(|(slot, _)| usize::from(slot.saturating_sub(FIRST_DISK))).collect()
            }
        }
    }

    /// Returns the number of virtio-mmio devices, which is 0 on a PCI machine.
    pub fn mmio_device_count(&self) -> usize {
        if let Devices::Mmio(devices) = &self.devices { devices.len() } else { 0 }
    }

    /// Returns the PCI bus, if the machine has one.
    pub fn pci_bus(&self) -> Option<&PciBus> {
        if let Devices::Pci(bus) = &self.devices { Some(bus) } else { None }
    }

    /// Saves the state of the virtio devices, which must all be quiesced and drained.
    pub fn save_devices(&self) -> (Vec<MmioState>, Option<PciState>) {
        match &self.devices {
            Devices::Mmio(devices) => (devices.iter().map(MmioTransport::save).collect(), None),
            Devices::Pci(bus) => (Vec::new(), Some(bus.save())),
        }
    }

    /// Restores the state of the virtio devices, which stay quiesced.
    ///
    /// # Errors
    /// The saved state is for other devices or another bus type.
    pub fn restore_devices(&self, windows: &[MmioState], slots: Option<&PciState>) -> Result<(), StateError> {
        let refused = |device: &str, cause| StateError::Device { device: device.to_owned(), cause };
        match (&self.devices, slots) {
            (Devices::Mmio(devices), None) => {
                let (here, there) = (devices.len(), windows.len());
                if here != there {
                    return Err(StateError::Mismatch { what: "devices", here, there });
                }
                for (index, (device, state)) in devices.iter().zip(windows).enumerate() {
                    let restored = device.restore(state);
                    restored.map_err(|error| refused(&index.to_string(), error.to_string()))?;
                }
                Ok(())
            }
            (Devices::Pci(bus), Some(state)) => {
                bus.restore(state).map_err(|(slot, cause)| refused(&format!("in slot {slot}"), cause))
            }
            (Devices::Mmio(_), Some(_)) => {
                Err(refused("bus", "the guest has booted with a PCI bus, and there is none here".to_owned()))
            }
            (Devices::Pci(_), None) => Err(refused(
                "bus",
                "the guest has booted without a PCI bus, and there is one here".to_owned(),
            )),
        }
    }

    /// Returns the ring buffer that receives console output.
    pub fn console(&self) -> ConsoleRing {
        self.serial().uart.writer().clone()
    }

    /// Returns the UART's registers and the pending console input.
    pub fn serial_state(&self) -> (SerialState, Vec<u8>) {
        let serial = self.serial();
        (serial.uart.state(), serial.pending_input.iter().copied().collect())
    }

    /// Restores the UART's registers and the pending console input.
    ///
    /// # Errors
    /// The state holds more pending input than the buffer's capacity.
    pub fn restore_serial(&self, state: &SerialState, typed: &[u8]) -> Result<(), String> {
        if typed.len() > INPUT_BYTES_MAX {
            return Err(format!("{} bytes of pending input exceed the limit", typed.len()));
        }
        let mut serial = self.serial();
        let console = serial.uart.writer().clone();
        let interrupt = serial.uart.interrupt_evt().0.try_clone().map_err(|error| error.to_string())?;
        serial.uart = Serial::from_state(state, SerialInterrupt(interrupt), NoEvents, console)
            .map_err(|error| format!("{error:?}"))?;
        serial.pending_input = typed.iter().copied().collect();
        Ok(())
    }

    /// Queues input for the serial console, and returns the number of bytes that fit.
    pub fn serial_input(&self, bytes: &[u8]) -> usize {
        let mut serial = self.serial();
        let taken = bytes.len().min(INPUT_BYTES_MAX - serial.pending_input.len());
        serial.pending_input.extend(&bytes[..taken]);
        serial.refill();
        taken
    }

    fn serial(&self) -> MutexGuard<'_, SerialPort> {
        self.serial.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks and returns the CMOS clock.
    pub fn cmos(&self) -> MutexGuard<'_, Cmos> {
        self.cmos.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Handles a guest port read. Unassigned ports read as all ones.
    pub fn port_read(&self, port: u16, data: &mut [u8]) {
        data.fill(0xff);
        match port {
            SERIAL_PORT..=0x3ff if data.len() == 1 => {
                let mut serial = self.serial();
                data[0] = serial.uart.read((port - SERIAL_PORT) as u8);
                serial.refill();
            }
            // Report a status of 0, which for the i8042 keyboard controller means that it is ready for a command.
            I8042_COMMAND | SLEEP_STATUS_PORT if data.len() == 1 => data[0] = 0,
            CMOS_DATA if data.len() == 1 => data[0] = self.cmos().read(SystemTime::now()),
            CONFIG_ADDRESS..=CONFIG_END | PLUG_CHANGED..=PLUG_END => {
                if let Some(slots) = self.pci_bus() {
                    slots.port_read(port, data);
                }
            }
            _ => {}
        }
    }

    /// Handles a guest port write, and returns the exit that it triggers, if any.
    pub fn port_write(&self, port: u16, data: &[u8]) -> Option<GuestExit> {
        if let (CONFIG_ADDRESS..=CONFIG_END | PLUG_CHANGED..=PLUG_END, Some(slots)) = (port, self.pci_bus()) {
            slots.port_write(port, data);
            return None;
        }
        let [value] = *data else { return None };
        match port {
            SERIAL_PORT..=0x3ff => {
                if let Err(error) = self.serial().uart.write((port - SERIAL_PORT) as u8, value) {
                    tracing::debug!(?error, "serial");
                }
                None
            }
            CMOS_INDEX => {
                self.cmos().select(value);
                None
            }
            SLEEP_CONTROL_PORT if value == SLEEP_OFF => Some(GuestExit::Poweroff),
            I8042_COMMAND if value == I8042_RESET => Some(GuestExit::Reboot),
            EXIT_PORT if value == 0 => Some(GuestExit::Poweroff),
            EXIT_PORT => Some(GuestExit::Crash { cause: format!("the guest reported failure {value}") }),
            _ => None,
        }
    }

    /// Handles a guest MMIO read.
    pub fn mmio_read(&self, address: u64, data: &mut [u8]) {
        match (&self.devices, self.window_at(address)) {
            (Devices::Pci(bus), _) => bus.memory_read(address, data),
            (_, Some((device, offset))) => device.read(offset, data),
            (_, None) => data.fill(0xff),
        }
    }

    /// Handles a guest MMIO write.
    pub fn mmio_write(&self, address: u64, data: &[u8]) {
        match (&self.devices, self.window_at(address)) {
            (Devices::Pci(bus), _) => bus.memory_write(address, data),
            (_, Some((device, offset))) => device.write(offset, data),
            (_, None) => {}
        }
    }

    fn window_at(&self, address: u64) -> Option<(&MmioTransport, u64)> {
        let Devices::Mmio(devices) = &self.devices else { return None };
        let from_base = address.checked_sub(VIRTIO_BASE)?;
        let index = usize::try_from(from_base / WINDOW_BYTES).ok()?;
        Some((devices.get(index)?, from_base % WINDOW_BYTES))
    }
}
