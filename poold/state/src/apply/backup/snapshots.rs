//! The snapshots that the pool holds for backups.
//!
//! ```text
//!  VM snapshot ── taken ─▶ volume snapshots: a job's capture ── Saved ─▶ the repository's base ── next Saved ─▶ deleted
//! ```
//! They are in no list, have names that users can't choose, and give way to whatever a user does. Losing a capture restarts
//! its job, and losing a base makes the next run read everything.

use crate::replay::OldRule;
use crate::{
    apply::{Change, find_mut},
    limits::BACKUP_BASE_DEPTH_MAX,
    rejection::{BackupRejection, ObjectKind, Rejection},
    state::{
        BackedUpDisk, BackupBase, BackupJob, BackupRepository, BackupSource, BackupWork, Capture, GuestFiles,
        PoolState, RepositoryKey, Snapshot, SnapshotPurpose, SnapshotState, TaskState, Vm, VmSnapshot,
        VmSpec, Volume,
    },
};
use types::{SnapshotId, TaskId, VmId, VmSnapshotId, VolumeId};

/// Returns a name that no user's snapshot can have.
fn held_name(suffix: impl std::fmt::Display) -> String {
    format!("_backup-{suffix}")
}

impl PoolState {
    /// Returns whether a backup is reading a snapshot of the volume, which then needs an owner.
    pub(crate) fn is_read_for_backup(&self, volume: &Volume) -> bool {
        let is_read = |snapshot: &Snapshot| match snapshot.purpose {
            SnapshotPurpose::Capture(task) => {
                self.backup_jobs.get(&task).is_some_and(|job| job.host.is_some())
            }
            _ => {
                self.template_disks.contains(&volume.id)
                    && self.backup_jobs.values().any(|job| {
                        job.host.is_some()
                            && job
                                .capture
                                .iter()
                                .flat_map(|it| &it.disks)
                                .any(|it| it.snapshot == snapshot.id)
                    })
            }
        };
        !self.backup_jobs.is_empty() && self.snapshots_of(volume.id).any(is_read)
    }

    /// Returns whether a job's capture has lost a snapshot, or an image that the next attempt would need.
    pub(super) fn has_lost_capture(&self, job: &BackupJob) -> bool {
        let Some(capture) = &job.capture else { return false };
        let mut images = capture.spec.iter().flat_map(|spec| spec.images());
        capture
            .disks
            .iter()
            .any(|disk| self.snapshots.get(&disk.snapshot).and_then(Snapshot::taken_at).is_none())
            || (job.host.is_none() && images.any(|image| !self.images.contains(&image)))
    }

    /// Returns whether a volume is on a filling disk or near its snapshot limit, so that no idle snapshot may be held.
    pub(super) fn is_short_of_room(&self, disks: &[BackedUpDisk]) -> bool {
        disks.iter().filter_map(|disk| self.volumes.get(&disk.volume)).any(|volume| {
            let stays = |snapshot: &&Snapshot| snapshot.taken_at().is_some();
            let mut stores = volume.replicas.iter().filter_map(|store| self.store(*store)?.space());
            stores.any(|space| !space.has_space())
                || self.snapshots_of(volume.id).filter(stays).count() > BACKUP_BASE_DEPTH_MAX
        })
    }

    /// Checks that a snapshot is not held for backups, since the pool may delete those at any time.
    pub(crate) fn check_not_held(&self, id: SnapshotId) -> Result<(), Rejection> {
        if self.snapshots.get(&id).is_some_and(|snapshot| snapshot.purpose.is_held()) {
            return Err(BackupRejection::HeldSnapshot { snapshot: self.snapshot_name(id) }.into());
        }
        Ok(())
    }

    /// Returns whether the deletion of a held snapshot must wait, because it would move the write position that a VM's saved
    /// memory depends on. A suspended VM loses an old base together with its next snapshot, so that it can resume until then.
    pub(crate) fn is_deletion_deferred(&self, volume: &Volume, snapshot: &Snapshot) -> bool {
        let Some(vm) = volume.attached_to.and_then(|vm| self.vms.get(&vm)).filter(|vm| vm.is_stored()) else {
            return false;
        };
        if vm.placement.is_some() {
            return snapshot.purpose.is_held();
        }
        (snapshot.purpose, snapshot.state) == (SnapshotPurpose::Base, SnapshotState::Deleting { task: None })
            && !self.snapshots_of(volume.id).any(|other| matches!(other.state, SnapshotState::Taking { .. }))
    }

    /// Checks that no owner is taking or deleting a snapshot of a suspended VM's disk. If the VM preempted it before its report,
    /// the disk would no longer match the saved memory.
    pub(crate) fn check_resumable(&self, vm: &Vm) -> Result<(), Rejection> {
        let is_changing = |disk: &Volume| disk.service.is_some() && self.work_for(disk).is_some();
        if vm.is_suspended()
            && !self.replays(OldRule::ResumeDuringSnapshots)
            && self.disks_of(vm).any(is_changing)
        {
            return Err(BackupRejection::SnapshotInProgress { vm: vm.name.clone() }.into());
        }
        Ok(())
    }

