//! Creates a machine's virtio devices, and connects them to KVM and to their transport.
//!
//! On virtio-mmio, register windows and interrupts are assigned in this order: disks, NICs, entropy, seed disk, guest
//! agent port. On PCI, each device type has fixed slots, and a disk or NIC has a position among them. A migration
//! target builds its devices in the same way.

use crate::bus::{Devices, VIRTIO_BASE, VIRTIO_IRQ};
use crate::config::MachineConfig;
use crate::error::{MachineError, kvm, system};
use crate::pci::{self, Doorbell, MessageSink, Msix, PciBus, Slot, VirtioFunction};
use crate::slots::MemorySlots;
use crate::virtio::mmio::{QUEUE_NOTIFY, WINDOW_BYTES};
use crate::virtio::net::Tap;
use crate::virtio::{
    BlockDevice, EntropyDevice, Interrupt, MemoryHotplugDevice, MmioTransport, NetDevice, PortDevice,
    ReportingDevice, SeedDisk, VirtioDevice, Worker,
};
use guest_io::serials::serials;
use guest_io::{BlockBackend, DISKS_MAX, MachineBus, NICS_MAX, PciPositions, PortLink};
use guest_memory::memory::{GuestRam, Memory};
use guest_net::NetConfig;
use kvm_bindings::kvm_msi;
use kvm_ioctls::{IoEventAddress, NoDatamatch, VmFd};
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};

/// Number of IOAPIC interrupt lines. Devices don't share them.
const IRQS: u32 = 24;

/// Maximum number of virtio devices on a machine that uses virtio-mmio.
pub const DEVICES_MAX: usize = (IRQS - VIRTIO_IRQ) as usize;

/// Serial number of the cloud-init seed disk, unless an earlier disk of the VM already uses it.
const SEED_SERIAL: &str = "seed";

/// The resources of a device: guest memory, its interrupt, and the eventfd that wakes its thread.
type DeviceResources = (Arc<GuestRam>, Interrupt, EventFd);

/// Creates a virtio device from its guest memory, interrupt and wake-up eventfd.
type DeviceFactory<'a> = dyn FnOnce(DeviceResources) -> Result<Arc<dyn VirtioDevice>, MachineError> + 'a;

/// The description of a virtio device that has yet to be created and connected to its transport.
struct DevicePlan<'a> {
    kind: &'static str,
    slot: u8,
    queues: u16,
    make: Box<DeviceFactory<'a>>,
}

impl<'a> DevicePlan<'a> {
    fn new<D: VirtioDevice>(
        kind: &'static str,
        slot: u8,
        queues: u16,
        make: impl FnOnce(DeviceResources) -> Result<D, MachineError> + 'a,
    ) -> Self {
        let make = Box::new(move |parts: DeviceResources| {
            make(parts).map(|device| Arc::new(device) as Arc<dyn VirtioDevice>)
        });
        Self { kind, slot, queues, make }
    }

    fn disk(place: u8, backend: Arc<dyn BlockBackend>, serial: &'a str, queues: u16) -> Self {
        let slot = pci::FIRST_DISK + place;
        Self::new("disk", slot, queues, move |(ram, interrupt, wake)| {
            Ok(BlockDevice::with_queues(ram, backend, interrupt, serial, (queues, wake)))
        })
    }

    fn nic(place: u8, config: NetConfig, tap: OwnedFd) -> Self {
        Self::new("net", pci::FIRST_NIC + place, 2, move |(ram, interrupt, wake)| {
            let tap = Tap::new(tap).map_err(system("attach a tap device"))?;
            Ok(NetDevice::new(ram, interrupt, config, tap, wake))
        })
    }
}

/// Connects devices to KVM, when the machine is built and for hot-plug.
pub(crate) struct Connector {
    vm: Arc<VmFd>,
    // Guest memory mapping, shared by all devices because each clone of it costs two reference counts per region.
    ram: Arc<GuestRam>,
    /// Number of virtqueues of each disk.
    disk_queues: u16,
}

/// Maximum number of virtqueues of a PCI disk. Guests with fewer vCPUs get one per vCPU.
const DISK_QUEUES_MAX: u32 = 4;

