//! The planner: derives the commands that the leader should propose, such as HA restarts, drain migrations and replica
//! repairs, from the applied state.
//!
//! The planner is stateless: a plan that was never proposed, or was lost with a leader, is derived again from the same
//! state. Planned entries are tried on a copy of the state, so a plan never promises a host's memory twice. Planning
//! starts from the state's index, so its cost depends on the work in progress, not on the pool's size. Maintaining
//! in-sync sets is deliberately left to each volume's owner, since only the owner knows what a replica has.

mod backups;
pub mod disks;
mod memory;
mod migrations;
mod replicas;
mod snapshots;
mod unclaimed;
pub mod voters;
pub mod zones;

#[cfg(test)]
mod tests;

use crate::{
    command::{Command, Govern, HostCommand, MigrationCommand, PoolCommand, VmCommand},
    entry::{Entry, EntryForm, Seed},
    limits::PLAN_COMMANDS_MAX,
    rejection::Rejection,
    state::{Desired, HaPolicy, HostState, Migration, MigrationPhase, PoolState, Task, TaskKind, Vm, Volume},
};
use std::{cmp::Reverse, collections::BTreeSet};
use types::{HostId, VmId};

/// Number of lease renewals after which a daemon that has not taken its step of a migration counts as stalled.
const STALL_RENEWALS: u64 = 15;

/// Inputs to the planner that only the leader has, since they are not part of the replicated pool state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderView {
    /// Current Unix time.
    pub now_ms: u64,
    /// Hosts that have missed several lease renewals and may soon be declared down.
    pub suspects: BTreeSet<HostId>,
}

impl LeaderView {
    /// Returns the leader's view at `now_ms`, with no host suspected of failure.
    #[must_use]
    pub const fn at(now_ms: u64) -> Self {
        Self { now_ms, suspects: BTreeSet::new() }
    }
}

/// Returns the commands that the leader should propose, in order; at most [`PLAN_COMMANDS_MAX`]. Each is idempotent.
#[must_use]
pub fn plan(state: &PoolState, view: &LeaderView) -> Vec<Command> {
    let mut draft = Draft { state: state.clone(), now_ms: view.now_ms, commands: Vec::new() };
    draft.state.update_index();
    draft.expire_overdue_tasks();
    draft.end_stalled_migrations();
    draft.begin_queued_migrations();
    draft.state.shutdown_steps().into_iter().for_each(|step| draft.propose(step.into()));
    for network in state.private_networks.keys().copied().filter(|id| state.due_router_host(*id).is_some()) {
        draft.propose(crate::command::PrivateCommand::PlaceRouter { network }.into());
    }
    draft.recover_vms(&view.suspects);
    draft.restart_cut_off_owners();
    draft.advance_tasks();
    draft.relieve_low_memory();
    draft.drop_old_snapshots();
    draft.drop_template_disks();
    if let Some(volume) = draft.state.next_to_purge(draft.now_ms) {
        draft.propose(crate::command::VolumeCommand::PurgeVolume { volume }.into());
    }
    draft.copy_templates();
    draft.maintain_replicas();
    draft.advance_backups();
    draft.scrub_volumes();
    draft.expire_unclaimed();
    draft.raise_level();
    draft.commands
}

/// The commands that the planner has chosen so far, and the pool state that would result from them.
struct Draft {
    state: PoolState,
    now_ms: u64,
    commands: Vec<Command>,
}

impl Draft {
    /// Adds a command to the plan if the draft state accepts it.
    fn propose(&mut self, command: Command) {
        // Ignore a rejection by the draft state: it only means that the command is not due yet.
        let _ = self.try_propose(command);
    }

    /// Applies a command to the planner's draft state and, if that accepts it, adds it to the plan. Fails with the
    /// rejection, or with `None` if the plan is full.
    fn try_propose(&mut self, command: Command) -> Result<(), Option<Rejection>> {
        if self.commands.len() >= PLAN_COMMANDS_MAX {
            return Err(None);
        }
        let entry = Entry {
            form: EntryForm::Names,
            request_id: None,
            principal: "planner".to_owned(),
            time_ms: self.now_ms,
            seed: Seed([0; 32]),
            command,
        };
        let index = self.state.revision + 1;
        if let Err(refused) = self.state.apply(index, &entry) {
            // Roll back the draft state's revision. The rejected command won't be proposed, so the next command takes
            // its log index; this matters because object IDs derive from log indexes.
            self.state.revision = index - 1;
            return Err(Some(refused));
        }
        self.commands.push(entry.command);
        Ok(())
    }

