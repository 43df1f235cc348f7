//! Records the reports about a container's process, and about hosts that run out of memory.

use crate::{
    apply::{Applied, Change, truncate_text},
    outcome::Outcome,
    state::{ContainerHealth, ContainerPhase, ContainerStatus, Desired, EventKind},
};
use types::{Epoch, HostId, VmId};

impl Change<'_> {
    pub(super) fn report_container(&mut self, id: VmId, epoch: Epoch, status: &ContainerStatus) -> Applied {
        let vm = self.placed_at(id, epoch)?.clone();
        vm.as_container()?;
        let status = ContainerStatus { problem: truncate_text(&status.problem), ..status.clone() };
        // A short command may end before its host has seen the VM running. Its start has succeeded all the same.
        if !vm.is_reported_running() && status.phase == ContainerPhase::Exited {
            self.vm_running(id, epoch)?;
        }
        if vm.desired != Desired::Stopped && vm.reboot.is_none() {
            for (kind, message) in events(&vm.name, &vm.container.status, &status) {
                self.vm_event(kind, id, message);
            }
        }
        for mount in vm.running_spec().mounts().filter(|_| status.mounted) {
            self.volume_mut(mount.volume)?.known_empty = false;
        }
        let now_ms = self.time_ms;
        self.vm_mut(id)?.container.record(status, now_ms);
        Ok(Outcome::Vm(id))
    }

    pub(super) fn note_low_memory(&mut self, host: HostId) -> Applied {
        self.check_member(host)?;
        if self.state.low_memory_hosts.insert(host) {
            let message = "is low on memory, so its containers are migrated to other hosts".to_owned();
            self.event(EventKind::HostLowMemory, format!("host {}", self.state.host_name(host)), message);
        }
        Ok(Outcome::Done)
    }
}

/// Returns how often a container's process has exited since the boot.
fn exits(status: &ContainerStatus) -> u64 {
    u64::from(status.restarts)
        + u64::from(matches!(status.phase, ContainerPhase::Restarting | ContainerPhase::Exited))
}

fn events(vm: &str, old: &ContainerStatus, new: &ContainerStatus) -> Vec<(EventKind, String)> {
    let mut events = Vec::new();
    // A crash loop must not flood the event log, so equal exits are recorded only when their number has doubled.
    let is_news = exits(new).checked_ilog2() > exits(old).checked_ilog2()
        || (new.exit_code, new.out_of_memory) != (old.exit_code, old.out_of_memory);
    if is_news && new.exit_code.is_some() {
        let kind = if new.exit_code == Some(0) { EventKind::VmChanged } else { EventKind::VmFailed };
        events.push((kind, new.describe_exit(vm)));
    }
    match (old.health == Some(ContainerHealth::Unhealthy), new.health) {
        (false, Some(ContainerHealth::Unhealthy)) => {
            events.push((EventKind::VmFailed, "is unhealthy".into()))
        }
        (true, Some(ContainerHealth::Healthy)) => {
            events.push((EventKind::VmRunning, "is healthy again".into()))
        }
        _ => {}
    }
    // The output of a failing health check may differ each time.
    if old.problem.is_empty() && !new.problem.is_empty() {
        events.push((EventKind::VmFailed, format!("its agent reports: {}", new.problem)));
    }
    events
}
