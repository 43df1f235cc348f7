//! Hot-plug and hot-unplug of disks, NICs and memory.
//!
//! ```text
//!  plug_disk, plug_nic ──▶ Waiting ──guest driver binds──▶ Used
//!  request_unplug ──▶ Leaving ──guest ejects──▶ removed        force_unplug ──▶ removed
//! ```

use super::Machine;
use crate::error::MachineError;
use crate::pci::bus::{PLUG_IRQ, SlotError};
use crate::pci::{FIRST_DISK, FIRST_NIC, PciBus, PciState};
use crate::state::StateError;
use crate::virtio::{DeviceState, SeedDisk, SeedState};
use guest_io::{BlockBackend, DISKS_MAX, DevicePlugState, DevicePosition, NICS_MAX};
use guest_net::NetConfig;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::{Arc, MutexGuard, PoisonError};
use types::ByteCount;

/// Returns the PCI slot of a device position, or `None` if the position is out of range.
fn slot_of(position: DevicePosition) -> Option<u8> {
    match position {
        DevicePosition::Disk(index) => (index < DISKS_MAX).then_some(FIRST_DISK + index),
        DevicePosition::Nic(index) => (index < NICS_MAX).then_some(FIRST_NIC + index),
    }
}

/// Returns the device position of a PCI slot, or `None` if the slot is not for a disk or NIC.
fn position_of(slot: u8) -> Option<DevicePosition> {
    match slot {
        FIRST_DISK..FIRST_NIC => Some(DevicePosition::Disk(slot - FIRST_DISK)),
        _ => slot.checked_sub(FIRST_NIC).filter(|index| *index < NICS_MAX).map(DevicePosition::Nic),
    }
}

impl Machine {
    fn pci_bus(&self) -> Result<&PciBus, MachineError> {
        self.bus.pci_bus().ok_or(MachineError::NoPciBus)
    }

    /// Fails if the guest handles hot-plug events but hasn't yet seen the last change to this PCI slot. Its driver
    /// would otherwise mistake a new device for the removed one.
    fn check_acknowledged(&self, place: DevicePosition) -> Result<(), MachineError> {
        match (self.pci_bus()?, slot_of(place)) {
            (bus, Some(slot)) if bus.has_unseen_change(slot) && self.is_irq_unmasked(PLUG_IRQ) => {
                Err(SlotError::RemovalPending { slot }.into())
            }
            _ => Ok(()),
        }
    }

    fn disk_names(&self) -> MutexGuard<'_, BTreeMap<u8, String>> {
        self.disk_names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Hot-plugs a disk. The guest can use it immediately if its kernel supports hot-plug, and otherwise after the next
    /// boot.
    ///
    /// # Errors
    /// The machine has no PCI bus, the position is occupied or the guest hasn't noticed that it is free, or a system
    /// call fails.
    pub fn plug_disk(
        &self,
        place: u8,
        name: &str,
        backend: Arc<dyn BlockBackend>,
    ) -> Result<(), MachineError> {
        let bus = self.pci_bus()?;
        self.check_acknowledged(DevicePosition::Disk(place))?;
        let mut names = self.disk_names();
        let others: Vec<_> =
            names.iter().filter(|(at, _)| **at != place).map(|(_, name)| name.clone()).collect();
        let (slot, disk) = self.connector.disk(place, name, &others, backend)?;
        bus.plug(slot, disk)?;
        names.insert(place, name.to_owned());
        Ok(())
    }

    /// Hot-plugs a NIC. Its link is down until [`Self::set_link`] is called.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::plug_disk`].
    pub fn plug_nic(&self, place: u8, config: NetConfig, tap: OwnedFd) -> Result<(), MachineError> {
        let bus = self.pci_bus()?;
        self.check_acknowledged(DevicePosition::Nic(place))?;
        let (slot, nic) = self.connector.nic(place, config, tap)?;
        Ok(bus.plug(slot, nic)?)
    }

    /// Asks the guest to eject a device; a repeated call notifies it again. Returns `false` if the position is empty.
    ///
    /// # Errors
    /// The guest has booted without a PCI bus.
    pub fn request_unplug(&self, place: DevicePosition) -> Result<bool, MachineError> {
        let bus = self.pci_bus()?;
        Ok(slot_of(place).is_some_and(|slot| bus.request_unplug(slot)))
    }

