//! Checks that no VM waits in silence: one that makes no progress towards its wanted state shows a problem, and an alert is pending.

use super::world::World;
use pool_state::{
    PoolState,
    alerts::{AlertView, conditions},
    explain,
    state::{Vm, VmState},
};
use std::collections::BTreeMap;
use types::VmId;

/// The 30 s of the default timing, with fast timing.
const SILENCE_MS_MAX: u64 = 6_000;

#[derive(Default)]
pub struct Waits {
    /// For each VM that has not reached its wanted state, where it stands and since when.
    steps: BTreeMap<VmId, (String, u64)>,
    /// Whether a wait was long enough to be checked.
    pub has_checked: bool,
}

impl World {
    pub fn check_waits(&mut self) {
        if !self.has_quorum() {
            // Without a quorum the state can't change, and the hosts raise `no-quorum`.
            self.waits.steps.clear();
        } else if let Some(silent) = self.waits.check(&self.committed, self.now_ms) {
            self.violate(silent);
        }
    }
}

impl Waits {
    /// Returns a description of a VM that has waited in silence for too long.
    fn check(&mut self, state: &PoolState, now_ms: u64) -> Option<String> {
        let mut known = std::mem::take(&mut self.steps);
        for vm in state.vms.values() {
            let Some(step) = step(state, vm) else { continue };
            let since_ms = known
                .remove(&vm.id)
                .filter(|(before, _)| *before == step)
                .map_or(now_ms, |(_, since_ms)| since_ms);
            let is_long = now_ms - since_ms > SILENCE_MS_MAX;
            self.has_checked |= is_long;
            if is_long && let Some(lack) = lack(state, vm, now_ms) {
                return Some(format!(
                    "I11: {} has been {step} since {since_ms} ms without {lack}: {vm:?}",
                    vm.name
                ));
            }
            self.steps.insert(vm.id, (step, since_ms));
        }
        None
    }
}

/// Describes how far a VM has come, or returns `None` if it is in its wanted state.
fn step(state: &PoolState, vm: &Vm) -> Option<String> {
    let word = state.vm_state(vm);
    let is_settled =
        matches!(word, VmState::Running | VmState::Paused | VmState::Stopped | VmState::Suspended);
    let migration = vm.intent.and_then(|intent| state.migrations.get(&intent.migration));
    let migration = migration.map(|migration| (migration.id, migration.phase));
    // The return of a host is progress, and so is the verdict that it is down.
    let host = vm.placement.and_then(|host| state.hosts.get(&host)).map(|host| host.state);
    (!is_settled).then(|| format!("{} at {} with {migration:?} and host {host:?}", word.as_str(), vm.epoch))
}

fn lack(state: &PoolState, vm: &Vm, now_ms: u64) -> Option<&'static str> {
    let host = vm.placement.map(|host| format!("host {}", state.host_name(host)));
    let objects = [Some(format!("vm {}", vm.name)), host];
    let alerts = conditions(state, &AlertView { now_ms, ..AlertView::default() });
    if explain::problem(state, vm, now_ms).is_none() {
        Some("a problem")
    } else {
        alerts.into_iter().all(|alert| !objects.contains(&Some(alert.object))).then_some("an alert")
    }
}
