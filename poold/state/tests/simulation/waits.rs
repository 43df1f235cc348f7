//! Checks that nothing waits in silence (I11): a VM, router or host that makes no progress towards its wanted state shows a
//! problem, and an alert is pending. [`super::remedies`] checks that the problem's remedy ends the wait.

use super::host::Process;
use super::world::World;
use pool_state::{
    alerts::{AlertView, conditions},
    explain,
    state::{Vm, VmState},
};
use std::collections::BTreeMap;
use types::{HostId, NetworkId, VmId};

/// The 30 s of the default timing, with fast timing.
pub const SILENCE_MS_MAX: u64 = 6_000;
const CHECK_MS: u64 = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Object {
    Vm(VmId),
    Router(NetworkId),
    /// The fencing of a host in an armed pool.
    Fencing(HostId),
}

#[derive(Default)]
pub struct Waits {
    /// For each object that has not reached its wanted state, where it stands and since when.
    pub steps: BTreeMap<Object, (String, u64)>,
    /// Whether a wait was long enough to be checked.
    pub has_checked: bool,
}

impl World {
    pub fn check_waits(&mut self) {
        if !self.has_quorum() {
            // Without a quorum the state can't change, and the hosts raise `no-quorum`.
            return self.waits.steps.clear();
        }
        if !self.now_ms.is_multiple_of(CHECK_MS) {
            return;
        }
        let mut known = std::mem::take(&mut self.waits.steps);
        for (object, step) in self.steps() {
            let since_ms = known.remove(&object).filter(|(before, _)| *before == step);
            let since_ms = since_ms.map_or(self.now_ms, |(_, since_ms)| since_ms);
            let is_long = self.now_ms - since_ms > SILENCE_MS_MAX;
            self.waits.has_checked |= is_long;
            if is_long && let Some(lack) = self.lack(object) {
                self.violate(format!("I11: {object:?} has been {step} since {since_ms} ms without {lack}"));
            }
            self.waits.steps.insert(object, (step, since_ms));
        }
    }

    /// Describes how far each object has come that is not in its wanted state.
    fn steps(&self) -> Vec<(Object, String)> {
        let state = &self.committed;
        // The return of a host is progress, and so are its silence and the verdict that it is down.
        let host = |id: Option<HostId>| {
            id.and_then(|id| Some((id, state.hosts.get(&id)?.state, state.is_responsive(id))))
        };
        let mut processes = BTreeMap::<VmId, Vec<&Process>>::new();
        for ((vm, _), process) in self.hosts.iter().flat_map(|host| &host.processes) {
            processes.entry(*vm).or_default().push(process);
        }
        let vms = state
            .vms
            .values()
            .filter(|vm| self.is_waiting(vm, processes.get(&vm.id).map_or(&[], Vec::as_slice)));
        let vms = vms.map(|vm| {
            let migration = vm.intent.and_then(|intent| state.migrations.get(&intent.migration));
            let migration =
                migration.map(|it| (it.id, it.phase, host(Some(it.source)), host(Some(it.target))));
            let word = state.vm_state(vm).as_str();
            (
                Object::Vm(vm.id),
                format!("{word} at {} on {:?} with {migration:?}", vm.epoch, host(vm.placement)),
            )
        });
        let routers = state.private_networks.iter().filter(|(id, _)| self.routing(**id) == 0);
        let routers = routers
            .map(|(id, it)| (Object::Router(*id), format!("{:?} on {:?}", it.router, host(it.router.host))));
        let unfenced = state.members().filter(|it| it.is_up() && state.lacks_fencing(it.id));
        let unfenced =
            unfenced.map(|it| (Object::Fencing(it.id), format!("{:?}", state.unfenced.get(&it.id))));
        vms.chain(routers).chain(unfenced).collect()
    }

    /// Judges by what the processes really do, whatever the pool says.
    fn is_waiting(&self, vm: &Vm, processes: &[&Process]) -> bool {
        let is_settled = match self.committed.vm_state(vm) {
            VmState::Running => processes.iter().any(|process| process.executes(self.now_ms)),
            VmState::Paused | VmState::Stopped | VmState::Suspended => true,
            _ => false,
        };
        !is_settled && !processes.iter().any(|process| process.moves_memory())
    }

    /// Returns the problem that the pool shows for an object.
    pub fn problem(&self, object: Object) -> Option<String> {
        let state = &self.committed;
        match object {
            Object::Vm(id) => explain::problem(state, state.vms.get(&id)?, self.now_ms),
            Object::Router(id) => state.router_problem(id),
            Object::Fencing(id) => state.lease_problem(state.hosts.get(&id)?).map(str::to_owned),
        }
    }

    fn lack(&self, object: Object) -> Option<&'static str> {
        let state = &self.committed;
        // The alert of a host stands for those of its VMs.
        let subjects = match object {
            Object::Vm(id) => {
                [Some(id.to_string()), state.vms.get(&id)?.placement.map(|host| host.to_string())]
            }
            Object::Router(id) => [Some(id.to_string()), None],
            Object::Fencing(id) => [Some(id.to_string()), None],
        };
        if self.problem(object).is_none() {
            return Some("a problem");
        }
        let alerts = conditions(state, &AlertView { now_ms: self.now_ms, ..AlertView::default() });
        alerts.into_iter().all(|alert| !subjects.contains(&Some(alert.subject))).then_some("an alert")
    }
}
