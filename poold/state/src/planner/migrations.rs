//! Planning for long-running tasks: drain, restore and balance, a few migrations at a time, and the steps of clones,
//! snapshots and templates.

use super::{Draft, is_shutdown_drain};
use crate::{
    apply::placement::balance,
    command::{Command, MigrationCommand, PoolCommand, TemplateCommand, VmCommand},
    limits::PLANNED_MOVE_RETRY_MS,
    state::{HostMaintenance, MigrationCause, MigrationOutcome, TaskKind, Vm},
};
use types::{HostId, TaskId, VmId};

impl Draft {
    /// Starts queued migrations that are within the concurrency limits, oldest first, and aborts those that can no
    /// longer start.
    pub(super) fn begin_queued_migrations(&mut self) {
        let queued = self.running_migrations().filter(|migration| migration.is_queued());
        let queued: Vec<_> = queued.map(|migration| migration.id).collect();
        for migration in queued {
            let turn = self.state.migrations.get(&migration).filter(|it| self.state.waits_for(it).is_none());
            if turn.is_none() {
                continue;
            }
            if let Err(Some(obstacle)) =
                self.try_propose(Command::Migration(MigrationCommand::BeginMigration { migration }))
            {
                let reason =
                    format!("could not start after waiting in the queue: {obstacle}; {}", obstacle.remedy());
                self.propose(Command::Migration(MigrationCommand::MigrationAbort { migration, reason }));
            }
        }
    }

    /// Proposes the next steps of each running task, and finishes the tasks that have reached their goal.
    pub(super) fn advance_tasks(&mut self) {
        let tasks: Vec<_> = self.running_tasks().map(|task| (task.id, task.kind)).collect();
        for (task, kind) in tasks {
            match kind {
                TaskKind::HostDrain { host } | TaskKind::HostRemove { host, .. } => {
                    self.drain(host);
                    self.give_up_stuck_drain(task, host);
                }
                TaskKind::HostRestore { host } => self.restore(host),
                TaskKind::PoolBalance => self.balance(task),
                TaskKind::VmClone { .. } => {
                    self.propose_repeatedly(Command::Vm(VmCommand::StepVmClone { task }));
                    continue;
                }
                TaskKind::VmSnapshot { .. } | TaskKind::VmRevert { .. } => {
                    self.propose_repeatedly(Command::Vm(VmCommand::StepVmSnapshot { task }));
                    continue;
                }
                TaskKind::TemplateCreate
                | TaskKind::TemplateCopy
                | TaskKind::VmCreate
                | TaskKind::ContainerUpdate => {
                    self.propose_repeatedly(Command::Template(TemplateCommand::StepProvisioning { task }));
                    continue;
                }
                TaskKind::VmStart
                | TaskKind::VmStop
                | TaskKind::VmReboot
                | TaskKind::VmSuspend
                | TaskKind::Backup { .. }
                | TaskKind::VmMigrate { .. }
                | TaskKind::VolumeServe { .. }
                | TaskKind::VolumeClose { .. }
                | TaskKind::VolumeImport { .. }
                | TaskKind::VolumeExport { .. }
                | TaskKind::VolumeCopy { .. }
                | TaskKind::VolumeScrub { .. }
                | TaskKind::SnapshotTake { .. }
                | TaskKind::SnapshotDelete { .. }
                | TaskKind::VolumeRewrite { .. } => continue,
                // A disk removal needs no steps here: the general replica planning relocates the disk's replicas.
                TaskKind::DiskRemove { .. } | TaskKind::VolumeMove { .. } => {}
            }
            // Always try `FinishTask`; the draft state rejects it until the task has nothing left to do.
            self.propose(Command::Pool(PoolCommand::FinishTask { task }));
        }
    }

    /// Proposes the command `step` repeatedly until it is rejected, advancing its task as far as possible without
    /// waiting for a host.
    fn propose_repeatedly(&mut self, step: Command) {
        let mut before = self.commands.len();
        self.propose(step.clone());
        while self.commands.len() > before {
            before = self.commands.len();
            self.propose(step.clone());
        }
    }