    /// Cancels a pending hot-unplug, so that the guest keeps the device.
    ///
    /// # Errors
    /// The guest has booted without a PCI bus.
    pub fn cancel_unplug(&self, place: DevicePosition) -> Result<(), MachineError> {
        let bus = self.pci_bus()?;
        slot_of(place).into_iter().for_each(|slot| bus.cancel_unplug(slot));
        Ok(())
    }

    /// Removes a device without the guest's cooperation. Returns `false` if the position is empty.
    ///
    /// # Errors
    /// The guest has booted without a PCI bus.
    pub fn force_unplug(&self, place: DevicePosition) -> Result<bool, MachineError> {
        let bus = self.pci_bus()?;
        Ok(slot_of(place).is_some_and(|slot| bus.force_unplug(slot)))
    }

    /// Restores the disks that were force-removed on the source machine. Otherwise a driver waiting for one of their
    /// requests would hang, and the guest could remove no further devices.
    pub(super) fn restore_force_removed(&self, state: &PciState) -> Result<(), MachineError> {
        let bus = self.pci_bus()?;
        for pulled in &state.pulled {
            let refused =
                |cause| StateError::Device { device: format!("unplugged from slot {}", pulled.slot), cause };
            let (Some(DevicePosition::Disk(place)), DeviceState::Block(disk)) =
                (position_of(pulled.slot), pulled.device.device())
            else {
                return Err(refused("it is not a disk".to_owned()).into());
            };
            // A force-removed disk never accesses its backend, so give it an empty one as a placeholder.
            let nothing = SeedDisk::new(SeedState::new(disk.capacity_bytes, 0, []));
            let (_, disk) = self.connector.disk(place, "pulled", &[], Arc::new(nothing))?;
            bus.restore_pulled(pulled, disk).map_err(refused)?;
        }
        Ok(())
    }

    /// Sets the guest's target memory size, including boot memory. The guest adjusts asynchronously, as far as it can.
    pub fn set_memory_target(&self, size: ByteCount) {
        let beside_boot = ByteCount(size.0.saturating_sub(self.memory.boot_size().0));
        self.bus.devices().iter().for_each(|device| device.set_memory_target(beside_boot));
    }

    /// Marks the machine as migrating or not. During a migration the guest can neither plug nor unplug memory.
    pub fn set_migrating(&self, is_moving: bool) {
        self.slots.set_migrating(is_moving);
    }

    /// Returns the guest's current memory size: boot memory plus hot-plugged memory.
    #[must_use]
    pub fn memory_in_use(&self) -> ByteCount {
        let plugged = self.bus.devices().iter().find_map(|device| device.plugged_memory());
        ByteCount(self.memory.boot_size().0 + plugged.unwrap_or(ByteCount(0)).0)
    }

    /// Returns the disks and NICs in PCI slots with their hot-plug states. The list is empty without a PCI bus.
    #[must_use]
    pub fn plugged(&self) -> Vec<(DevicePosition, DevicePlugState)> {
        let Some(bus) = self.bus.pci_bus() else { return Vec::new() };
        let leaving = bus.leaving();
        let state = |slot: u8| {
            let held = if bus.is_used(slot) { DevicePlugState::Used } else { DevicePlugState::Waiting };
            if leaving.contains(&slot) { DevicePlugState::Leaving } else { held }
        };
        let there = bus.devices().into_iter();
        there.filter_map(|(slot, _)| Some((position_of(slot)?, state(slot)))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pci::{ENTROPY, SLOTS};

    #[test]
    fn every_place_has_a_slot_of_its_own() {
        let disks = (0..DISKS_MAX).map(DevicePosition::Disk);
        let places: Vec<_> = disks.chain((0..NICS_MAX).map(DevicePosition::Nic)).collect();
        let slots: Vec<_> = places.iter().map(|place| slot_of(*place).unwrap()).collect();
        assert_eq!(slots, (FIRST_DISK..ENTROPY).collect::<Vec<_>>());
        assert_eq!((0..SLOTS).filter_map(position_of).collect::<Vec<_>>(), places);
        assert_eq!([slot_of(DevicePosition::Disk(16)), slot_of(DevicePosition::Nic(8))], [None, None]);
    }
}
