//! Reconciliation of suspend and resume: saving guest memory to a volume and restoring it. The rules are in
//! [`stored_memory`](crate::state::stored_memory).

use super::{action::HostAction, hotplug, local::HostReconciler, observed::ObservedProcess};
use crate::{
    command::{Command, MemoryStep, VmCommand, VmMemoryMoved},
    state::{MemoryStage, Vm},
};
use types::process::MemoryPhase;

impl HostReconciler<'_> {
    /// Adds the next action for saving or restoring a VM's memory to `actions`. Returns whether all other actions on
    /// the VM's process must wait.
    pub(super) fn advance_stored_memory(
        &self,
        vm: &Vm,
        process: &ObservedProcess,
        actions: &mut Vec<HostAction>,
    ) -> bool {
        let key = process.key;
        let seen = process.stored.as_ref();
        let is_known = |volume| vm.memory.as_ref().is_some_and(|memory| memory.volume == volume);
        let is_saving = |phase| matches!(phase, MemoryPhase::Saving | MemoryPhase::Saved);
        if seen.is_some_and(|seen| is_saving(seen.phase) && !is_known(seen.volume)) {
            // The process is saving memory to a volume that the pool state doesn't list for the VM. This host has
            // already applied the entry that started the save, so the pool must have abandoned it since. Tell the
            // process to stop saving.
            actions.push(HostAction::EndSave { process: key });
            return true;
        }
        let Some(memory) = &vm.memory else { return false };
        let seen = seen.filter(|seen| seen.volume == memory.volume);
        let step = match (memory.stage, seen.map(|seen| seen.phase)) {
            (MemoryStage::Saving, None) => {
                // Save the memory only once pending hot-plug changes are done, so that the saved VM has the devices
                // that the pool state lists.
                if hotplug::has_current_devices(vm, process) {
                    actions.push(HostAction::SaveMemory { process: key });
                }
                return true;
            }
            (MemoryStage::Used, Some(MemoryPhase::Loaded)) => {
                actions.push(HostAction::UseMemory { process: key });
                return true;
            }
            (MemoryStage::Saving, Some(MemoryPhase::Saved)) => {
                let disks = seen.map(|seen| seen.disks.clone()).unwrap_or_default();
                Some(MemoryStep::Saved { disks })
            }
            (MemoryStage::Saving | MemoryStage::Standing, Some(MemoryPhase::Abandoned)) => {
                let problem = seen.map(|seen| seen.error.clone()).unwrap_or_default();
                Some(MemoryStep::NotSaved { problem })
            }
            (MemoryStage::Loading, Some(MemoryPhase::Loaded)) => Some(MemoryStep::Loaded),
            (MemoryStage::Used, Some(MemoryPhase::Complete)) => Some(MemoryStep::Read),
            (_, _) => None,
        };
        if let Some(step) = step {
            let report = VmMemoryMoved { vm: vm.id, epoch: vm.epoch, volume: memory.volume, step };
            actions.push(Command::Vm(VmCommand::VmMemoryMoved(report)).into());
        }
        // Return `false` for a VM process that has not been started yet, so that the caller starts it as usual.
        memory.stage != MemoryStage::Used && !process.is_new()
    }
}
