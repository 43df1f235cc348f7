//! PCI slots, device enumeration, and ACPI-based hot-plug notification.
//!
//! ```text
//!  plug           ──▶ changed ─┐                       ┌─ reads `changed`: rescans those slots
//!  request_unplug ──▶ asked ───┼─ interrupt ──▶ guest ─┤
//!  force_unplug   ──▶ either ──┘                       └─ reads `asked`: stops the drivers, writes `eject`
//! ```
//! A device with a pending hot-unplug keeps working until the guest ejects it. A guest without hot-plug support ignores
//! both events and sees the changes at its next boot. If a guest ejects a device unasked, the device stays in its slot,
//! because the pool owns the configuration.
//!
//! A force-removed ("pulled") disk loses its backend immediately and fails all requests. The guest is asked to eject it,
//! and sees it on the bus until its driver has reset it. Linux accepts no completions from a device that has vanished,
//! but waits for them forever and handles no other hot-plug event meanwhile. Such a disk migrates with the machine.

use super::config::{ConfigSpace, Identity};
use super::function::VirtioFunction;
use super::state::{FunctionState, PciState};
use super::{MEMORY_BYTES, MEMORY_START, SLOTS};
use crate::virtio::{VirtioDevice, Worker};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use vmm_sys_util::eventfd::EventFd;

/// Ports for configuration space access (PCI Local Bus 3.0, 3.2.2.3.2).
pub const CONFIG_ADDRESS: u16 = 0xcf8;
pub const CONFIG_DATA: u16 = 0xcfc;
pub const CONFIG_END: u16 = 0xcff;

/// I/O ports of the PCI hot-plug registers, each 32 bits wide with one bit per slot. Reading `PLUG_CHANGED` or
/// `PLUG_ASKED` clears that register.
pub const PLUG_CHANGED: u16 = 0x610;
pub const PLUG_ASKED: u16 = 0x614;
pub const PLUG_EJECT: u16 = 0x618;
pub const PLUG_END: u16 = 0x61b;

/// IRQ that tells the guest to read the hot-plug registers.
pub const PLUG_IRQ: u32 = 5;

/// Identity of the host bridge in slot 0. Linux accepts the bus only if it finds one.
const BRIDGE: Identity = Identity { vendor: 0x1b36, device: 0x0008, class: 0x0600, subsystem: 0 };

const ADDRESS_ENABLED: u32 = 1 << 31;

/// A PCI device and its worker thread.
pub struct Slot {
    function: VirtioFunction,
    _worker: Option<Worker>,
}

impl Slot {
    /// Creates a slot from a PCI function and its worker thread, if it has one.
    pub fn new(function: VirtioFunction, worker: Option<Worker>) -> Self {
        Self { function, _worker: worker }
    }

    /// Returns the virtio device in this slot.
    pub fn device(&self) -> &Arc<dyn VirtioDevice> {
        self.function.device()
    }
}

/// PCI devices by slot number.
type Slots = BTreeMap<u8, Arc<Slot>>;

/// Pending hot-plug events and requests, with one bit per slot.
#[derive(Debug, Clone, Copy, Default)]
struct HotplugEvents {
    changed: u32,
    asked: u32,
    leaving: u32,
}

/// A PCI bus with hot-pluggable slots.
pub struct PciBus {
    bridge: ConfigSpace,
    slots: RwLock<Slots>,
    /// Force-removed devices that their guest driver hasn't reset yet.
    pulled: RwLock<Slots>,
    address: AtomicU32,
    hotplug: Mutex<HotplugEvents>,
    event: EventFd,
}

/// The reason why a device can't be inserted into a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SlotError {
    /// The PCI slot is already occupied.
    #[error("slot {slot} is taken")]
    Taken { slot: u8 },
    /// The PCI slot number is out of range.
    #[error("there is no slot {slot} for devices: valid slots are 1 to {}", SLOTS - 1)]
    Unknown { slot: u8 },
    /// The guest hasn't yet noticed that the slot's previous device was removed, and would mistake the new device for
    /// the old one.
    #[error(
        "the guest has not yet noticed that the previous device in slot {slot} is gone; try again in a moment"
    )]
    RemovalPending { slot: u8 },
}

fn bit(slot: u8) -> u32 {
    1_u32.checked_shl(slot.into()).unwrap_or(0)
}

