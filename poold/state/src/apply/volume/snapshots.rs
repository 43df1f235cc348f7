//! Volume snapshots, reverts and clones: operations that the pool state requests and the volume's owner performs in
//! order with its writes.
//!
//! A snapshot can be taken while a VM runs. A revert or clone replaces the whole content, so until it completes the
//! volume can't be opened for I/O and its VM can't start.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, check_name, check_object_limit, truncate_text},
    command::{Command, VmCommand, VolumeCommand},
    limits::{SNAPSHOTS_MAX, VOLUME_DEPTH_MAX, VOLUMES_MAX},
    outcome::Outcome,
    rejection::{ObjectKind, Rejection, VolumeRejection},
    state::{
        BackupSource, EventKind, IsrMember, PoolState, Position, RewriteKind, Rewriting, Snapshot,
        SnapshotPurpose, SnapshotState, TaskKind, TaskState, TransferPurpose, Volume, VolumeWork,
    },
};
use types::{Epoch, SnapshotId, TaskId, VmSnapshotId, VolumeId};

impl PoolState {
    /// Formats a snapshot as `VOLUME@NAME`, or as its ID if the snapshot is unknown.
    #[must_use]
    pub fn snapshot_name(&self, id: SnapshotId) -> String {
        let Some(snapshot) = self.snapshots.get(&id) else { return id.to_string() };
        let volume = self.volumes.get(&snapshot.volume).map_or("", |volume| volume.name.as_str());
        format!("{volume}@{}", snapshot.name)
    }

    /// Returns a volume that is being cloned or copied from a snapshot, or reverted to it.
    #[must_use]
    pub fn volume_using_snapshot(&self, id: SnapshotId) -> Option<&Volume> {
        let needs = |other: &&Volume| {
            let transfer_session = other.service.as_ref().and_then(|service| service.transfer_session);
            let copies = transfer_session.is_some_and(|transfer_session| {
                transfer_session.purpose == TransferPurpose::Copy { snapshot: id }
            });
            copies
                || match other.rewriting.map(|rewriting| rewriting.work) {
                    Some(VolumeWork::Clone { snapshot, .. } | VolumeWork::Revert { snapshot }) => {
                        snapshot == id
                    }
                    _ => false,
                }
        };
        self.volumes.values().find(needs)
    }

    /// Returns whether a command deletes a snapshot of a volume that a task is exporting. An expiry waits for that task.
    #[must_use]
    pub fn interrupts_export(&self, command: &Command) -> bool {
        let is_exported = |id: SnapshotId| {
            let service =
                self.snapshots.get(&id).and_then(|it| self.volumes.get(&it.volume)?.service.as_ref());
            service.and_then(|it| it.transfer_session).is_some_and(|it| it.purpose == TransferPurpose::Export)
        };
        match command {
            Command::Volume(VolumeCommand::DeleteSnapshot { snapshot }) => is_exported(*snapshot),
            Command::Vm(VmCommand::DeleteVmSnapshot { snapshot }) => {
                self.vm_snapshots.get(snapshot).is_some_and(|it| it.parts().any(is_exported))
            }
            _ => false,
        }
    }

    /// Returns the rejection for using a snapshot that is still being taken or is being deleted.
    #[must_use]
    pub fn not_ready(&self, snapshot: &Snapshot) -> Rejection {
        let (name, state) = (self.snapshot_name(snapshot.id), snapshot.state.as_str().to_owned());
        Rejection::Volume(VolumeRejection::SnapshotNotReady { snapshot: name, state })
    }
}

