//! Explanations for operators: why a VM is on its host or does not run, and what blocks volumes and tasks.

use crate::{
    apply::{PlacementPurpose, unready_networks},
    limits::RESTART_STABLE_MS,
    state::{
        ContainerHealth, ContainerPhase, Desired, GroupStrength, HostState, NetworkFault, PoolState,
        StartCause, Vm,
    },
};
use std::cmp::Reverse;
use types::HostId;

pub mod firewall;
mod hosts;
mod owners;
mod placement;
mod task;
mod volume;

pub(crate) use hosts::stuck_process;
pub use owners::{OwnerReport, OwnerReports, Stall};
pub use volume::{NextStep, VolumeExplanation, explain_volume, replica_gone_since};

#[cfg(test)]
mod tests;

/// Number of consecutive quick reboots that is reported as a boot loop. Installers and updates reboot once or twice.
const BOOT_LOOP_REBOOTS: u32 = 3;

/// Time for which a restart after a host failure is shown with the VM: long enough to respond to the alert.
const RECOVERY_SHOWN_MS: u64 = 15 * 60 * 1000;

/// Explains why a VM is in its current state, and which hosts could run it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// Sentences that explain why the VM is in its current state. Reasons specific to one host are in `hosts`.
    pub reasons: Vec<String>,
    /// Each member host's suitability for running the VM, best candidate first.
    pub hosts: Vec<Verdict>,
}

/// How suitable one host is for the VM whose placement is being explained.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    pub host: HostId,
    /// Rank among the suitable hosts, starting at 1; `None` if the host is unsuitable.
    pub rank: Option<u32>,
    /// The reasons why the host is unsuitable, or the facts behind its rank.
    pub reasons: Vec<String>,
}

/// Explains a VM's state and rates each host as a place for it.
#[must_use]
pub fn explain(state: &PoolState, vm: &Vm) -> Explanation {
    Explanation { reasons: reasons(state, vm), hosts: verdicts(state, vm) }
}

/// Returns a VM's current problem, if any. A VM in a boot loop has a problem even while it runs. `now_ms` is Unix time.
#[must_use]
pub fn problem(state: &PoolState, vm: &Vm, now_ms: u64) -> Option<String> {
    let is_young = now_ms.saturating_sub(vm.running_since_ms) < RESTART_STABLE_MS;
    let has_failed = || {
        let is_unstable = vm.failures > 0 && vm.is_reported_running() && is_young;
        is_unstable.then(|| {
            let failures = vm.failures;
            format!("it is running again after crashing soon after start (consecutive failures: {failures})")
        })
    };
    let reboots = || {
        let is_looping = vm.reboots >= BOOT_LOOP_REBOOTS && vm.placement.is_some() && is_young;
        is_looping.then(|| {
            let (reboots, name) = (vm.reboots, &vm.name);
            format!(
                "its guest has rebooted {reboots} times in a row, each time within a minute: see `poolctl console log {name} --previous`"
            )
        })
    };
    let waits = || {
        let other = state.start_order_blocker(vm, now_ms)?;
        Some(format!("it waits for vm {}, by the start order of their group", other.name))
    };
    hosts::wait(state, vm)
        .or_else(|| without_space(state, vm))
        .or_else(|| without_network(state, vm))
        .or_else(|| stranded(state, vm))
        .or_else(|| vm.placement.and_then(|_| without_disk(state, vm)))
        .or_else(|| stuck_process(state, vm))
        // The cause of the last restart comes after what holds the VM up now.
        .or_else(|| vm.problem.clone())
        .or_else(has_failed)
        .or_else(reboots)
        .or_else(|| of_container(vm, now_ms))
        .or_else(waits)
}

/// Returns a notice for a VM that has recently been restarted after a host failure. It raises no alert.
#[must_use]
pub fn recent_recovery(vm: &Vm, now_ms: u64) -> Option<String> {
    let is_recent =
        vm.is_reported_running() && now_ms.saturating_sub(vm.running_since_ms) < RECOVERY_SHOWN_MS;
    (vm.start_cause == StartCause::Recovery && is_recent)
        .then(|| "it was restarted after its host failed".to_owned())
}

/// Returns the problem of a running container: a crash loop, a failing health check, or a report of its agent.
fn of_container(vm: &Vm, now_ms: u64) -> Option<String> {
    vm.placement?;
    let (status, name) = (&vm.container.status, &vm.name);
    let is_recent = now_ms.saturating_sub(vm.container.restarted_ms) < RESTART_STABLE_MS;
    if !status.problem.is_empty() {
        Some(format!("its agent reports: {}", status.problem))
    } else if status.phase == ContainerPhase::Restarting || (status.restarts > 1 && is_recent) {
        let (exit, restarts) = (status.describe_exit(name), status.restarts);
        Some(format!("{exit} (restarts: {restarts}); see `poolctl container logs {name}`"))
    } else {
        (status.health == Some(ContainerHealth::Unhealthy))
            .then(|| "it is unhealthy: its health check fails".to_owned())
    }
}

/// Returns the cause and remedy if a guest is paused because its disks are out of space.
fn without_space(state: &PoolState, vm: &Vm) -> Option<String> {
    let disks = vm.short_of_space.iter().filter_map(|volume| state.volumes.get(volume));
    let disks: Vec<_> = disks.map(|volume| volume.name.as_str()).collect();
    (!disks.is_empty()).then(|| {
        format!(
            "its guest is paused because the hosts that store its disk {} have no free space; it resumes when space is \
             available: delete unneeded volumes or snapshots, or add a disk",
            disks.join(", ")
        )
    })
}

