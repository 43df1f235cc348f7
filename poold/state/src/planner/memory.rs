//! Migrates containers away from hosts that are low on memory, one at a time for each host.

use super::Draft;
use crate::{
    apply::Reserved,
    state::{Migration, MigrationCause, Vm},
};
use std::cmp::Reverse;
use types::{HostId, VmId};

/// Pause after a migration, in which its source and target can report their memory again.
const SETTLE_MS: u64 = 15_000;

/// How long a container stays after a migration, so that a large one does not bounce between hosts.
const COOLDOWN_MS: u64 = 600_000;

impl Draft {
    pub(super) fn relieve_low_memory(&mut self) {
        for host in self.state.low_memory_hosts.clone() {
            if let Some((vm, target)) = self.next_to_leave(host) {
                self.begin(vm, host, target, MigrationCause::LowMemory);
            }
        }
    }

    /// Chooses the container that can exceed its reservation the most, and its target.
    fn next_to_leave(&self, host: HostId) -> Option<(VmId, HostId)> {
        let recent = |ms: u64| {
            let is_recent =
                move |it: &&Migration| it.ended_ms.is_none_or(|end| self.now_ms < end.saturating_add(ms));
            self.state
                .migrations
                .values()
                .filter(|it| it.cause == MigrationCause::LowMemory)
                .filter(is_recent)
        };
        let has_memory = |id: &HostId| !self.state.low_memory_hosts.contains(id);
        if recent(SETTLE_MS).any(|it| it.source == host)
            || !self.state.members().any(|it| it.takes_vms() && has_memory(&it.id))
        {
            return None;
        }
        let may_leave = |vm: &&Vm| {
            vm.spec.container.is_some()
                && self.may_migrate(vm)
                && recent(COOLDOWN_MS).all(|it| it.vm != vm.id)
        };
        let mut containers: Vec<&Vm> = self.state.vms_on(host).filter(may_leave).collect();
        containers
            .sort_by_key(|vm| Reverse(vm.running_spec().memory.0.saturating_sub(Reserved::of(vm).memory.0)));
        containers
            .iter()
            .find_map(|vm| Some((vm.id, self.state.migration_target(vm.id).ok().filter(has_memory)?)))
    }
}