/// Creates all virtio devices of a machine and starts their worker threads.
pub(crate) fn build(
    vm: &Arc<VmFd>,
    memory: &Arc<Memory>,
    config: &MachineConfig,
    seed: Option<&Arc<SeedDisk>>,
    agent: Option<&Arc<PortLink>>,
    slots: &Arc<MemorySlots>,
) -> Result<(Vec<Worker>, Devices, Connector), MachineError> {
    let disk_queues = match config.bus {
        MachineBus::Mmio => 1,
        MachineBus::Pci(_) => config.vcpus.clamp(1, DISK_QUEUES_MAX) as u16,
    };
    let connector = Connector { vm: vm.clone(), ram: Arc::new(memory.ram().clone()), disk_queues };
    let names = config.disks.iter().map(|(name, _)| name.as_str());
    let serials = serials(&names.chain([SEED_SERIAL]).collect::<Vec<_>>());
    let no_places = PciPositions::default();
    let places = match &config.bus {
        MachineBus::Mmio => &no_places,
        MachineBus::Pci(places) => places,
    };
    let mut plans = Vec::new();
    for (index, ((_, backend), serial)) in config.disks.iter().zip(&serials).enumerate() {
        let place = position(&places.disks, index, DISKS_MAX)?;
        plans.push(DevicePlan::disk(place, backend.clone(), serial, disk_queues));
    }
    for (index, (nic, tap)) in config.nics.iter().enumerate() {
        let tap = tap.try_clone().map_err(system("attach a tap device"))?;
        plans.push(DevicePlan::nic(position(&places.nics, index, NICS_MAX)?, nic.clone(), tap));
    }
    plans.push(DevicePlan::new("entropy", pci::ENTROPY, 1, |(ram, interrupt, _)| {
        Ok(EntropyDevice::new(ram, interrupt))
    }));
    if let (Some(seed), Some(serial)) = (seed, serials.last()) {
        plans.push(DevicePlan::new("seed", pci::SEED, 1, move |(ram, interrupt, _)| {
            Ok(BlockDevice::seed(ram, seed.clone(), interrupt, serial))
        }));
    }
    if let Some(agent) = agent {
        plans.push(DevicePlan::new("port", pci::AGENT, 4, move |(ram, interrupt, wake)| {
            Ok(PortDevice::new(ram, interrupt, agent.clone(), wake))
        }));
    }
    if let MachineBus::Pci(_) = &config.bus {
        plans.push(DevicePlan::new("reporting", pci::REPORTING, 5, move |(_, interrupt, wake)| {
            Ok(ReportingDevice::new(memory.clone(), interrupt, wake))
        }));
    }
    let has_bus = matches!(config.bus, MachineBus::Pci(_));
    if has_bus && !memory.hotplug_region().is_empty() {
        plans.push(DevicePlan::new("memory", pci::MEMORY, 1, move |(_, interrupt, wake)| {
            Ok(MemoryHotplugDevice::new(memory.clone(), slots.clone(), interrupt, wake))
        }));
    }
    match &config.bus {
        MachineBus::Mmio => {
            let (workers, windows) = connector.connect_mmio(plans)?;
            Ok((workers, Devices::Mmio(windows), connector))
        }
        MachineBus::Pci(_) => {
            let bus = PciBus::new(interrupt(vm, pci::bus::PLUG_IRQ)?);
            for plan in plans {
                bus.insert(plan.slot, connector.connect_pci(plan)?)?;
            }
            Ok((Vec::new(), Devices::Pci(Box::new(bus)), connector))
        }
    }
}

/// Returns the names of the disks in a machine's configuration, keyed by position.
pub(crate) fn disk_names(config: &MachineConfig) -> BTreeMap<u8, String> {
    let places = if let MachineBus::Pci(places) = &config.bus { &*places.disks } else { &[] };
    let names = config.disks.iter().enumerate();
    let named = names.filter_map(|(index, (name, _))| Some((position(places, index, DISKS_MAX).ok()?, name)));
    named.map(|(place, name)| (place, name.clone())).collect()
}

/// Returns the position of a disk or NIC: the configured one, or else its list index.
fn position(places: &[u8], index: usize, max: u8) -> Result<u8, MachineError> {
    let place = places.get(index).copied().or_else(|| u8::try_from(index).ok());
    let too_many = MachineError::TooManyDevices { count: index + 1, max: max.into() };
    place.filter(|place| *place < max).ok_or(too_many)
}

impl Connector {
    /// Connects the devices to consecutive virtio-mmio windows and interrupts.
    fn connect_mmio(
        &self,
        plans: Vec<DevicePlan<'_>>,
    ) -> Result<(Vec<Worker>, Vec<MmioTransport>), MachineError> {
        if plans.len() > DEVICES_MAX {
            return Err(MachineError::TooManyDevices { count: plans.len(), max: DEVICES_MAX });
        }
        let (mut workers, mut windows) = (Vec::new(), Vec::new());
        for (index, plan) in (0_u32..).zip(plans) {
            let interrupt = Interrupt::new(interrupt(&self.vm, VIRTIO_IRQ + index)?);
            let (kick, wake) = kick()?;
            let device = (plan.make)((self.ram.clone(), interrupt.clone(), wake))?;
            let address = IoEventAddress::Mmio(VIRTIO_BASE + u64::from(index) * WINDOW_BYTES + QUEUE_NOTIFY);
            for queue in 0..u32::from(device.queue_count()) {
                self.vm.register_ioevent(&kick, &address, queue).map_err(kvm("connect a device's kick"))?;
            }
            let worker = Worker::spawn(format!("{}{index}", plan.kind), device.clone(), kick);
            workers.push(worker.map_err(system("start a device's thread"))?);
            windows.push(MmioTransport::new(device, interrupt));
        }
        Ok((workers, windows))
    }