fn slots_of(bits: u32) -> impl Iterator<Item = u8> {
    (0..SLOTS).filter(move |slot| bits & bit(*slot) != 0)
}

impl PciBus {
    /// Creates an empty bus that signals hot-plug events through `event`.
    pub fn new(event: EventFd) -> Self {
        Self {
            bridge: ConfigSpace::new(BRIDGE),
            slots: RwLock::default(),
            pulled: RwLock::default(),
            address: AtomicU32::new(0),
            hotplug: Mutex::default(),
            event,
        }
    }

    fn slots(&self) -> RwLockReadGuard<'_, Slots> {
        self.slots.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn slots_mut(&self) -> RwLockWriteGuard<'_, Slots> {
        self.slots.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn pulled(&self) -> RwLockReadGuard<'_, Slots> {
        self.pulled.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn pulled_mut(&self) -> RwLockWriteGuard<'_, Slots> {
        self.pulled.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn hotplug(&self) -> MutexGuard<'_, HotplugEvents> {
        self.hotplug.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the initial BAR address of a slot.
    #[must_use]
    pub fn window_of(slot: u8) -> u32 {
        MEMORY_START + u32::from(slot) * super::function::WINDOW_BYTES
    }

    /// Inserts a device without notifying the guest, as is done before boot.
    ///
    /// # Errors
    /// The slot is occupied or doesn't exist.
    pub fn insert(&self, slot: u8, device: Slot) -> Result<(), SlotError> {
        if !(1..SLOTS).contains(&slot) {
            return Err(SlotError::Unknown { slot });
        }
        // If a force-removed device is still kept for this slot, drop it: the new device gets the same BAR address.
        let before = self.pulled_mut().remove(&slot);
        if let Some(before) = before {
            before.device().reset();
            self.hotplug().asked &= !bit(slot);
        }
        let mut slots = self.slots_mut();
        if slots.contains_key(&slot) {
            return Err(SlotError::Taken { slot });
        }
        slots.insert(slot, Arc::new(device));
        Ok(())
    }

    /// Hot-plugs a device: inserts it and notifies the guest.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::insert`].
    pub fn plug(&self, slot: u8, device: Slot) -> Result<(), SlotError> {
        self.insert(slot, device)?;
        self.notify(|plugging| plugging.changed |= bit(slot));
        Ok(())
    }

    /// Asks the guest to eject a device; a repeated call notifies it again. Returns `false` if the slot is empty.
    pub fn request_unplug(&self, slot: u8) -> bool {
        let is_there = self.slots().contains_key(&slot);
        if is_there {
            self.notify(|plugging| {
                plugging.asked |= bit(slot);
                plugging.leaving |= bit(slot);
            });
        }
        is_there
    }

    /// Cancels a pending hot-unplug and makes the guest rescan the slot, in case it has already stopped the driver.
    pub fn cancel_unplug(&self, slot: u8) {
        self.notify(|plugging| {
            plugging.asked &= !bit(slot);
            plugging.leaving &= !bit(slot);
            plugging.changed |= bit(slot);
        });
    }

    /// Removes a device without the guest's cooperation. Returns `false` if the slot is empty. Waits for the device's
    /// current operation, which may be blocked on a missing page during post-copy.
    pub fn force_unplug(&self, slot: u8) -> bool {
        let there = self.slots().get(&slot).cloned();
        let Some(device) = there else { return false };
        let stays = device.function.has_driver() && device.device().fail();
        if stays {
            self.pulled_mut().insert(slot, device);
        } else {
            // Quiesce before the reset; otherwise a guest that reinitialises the device at once could keep its thread
            // from ending.
            device.device().quiesce();
            device.device().reset();
        }
        drop(self.take(slot));
        self.notify(|events| if stays { events.asked |= bit(slot) } else { events.changed |= bit(slot) });
        // The driver may have reset the device meanwhile.
        self.forget_pulled();
        true
    }

    /// Raises the hot-plug interrupt again without a new event, in case the guest missed the previous one.
    pub fn renotify(&self) {
        self.notify(|_| {});
    }

    /// Returns whether a PCI slot has a hot-plug event that the guest hasn't read yet, or a force-removed disk that its
    /// driver still uses.
    #[must_use]
    pub fn has_unseen_change(&self, slot: u8) -> bool {
        self.pulled().contains_key(&slot) || self.hotplug().changed & bit(slot) != 0
    }