impl Change<'_> {
    pub(crate) fn snapshot_volume(&mut self, id: VolumeId, name: &str) -> Applied {
        self.check_not_template_disk(id)?;
        // Fail at once if the volume is unavailable, instead of leaving the user waiting for the snapshot.
        self.state.check_available(self.state.volume(id)?)?;
        self.take_snapshot(id, name)
    }

    /// Requests a snapshot of a volume. Also used internally for templates, so the checks for user requests are left to
    /// the caller.
    pub(crate) fn take_snapshot(&mut self, id: VolumeId, name: &str) -> Applied {
        self.take_snapshot_for(id, name, SnapshotPurpose::Ordinary)
    }

    pub(crate) fn take_snapshot_for(
        &mut self,
        id: VolumeId,
        name: &str,
        purpose: SnapshotPurpose,
    ) -> Applied {
        self.check_not_rewriting(id)?;
        self.state.check_no_memory(id)?;
        let volume = self.state.volume(id)?;
        // Reject a snapshot of an unfinished import. An export doesn't prevent a snapshot.
        if volume.is_being_filled() {
            self.check_no_transfer_session(id)?;
        }
        let size = volume.size;
        if !purpose.is_held() {
            check_name(ObjectKind::Snapshot, name, self.state.snapshots_of(id).map(|it| it.name.as_str()))?;
        }
        check_object_limit(ObjectKind::Snapshot, self.state.snapshots.len(), SNAPSHOTS_MAX)?;
        self.check_depth(self.state.volume(id)?)?;
        let snapshot = SnapshotId(self.index);
        let task = self.create_work_task(TaskKind::SnapshotTake { snapshot }, id);
        let (name, created_ms) = (name.to_owned(), self.time_ms);
        let state = SnapshotState::Taking { task };
        let (volume, of_vm, delete_ms) = (id, None, 0);
        let taking = Snapshot {
            id: snapshot,
            name,
            volume,
            size,
            created_ms,
            state,
            of_vm,
            delete_ms,
            purpose,
            unclean: self.state.volume(id)?.unclean,
        };
        self.add_snapshot(taking)?;
        if !purpose.is_held() {
            self.make_room_for_snapshots(id)?;
        }
        self.snapshot_event(snapshot, format!("requested by {}", self.principal));
        Ok(Outcome::Task(task))
    }

    pub(crate) fn delete_snapshot(&mut self, id: SnapshotId) -> Applied {
        let snapshot = self.state.snapshot(id)?;
        let volume = snapshot.volume;
        self.check_not_template_disk(volume)?;
        if let Some(of_vm) = snapshot.of_vm.filter(|of_vm| self.state.vm_snapshots.contains(of_vm)) {
            let (snapshot, of_vm) = (self.state.snapshot_name(id), self.state.vm_snapshot_name(of_vm));
            return Err(Rejection::Volume(VolumeRejection::SnapshotOfVm { snapshot, of_vm }));
        }
        match snapshot.state {
            SnapshotState::Deleting { task: Some(task) } => return Ok(Outcome::Task(task)),
            SnapshotState::Deleting { task: None } | SnapshotState::Ready { .. } => {}
            SnapshotState::Taking { .. } => return Err(self.state.not_ready(snapshot)),
        }
        if let Some(other) = self.state.volume_using_snapshot(id) {
            let (snapshot, volume) = (self.state.snapshot_name(id), other.name.clone());
            return Err(Rejection::Volume(VolumeRejection::SnapshotInUse { snapshot, volume }));
        }
        let task = self.create_work_task(TaskKind::SnapshotDelete { snapshot: id }, volume);
        self.set_snapshot(id, SnapshotState::Deleting { task: Some(task) })?;
        self.snapshot_event(id, format!("deletion requested by {}", self.principal));
        Ok(Outcome::Task(task))
    }

    pub(crate) fn revert_volume(&mut self, id: SnapshotId) -> Applied {
        let snapshot = self.state.snapshot(id)?;
        snapshot.taken_at().ok_or_else(|| self.state.not_ready(snapshot))?;
        let volume = snapshot.volume;
        self.check_not_template_disk(volume)?;
        self.state.check_available(self.state.volume(volume)?)?;
        self.check_not_rewriting(volume)?;
        self.check_not_served(volume)?;
        self.check_no_vm_runs_on(self.state.volume(volume)?)?;
        self.check_not_in_vm_snapshot(volume)?;
        self.state.check_content_may_change(volume)?;
        if let Some(vm) = self.state.volume(volume)?.attached_to {
            self.record_vm_revert(vm, id.0)?;
        }
        self.rewrite(volume, RewriteKind::Revert, VolumeWork::Revert { snapshot: id })
    }

    /// Creates a linked clone of a snapshot. Its replicas go to the origin's stores, which hold the shared blocks; any
    /// other store would need a full copy.
    pub(crate) fn clone_volume(&mut self, id: SnapshotId, name: &str) -> Applied {
        let snapshot = self.state.snapshot(id)?;
        let at = snapshot.taken_at().ok_or_else(|| self.state.not_ready(snapshot))?;
        check_name(ObjectKind::Volume, name, self.state.volumes_named(name).map(|it| it.name.as_str()))?;
        check_object_limit(ObjectKind::Volume, self.state.volumes.len(), VOLUMES_MAX)?;
        let origin = self.state.volume(snapshot.volume)?;
        let below = origin.snapshots.iter().take_while(|other| **other <= id).count();
        let clone = VolumeId(self.index);
        let isr: Vec<IsrMember> =
            self.state.serving_members(origin).filter(|it| !origin.is_moving_to(it.store)).cloned().collect();
        if isr.is_empty() {
            let (wanted, up) = (1, 0);
            return Err(Rejection::NotEnoughHosts { wanted, up });
        }
        let work = VolumeWork::Clone { origin: origin.id, snapshot: id, at };
        let replicas = origin.replicas.iter().copied().filter(|store| !origin.is_moving_to(*store)).collect();
        let volume = Volume {
            limits: origin.limits,
            replicas_explicit: origin.replicas_explicit,
            origin: Some(id),
            ancestors: self.state.ancestors_of_clone(origin),
            depth: origin.depth.saturating_add(u32::try_from(below).unwrap_or(u32::MAX)),
            scrub_from_ms: self.time_ms,
            created_ms: self.creation_ms(),
            ..Volume::unused(clone, name, snapshot.size, replicas, origin.replicas_wanted, isr)
        };
        self.state.volumes.insert(clone, volume);
        self.event(EventKind::VolumeCreated, format!("volume {name}"), "created as a clone".into());
        self.rewrite(clone, RewriteKind::Clone, work)
    }

    /// Adds a snapshot to the pool state and to its volume's list.
    pub(crate) fn add_snapshot(&mut self, snapshot: Snapshot) -> Result<(), Rejection> {
        let id = snapshot.id;
        // Insert in ID order instead of appending: a snapshot adopted from a replica after a pool recovery may have a
        // higher ID than snapshots created later.
        let listed = &mut self.volume_mut(snapshot.volume)?.snapshots;
        listed.insert(listed.partition_point(|other| *other < id), id);
        self.state.snapshots.insert(id, snapshot);
        Ok(())
    }

    fn rewrite(&mut self, volume: VolumeId, kind: RewriteKind, work: VolumeWork) -> Applied {
        let task = self.create_work_task(TaskKind::VolumeRewrite { volume, kind }, volume);
        self.volume_mut(volume)?.rewriting = Some(Rewriting { task, work });
        Ok(Outcome::Task(task))
    }

    pub(crate) fn volume_work_done(
        &mut self,
        (id, epoch): (VolumeId, Epoch),
        work: VolumeWork,
        at: Position,
    ) -> Applied {
        self.check_work(id, epoch, work)?;
        self.note_operation(id, at)?;
        match work {
            VolumeWork::Snapshot { snapshot } => self.complete_snapshot(snapshot, at)?,
            VolumeWork::DeleteSnapshot { snapshot } => {
                self.end_snapshot_task(snapshot, TaskState::Done)?;
                self.snapshot_event(snapshot, "deleted".into());
                self.remove_snapshot(snapshot)?;
            }
            VolumeWork::Revert { .. } | VolumeWork::Clone { .. } => {
                let rewriting = self.volume_mut(id)?.rewriting.take();
                if let Some(rewriting) = rewriting {
                    self.end_rewriting(rewriting.task)?;
                }
            }
        }
        Ok(Outcome::Volume(id))
    }

    /// Marks a snapshot as taken and completes its task.
    pub(crate) fn complete_snapshot(&mut self, id: SnapshotId, at: Position) -> Result<(), Rejection> {
        self.end_snapshot_task(id, TaskState::Done)?;
        self.set_snapshot(id, SnapshotState::Ready { at })?;
        // Record the volume's current size in the snapshot: since the snapshot was requested, the volume may have grown
        // and been written in the new area.
        let size = self.state.volume(self.state.snapshot(id)?.volume)?.size;
        crate::apply::find_mut(&mut self.state.snapshots, &id, ObjectKind::Snapshot)?.size = size;
        self.snapshot_event(id, "taken".into());
        self.volume_snapshot_taken(id)
    }

    pub(crate) fn volume_work_failed(
        &mut self,
        (id, epoch): (VolumeId, Epoch),
        work: VolumeWork,
        problem: &str,
    ) -> Applied {
        self.check_work(id, epoch, work)?;
        let failed = || TaskState::Failed { problem: truncate_text(problem) };
        match work {
            VolumeWork::Snapshot { snapshot } => self.abort_snapshot(snapshot, failed())?,
            // Remove the snapshot from the pool state even though deleting it failed: if the store doesn't have it, it
            // is gone anyway.
            VolumeWork::DeleteSnapshot { snapshot } => {
                self.end_snapshot_task(snapshot, failed())?;
                self.remove_snapshot(snapshot)?;
            }
            VolumeWork::Revert { .. } | VolumeWork::Clone { .. } => self.abort_rewrite(id, problem)?,
        }
        Ok(Outcome::Volume(id))
    }

    /// Aborts a snapshot that is being taken. The store may already have it, so it is marked for deletion.
    pub(crate) fn abort_snapshot(&mut self, id: SnapshotId, end: TaskState) -> Result<(), Rejection> {
        let Snapshot { volume, purpose, .. } = *self.state.snapshot(id)?;
        self.note_plan_snapshot(purpose, BackupSource::Volume(volume), &end);
        self.end_snapshot_task(id, end)?;
        self.set_snapshot(id, SnapshotState::Deleting { task: None })?;
        self.snapshot_event(id, "not taken".into());
        Ok(())
    }

    /// Aborts a volume's revert or clone. A failed clone is deleted.
    pub(crate) fn abort_rewrite(&mut self, id: VolumeId, problem: &str) -> Result<(), Rejection> {
        let Some(rewriting) = self.volume_mut(id)?.rewriting.take() else { return Ok(()) };
        if self.undo_vm_revert(rewriting, problem)? {
            return Ok(());
        }
        self.end_task(rewriting.task, TaskState::Failed { problem: truncate_text(problem) });
        if let VolumeWork::Clone { .. } = rewriting.work {
            self.drop_service(id)?;
            let name = self.state.volume(id)?.name.clone();
            self.forget_volume(id);
            let message = "deleted, since it could not be provisioned";
            self.event(EventKind::VolumeDeleted, format!("volume {name}"), message.into());
        }
        Ok(())
    }

    /// Ends the task that is taking or deleting a snapshot, if there is one.
    pub(crate) fn end_snapshot_task(&mut self, id: SnapshotId, end: TaskState) -> Result<(), Rejection> {
        let task = match self.state.snapshot(id)?.state {
            SnapshotState::Taking { task } => Some(task),
            SnapshotState::Deleting { task } => task,
            SnapshotState::Ready { .. } => None,
        };
        if let Some(task) = task {
            self.end_task(task, end);
        }
        if let SnapshotState::Deleting { .. } = self.state.snapshot(id)?.state {
            self.set_snapshot(id, SnapshotState::Deleting { task: None })?;
        }
        Ok(())
    }

    fn create_work_task(&mut self, kind: TaskKind, volume: VolumeId) -> TaskId {
        let ms = self.state.settings.timing.vm_start_ms;
        let name = self.state.volumes.get(&volume).map(|volume| volume.name.clone()).unwrap_or_default();
        self.create_pool_task(kind, format!("volume {name}"), ms)
    }

    pub(crate) fn remove_snapshot(&mut self, id: SnapshotId) -> Result<(), Rejection> {
        self.release_base_with(id)?;
        let Some(snapshot) = self.state.snapshots.remove(&id) else { return Ok(()) };
        self.volume_mut(snapshot.volume)?.snapshots.retain(|other| *other != id);
        let is_part = |of_vm: &VmSnapshotId| {
            self.state.vm_snapshots.get(of_vm).is_some_and(|of_vm| of_vm.parts().any(|part| part == id))
        };
        snapshot.of_vm.filter(is_part).map_or(Ok(()), |of_vm| self.break_vm_snapshot(of_vm))
    }

    /// Checks that a volume is below its snapshot limit. At older feature levels the snapshots of a clone's ancestors
    /// count too, because stores of release 0.1 search all of them for a block.
    pub(crate) fn check_depth(&self, volume: &Volume) -> Result<(), Rejection> {
        let inherited = if self.state.replays(OldRule::ShallowClones) { volume.depth as usize } else { 0 };
        if inherited + volume.snapshots.len() < VOLUME_DEPTH_MAX {
            return Ok(());
        }
        let (volume, max) = (volume.name.clone(), VOLUME_DEPTH_MAX as u64);
        Err(Rejection::Volume(VolumeRejection::TooManySnapshots { volume, max }))
    }

    pub(crate) fn set_snapshot(&mut self, id: SnapshotId, state: SnapshotState) -> Result<(), Rejection> {
        self.release_base_with(id)?;
        crate::apply::find_mut(&mut self.state.snapshots, &id, ObjectKind::Snapshot)?.state = state;
        Ok(())
    }

    fn check_work(&self, id: VolumeId, epoch: Epoch, work: VolumeWork) -> Result<(), Rejection> {
        let volume = self.state.volume(id)?;
        if volume.epoch != epoch {
            let (volume, isr_version) = (volume.name.clone(), volume.isr_version);
            return Err(Rejection::StaleVolume { volume, epoch, isr_version });
        }
        if self.state.work_for(volume) == Some(work) {
            return Ok(());
        }
        Err(Rejection::Volume(VolumeRejection::WorkNotWanted { volume: volume.name.clone() }))
    }

    /// Checks that no revert or clone is replacing the volume's content.
    pub(crate) fn check_not_rewriting(&self, id: VolumeId) -> Result<(), Rejection> {
        let volume = self.state.volume(id)?;
        match volume.rewriting {
            Some(rewriting) => Err(Rejection::Volume(VolumeRejection::VolumeRewriting {
                volume: volume.name.clone(),
                task: rewriting.task,
            })),
            None => Ok(()),
        }
    }

    /// Prepares a volume for deletion: fails if it still has snapshots, except ones already being deleted, which are
    /// removed now.
    pub(crate) fn check_no_snapshots(&mut self, id: VolumeId) -> Result<(), Rejection> {
        self.forget_backup_source(BackupSource::Volume(id))?;
        self.release_held_snapshots(id)?;
        let is_kept = |it: &&Snapshot| !matches!(it.state, SnapshotState::Deleting { .. });
        let kept: Vec<String> =
            self.state.snapshots_of(id).filter(is_kept).map(|it| it.name.clone()).collect();
        if let Some(example) = kept.first() {
            let (volume, example) = (self.state.volume(id)?.name.clone(), example.clone());
            return Err(Rejection::Volume(VolumeRejection::VolumeHasSnapshots {
                volume,
                count: kept.len() as u64,
                example,
            }));
        }
        let going: Vec<SnapshotId> = self.state.snapshots_of(id).map(|it| it.id).collect();
        for snapshot in going {
            self.end_snapshot_task(snapshot, TaskState::Done)?;
            self.remove_snapshot(snapshot)?;
        }
        Ok(())
    }

    pub(crate) fn snapshot_event(&mut self, id: SnapshotId, message: String) {
        if self.state.check_not_held(id).is_err() {
            return;
        }
        let object = format!("snapshot {}", self.state.snapshot_name(id));
        self.event(EventKind::Snapshot, object, message);
    }
}