    fn expire_overdue_tasks(&mut self) {
        let late: Vec<Command> = self
            .running_tasks()
            .filter(|task| self.now_ms >= task.deadline_ms && !is_shutdown_drain(task))
            .filter(|task| !self.state.may_serve_restore(task))
            .map(|task| self.expiry_command(task.id, task.kind))
            .collect();
        for command in late {
            self.propose(command);
        }
    }

    fn expiry_command(&self, task: types::TaskId, kind: TaskKind) -> Command {
        let TaskKind::VmMigrate { migration: id } = kind else {
            return Command::Pool(PoolCommand::ExpireTask { task });
        };
        match self.state.migrations.get(&id).filter(|migration| !migration.is_committed()) {
            Some(migration) => Command::Migration(MigrationCommand::MigrationAbort {
                migration: id,
                reason: format!("timed out in phase {}", migration.phase),
            }),
            None => Command::Pool(PoolCommand::ExpireTask { task }),
        }
    }

    /// Raises the feature level to the highest that every daemon supports. Hosts that are down count too, because they
    /// may return.
    fn raise_level(&mut self) {
        let present = self.state.settings.feature_level;
        if let Some(level) = self.state.level_supported().filter(|level| *level > present) {
            self.propose(Command::Govern(Govern::RaiseFeatureLevel { level }));
        }
    }

    /// Ends migrations whose source daemon makes no progress although its host is alive, for example because its log is
    /// full, and those whose target is silent. The steps expected of the source take only milliseconds, so a shorter timeout is used
    /// instead of the migration step timeout.
    fn end_stalled_migrations(&mut self) {
        let timing = self.state.settings.timing;
        let stalled =
            |since_ms: u64| self.now_ms >= since_ms.saturating_add(STALL_RENEWALS * timing.lease_renew_ms);
        let mut ends = Vec::new();
        for migration in self.running_migrations() {
            let id = migration.id;
            let entered_ms = migration.deadline_ms.saturating_sub(timing.migration_step_ms);
            let waits_for_source = match migration.phase {
                MigrationPhase::Intent => migration.source_fingerprint.is_none(),
                MigrationPhase::Prepared => true,
                _ => false,
            };
            let vm = self.state.vms.get(&migration.vm);
            // Don't time out a post-copy migration here: fetching its remaining pages may take longer, and the source
            // host reports when it ends.
            let may_end = migration.is_committed() && !migration.options.policy.is_post_copy();
            let arrived = vm.filter(|vm| may_end && vm.is_reported_running());
            let waits_for_target =
                migration.phase == MigrationPhase::Intent && !self.state.is_responsive(migration.target);
            if (waits_for_source || waits_for_target) && stalled(entered_ms) {
                let host =
                    self.state.host_name(if waits_for_source { migration.source } else { migration.target });
                let reason =
                    format!("host {host} makes no progress with the migration; check its disk and its log");
                ends.push(Command::Migration(MigrationCommand::MigrationAbort { migration: id, reason }));
            } else if arrived.is_some() && stalled(entered_ms) {
                // The VM runs on the target but the source has not reported, so complete the migration without
                // statistics. The source may still submit them later.
                ends.push(Command::Migration(MigrationCommand::MigrationDone {
                    migration: id,
                    record: None,
                }));
            }
        }
        ends.into_iter().for_each(|command| self.propose(command));
    }

