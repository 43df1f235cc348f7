//! Dry runs: applies a command to a copy of the state, so that the result is exactly that of `apply`.

use crate::{Command, Entry, EntryForm, Outcome, PoolState, Rejection, Seed};
use crate::{
    command::{StopReason, VmCommand},
    state::Desired,
};

impl PoolState {
    /// Returns the state that would follow a command, and its outcome. `time_ms` is Unix time.
    ///
    /// # Errors
    /// Returns the rejection that the pool would give.
    pub fn rehearse(&self, command: Command, time_ms: u64) -> Result<(Self, Outcome), Rejection> {
        let mut draft = self.clone();
        let entry = Entry {
            form: EntryForm::Names,
            request_id: None,
            principal: "rehearsal".to_owned(),
            time_ms,
            seed: Seed([0; 32]),
            command,
        };
        let outcome = draft.apply(self.revision + 1, &entry)?;
        Ok((draft, outcome))
    }

    /// Returns the state in which the VMs that were asked to stop since `before` have stopped, as a client would wait for
    /// before its next request.
    #[must_use]
    pub fn with_stops_done(&self, before: &Self, time_ms: u64) -> Self {
        let mut state = self.clone();
        before.vms.changes(&self.vms, |id, _, new| {
            if let Some(vm) = new.filter(|vm| vm.desired == Desired::Stopped && vm.placement.is_some()) {
                let report = VmCommand::VmStopped {
                    vm: *id,
                    epoch: vm.process_epoch(),
                    reason: StopReason::Requested,
                };
                if let Ok((stopped, _)) = state.rehearse(report.into(), time_ms) {
                    state = stopped;
                }
            }
        });
        state
    }
}
