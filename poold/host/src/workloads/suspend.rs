//! Reconciler actions that suspend and resume a VM on its host. A resume is an ordinary start, plus one call that
//! unpauses the guest once the pool has committed the resume.

use super::{attach::attachments, error::ActionError, execute::Executor};
use crate::supervisor::{MachineError, ProcessKey, Subject};
use pool_state::{
    Command, PoolState,
    command::{MemoryStep, VmCommand, VmMemoryMoved},
};

impl Executor {
    /// Asks the process to save the VM's memory. A failure is reported to the pool, and the guest keeps running.
    pub(super) async fn save_memory(&self, state: &PoolState, key: ProcessKey) -> Result<(), ActionError> {
        let Subject::Vm(id) = key.subject else { return Err(ActionError::NotPlaced { key }) };
        let vm = state.vm(id)?;
        let volume = vm.memory_volume().ok_or(ActionError::NotPlaced { key })?;
        let attachment = attachments(state, &[volume], self.context.host).pop();
        let attachment = attachment.ok_or(ActionError::NotPlaced { key })?;
        match self.machine(key)?.save_memory(attachment).await {
            Err(error @ (MachineError::Refused { .. } | MachineError::Failed { .. })) => {
                let step = MemoryStep::NotSaved { problem: error.to_string() };
                let report = VmMemoryMoved { vm: id, epoch: vm.epoch, volume, step };
                Ok(self.context.try_report(Command::Vm(VmCommand::VmMemoryMoved(report))).await?)
            }
            answer => self.record_status(key, answer),
        }
    }
}
