//! Failover capacity planning: which VMs could not be restarted if hosts failed.
//!
//! The failure is simulated with the real planner and `apply` on a copy of the state, so the answer matches what the
//! pool would do. Everything that a VM needs to boot is considered: capacity, group rules, its disks and images, and
//! quorum.

use crate::{
    command::{Command, HostCommand, VmCommand},
    planner::{LeaderView, plan},
    quorum,
    shutdown::would_stall,
    state::{Desired, HaPolicy, Host, PoolState, Vm},
};
use std::collections::BTreeSet;
use types::{HostId, VmId, VolumeId};

#[cfg(test)]
mod tests;

/// Maximum number of host combinations to simulate. Beyond it, only the failure of the fullest hosts is simulated,
/// which is nearly always the worst case.
const SETS_MAX: usize = 200;

/// The host failure scenario that leaves the most VMs down.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WorstCase {
    /// The hosts that fail in this scenario.
    pub hosts: Vec<HostId>,
    /// Number of VMs that would have to be restarted if these hosts failed.
    pub restarts: usize,
    /// The VMs that need a restart after these hosts fail, but can't be placed on another host.
    pub unplaced: Vec<VmId>,
    /// The reason why each VM in `unplaced` stays down, in the same order.
    pub reasons: Vec<String>,
    /// The running VMs on the other hosts that would pause without a quorum, or whose writes would stop.
    pub halted: Vec<VmId>,
    /// The volumes of those VMs that would accept no writes although the pool keeps its quorum.
    pub stalled: BTreeSet<VolumeId>,
}

/// Returns the worst case of `fail` simultaneous host failures. If `voters` is empty, quorum is ignored and only
/// capacity, group rules and disks count.
#[must_use]
pub fn worst_case(state: &PoolState, voters: &[HostId], fail: usize) -> WorstCase {
    let mut up: Vec<HostId> = state.hosts.values().filter(|host| host.is_up()).map(|host| host.id).collect();
    let reserved = state.reserved();
    up.sort_by_key(|host| (std::cmp::Reverse(reserved.get(host).map_or(0, |taken| taken.memory.0)), *host));
    let fail = fail.min(up.len());
    let sets = combinations(&up, fail).unwrap_or_else(|| vec![up[..fail].to_vec()]);
    let cases = sets.into_iter().map(|hosts| simulate_failure(state, voters, hosts));
    // Among equally bad failure cases, keep the first, so that the result is stable.
    cases.fold(WorstCase::default(), |worst, case| {
        // If no case leaves a VM down, stopped writes are the worst, and then a pause without a quorum.
        let halts = |case: &WorstCase| {
            case.unplaced.is_empty().then_some((!case.stalled.is_empty(), !case.halted.is_empty()))
        };
        let weight = |case: &WorstCase| (case.unplaced.len(), halts(case), case.restarts);
        if worst.hosts.is_empty() || weight(&case) > weight(&worst) { case } else { worst }
    })
}

/// Returns the running VMs that have automatic restart disabled. Each stays down if its host fails, regardless of spare
/// capacity.
pub fn without_restart(state: &PoolState) -> impl Iterator<Item = &Vm> {
    state.vms.values().filter(|vm| {
        let host = vm.placement.and_then(|host| state.hosts.get(&host));
        vm.ha() == HaPolicy::None
            && vm.desired != Desired::Stopped
            && host.is_some_and(Host::is_up)
            && !state.temporary_vms.contains(&vm.id)
    })
}

/// Returns whether the failure of `fail` more hosts can cost the pool its quorum.
#[must_use]
pub fn loses_quorum(state: &PoolState, voters: &[HostId], fail: usize) -> bool {
    let up = voters.iter().copied().filter(|host| state.hosts.get(host).is_some_and(Host::is_up));
    !quorum::survives(state, voters, &up.take(fail).collect::<Vec<_>>())
}

