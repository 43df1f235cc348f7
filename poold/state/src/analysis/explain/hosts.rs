//! Explains what a VM waits for while a host is silent, down or stuck, and what ends the wait.

use crate::state::{Desired, HaPolicy, Host, PoolState, ProcessFault, Vm, VmState};

/// Returns the cause and remedy if a VM can't reach its wanted state because of a host that does not respond.
pub(super) fn wait(state: &PoolState, vm: &Vm) -> Option<String> {
    let host = state.hosts.get(&vm.placement?)?;
    if let Some(target) = state.lost_target(vm) {
        let (name, remedy) = (&target.name, state.confirmation(target));
        return Some(format!(
            "its migration's target {name} is down, and may have taken the guest over: {remedy}"
        ));
    }
    let name = &host.name;
    if host.is_up() {
        let is_due = !vm.is_reported_running() || vm.desired == Desired::Stopped;
        return (is_due && !state.is_responsive(host.id)).then(|| {
            format!("its host {name} does not respond: bring it back, or wait until it is declared down")
        });
    }
    if let Some(lease) = state.guest_lease(vm) {
        if lease.is_revoked || vm.desired == Desired::Stopped {
            return Some(format!("it ends on host {name} when its lease has expired"));
        }
        // Only the daemon can report the end of a start or migration.
        let is_settled = matches!(state.vm_state(vm), VmState::Running | VmState::Paused);
        return unmanaged(state, vm, host).filter(|_| !is_settled);
    }
    let needs_no_lease = vm.is_lease_exempt() || state.unfenced.contains(&host.id);
    if needs_no_lease && state.unmanaged_vms(host.id).next().is_some() {
        return Some(format!("it may still run on host {name}: {}", state.confirmation(host)));
    }
    let why = if vm.ha() == HaPolicy::None {
        format!(
            "automatic restart is disabled for this VM: {} and start it elsewhere",
            state.confirmation(host)
        )
    } else if needs_no_lease {
        format!("it may still run there, because recovery was off: {}", state.confirmation(host))
    } else if state.settings.ha_braked {
        "recovery is on hold: check the hosts, then run `poolctl ha resume`".to_owned()
    } else if state.settings.ha_disarmed {
        "recovery is disabled: enable it with `poolctl ha arm`".to_owned()
    } else {
        let obstacle = state.host_for(vm).err()?;
        format!("no other host can run it: {}", obstacle.remedy())
    };
    Some(format!("host {name} is down, and {why}"))
}

/// Returns the state of a VM that runs on `host` without its daemon.
pub(super) fn unmanaged(state: &PoolState, vm: &Vm, host: &Host) -> Option<String> {
    let name = &host.name;
    let runs = state.guest_lease(vm).is_some_and(|lease| !lease.is_revoked);
    runs.then(|| format!("it runs unmanaged: start poold on host {name}, or run `poolctl ha recover {name}`"))
}

/// Returns the cause and remedy if a host can't go on with one of a VM's processes.
pub(crate) fn stuck_process(state: &PoolState, vm: &Vm) -> Option<String> {
    let (host, fault) = state.stuck_process(vm)?;
    let (host, name) = (state.host_name(host), &vm.name);
    let remedy = if vm.desired == Desired::Stopped {
        format!("`poolctl vm stop {name} --force` ends the process")
    } else if state.check_steady(vm.id).is_ok() {
        format!("`poolctl vm reboot {name} --force` replaces the process")
    } else {
        format!("run `poolctl vm stop {name} --force`, and start it again")
    };
    Some(match fault {
        ProcessFault::Hangs => format!("its process on host {host} does not respond: {remedy}"),
        ProcessFault::Fails { text } => {
            format!("host {host} can't {text}; remove the cause, or else {remedy}")
        }
    })
}
