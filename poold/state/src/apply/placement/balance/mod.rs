//! Load balancing: plans migrations that satisfy affinity and anti-affinity groups and even out the hosts' memory
//! usage.
//!
//! The plan has two steps, each with as few migrations as possible. First, VMs that violate a group rule go to hosts
//! where they don't. Then VMs go from the fullest host to the emptiest while that narrows the gap. The plan is
//! deterministic, and is empty for a state in which it has been carried out.

use crate::{
    apply::{PlacementPurpose, Reserved, permille},
    limits::{BALANCE_MOVES_MAX, BALANCE_SPREAD_PERMILLE},
    state::{GroupStrength, Host, PoolState, Vm},
};
use types::{HostId, VmId};

pub mod automatic;
#[cfg(test)]
mod tests;

/// One migration of a balancing plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedMigration {
    /// The VM to migrate.
    pub vm: VmId,
    /// The VM's current host.
    pub source: HostId,
    /// The host to migrate the VM to.
    pub target: HostId,
    /// The reason for the migration.
    pub reason: BalanceReason,
}

/// The reason why a balancing plan migrates a VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BalanceReason {
    /// Running the VM on its current host violates the rule of a group, such as affinity or anti-affinity.
    Group {
        /// Name of the group.
        group: String,
    },
    /// The VM's host has a higher memory load than other hosts.
    Load,
}

impl std::fmt::Display for BalanceReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Group { group } => write!(f, "group {group}"),
            Self::Load => f.write_str("load"),
        }
    }
}

/// Returns the migrations that balance the pool, in the order in which they should start; at most
/// [`BALANCE_MOVES_MAX`].
#[must_use]
pub fn plan(state: &PoolState) -> Vec<PlannedMigration> {
    let mut draft = state.clone();
    let mut moves = Vec::new();
    while moves.len() < BALANCE_MOVES_MAX {
        let Some(next) = fix_group_violation(&draft).or_else(|| even_load(&draft)) else { break };
        // Apply the planned migration to the draft by changing only the VM's placement. The draft is discarded after
        // planning, so its other fields need not match.
        if let Some(vm) = draft.vms.get_mut(&next.vm) {
            vm.placement = Some(next.target);
        }
        // End the plan if it would migrate a VM a second time, which wastes a migration and could make the plan cycle.
        if moves.iter().any(|earlier: &PlannedMigration| earlier.vm == next.vm) {
            break;
        }
        moves.push(next);
    }
    moves
}

/// Returns one sentence for each group rule violation that remains after the given migrations.
#[must_use]
pub fn violations_after(state: &PoolState, moves: &[PlannedMigration]) -> Vec<String> {
    let mut draft = state.clone();
    for next in moves {
        if let Some(vm) = draft.vms.get_mut(&next.vm) {
            vm.placement = Some(next.target);
        }
    }
    let violation = |vm: &Vm| {
        let host = vm.placement?;
        let group = *violated_groups(&draft, vm, host).first()?;
        let (name, host) = (&vm.name, draft.host_name(host));
        Some(format!(
            "vm {name} on host {host} violates the rule of group {group}; `poolctl vm explain {name}` shows why it stays"
        ))
    };
    draft.vms.values().filter_map(violation).collect()
}

/// Returns whether the pool may migrate a VM automatically.
fn is_migratable(state: &PoolState, vm: &Vm) -> bool {
    let up = vm.placement.and_then(|host| state.hosts.get(&host)).is_some_and(Host::is_up);
    let wanted = vm.desired != crate::state::Desired::Stopped;
    up && wanted && vm.intent.is_none() && vm.running_epoch == Some(vm.epoch)
}

fn violated_groups<'s>(state: &'s PoolState, vm: &Vm, host: HostId) -> Vec<&'s str> {
    let mut broken = state.broken_groups(vm, host, GroupStrength::Must);
    broken.extend(state.broken_groups(vm, host, GroupStrength::Should));
    broken
}

fn fix_group_violation(state: &PoolState) -> Option<PlannedMigration> {
    let reserved = state.reserved();
    state.vms.values().filter(|vm| is_migratable(state, vm)).find_map(|vm| {
        let source = vm.placement?;
        let now = violated_groups(state, vm, source);
        let group = (*now.first()?).to_owned();
        let search = PlacementPurpose::Migration { source };
        let better = state.hosts.values().filter(|host| {
            violated_groups(state, vm, host.id).len() < now.len()
                && state.obstacles(vm, host, search, &reserved).is_empty()
        });
        let target = better.max_by_key(|host| state.rank(vm, host, &reserved))?.id;
        Some(PlannedMigration { vm: vm.id, source, target, reason: BalanceReason::Group { group } })
    })
}

fn even_load(state: &PoolState) -> Option<PlannedMigration> {
    let reserved = state.reserved();
    let used = |host: &Host| reserved.get(&host.id).copied().unwrap_or_default().memory.0;
    let load = |host: &Host| permille(used(host), host.vm_memory.0);
    let serving: Vec<&Host> = state.hosts.values().filter(|host| host.takes_vms()).collect();
    let fullest = serving.iter().max_by_key(|host| (load(host), std::cmp::Reverse(host.id)))?;
    let emptiest = serving.iter().min_by_key(|host| (load(host), host.id))?;
    let spread = load(fullest) - load(emptiest);
    if spread < BALANCE_SPREAD_PERMILLE {
        return None;
    }
    let search = PlacementPurpose::Migration { source: fullest.id };
    let after = |vm: &Vm| {
        let from = permille(used(fullest).saturating_sub(Reserved::of(vm).memory.0), fullest.vm_memory.0);
        let to = permille(used(emptiest).saturating_add(Reserved::of(vm).memory.0), emptiest.vm_memory.0);
        from.abs_diff(to)
    };
    let fits = |vm: &&Vm| {
        is_migratable(state, vm)
            && after(vm) < spread
            && violated_groups(state, vm, emptiest.id).len() <= violated_groups(state, vm, fullest.id).len()
            && state.obstacles(vm, emptiest, search, &reserved).is_empty()
    };
    let vm = state.vms_on(fullest.id).filter(fits).min_by_key(|vm| (after(vm), vm.id))?;
    Some(PlannedMigration { vm: vm.id, source: fullest.id, target: emptiest.id, reason: BalanceReason::Load })
}