/// Returns all combinations of `size` hosts, or `None` if there are more than [`SETS_MAX`].
fn combinations(hosts: &[HostId], size: usize) -> Option<Vec<Vec<HostId>>> {
    let mut sets: Vec<Vec<HostId>> = vec![Vec::new()];
    for _ in 0..size {
        sets = sets
            .into_iter()
            .flat_map(|set| {
                let next = set.last().and_then(|last| hosts.iter().position(|host| host == last));
                let rest = &hosts[next.map_or(0, |at| at + 1)..];
                rest.iter().map(move |host| [set.as_slice(), &[*host]].concat()).collect::<Vec<_>>()
            })
            .collect();
        if sets.len() > SETS_MAX {
            return None;
        }
    }
    Some(sets)
}

/// Returns what happens if exactly these hosts fail.
pub fn simulate_failure(state: &PoolState, voters: &[HostId], hosts: Vec<HostId>) -> WorstCase {
    let mut draft = state.clone();
    draft.settings.ha_braked = false;
    draft.settings.ha_disarmed = false;
    // The plan assumes that recovery is on, but a host that has not followed that setting has no protection.
    for host in state.unfenced.keys().filter(|host| !state.lacks_fencing(**host)) {
        draft.unfenced.remove(host);
    }
    draft.guest_leases = crate::state::Table::default();
    let needs = |vm: &&Vm| vm.ha() == HaPolicy::Restart && vm.desired != Desired::Stopped;
    let hit = |vm: &&Vm| vm.placement.is_some_and(|host| hosts.contains(&host));
    let affected: Vec<VmId> = state.vms.values().filter(needs).filter(hit).map(|vm| vm.id).collect();
    let has_quorum = quorum::survives(state, voters, &hosts);
    let stalls = |id: &VolumeId| state.volumes.get(id).is_some_and(|it| would_stall(state, &hosts, it));
    let halts =
        |vm: &&Vm| !has_quorum && vm.ha() == HaPolicy::Restart || vm.open_volumes().any(|id| stalls(&id));
    let survivors = || state.vms.values().filter(|vm| vm.is_reported_running() && !hit(vm));
    let halted = survivors().filter(halts).map(|vm| vm.id).collect();
    let stalled = survivors().flat_map(Vm::open_volumes).filter(|id| has_quorum && stalls(id)).collect();
    if !has_quorum {
        let reason = "the pool would lose quorum, so it could not restart the VM";
        let reasons = affected.iter().map(|_| reason.to_owned()).collect();
        return WorstCase { hosts, restarts: affected.len(), unplaced: affected, reasons, halted, stalled };
    }
    for host in &hosts {
        advance(&mut draft, Command::Host(HostCommand::HostLost { host: *host }));
    }
    loop {
        let recoveries: Vec<Command> = plan(&draft, &LeaderView::at(0))
            .into_iter()
            .filter(|command| matches!(command, Command::Vm(VmCommand::RecoverVm { .. })))
            .collect();
        if recoveries.is_empty() {
            break;
        }
        for command in recoveries {
            advance(&mut draft, command);
        }
    }
    let why_down = |id: &VmId| {
        let vm = draft.vms.get(id)?;
        let host = vm.placement.and_then(|host| draft.hosts.get(&host));
        let is_placed = host.is_some_and(Host::is_up);
        let missing = || draft.unreachable_boot_data(vm).map(|obstacle| obstacle.to_string());
        let no_place = || match draft.host_for(vm) {
            _ if vm.placement.is_some_and(|host| draft.unfenced.contains(&host)) => {
                "its host is not fenced yet, so it would wait for `poolctl host confirm-dead`".to_owned()
            }
            Err(obstacle) => obstacle.to_string(),
            Ok(_) => "it would not be restarted".to_owned(),
        };
        missing().or_else(|| (!is_placed).then(no_place))
    };
    let restarts = affected.len();
    let down = affected.into_iter().filter_map(|id| why_down(&id).map(|why| (id, why)));
    let (unplaced, reasons) = down.unzip();
    WorstCase { hosts, restarts, unplaced, reasons, halted, stalled }
}

fn advance(draft: &mut PoolState, command: Command) {
    // Ignore a rejected command: the VM that it would have restarted is then reported as down in the simulated host
    // failure.
    if let Ok((next, _)) = draft.rehearse(command, 0) {
        *draft = next;
    }
}
