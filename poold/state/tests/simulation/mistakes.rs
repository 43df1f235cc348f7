//! Mistakes of an operator that the pool must outlast without running a guest twice.

use super::host::{Host, Process};
use super::world::World;
use pool_state::{
    command::{HostCommand, VmCommand},
    state::StopMode,
};
use std::mem::take;

impl World {
    /// Stops a host's daemon, and starts a copy of its data directory on another machine. The first machine keeps its guests
    /// and routers, and becomes a further entry of `hosts`.
    pub fn copy_data_directory(&mut self, at: usize) {
        self.note(|| format!("h{} is copied to another machine", at + 1));
        self.leader = self.leader.filter(|leader| *leader != at);
        let former_at = self.hosts.len();
        let host = &mut self.hosts[at];
        let mut former = Host::new(host.id, &self.timing, host.state.clone());
        (former.daemon, former.processes, former.routers) =
            (false, take(&mut host.processes), take(&mut host.routers));
        host.processes.extend(former.processes.keys().map(|key| (*key, Process::new(None, 0))));
        host.lose_power();
        host.start(&self.timing);
        host.awaits_former_machine = true;
        self.hosts.push(former);
        self.lose_unflushed(at);
        let moved = |(host, key)| (if host == at { former_at } else { host }, key);
        self.owners =
            take(&mut self.owners).into_iter().map(|(place, owner)| (moved(place), owner)).collect();
    }

    /// Powers off the machines that ran a host before its present one.
    pub fn retire_former_machines(&mut self, at: usize) {
        let id = self.hosts[at].id;
        for former in self.hosts[self.size.hosts..].iter_mut().filter(|former| former.id == id) {
            former.lose_power();
            former.processes.clear();
        }
    }

    /// Declares a host off although the pool knows that only its daemon is, and starts its VMs again.
    pub fn misjudge_unmanaged_host(&mut self) {
        let state = self.committed.clone();
        let is_unmanaged = |id| state.unmanaged_vms(id).next().is_some();
        let Some(host) = state.members().find(|host| !host.is_up() && is_unmanaged(host.id)) else { return };
        if !self.has_quorum() {
            return;
        }
        if self.rng.percent(50) {
            self.commit(HostCommand::ConfirmDead { host: host.id }.into());
        } else {
            for vm in state.vms_on(host.id).filter(|vm| vm.is_lease_exempt()) {
                self.commit(VmCommand::stop(vm.id, StopMode::Force).into());
            }
        }
        for vm in state.vms_on(host.id) {
            self.commit(VmCommand::start(vm.id, None).into());
        }
    }
}