    /// Returns whether any slot change or eject request is waiting to be read by the guest.
    #[must_use]
    pub fn has_pending_events(&self) -> bool {
        let plugging = self.hotplug();
        plugging.changed | plugging.asked != 0
    }

    fn notify(&self, change: impl FnOnce(&mut HotplugEvents)) {
        change(&mut self.hotplug());
        if let Err(error) = self.event.write(1) {
            // The write fails only if the eventfd counter is saturated, in which case the interrupt is already pending.
            tracing::debug!(%error, "the hot-plug interrupt can't be raised");
        }
    }

    fn take(&self, slot: u8) -> Option<Arc<Slot>> {
        let gone = self.slots_mut().remove(&slot);
        let mut plugging = self.hotplug();
        plugging.leaving &= !bit(slot);
        plugging.asked &= !bit(slot);
        gone
    }

    /// Drops the force-removed devices that their driver has reset, and makes the guest rescan their slots.
    fn forget_pulled(&self) {
        if self.pulled().is_empty() {
            return;
        }
        let mut gone = Vec::new();
        self.pulled_mut().retain(|number, slot| {
            let stays = slot.function.has_driver();
            if !stays {
                gone.push(slot.clone());
                self.notify(|events| {
                    events.asked &= !bit(*number);
                    events.changed |= bit(*number);
                });
            }
            stays
        });
        // Dropping a device joins its thread, so do it after releasing the lock.
        drop(gone);
    }

    /// Returns the occupied slots in ascending order.
    #[must_use]
    pub fn devices(&self) -> Vec<(u8, Arc<Slot>)> {
        self.slots().iter().map(|(slot, device)| (*slot, device.clone())).collect()
    }

    /// Returns the devices that were removed by force, but are kept to answer their guest driver's requests with
    /// errors.
    #[must_use]
    pub fn pulled_devices(&self) -> Vec<Arc<Slot>> {
        self.pulled().values().cloned().collect()
    }

    /// Returns whether a guest driver is using the device in a slot.
    #[must_use]
    pub fn is_used(&self, slot: u8) -> bool {
        self.slots().get(&slot).is_some_and(|slot| slot.function.has_driver())
    }

    /// Returns the slots that the guest was asked to eject and hasn't yet.
    #[must_use]
    pub fn leaving(&self) -> Vec<u8> {
        slots_of(self.hotplug().leaving).collect()
    }

    /// Decodes the PCI configuration address register into a slot and a configuration space offset. Only function 0 on
    /// bus 0 exists.
    fn selected(&self, port: u16) -> Option<(u8, usize)> {
        let address = self.address.load(Ordering::SeqCst);
        let (others, slot) = (address & 0x00ff_0700, address >> 11 & 0x1f);
        let at = (address & 0xfc) as usize + usize::from(port - CONFIG_DATA);
        (address & ADDRESS_ENABLED != 0 && others == 0).then_some((slot as u8, at))
    }

    /// Returns the device that the guest sees in a slot.
    fn visible(&self, slot: u8) -> Option<Arc<Slot>> {
        let plugged = self.slots().get(&slot).cloned();
        plugged.or_else(|| self.pulled().get(&slot).cloned())
    }

    /// Handles a guest read of a configuration or hot-plug port. Absent devices read as all ones.
    pub fn port_read(&self, port: u16, data: &mut [u8]) {
        data.fill(0xff);
        let value = match port {
            CONFIG_ADDRESS if data.len() == 4 => self.address.load(Ordering::SeqCst),
            CONFIG_DATA..=CONFIG_END => {
                let Some((slot, at)) = self.selected(port) else { return };
                if slot == 0 {
                    return self.bridge.read(at, data);
                }
                return self
                    .visible(slot)
                    .into_iter()
                    .for_each(|device| device.function.read_config(at, data));
            }
            PLUG_CHANGED if data.len() == 4 => std::mem::take(&mut self.hotplug().changed),
            PLUG_ASKED if data.len() == 4 => std::mem::take(&mut self.hotplug().asked),
            _ => return,
        };
        data.copy_from_slice(&value.to_le_bytes());
    }