    /// Deletes the volumes of deleted templates. A volume that is still being read or cloned is deleted later.
    pub(super) fn drop_template_disks(&mut self) {
        for volume in self.state.unneeded_template_disks() {
            self.propose(Command::Template(TemplateCommand::DropTemplateDisk { volume }));
        }
    }

    /// Drops surplus copies of templates and creates missing ones. Starts only one copy per pass, since this is not
    /// urgent.
    pub(super) fn copy_templates(&mut self) {
        for (template, version) in self.state.surplus_copies() {
            self.propose(Command::Template(TemplateCommand::DropTemplateCopy { template, version }));
        }
        for (template, version) in self.state.copies_due(self.now_ms) {
            let before = self.commands.len();
            self.propose(Command::Template(TemplateCommand::CopyTemplate { template, version }));
            if self.commands.len() > before {
                return;
            }
        }
    }

    fn drain(&mut self, host: HostId) {
        let drains = |duty| matches!(duty, HostMaintenance::Draining { .. });
        if !self.state.hosts.get(&host).is_some_and(|host| drains(host.duty)) {
            return;
        }
        let may_move = |vm: &VmId| self.state.vms.get(vm).is_some_and(|vm| self.may_migrate(vm));
        let vms: Vec<VmId> = self.state.drain_order(host).into_iter().filter(may_move).collect();
        for vm in vms {
            if let Ok(target) = self.state.migration_target(vm) {
                self.begin(vm, host, target, MigrationCause::Drain);
            }
        }
    }

    /// Fails a host drain if none of its remaining VMs can be migrated and the obstacles are permanent, so that the
    /// caller learns of them at once. A drain for a host shutdown is exempt, since the host itself decides what happens
    /// to its VMs.
    fn give_up_stuck_drain(&mut self, task: TaskId, host: HostId) {
        let is_own = self.state.tasks.get(&task).is_none_or(is_shutdown_drain);
        // Don't give up while any migration is running: it reserves capacity on two hosts, so its end may unblock the
        // drain.
        let is_busy = self.running_migrations().next().is_some();
        if is_own || is_busy {
            return;
        }
        let stays = self.state.drain_blockers(host);
        let is_over =
            stays.len() == self.state.vms_on(host).count() && stays.iter().all(|stay| !stay.is_transient);
        if let Some(problem) = self.state.drain_rejection(host, &stays).filter(|_| is_over) {
            let problem = format!("{problem}; the host stays cordoned; {}", problem.remedy());
            self.propose(Command::Pool(PoolCommand::FailTask { task, problem }));
        }
    }

    fn restore(&mut self, host: HostId) {
        let away: Vec<(VmId, HostId)> = self
            .state
            .vms_at_home_on(host)
            .filter(|vm| self.may_migrate(vm))
            .filter_map(|vm| Some((vm.id, vm.placement?)))
            .collect();
        for (vm, source) in away {
            self.begin(vm, source, host, MigrationCause::Restore);
        }
    }

    fn balance(&mut self, task: TaskId) {
        let plan = match self.state.balancing.task == Some(task) {
            true => Vec::from_iter(balance::automatic::next_migration(&self.state, task, self.now_ms)),
            false => balance::plan(&self.state),
        };
        for next in plan {
            if self.state.vms.get(&next.vm).is_some_and(|vm| self.may_migrate(vm)) {
                self.begin(next.vm, next.source, next.target, MigrationCause::Balance);
            }
        }
    }

    pub(super) fn begin(&mut self, vm: VmId, source: HostId, target: HostId, cause: MigrationCause) {
        if self.state.exceeded_migration_limits(source, target).is_empty() {
            self.propose(Command::Migration(MigrationCommand::QueueMigration { vm, target, cause }));
        }
    }

    /// Returns whether a VM is running, is not migrating, and has had no recent failed migration.
    pub(super) fn may_migrate(&self, vm: &Vm) -> bool {
        let failed_lately = self.state.migrations.values().any(|migration| {
            let failed = migration.outcome == MigrationOutcome::Failed;
            let retry_ms = migration.ended_ms.map_or(0, |end| end.saturating_add(PLANNED_MOVE_RETRY_MS));
            migration.vm == vm.id && failed && self.now_ms < retry_ms
        });
        vm.is_reported_running() && vm.intent.is_none() && !failed_lately
    }
}