    /// Creates a device with its MSI-X table, doorbell and worker thread, for a PCI slot.
    fn connect_pci(&self, plan: DevicePlan<'_>) -> Result<Slot, MachineError> {
        let messages = Arc::new(Msix::new(plan.queues, Arc::new(KvmMessages(self.vm.clone()))));
        let interrupt = Interrupt::by_messages(messages.clone());
        let (kick, wake) = kick()?;
        let heard = kick.try_clone().map_err(system("duplicate an eventfd"))?;
        let device = (plan.make)((self.ram.clone(), interrupt.clone(), wake))?;
        let worker = Worker::spawn(format!("{}{}", plan.kind, plan.slot), device.clone(), kick);
        let worker = worker.map_err(system("start a device's thread"))?;
        let doorbell = Box::new(KvmDoorbell { vm: self.vm.clone(), kick: heard, at: None });
        let window = PciBus::window_of(plan.slot);
        Ok(Slot::new(VirtioFunction::new(device, interrupt, messages, window, doorbell), Some(worker)))
    }

    /// Creates a disk for hot-plug at position `at`. `others` are the names of the machine's other disks.
    pub(crate) fn disk(
        &self,
        at: u8,
        name: &str,
        others: &[String],
        backend: Arc<dyn BlockBackend>,
    ) -> Result<(u8, Slot), MachineError> {
        let place = position(&[at], 0, DISKS_MAX)?;
        let names = others.iter().map(String::as_str).chain([SEED_SERIAL, name]);
        let serials = serials(&names.collect::<Vec<_>>());
        let serial = serials.last().map_or(name, String::as_str);
        let plan = DevicePlan::disk(place, backend, serial, self.disk_queues);
        Ok((plan.slot, self.connect_pci(plan)?))
    }

    /// Creates a NIC for hot-plug at position `at`.
    pub(crate) fn nic(&self, at: u8, config: NetConfig, tap: OwnedFd) -> Result<(u8, Slot), MachineError> {
        let plan = DevicePlan::nic(position(&[at], 0, NICS_MAX)?, config, tap);
        Ok((plan.slot, self.connect_pci(plan)?))
    }
}

/// Creates the eventfd that wakes a device's thread, and a duplicate for other threads to signal.
fn kick() -> Result<(EventFd, EventFd), MachineError> {
    let kick = EventFd::new(EFD_NONBLOCK).map_err(system("create an eventfd"))?;
    let wake = kick.try_clone().map_err(system("duplicate an eventfd"))?;
    Ok((kick, wake))
}

/// Creates an irqfd that raises `irq` in the guest.
pub(crate) fn interrupt(vm: &VmFd, irq: u32) -> Result<EventFd, MachineError> {
    let interrupt = EventFd::new(EFD_NONBLOCK).map_err(system("create an eventfd"))?;
    vm.register_irqfd(&interrupt, irq).map_err(kvm("connect an interrupt"))?;
    Ok(interrupt)
}

/// Delivers MSI messages synchronously to the vCPUs' interrupt controllers, so that none is lost in a migration.
struct KvmMessages(Arc<VmFd>);

impl MessageSink for KvmMessages {
    fn send(&self, address: u64, data: u32) {
        let (address_lo, address_hi) = (address as u32, (address >> 32) as u32);
        if let Err(error) = self.0.signal_msi(kvm_msi { address_lo, address_hi, data, ..Default::default() })
        {
            // Only log a failure, which happens if the guest addressed the MSI to a vCPU that doesn't exist.
            tracing::debug!(%error, address, data, "an MSI message of the guest can't be delivered");
        }
    }
}

/// Registers an ioeventfd, so that KVM handles queue notifications without an exit to user space.
struct KvmDoorbell {
    vm: Arc<VmFd>,
    kick: EventFd,
    at: Option<u64>,
}

impl Doorbell for KvmDoorbell {
    fn set_address(&mut self, address: Option<u64>) {
        if self.at == address {
            return;
        }
        if let Some(old) = self.at.take()
            && let Err(error) =
                self.vm.unregister_ioevent(&self.kick, &IoEventAddress::Mmio(old), NoDatamatch)
        {
            tracing::warn!(%error, old, "can't unregister a device's ioeventfd");
        }
        if let Some(new) = address {
            match self.vm.register_ioevent(&self.kick, &IoEventAddress::Mmio(new), NoDatamatch) {
                Ok(()) => self.at = address,
                // Registration fails if the guest has overlapped two devices' BARs. Queue notifications then exit to
                // user space, where the first of the devices gets them.
                Err(error) => tracing::warn!(%error, new, "can't register a device's ioeventfd"),
            }
        }
    }
}

impl Drop for KvmDoorbell {
    fn drop(&mut self) {
        self.set_address(None);
    }
}
