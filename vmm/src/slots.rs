//! KVM memory slots, which determine the memory that the guest can access. Boot memory is always mapped. A hot-plug
//! part is mapped only while it holds plugged memory, so that a guest can't use memory that it wasn't given.

use crate::error::{MachineError, kvm};
use crate::virtio::memory_hotplug::PartMapper;
use guest_memory::memory::Memory;
use kvm_bindings::kvm_userspace_memory_region;
use kvm_ioctls::VmFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use vm_memory::{Address as _, GuestMemoryRegion as _};

/// The KVM memory slots of a machine, one per memory region.
pub(crate) struct MemorySlots {
    vm: Arc<VmFd>,
    memory: Arc<Memory>,
    state: Mutex<State>,
}

struct State {
    flags: u32,
    mapped: Vec<bool>,
    is_migrating: bool,
}

impl MemorySlots {
    /// Creates the KVM memory slots, and maps those that hold the guest's boot memory.
    pub(crate) fn new(vm: Arc<VmFd>, memory: Arc<Memory>) -> Result<Self, MachineError> {
        let first_part = memory.first_part();
        let shown = (0..memory.regions().count()).map(|slot| slot < first_part).collect();
        let slots =
            Self { vm, memory, state: Mutex::new(State { flags: 0, mapped: shown, is_migrating: false }) };
        slots.set_flags(0)?;
        Ok(slots)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers all mapped slots with KVM again, with these flags.
    pub(crate) fn set_flags(&self, flags: u32) -> Result<(), MachineError> {
        let mut state = self.state();
        state.flags = flags;
        let shown = state.mapped.iter().enumerate().filter(|(_, is_shown)| **is_shown);
        shown.map(|(slot, _)| slot).try_for_each(|slot| self.register(slot, flags, true))
    }

    /// Records whether the VM is being migrated. This can't be inferred from dirty logging, which stays on after an
    /// incoming migration.
    pub(crate) fn set_migrating(&self, is_moving: bool) {
        self.state().is_migrating = is_moving;
    }

    /// Returns whether a memory region is mapped into the guest.
    pub(crate) fn is_mapped(&self, slot: usize) -> bool {
        self.state().mapped.get(slot).copied().unwrap_or(false)
    }

    fn register(&self, slot: usize, flags: u32, is_shown: bool) -> Result<(), MachineError> {
        let Some((region, _)) = self.memory.regions().nth(slot) else { return Ok(()) };
        let slot = kvm_userspace_memory_region {
            slot: u32::try_from(slot).expect("a few slots"),
            flags,
            guest_phys_addr: region.start_addr().raw_value(),
            memory_size: if is_shown { region.len() } else { 0 },
            userspace_addr: region.as_ptr() as u64,
        };
        // SAFETY: the mapping lives as long as `self.memory`, and the machine's vCPUs are stopped before `self` is
        // dropped.
        unsafe { self.vm.set_user_memory_region(slot) }.map_err(kvm("map guest memory"))
    }
}

impl PartMapper for MemorySlots {
    fn set_mapped(&self, part: usize, is_shown: bool) -> Result<(), String> {
        let slot = self.memory.first_part() + part;
        let mut state = self.state();
        if state.mapped.get(slot).is_none_or(|present| *present == is_shown) {
            return Ok(());
        }
        self.register(slot, state.flags, is_shown).map_err(|error| error.to_string())?;
        state.mapped[slot] = is_shown;
        Ok(())
    }

    fn is_migrating(&self) -> bool {
        self.state().is_migrating
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host;
    use kvm_bindings::KVM_MEM_LOG_DIRTY_PAGES;
    use types::{ByteCount, MemoryPages};

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_machine_whose_writes_are_logged_does_not_move_by_that() {
        skip::require(skip::Need::Kvm);
        let vm = Arc::new(host::kvm().unwrap().create_vm().unwrap());
        let memory =
            Memory::with_hotplug_region(ByteCount(MIB), ByteCount(129 * MIB), MemoryPages::Small).unwrap();
        let slots = MemorySlots::new(vm, Arc::new(memory)).unwrap();
        slots.set_flags(KVM_MEM_LOG_DIRTY_PAGES).unwrap();
        assert!(!slots.is_migrating() && slots.is_mapped(0) && !slots.is_mapped(1));
        slots.set_mapped(0, true).unwrap();
        assert!(slots.is_mapped(1));
        slots.set_mapped(0, false).unwrap();
        slots.set_migrating(true);
        assert!(slots.is_migrating() && !slots.is_mapped(1));
    }
}
