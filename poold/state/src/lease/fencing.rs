//! Decides when a host reports that its guests and routers no longer follow its lease, or follow it again.

use crate::command::HostCommand;
use crate::state::{PoolState, Unfenced};
use std::collections::BTreeMap;
use types::{HostId, NetworkId, VmId};

/// The lease fields of a configured VM process's latest status.
#[derive(Debug, Clone, Copy)]
pub struct ProcessLease {
    /// The revision as of which the process depends on the lease; `None` if its release always does.
    pub fenced_revision: Option<u64>,
    pub deadline_ns: u64,
}

/// The fencing status of a host's VM processes and routers.
#[derive(Debug, Clone)]
pub struct FencingView {
    /// The end of the host's lease.
    pub deadline_ns: u64,
    /// The VM processes, without a lease if they have not answered or are not configured.
    pub processes: Vec<(VmId, Option<ProcessLease>)>,
    /// For each router, the newest revision at which it was known to follow the lease.
    pub routers: BTreeMap<NetworkId, u64>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum FencingStep {
    Report(HostCommand),
    /// The record stays until these VMs and routers follow the lease.
    Wait(Vec<String>),
}

impl PoolState {
    /// Returns the next step that brings the record of a host's fencing up to date, if it is not.
    pub fn fencing_step(&self, host: HostId, view: impl FnOnce() -> FencingView) -> Option<FencingStep> {
        if self.is_fencing_outdated(host) {
            return Some(FencingStep::Report(HostCommand::UpdateFencing { host }));
        }
        let Some(&Unfenced::Ending { since }) = self.unfenced.get(&host) else { return None };
        let view = view();
        // A process may have extended its own deadline beyond the host's lease just before it learned of the change.
        let follows = |lease: &ProcessLease| {
            lease.fenced_revision.is_none_or(|revision| revision >= since)
                && lease.deadline_ns <= view.deadline_ns
        };
        let vms = view.processes.iter().filter(|(_, lease)| !lease.as_ref().is_some_and(follows));
        let vms = vms
            .map(|(id, _)| self.vms.get(id).map_or_else(|| id.to_string(), |vm| format!("vm {}", vm.name)));
        let routers = self.routers_on(host).filter(|id| view.routers.get(id) < Some(&since));
        let routers = routers.map(|id| format!("the router of network {}", self.network_name(id)));
        let unfenced: Vec<String> = vms.chain(routers).collect();
        Some(match unfenced.is_empty() {
            true => FencingStep::Report(HostCommand::FencingRestored { host, since }),
            false => FencingStep::Wait(unfenced),
        })
    }
}
