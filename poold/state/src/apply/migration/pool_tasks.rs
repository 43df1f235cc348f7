//! Pool-wide tasks (drain, restore, balance, removal): the migrations that the leader proposes for them, and their
//! completion.
//!
//! Tasks have no coordinator: the planner repeatedly compares the state with the task's goal and proposes the missing
//! steps. A task therefore continues under any leader, and its completion depends only on the pool state.
//!
//! One relocation is not proposed by the leader: a host that can't run VMs hands off the VMs that were to boot on it,
//! because only that host knows that none of their processes is left.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, placement::balance, truncate_text},
    command::{Command, MigrationCommand, VmCommand},
    outcome::Outcome,
    rejection::Rejection,
    state::{
        HostMaintenance, MigrationCause, MigrationOptions, PoolState, ReplicaMove, StartCause, TaskKind,
        TaskState, Vm,
    },
};
use types::{HostId, TaskId, VmId};

impl PoolState {
    /// Returns the command that moves a VM's pending boot to another host, because its current host can't run it. The
    /// current host must have no process for the VM and must not start one.
    ///
    /// If no other host fits, a start that an operator requested fails with the reason; in all other cases the VM keeps
    /// waiting.
    #[must_use]
    pub fn relocate_stranded(&self, vm: &Vm) -> Option<Command> {
        if !self.is_stranded(vm) {
            return None;
        }
        match self.host_for(vm) {
            Ok(target) => Some(
                MigrationCommand::QueueMigration { vm: vm.id, target, cause: MigrationCause::Operator }
                    .into(),
            ),
            Err(obstacle) => (vm.start_cause == StartCause::Operator).then(|| {
                VmCommand::VmFailed { vm: vm.id, epoch: vm.epoch, problem: obstacle.to_string() }.into()
            }),
        }
    }
}

