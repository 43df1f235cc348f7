//! Hot-plug and hot-unplug of disks, NICs and memory: requests to the VM process, and reports of its progress.

use super::{
    action::HostAction,
    observed::{DevicesDigest, ObservedProcess},
};
use crate::{
    command::{Command, VmCommand},
    state::{PoolState, Vm},
};
use types::{ByteCount, process::MemoryPhase};

/// Granularity of memory hot-plug. A guest's memory size reaches its target to within one block.
const MEMORY_BLOCK: ByteCount = ByteCount(2 << 20);

/// Returns whether the process has received the VM's current device set.
pub(super) fn has_current_devices(vm: &Vm, process: &ObservedProcess) -> bool {
    vm.running_spec().pci.is_none() || process.devices == Some(DevicesDigest::of(vm))
}

/// Returns the next hot-plug action for a VM on this host. The VM process is sent the desired device set first; only
/// after that does a device's absence from the process mean that it was released.
pub(super) fn next(state: &PoolState, vm: &Vm, process: &ObservedProcess) -> Option<HostAction> {
    vm.running_spec().pci.as_ref()?;
    // Skip hot-plug while the VM process is migrating: it refuses device changes, and failing attempts must not hold up
    // the migration.
    let moves = |id| process.migration.as_ref().is_some_and(|seen| seen.id() == id);
    if vm.intent.is_some_and(|intent| moves(intent.migration)) {
        return None;
    }
    // Defer hot-plug while the VM process is saving or restoring guest memory, or has just done so: it would refuse
    // device changes.
    let stays = |phase| {
        matches!(phase, MemoryPhase::Saving | MemoryPhase::Saved | MemoryPhase::Loading | MemoryPhase::Loaded)
    };
    if process.stored.as_ref().is_some_and(|seen| stays(seen.phase)) {
        return None;
    }
    let digest = DevicesDigest::of(vm);
    if process.devices != Some(digest) {
        return Some(HostAction::SetDevices { process: process.key, digest });
    }
    if !vm.can_plug() {
        return None;
    }
    let (id, epoch) = (vm.id, vm.epoch);
    let (wanted, machine) = (vm.spec.pci.as_ref()?, vm.running_spec().pci.as_ref()?);
    let released = vm.disks_to_release().find(|disk| !process.open.contains(disk));
    let released = released.map(|volume| VmCommand::VmDiskReleased { vm: id, epoch, volume });
    // Wait until the PCI slot is free if another device is still being unplugged from it.
    let plugged = vm.disks_to_plug().find(|disk| wanted.disk_slot_in(machine, *disk).is_some());
    let plugged = plugged.map(|volume| VmCommand::PlugVmDisk { vm: id, epoch, volume });
    let released = released.or_else(|| {
        let gone = vm.nics_to_release().find(|mac| !process.nics.contains(mac));
        gone.map(|mac| VmCommand::VmNicReleased { vm: id, epoch, mac })
    });
    let plugged = plugged.or_else(|| {
        let free = vm.nics_to_plug().find(|mac| wanted.nic_slot_in(machine, *mac).is_some());
        free.map(|mac| VmCommand::PlugVmNic { vm: id, epoch, mac })
    });
    let memory = vm.memory_now();
    let is_there = process.memory <= memory && memory.0 - process.memory.0 < MEMORY_BLOCK.0;
    let is_new = is_there && memory != vm.running_spec().memory;
    let changed = is_new.then_some(VmCommand::VmMemory { vm: id, epoch, memory });
    let media = state.media_due(vm).map(|_| VmCommand::ChangeVmMedia { vm: id, epoch });
    released.or(plugged).or(changed).or(media).map(|command| Command::Vm(command).into())
}
