//! Records the VM processes with which a host can't go on, so that their VMs don't wait in silence.

use crate::apply::{Applied, Change, placement::search::check_up, truncate_text};
use crate::command::HostCommand;
use crate::features::Feature;
use crate::outcome::Outcome;
use crate::state::{Host, PoolState, ProcessFault, StuckProcess, Vm};
use types::{HostId, ProcessKey};

/// Number of processes in a report, which must fit a log entry. Many more have one cause, such as a full disk.
const REPORTED_MAX: usize = 256;

fn bounded(processes: &[StuckProcess]) -> Vec<StuckProcess> {
    let mut processes = processes[..processes.len().min(REPORTED_MAX)].to_vec();
    for process in &mut processes {
        if let ProcessFault::Fails { text } = &mut process.fault {
            *text = truncate_text(text);
        }
    }
    processes
}

impl PoolState {
    /// Returns the report of a host that has these stuck processes, unless the pool knows them.
    #[must_use]
    pub fn stuck_processes_report(&self, host: HostId, processes: &[StuckProcess]) -> Option<HostCommand> {
        let processes = bounded(processes);
        let is_new = self.stuck_processes.get(&host).map_or(&[][..], Vec::as_slice) != processes;
        (is_new
            && self.hosts.get(&host).is_some_and(Host::is_up)
            && self.has_feature(Feature::StuckProcesses))
        .then_some(HostCommand::SetStuckProcesses { host, processes })
    }

    pub(crate) fn process_fault(&self, host: HostId, key: ProcessKey) -> Option<&ProcessFault> {
        let mut reported = self.stuck_processes.get(&host)?.iter();
        reported.find(|it| ProcessKey::vm(it.vm, it.epoch) == key).map(|it| &it.fault)
    }

    /// Returns the host and fault of a stuck process that runs a VM or takes part in its migration.
    pub(crate) fn stuck_process(&self, vm: &Vm) -> Option<(HostId, &ProcessFault)> {
        let own = vm.placement.map(|host| (host, ProcessKey::vm(vm.id, vm.process_epoch())));
        let migration = vm.intent.and_then(|intent| self.migrations.get(&intent.migration));
        let ends =
            migration.into_iter().flat_map(|it| [(it.source, it.source_key()), (it.target, it.target_key())]);
        own.into_iter().chain(ends).find_map(|(host, key)| Some((host, self.process_fault(host, key)?)))
    }
}

impl Change<'_> {
    pub(super) fn set_stuck_processes(&mut self, id: HostId, processes: &[StuckProcess]) -> Applied {
        check_up(self.state.host(id)?)?;
        if processes.is_empty() {
            self.state.stuck_processes.remove(&id);
        } else {
            self.state.stuck_processes.insert(id, bounded(processes));
        }
        Ok(Outcome::Host(id))
    }
}