    /// Restarts the VMs of failed hosts on other hosts, in order of priority. Hosts that fail together are declared
    /// down one after another, so the plan treats the `suspects` as down too. They receive no VMs, and capacity is
    /// reserved for their own VMs ahead of VMs with lower priority.
    fn recover_vms(&mut self, suspects: &BTreeSet<HostId>) {
        if self.state.settings.ha_braked || self.state.settings.ha_disarmed {
            return;
        }
        let lost: BTreeSet<HostId> = self.lost_hosts().collect();
        if lost.is_empty() {
            return;
        }
        let mut foreseen = Self { state: self.state.clone(), now_ms: self.now_ms, commands: Vec::new() };
        for host in suspects {
            foreseen.propose(Command::Host(HostCommand::HostLost { host: *host }));
        }
        foreseen.commands.clear();
        let there = foreseen.lost_hosts().flat_map(|host| foreseen.state.vms_on(host));
        let vms = there.filter(|vm| needs_recovery(vm));
        let mut waiting: Vec<(Reverse<u8>, VmId)> =
            vms.map(|vm| (Reverse(vm.spec.priority), vm.id)).collect();
        waiting.sort_unstable();
        for (_, id) in waiting {
            if foreseen.commands.len() >= PLAN_COMMANDS_MAX {
                return;
            }
            let Some(vm) = foreseen.state.vms.get(&id) else { continue };
            // Skip a VM that fits on no host, so that it doesn't block the restart of smaller VMs with lower priority.
            let Ok(host) = foreseen.state.host_for(vm) else { continue };
            let is_due = vm.placement.is_some_and(|placement| lost.contains(&placement));
            let recovery = Command::Vm(VmCommand::RecoverVm { vm: id, expect_epoch: vm.epoch, host });
            foreseen.propose(recovery.clone());
            if is_due {
                self.propose(recovery);
            }
        }
    }

    fn lost_hosts(&self) -> impl Iterator<Item = HostId> {
        self.state.hosts.values().filter(|host| host.state == HostState::Lost).map(|host| host.id)
    }

    /// Restarts running VMs that have a disk whose in-sync replicas all lost power and came back. Unflushed writes may
    /// be lost, which only a rebooted guest can tolerate; without the restart its writes would block forever.
    fn restart_cut_off_owners(&mut self) {
        // Skip VMs whose migration is committed; they are handled once they run on the target. A VM whose migration is
        // not committed is restarted like any other VM with blocked writes.
        let committed = |vm: &&Vm| {
            let migration = vm.intent.and_then(|intent| self.state.migrations.get(&intent.migration));
            migration.is_some_and(|migration| migration.is_committed())
        };
        let vms: BTreeSet<VmId> = self.unsettled().filter_map(|volume| volume.attached_to).collect();
        let vms = vms.iter().filter_map(|id| self.state.vms.get(id));
        let cut_off = vms.filter(|vm| vm.is_reported_running() && !committed(vm));
        let restarts: Vec<Command> = cut_off
            .filter_map(|vm| Some((vm, self.state.disk_after_power_loss(vm)?.name.clone())))
            .map(|(vm, disk)| {
                let problem = format!("every in-sync replica of its disk {disk} had lost power");
                self.state.restart_step(vm, problem)
            })
            .collect();
        restarts.into_iter().for_each(|command| self.propose(command));
    }

    fn running_tasks(&self) -> impl Iterator<Item = &Task> {
        self.state.index.running_tasks().filter_map(|id| self.state.tasks.get(&id))
    }

    fn running_migrations(&self) -> impl Iterator<Item = &Migration> {
        self.state.index.running_migrations().filter_map(|id| self.state.migrations.get(&id))
    }

    /// Returns the volumes that may need action; there are none in an idle, healthy pool.
    fn unsettled(&self) -> impl Iterator<Item = &Volume> {
        self.state.index.unsettled().filter_map(|id| self.state.volumes.get(&id))
    }
}

/// Returns whether a task is a drain that a host started for its own shutdown. Such a task never expires; the host's
/// next boot ends it.
fn is_shutdown_drain(task: &Task) -> bool {
    matches!(task.kind, TaskKind::HostDrain { host } if task.principal == host.to_string())
}

/// Returns whether the pool should restart a VM elsewhere when its host is down.
fn needs_recovery(vm: &Vm) -> bool {
    vm.ha() == HaPolicy::Restart && vm.desired != Desired::Stopped
}