impl Change<'_> {
    pub(crate) fn move_vm(&mut self, id: VmId, target: HostId, cause: MigrationCause) -> Applied {
        if cause == MigrationCause::Operator && !self.state.replays(OldRule::NoHostProblems) {
            return self.boot_elsewhere(id, target);
        }
        let vm = self.state.vm(id)?;
        if !self.migration_is_still_needed(vm, target, cause) {
            return Err(Rejection::MigrationNotNeeded { vm: vm.name.clone() });
        }
        let home = if cause == MigrationCause::Drain { vm.home.or(vm.placement) } else { vm.home };
        let outcome = self.create_migration(id, Some(target), MigrationOptions::default(), cause)?;
        self.vm_mut(id)?.home = home;
        Ok(outcome)
    }

    /// Moves a VM that is due to boot on a host that can't run it to `target`; see [`PoolState::relocate_stranded`].
    /// The VM's start continues under the same task.
    fn boot_elsewhere(&mut self, id: VmId, target: HostId) -> Applied {
        let vm = self.state.vm(id)?;
        let is_from_its_host = vm.placement.is_some_and(|host| self.principal == host.to_string());
        if !is_from_its_host || !self.state.is_stranded(vm) {
            return Err(Rejection::MigrationNotNeeded { vm: vm.name.clone() });
        }
        let cause =
            if vm.start_cause == StartCause::Operator { vm.start_cause } else { StartCause::Recovery };
        self.state.check_fits(vm, target)?;
        let beginning = self.epoch_start_kind(id, cause)?;
        self.place(id, target, &beginning)?;
        Ok(Outcome::Vm(id))
    }

    /// Returns whether the reason for a planned migration (a host drain, host restore or rebalance) still applies.
    fn migration_is_still_needed(&self, vm: &Vm, target: HostId, cause: MigrationCause) -> bool {
        let source = vm.placement.and_then(|host| self.state.hosts.get(&host));
        match cause {
            MigrationCause::Operator => true,
            MigrationCause::Drain => {
                source.is_some_and(|host| matches!(host.duty, HostMaintenance::Draining { .. }))
            }
            MigrationCause::Restore => {
                vm.home == Some(target) && self.task_runs(TaskKind::HostRestore { host: target })
            }
            MigrationCause::LowMemory => {
                source.is_some_and(|host| self.state.low_memory_hosts.contains(&host.id))
            }
            MigrationCause::StorageCutOff => source.is_some_and(|host| self.state.is_cut_off(vm, host.id)),
            MigrationCause::Balance => self.task_runs(TaskKind::PoolBalance),
        }
    }

    fn task_runs(&self, kind: TaskKind) -> bool {
        self.state.tasks.values().any(|task| task.is_running() && task.kind == kind)
    }

    pub(crate) fn start_balance(&mut self) -> Applied {
        // An automatic run in progress continues as a manual one.
        self.state.balancing.task = None;
        let running = |task: &&crate::state::Task| task.is_running() && task.kind == TaskKind::PoolBalance;
        if let Some(task) = self.state.tasks.values().find(running) {
            return Ok(Outcome::Task(task.id));
        }
        let object = format!("pool {}", self.state.settings.name);
        let task = self.create_pool_task(TaskKind::PoolBalance, object, crate::limits::PLANNED_WORK_MS);
        if balance::plan(self.state).is_empty() {
            self.end_task(task, TaskState::Done);
        }
        Ok(Outcome::Task(task))
    }

    /// Fails a drain or host removal that is blocked by VMs that can't leave the host. The host stays cordoned, as
    /// after a timeout.
    pub(crate) fn fail_task(&mut self, id: TaskId, problem: &str) -> Applied {
        let task = self.state.task(id)?;
        if !task.is_running() {
            return Err(Rejection::TaskEnded { task: id });
        }
        let (TaskKind::HostDrain { host } | TaskKind::HostRemove { host, .. }) = task.kind else {
            return Err(Rejection::TaskNotFinished { task: id });
        };
        if self.state.drain_blockers(host).is_empty() {
            return Err(Rejection::TaskNotFinished { task: id });
        }
        self.abort_drain(
            host,
            HostMaintenance::Cordoned,
            TaskState::Failed { problem: truncate_text(problem) },
        )?;
        Ok(Outcome::Task(id))
    }

    pub(crate) fn finish_task(&mut self, id: TaskId) -> Applied {
        let task = self.state.task(id)?;
        if !task.is_running() {
            return Err(Rejection::TaskEnded { task: id });
        }
        if self.state.balancing.task == Some(id) {
            return self.finish_automatic_balance(id);
        }
        let kind = task.kind;
        let reached = match kind {
            TaskKind::HostDrain { host } => self.host_is_drained(host),
            TaskKind::HostRemove { host, .. } => self.is_ready_for_removal(host),
            TaskKind::HostRestore { host } => self.vms_drained_from(host).is_empty(),
            TaskKind::DiskRemove { disk, .. } => self.disk_is_empty(disk),
            TaskKind::VolumeMove { volume, from, to } => {
                return self.finish_move(volume, ReplicaMove { task: id, from, to });
            }
            TaskKind::PoolBalance => {
                let moving = |cause| cause == MigrationCause::Balance;
                !self.state.running_migrations().any(|migration| moving(migration.cause))
                    && balance::plan(self.state).is_empty()
            }
            TaskKind::VmStart
            | TaskKind::VmStop
            | TaskKind::VmReboot
            | TaskKind::VmSuspend
            | TaskKind::VmMigrate { .. }
            | TaskKind::VolumeServe { .. }
            | TaskKind::VolumeClose { .. }
            | TaskKind::VolumeImport { .. }
            | TaskKind::VolumeExport { .. }
            | TaskKind::VolumeCopy { .. }
            | TaskKind::SnapshotTake { .. }
            | TaskKind::SnapshotDelete { .. }
            | TaskKind::VolumeScrub { .. }
            | TaskKind::VmClone { .. }
            | TaskKind::VmSnapshot { .. }
            | TaskKind::VmRevert { .. }
            | TaskKind::TemplateCreate
            | TaskKind::TemplateCopy
            | TaskKind::Backup { .. }
            | TaskKind::VmCreate
            | TaskKind::ContainerUpdate
            | TaskKind::VolumeRewrite { .. } => false,
        };
        if !reached {
            return Err(Rejection::TaskNotFinished { task: id });
        }
        match kind {
            TaskKind::HostDrain { host } => self.finish_drain(host, id)?,
            TaskKind::HostRemove { host, .. } => drop(self.finish_host_removal(host, id)?),
            TaskKind::DiskRemove { disk, .. } => self.finish_disk_removal(disk, id)?,
            _ => self.end_task(id, TaskState::Done),
        }
        Ok(Outcome::Task(id))
    }
}
