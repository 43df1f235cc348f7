//! Hosts that hold their lease but can't do their work: they get no VMs, and lose those that they can't serve.

use crate::apply::{Applied, Change, placement::search::check_up};
use crate::command::{Command, MigrationCommand, RestartCause, VmCommand};
use crate::limits::PLANNED_MOVE_RETRY_MS;
use crate::outcome::Outcome;
use crate::state::{Desired, HaPolicy, Impairment, MigrationCause, MigrationOutcome, PoolState, Vm, Volume};
use types::HostId;

impl PoolState {
    #[must_use]
    pub fn is_impaired(&self, host: HostId, impairment: Impairment) -> bool {
        self.impairments.contains(&(host, impairment))
    }

    /// Returns the fault that keeps `vm` away from `host`, if any.
    pub(crate) fn impairment_for(&self, vm: &Vm, host: HostId) -> Option<Impairment> {
        let lag = Some(Impairment::LogLags).filter(|it| self.is_impaired(host, *it));
        lag.or_else(|| self.is_cut_off(vm, host).then_some(Impairment::StorageCutOff))
    }

    /// Returns whether `vm` needs a replica that `host` can't reach.
    #[must_use]
    pub fn is_cut_off(&self, vm: &Vm, host: HostId) -> bool {
        self.is_impaired(host, Impairment::StorageCutOff)
            && self.disks_of(vm).any(|disk| self.in_sync_at(disk, host) < disk.min_isr())
    }

    fn in_sync_at(&self, volume: &Volume, host: HostId) -> usize {
        self.serving_members(volume).filter(|member| self.host_of_store(member.store) == host).count()
    }

    /// Returns the command that moves a running VM away from a host that is cut off from its disks. A guest with
    /// unflushed writes can't migrate, because they can't complete; it is restarted, and then boots elsewhere.
    #[must_use]
    pub fn escape_storage_cut(&self, vm: &Vm, has_unflushed_writes: bool, now_ms: u64) -> Option<Command> {
        let host = vm.placement.filter(|host| vm.is_reported_running() && self.is_cut_off(vm, *host))?;
        let is_usable_elsewhere =
            |disk: &Volume| self.serving_members(disk).count() > self.in_sync_at(disk, host);
        if self.settings.ha_disarmed || self.settings.ha_braked || !self.disks_of(vm).all(is_usable_elsewhere)
        {
            return None;
        }
        let has_failed = self.migrations.values().any(|it| {
            let is_recent = it.ended_ms.is_some_and(|end| now_ms < end.saturating_add(PLANNED_MOVE_RETRY_MS));
            it.vm == vm.id && it.outcome == MigrationOutcome::Failed && is_recent
        });
        if !has_unflushed_writes {
            if vm.intent.is_some() {
                return None;
            }
            if let Some(target) = self.migration_target(vm.id).ok().filter(|_| !has_failed) {
                return Some(
                    MigrationCommand::QueueMigration {
                        vm: vm.id,
                        target,
                        cause: MigrationCause::StorageCutOff,
                    }
                    .into(),
                );
            }
            // The guest can still read, so it is not harmed until it writes.
            if self.disks_of(vm).all(|disk| self.in_sync_at(disk, host) > 0) {
                return None;
            }
        }
        if vm.ha() != HaPolicy::Restart || vm.desired != Desired::Running {
            return None;
        }
        let problem = format!("host {} can't reach the replicas of its disks", self.host_name(host));
        let is_due =
            self.armed_migration(vm).map_or_else(|| self.host_for(vm).is_ok(), |it| !it.is_aborting());
        is_due.then(|| self.restart_step(vm, problem))
    }

    /// Returns the command that restarts a failed VM, or that aborts the armed migration which forbids the restart.
    pub(crate) fn restart_step(&self, vm: &Vm, problem: String) -> Command {
        if let Some(armed) = self.armed_migration(vm) {
            return MigrationCommand::MigrationAbort { migration: armed.id, reason: problem }.into();
        }
        VmCommand::RestartVm { vm: vm.id, expect_epoch: vm.epoch, cause: RestartCause::Failed { problem } }
            .into()
    }
}

impl Change<'_> {
    pub(crate) fn set_impairment(&mut self, id: HostId, impairment: Impairment, is_present: bool) -> Applied {
        check_up(self.state.host(id)?)?;
        if is_present && self.state.impairments.insert((id, impairment)) {
            self.health_event(id, impairment.problem());
        } else if !is_present && self.state.impairments.remove(&(id, impairment)) {
            self.health_event(id, &format!("resolved: {}", impairment.problem()));
        }
        Ok(Outcome::Host(id))
    }
}
