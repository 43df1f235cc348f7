//! Tasks: creation, cancellation, expiry and completion of long-running operations. A VM refers to its running task
//! through its `task` field or its migration `intent`, so code that clears either must also end the task.

use super::{Applied, Change, truncate_text};
use crate::replay::OldRule;
use crate::{
    features::Feature,
    limits::TASKS_MAX,
    outcome::Outcome,
    rejection::Rejection,
    state::request::client_id,
    state::{EventKind, HostMaintenance, MigrationOutcome, StopMode, Task, TaskKind, TaskState},
};
use types::{HostId, TaskId, VmId, VolumeId};

impl Change<'_> {
    /// Creates a task for a VM as part of the current log entry. The caller must store its ID in the VM or migration.
    pub(super) fn create_task(
        &mut self,
        kind: TaskKind,
        vm: VmId,
        executor: Option<HostId>,
        duration_ms: u64,
    ) -> TaskId {
        let vm_name = self.state.vms.get(&vm).map(|vm| vm.name.clone()).unwrap_or_default();
        self.add_task(kind, Some(vm), format!("vm {vm_name}"), executor, duration_ms)
    }

    /// Creates a task for an operation that the leader drives, rather than a particular host. The task belongs to the
    /// Raft entry being applied.
    pub(super) fn create_pool_task(&mut self, kind: TaskKind, object: String, duration_ms: u64) -> TaskId {
        self.add_task(kind, None, object, None, duration_ms)
    }

    /// Creates the task of the current log entry, for an operation by a volume's dedicated process on `host`. The
    /// caller must store the task's ID in the volume's service record.
    pub(super) fn create_volume_task(
        &mut self,
        kind: TaskKind,
        volume: VolumeId,
        host: HostId,
        ms: u64,
    ) -> TaskId {
        let name = self.state.volumes.get(&volume).map(|volume| volume.name.clone()).unwrap_or_default();
        self.add_task(kind, None, format!("volume {name}"), Some(host), ms)
    }

    fn add_task(
        &mut self,
        kind: TaskKind,
        vm: Option<VmId>,
        object: String,
        executor: Option<HostId>,
        duration_ms: u64,
    ) -> TaskId {
        let id = TaskId(self.index);
        self.forget_ended_tasks();
        let task = Task {
            id,
            kind,
            vm,
            object,
            principal: self.principal.to_owned(),
            request_id: client_id(self.request_id).to_owned(),
            executor,
            state: TaskState::Running,
            created_ms: self.time_ms,
            deadline_ms: self.time_ms.saturating_add(duration_ms),
            ended_ms: None,
            notes: Vec::new(),
            metadata: Default::default(),
        };
        self.state.tasks.insert(id, task);
        id
    }

    /// Updates an object's name in running tasks. Tasks that have ended keep the old name.
    pub(super) fn rename_in_tasks(&mut self, old: &str, new: &str) {
        let running = self.state.tasks.values().filter(|task| task.is_running() && task.object == old);
        for id in running.map(|task| task.id).collect::<Vec<_>>() {
            if let Some(task) = self.state.tasks.get_mut(&id) {
                new.clone_into(&mut task.object);
            }
        }
    }

    /// Ends a task with `state`, unless it has already ended.
    pub(super) fn end_task(&mut self, id: TaskId, state: TaskState) {
        let (time_ms, names_object) = (self.time_ms, self.state.has_feature(Feature::AttributedEvents));
        let Some(task) = self.state.tasks.get_mut(&id).filter(|task| task.is_running()) else { return };
        task.ended_ms = Some(time_ms);
        let message = match &state {
            TaskState::Failed { problem } if names_object => {
                format!("{} failed: {}: {problem}", task.kind.as_str(), task.object)
            }
            TaskState::Failed { problem } => format!("{} failed: {problem}", task.kind.as_str()),
            state => format!("{} {}", task.kind.as_str(), state.as_str()),
        };
        task.state = state;
        self.event(EventKind::Task, format!("task {id}"), message);
    }

    /// Ends a VM's current task, such as a start or stop. `end` maps the task's kind to its final state.
    pub(super) fn end_vm_task(&mut self, vm: VmId, end: impl FnOnce(TaskKind) -> TaskState) {
        let Some(id) = self.state.vms.get_mut(&vm).and_then(|vm| vm.task.take()) else { return };
        if let Some(kind) = self.state.tasks.get(&id).map(|task| task.kind) {
            self.end_task(id, end(kind));
        }
    }

    pub(super) fn cancel_task(&mut self, id: TaskId) -> Applied {
        let task = self.state.task(id)?;
        if !task.is_running() {
            return Err(Rejection::TaskEnded { task: id });
        }
        match (task.kind, task.vm) {
            (TaskKind::VmMigrate { migration }, _) => {
                self.cancel_migration(migration)?;
            }
            (
                TaskKind::TemplateCreate
                | TaskKind::TemplateCopy
                | TaskKind::VmCreate
                | TaskKind::ContainerUpdate,
                None,
            ) => {
                self.abort_provisioning(id, TaskState::Cancelled)?;
            }
            (TaskKind::VmStart | TaskKind::VmCreate, Some(vm)) => {
                self.stop_vm(vm, StopMode::Force)?;
            }
            (TaskKind::VmSuspend, Some(vm)) => self.abort_suspend(vm, TaskState::Cancelled)?,
            (TaskKind::VolumeServe { volume }, _) => {
                self.stop_serving_volume(volume)?;
            }
            (
                TaskKind::VolumeImport { volume }
                | TaskKind::VolumeExport { volume }
                | TaskKind::VolumeCopy { volume },
                _,
            ) => {
                self.end_transfer_session(volume, TaskState::Cancelled)?;
            }
            (TaskKind::VolumeScrub { volume }, _) => self.end_scrub(volume, TaskState::Cancelled)?,
            (TaskKind::VolumeMove { volume, .. }, _) => self.end_move(volume, id, TaskState::Cancelled)?,
            (TaskKind::Backup { .. }, _) => self.end_job(id, TaskState::Cancelled)?,
            (TaskKind::VmClone { .. }, _) => {
                self.abort_vm_clone(id, TaskState::Cancelled)?;
            }
            (TaskKind::SnapshotTake { snapshot }, _) => {
                self.abort_snapshot(snapshot, TaskState::Cancelled)?;
            }
            (TaskKind::VmSnapshot { snapshot } | TaskKind::VmRevert { before: snapshot }, _)
                if !self.state.vm_snapshot(snapshot)?.is_ready() =>
            {
                self.abort_vm_snapshot(snapshot, TaskState::Cancelled)?;
            }
            (
                TaskKind::VmStop
                | TaskKind::VmSuspend
                | TaskKind::VmStart
                | TaskKind::VmReboot
                | TaskKind::ContainerUpdate
                | TaskKind::TemplateCreate
                | TaskKind::TemplateCopy
                | TaskKind::VolumeClose { .. }
                | TaskKind::SnapshotDelete { .. }
                | TaskKind::VmSnapshot { .. }
                | TaskKind::VmRevert { .. }
                | TaskKind::VolumeRewrite { .. },
                _,
            ) => {
                return Err(Rejection::TaskNotCancellable { task: id });
            }
            // Cancelling a drain or host removal undoes nothing: relocated VMs and replicas stay where they are, and
            // running migrations complete.
            (TaskKind::HostDrain { host } | TaskKind::HostRemove { host, .. }, _) => {
                self.abort_drain(host, HostMaintenance::Active, TaskState::Cancelled)?;
            }
            (TaskKind::DiskRemove { disk, .. }, _) => {
                self.abort_disk_removal(disk, TaskState::Cancelled)?;
            }
            (TaskKind::HostRestore { .. } | TaskKind::PoolBalance, _) => {
                self.end_task(id, TaskState::Cancelled);
            }
        }
        Ok(Outcome::Task(id))
    }

    pub(super) fn expire_task(&mut self, id: TaskId) -> Applied {
        let task = self.state.task(id)?;
        if !task.is_running() {
            return Err(Rejection::TaskEnded { task: id });
        }
        if self.time_ms < task.deadline_ms {
            return Err(Rejection::TaskNotExpired { task: id });
        }
        let (kind, vm) = (task.kind, task.vm);
        let obstacle = self.state.obstacle_of_task(task);
        let obstacle = obstacle.map(|text| format!(" ({text})")).unwrap_or_default();
        let with_obstacle = |problem: &str| truncate_text(&format!("{problem}{obstacle}"));
        let late = |problem: &str| TaskState::Failed { problem: with_obstacle(problem) };
        let timed_out = "timed out";
        let retrying = "timed out; the pool keeps trying";
        match kind {
            TaskKind::ContainerUpdate if self.state.provisionings.contains(&id) => {
                self.abort_provisioning(id, late("timed out; the container is unchanged"))?;
            }
            TaskKind::TemplateCreate | TaskKind::TemplateCopy | TaskKind::VmCreate
                if self.state.provisionings.contains(&id) =>
            {
                self.abort_provisioning(id, late("its disks were not provisioned in time"))?;
            }
            TaskKind::VmStart
            | TaskKind::VmStop
            | TaskKind::VmReboot
            | TaskKind::ContainerUpdate
            | TaskKind::VmCreate
            | TaskKind::TemplateCopy
            | TaskKind::TemplateCreate => {
                if let Some(vm) = vm {
                    self.end_vm_task(vm, |_| late(retrying));
                }
            }
            TaskKind::VmSuspend => {
                if let Some(vm) = vm {
                    self.abort_suspend(
                        vm,
                        late("its memory was not saved in time; the guest keeps running"),
                    )?;
                }
            }
            TaskKind::VolumeImport { volume }
            | TaskKind::VolumeExport { volume }
            | TaskKind::VolumeCopy { volume } => {
                self.end_transfer_session(volume, late(timed_out))?;
            }
            TaskKind::VolumeScrub { volume } => self.end_scrub(volume, late(timed_out))?,
            TaskKind::VolumeMove { volume, .. } => self.end_move(volume, id, late(timed_out))?,
            TaskKind::Backup { .. } => self.end_job(id, late(timed_out))?,
            TaskKind::VmClone { .. } => {
                self.abort_vm_clone(id, late("its disks were not cloned in time"))?;
            }
            TaskKind::SnapshotTake { snapshot } => {
                self.abort_snapshot(snapshot, late("no owner of the volume could take it in time"))?;
            }
            TaskKind::VmSnapshot { snapshot } | TaskKind::VmRevert { before: snapshot } => {
                if self.state.vm_snapshots.get(&snapshot).is_some_and(|snapshot| !snapshot.is_ready()) {
                    self.abort_vm_snapshot(snapshot, late("its disks were not snapshotted in time"))?;
                } else {
                    self.end_task(id, late(retrying));
                }
            }
            TaskKind::SnapshotDelete { snapshot } => {
                self.end_snapshot_task(snapshot, late(retrying))?;
            }
            TaskKind::VolumeRewrite { volume, .. } => {
                self.abort_rewrite(volume, &with_obstacle("no owner of the volume could do it in time"))?;
            }
            TaskKind::VolumeServe { volume } | TaskKind::VolumeClose { volume } => {
                self.end_service_task(volume, |_| late(retrying))?;
            }
            TaskKind::HostDrain { host } => {
                let end = late("not all VMs could be migrated in time; the host stays cordoned");
                self.abort_drain(host, HostMaintenance::Cordoned, end)?;
            }
            TaskKind::HostRemove { host, .. } => {
                let end = late("not all VMs and replicas could be moved in time; the host stays cordoned");
                self.abort_drain(host, HostMaintenance::Cordoned, end)?;
            }
            TaskKind::DiskRemove { disk, .. } => {
                let end = late("not all replicas could be moved in time; the disk is used again");
                self.abort_disk_removal(disk, end)?;
            }
            TaskKind::HostRestore { .. } | TaskKind::PoolBalance => {
                self.end_task(id, late("not all VMs could be migrated in time"));
            }
            TaskKind::VmMigrate { migration } => {
                let phase = self.state.migration(migration)?.phase;
                let reason = format!("timed out in phase {phase}");
                self.abandon_migration(migration, MigrationOutcome::Failed, reason)?;
            }
        }
        Ok(Outcome::Task(id))
    }

    fn forget_ended_tasks(&mut self) {
        let surplus = (self.state.tasks.len() + 1).saturating_sub(TASKS_MAX);
        let old: Vec<TaskId> = self
            .state
            .tasks
            .values()
            .filter(|task| !task.is_running())
            .map(|task| task.id)
            .take(surplus)
            .collect();
        for id in old {
            self.state.tasks.remove(&id);
        }
    }

    /// Adds a note to a task's result, and to the events of its object.
    pub(super) fn note_in_task(&mut self, id: TaskId, note: &str) {
        if !self.state.replays(OldRule::PartialRestores)
            && let Some(task) = self.state.tasks.get_mut(&id)
        {
            let (object, note) = (task.object.clone(), super::truncate_text(note));
            task.notes.push(note.clone());
            self.event(EventKind::Task, object, note);
        }
    }
}