    pub(crate) fn is_served_over_nbd(&self, id: VolumeId) -> bool {
        self.volumes
            .get(&id)
            .and_then(|volume| volume.service.as_ref())
            .is_some_and(|service| service.nbd.is_some())
    }
}

impl Change<'_> {
    /// Requests a job's snapshot, if its source has disks. A rejection changes nothing.
    pub(super) fn begin_capture(&mut self, job: &BackupJob) -> Result<(), Rejection> {
        let (name, purpose) = (held_name(self.index), SnapshotPurpose::Capture(job.task));
        let freeze = matches!(job.work, BackupWork::Save { freeze: true, .. });
        match self.state.backup_repository(&job.repository)?.source {
            Some(BackupSource::Vm(vm)) => {
                let spec = self.state.vm(vm)?.running_spec();
                if spec.volumes().next().is_none() {
                    return self.set_capture(job.task, Vec::new(), Some(spec.clone()), None);
                }
                self.begin_vm_snapshot(vm, (&name, purpose), freeze, None)?;
            }
            Some(BackupSource::Volume(volume)) => {
                self.state.check_available(self.state.volume(volume)?)?;
                self.take_snapshot_for(volume, &name, purpose)?;
            }
            // A template's snapshots never change, so they are read directly.
            Some(BackupSource::Template(id)) => {
                let version = self.state.template(id)?.newest();
                let disk = |id: &SnapshotId| {
                    Ok(BackedUpDisk { volume: self.state.snapshot(*id)?.volume, snapshot: *id })
                };
                let disks = version.disks.iter().map(disk).collect::<Result<_, Rejection>>()?;
                return self.set_capture(job.task, disks, Some(version.spec.clone()), None);
            }
            Some(BackupSource::Pool) | None => return self.set_capture(job.task, Vec::new(), None, None),
        }
        self.job_mut(job.task)?.snapshot_task = Some(TaskId(self.index));
        Ok(())
    }

    fn set_capture(
        &mut self,
        task: TaskId,
        disks: Vec<BackedUpDisk>,
        spec: Option<VmSpec>,
        not_frozen: Option<String>,
    ) -> Result<(), Rejection> {
        let is_served = disks.iter().any(|disk| self.state.is_served_over_nbd(disk.volume));
        let not_frozen = not_frozen.or_else(|| is_served.then(|| "a volume is served over NBD".to_owned()));
        let capture = Capture { created_ms: self.time_ms, disks, spec: spec.map(Box::new), not_frozen };
        let job = self.job_mut(task)?;
        (job.snapshot_task, job.capture) = (None, Some(capture));
        Ok(())
    }

    /// Turns a completed VM snapshot into the capture of its job.
    pub(crate) fn capture_vm(&mut self, task: TaskId, snapshot: &VmSnapshot) -> Result<(), Rejection> {
        let spec = self.state.vm(snapshot.vm)?.running_spec().clone();
        // If a disk was attached or detached meanwhile, the job takes another snapshot.
        if !spec.volumes().eq(snapshot.disks.iter().map(|disk| disk.volume)) {
            return self.abort_vm_snapshot(snapshot.id, TaskState::Cancelled);
        }
        self.state.vm_snapshots.remove(&snapshot.id);
        self.free_parts(snapshot);
        self.end_task(snapshot.task(), TaskState::Done);
        let disks = spec
            .volumes()
            .zip(snapshot.parts())
            .map(|(volume, snapshot)| BackedUpDisk { volume, snapshot })
            .collect();
        let not_frozen = match &snapshot.guest {
            GuestFiles::Frozen => None,
            GuestFiles::Running { why } if !why.is_empty() => Some(why.clone()),
            GuestFiles::Running { .. } | GuestFiles::ToFreeze => Some("no freeze was requested".to_owned()),
        };
        self.set_capture(task, disks, Some(spec), not_frozen)
    }

    /// Passes a completed snapshot of a single volume to the job or plan that requested it, if any.
    pub(crate) fn volume_snapshot_taken(&mut self, id: SnapshotId) -> Result<(), Rejection> {
        let Snapshot { volume, purpose, of_vm, .. } = *self.state.snapshot(id)?;
        self.note_plan_snapshot(purpose, BackupSource::Volume(volume), &TaskState::Done);
        let (SnapshotPurpose::Capture(task), None) = (purpose, of_vm) else { return Ok(()) };
        let vm = self.state.volume(volume)?.attached_to.and_then(|vm| self.state.vms.get(&vm));
        let user = vm.filter(|vm| vm.placement.is_some() || vm.is_suspended());
        let not_frozen = user.map(|vm| format!("the volume was backed up without its VM {}", vm.name));
        let not_frozen = not_frozen.or_else(|| self.state.why_unclean([volume].into_iter()));
        self.set_capture(task, vec![BackedUpDisk { volume, snapshot: id }], None, not_frozen)
    }

    /// Replaces a repository's base.
    pub(super) fn keep_as_base(&mut self, key: &RepositoryKey, base: BackupBase) -> Result<(), Rejection> {
        self.release_base(key)?;
        if base.disks.iter().all(|disk| self.state.template_disks.contains(&disk.volume))
            || self.state.is_short_of_room(&base.disks)
        {
            return base.disks.iter().try_for_each(|disk| self.release_snapshot(disk.snapshot));
        }
        let name = held_name(self.state.backup_target_name(key.target));
        for disk in &base.disks {
            let snapshot = find_mut(&mut self.state.snapshots, &disk.snapshot, ObjectKind::Snapshot)?;
            (snapshot.name, snapshot.purpose) = (name.clone(), SnapshotPurpose::Base);
        }
        self.repository_mut(key)?.base = Some(base);
        Ok(())
    }

    pub(super) fn release_base(&mut self, key: &RepositoryKey) -> Result<(), Rejection> {
        let base = self.repository_mut(key)?.base.take();
        base.iter().flat_map(|base| &base.disks).try_for_each(|disk| self.release_snapshot(disk.snapshot))
    }

    /// Releases the whole base that a snapshot belongs to, if any.
    pub(crate) fn release_base_with(&mut self, id: SnapshotId) -> Result<(), Rejection> {
        if !self
            .state
            .snapshots
            .get(&id)
            .is_some_and(|it| it.purpose == SnapshotPurpose::Base && it.taken_at().is_some())
        {
            return Ok(());
        }
        let has = |it: &&BackupRepository| {
            it.base.iter().flat_map(|base| &base.disks).any(|disk| disk.snapshot == id)
        };
        let key = self.state.backup_repositories.values().find(has).map(|repository| repository.key.clone());
        key.map_or(Ok(()), |key| self.release_base(&key))
    }

    /// Deletes a job's snapshots, including those that are still being taken.
    pub(super) fn release_capture(&mut self, task: TaskId) -> Result<(), Rejection> {
        let job = self.job_mut(task)?;
        let (taking, capture) = (job.snapshot_task.take(), job.capture.take());
        match taking {
            Some(TaskId(id)) if self.state.vm_snapshots.contains(&VmSnapshotId(id)) => {
                self.abort_vm_snapshot(VmSnapshotId(id), TaskState::Cancelled)?;
            }
            Some(TaskId(id)) => self.release_snapshot(SnapshotId(id))?,
            None => {}
        }
        capture
            .iter()
            .flat_map(|capture| &capture.disks)
            .try_for_each(|disk| self.release_snapshot(disk.snapshot))
    }

    /// Deletes all snapshots that are held of a volume.
    pub(crate) fn release_held_snapshots(&mut self, volume: VolumeId) -> Result<(), Rejection> {
        let held = self.state.snapshots_of(volume).filter(|snapshot| snapshot.purpose.is_held());
        for id in held.map(|snapshot| snapshot.id).collect::<Vec<_>>() {
            self.release_base_with(id)?;
            self.release_snapshot(id)?;
        }
        Ok(())
    }

    /// Releases the bases of a volume that is near its snapshot limit.
    pub(crate) fn make_room_for_snapshots(&mut self, volume: VolumeId) -> Result<(), Rejection> {
        let snapshots = &self.state.volume(volume)?.snapshots;
        if snapshots.len() <= BACKUP_BASE_DEPTH_MAX {
            return Ok(());
        }
        snapshots.clone().into_iter().try_for_each(|id| self.release_base_with(id))
    }

    /// Aborts the snapshots that are being taken for backups of a VM. Their jobs try again when the VM is free.
    pub(crate) fn interrupt_captures(&mut self, vm: VmId) -> Result<(), Rejection> {
        let taking = self.state.snapshots_of_vm(vm).filter(|snapshot| snapshot.purpose.is_held());
        let taking: Vec<VmSnapshotId> = taking.map(|snapshot| snapshot.id).collect();
        taking.into_iter().try_for_each(|id| self.abort_vm_snapshot(id, TaskState::Cancelled))
    }

    fn release_snapshot(&mut self, id: SnapshotId) -> Result<(), Rejection> {
        let Some(snapshot) = self.state.snapshots.get_mut(&id).filter(|it| it.purpose.is_held()) else {
            return Ok(());
        };
        snapshot.name = held_name(id.0);
        match snapshot.state {
            SnapshotState::Taking { .. } => self.abort_snapshot(id, TaskState::Cancelled)?,
            SnapshotState::Ready { .. } => snapshot.state = SnapshotState::Deleting { task: None },
            SnapshotState::Deleting { .. } => {}
        }
        Ok(())
    }
}