/// Returns the cause if a running guest is unreachable because one of its networks has disappeared from its host.
fn without_network(state: &PoolState, vm: &Vm) -> Option<String> {
    let host = state.hosts.get(&vm.placement?).filter(|host| host.is_up() && vm.is_reported_running())?;
    let (network, unready) =
        unready_networks(vm.running_spec(), host).find(|(_, it)| it.fault == NetworkFault::Missing)?;
    let network = state.network_name(network);
    Some(format!("its network {network} is missing at host {}: {}", host.name, unready.reason))
}

/// Returns the cause if a VM is due to boot on a host that can't run it.
fn stranded(state: &PoolState, vm: &Vm) -> Option<String> {
    let (problem, host) = (state.why_stranded(vm)?, state.host_name(vm.placement?));
    Some(format!("it can't run on its host {host}: {problem}; no other host can run it"))
}

/// Returns the cause and remedy if a VM can't open a disk, or has lost one for good while it runs.
fn without_disk(state: &PoolState, vm: &Vm) -> Option<String> {
    if vm.is_reported_running() {
        let (disk, name) = (&state.disk_after_power_loss(vm)?.name, &vm.name);
        return Some(format!(
            "its writes to {disk} are blocked, since every in-sync replica lost power; `poolctl vm reboot {name} --force` restarts it from the flushed data"
        ));
    }
    let volume = state.missing_disk(vm)?;
    let why = state.why_unavailable(volume).unwrap_or_default();
    Some(format!("its disk {} can't be opened: {why}; see `poolctl volume health`", volume.name))
}

fn reasons(state: &PoolState, vm: &Vm) -> Vec<String> {
    let mut reasons = Vec::new();
    reasons.extend(hosts::wait(state, vm).or_else(|| vm.problem.clone()));
    reasons.extend(without_space(state, vm));
    reasons.extend(without_network(state, vm));
    match vm.placement.and_then(|host| state.hosts.get(&host)) {
        None if vm.is_suspended() => {
            reasons.push(format!("it is suspended: resume it with `poolctl vm resume {}`", vm.name));
        }
        None if vm.problem.is_some() => {
            reasons.push(format!("the pool does not start it by itself: run `poolctl vm start {}`", vm.name));
        }
        None if vm.desired == Desired::Stopped => reasons.push("it is stopped".to_owned()),
        None => reasons.push("it has no host".to_owned()),
        Some(host) if host.state == HostState::Lost => {
            reasons.extend(hosts::unmanaged(state, vm, host).filter(|text| !reasons.contains(text)));
        }
        Some(_) if state.is_stranded(vm) => reasons.extend(stranded(state, vm)),
        Some(host) => reasons.push(match vm.start_cause {
            StartCause::Operator => {
                format!("it was started on {}, which had the most free capacity then", host.name)
            }
            StartCause::Restart => format!("it was restarted on the same host, {}", host.name),
            StartCause::Recovery => format!("it was recovered on {} when its host went down", host.name),
            StartCause::Migration => format!("it was migrated to {}", host.name),
            StartCause::Reclaim => {
                format!("it returned to {} when the target of its migration failed", host.name)
            }
        }),
    }
    reasons.extend(without_disk(state, vm));
    reasons.extend(stuck_process(state, vm));
    if vm.failures > 0 {
        reasons.push(format!("consecutive failures after start: {}", vm.failures));
    }
    if let Some(home) = vm.home {
        let home = state.host_name(home);
        reasons.push(format!("it was migrated away from {home}, which is out of service; `poolctl host restore {home}` brings it back"));
    }
    if let Some(host) = vm.placement {
        for strength in [GroupStrength::Must, GroupStrength::Should] {
            let broken = state.broken_groups(vm, host, strength);
            reasons.extend(broken.iter().map(|group| {
                format!("its host violates the rule of group {group}; `poolctl balance run` migrates it")
            }));
        }
    }
    reasons
}

fn verdicts(state: &PoolState, vm: &Vm) -> Vec<Verdict> {
    let reserved = state.reserved();
    let mut fitting = Vec::new();
    let mut others = Vec::new();
    for host in state.members() {
        if vm.placement == Some(host.id) {
            others.push(Verdict {
                host: host.id,
                rank: None,
                reasons: vec!["the VM is on this host".to_owned()],
            });
            continue;
        }
        let running = vm.placement.filter(|_| vm.is_reported_running());
        let search = running
            .map_or_else(|| PlacementPurpose::of_start(vm), |source| PlacementPurpose::Migration { source });
        let obstacles = state.obstacles(vm, host, search, &reserved);
        if obstacles.is_empty() {
            fitting.push((state.rank(vm, host, &reserved), host));
        } else {
            let reasons = obstacles.iter().map(ToString::to_string).collect();
            others.push(Verdict { host: host.id, rank: None, reasons });
        }
    }
    fitting.sort_unstable_by_key(|(rank, _)| Reverse(*rank));
    let ranked = (1..).zip(fitting).map(|(place, (rank, host))| {
        let room = [
            format!(
                "disks with an in-sync replica there: {} of {}",
                rank.local_disks,
                vm.running_spec().disks.len()
            ),
            format!("at least {}% of its memory and CPUs would stay free", rank.headroom_permille / 10),
        ];
        let degraded = unready_networks(vm.running_spec(), host).map(|(network, unready)| {
            let (name, fault) = (state.network_name(network), unready.fault.as_str());
            format!("network {name} is {fault} there: {}", unready.reason)
        });
        Verdict { host: host.id, rank: Some(place), reasons: room.into_iter().chain(degraded).collect() }
    });
    ranked.chain(others).collect()
}