    /// Handles a guest write to a configuration or hot-plug port.
    pub fn port_write(&self, port: u16, data: &[u8]) {
        let value = <[u8; 4]>::try_from(data).map(u32::from_le_bytes);
        match (port, value) {
            (CONFIG_ADDRESS, Ok(value)) => self.address.store(value, Ordering::SeqCst),
            (CONFIG_DATA..=CONFIG_END, _) => {
                let Some((slot, at)) = self.selected(port) else { return };
                self.visible(slot).into_iter().for_each(|device| device.function.write_config(at, data));
            }
            (PLUG_EJECT, Ok(value)) => {
                let released = self.hotplug().leaving & value;
                for slot in slots_of(released) {
                    // Reset the ejected device, which discards the results of its in-flight requests. No lock may be
                    // held here, because dropping the slot joins the device's thread.
                    self.take(slot).into_iter().for_each(|gone| gone.device().reset());
                }
            }
            _ => {}
        }
    }

    /// Returns the device whose BAR contains `address`, and the offset within the BAR.
    fn at(&self, address: u64) -> Option<(Arc<Slot>, u64)> {
        let find = |slots: &Slots| {
            slots.values().find_map(|slot| {
                let window = slot.function.window().filter(|window| window.contains(&address))?;
                Some((slot.clone(), address - window.start))
            })
        };
        let here = find(&self.slots());
        here.or_else(|| find(&self.pulled()))
    }

    /// Handles a guest MMIO read. Unmapped addresses read as all ones, except in the BAR range, where they read as
    /// zero: after resetting a force-removed device, Linux waits for its status to become 0.
    pub fn memory_read(&self, address: u64, data: &mut [u8]) {
        let windows = u64::from(MEMORY_START)..u64::from(MEMORY_START) + u64::from(MEMORY_BYTES);
        match self.at(address) {
            Some((slot, offset)) => slot.function.read(offset, data),
            None => data.fill(if windows.contains(&address) { 0 } else { 0xff }),
        }
    }

    /// Handles a guest MMIO write.
    pub fn memory_write(&self, address: u64, data: &[u8]) {
        if let Some((slot, offset)) = self.at(address) {
            slot.function.write(offset, data);
            self.forget_pulled();
        }
    }

    /// Saves the state of the PCI bus. All devices must be quiesced and drained.
    pub fn save(&self) -> PciState {
        let HotplugEvents { changed, asked, leaving } = *self.hotplug();
        PciState {
            address: self.address.load(Ordering::SeqCst),
            changed,
            asked,
            leaving,
            functions: self.slots().iter().map(|(slot, device)| device.function.save(*slot)).collect(),
            pulled: self.pulled().iter().map(|(slot, device)| device.function.save(*slot)).collect(),
        }
    }

    /// Restores a saved state, leaving the devices quiesced. Devices that the guest has ejected since this machine was
    /// configured are removed.
    ///
    /// # Errors
    /// A saved device is missing from this machine, or doesn't match the device in its slot.
    pub fn restore(&self, state: &PciState) -> Result<(), (u8, String)> {
        for function in &state.functions {
            let device = self.slots().get(&function.slot).cloned();
            let device = device.ok_or_else(|| (function.slot, "the slot is empty here".to_owned()))?;
            device.function.restore(function).map_err(|cause| (function.slot, cause))?;
        }
        self.slots_mut().retain(|slot, _| state.functions.iter().any(|function| function.slot == *slot));
        self.address.store(state.address, Ordering::SeqCst);
        let PciState { changed, asked, leaving, .. } = *state;
        // Releases up to 0.3 do not ask the guest to eject a force-removed disk.
        let asked = state.pulled.iter().fold(asked, |asked, disk| asked | bit(disk.slot));
        *self.hotplug() = HotplugEvents { changed, asked, leaving };
        if changed | asked != 0 {
            // The interrupt may have been in flight when the state was saved, so raise it again. A spurious one is
            // harmless.
            self.renotify();
        }
        Ok(())
    }

    /// Restores a disk that was force-removed on the source machine. It stays quiesced; once resumed, it continues to
    /// fail its driver's requests.
    ///
    /// # Errors
    /// The state is invalid or belongs to another device.
    pub fn restore_pulled(&self, state: &FunctionState, disk: Slot) -> Result<(), String> {
        disk.device().quiesce();
        disk.function.restore(state)?;
        disk.device().fail();
        self.pulled_mut().insert(state.slot, Arc::new(disk));
        Ok(())
    }
}

#[cfg(test)]
mod tests;
