//! VM cloning: snapshots each disk, clones the snapshots and creates the new VM, one step per log entry.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, check_name, check_object_limit},
    command::{CloneSource, CreateVm},
    features::Feature,
    limits::{PLANNED_WORK_MS, VMS_MAX},
    outcome::Outcome,
    rejection::{ObjectKind, Rejection, VolumeRejection},
    spec::{DiskSpec, SeedChange, VmSpec},
    state::{
        ClonedDisk, DiskCloning, PoolState, SeedUse, SnapshotState, TaskKind, TaskState, Vm, VmCloning,
        VmState, Volume,
    },
};
use types::{Epoch, SnapshotId, TaskId, VmId, VolumeId};

/// The next step of a VM clone.
enum Step {
    /// Take a snapshot of one disk of the source VM; the value is the disk's index.
    Snapshot(usize),
    /// Clone the snapshot that was taken of the source VM's disk `n`, where `n` is this variant's value.
    Clone(usize),
    /// Create the new VM with the given cloned volumes as its disks.
    Create(Vec<VolumeId>),
    /// Wait for a volume's owner to finish a snapshot or clone.
    Wait,
    /// Abort the clone with this reason.
    Abort(String),
}

/// Gives each device of a clone the model of the source's device at the same position.
fn copy_models(source: &VmSpec, clone: &mut VmSpec) {
    let Some(pc) = &mut clone.pc else { return };
    let disks = clone.disks.iter().zip(source.disk_volumes());
    pc.disk_models = disks.map(|(new, old)| (new.volume, source.disk_model(old))).collect();
    let nics = clone.nics.iter().zip(&source.nics);
    pc.nic_models = nics.filter_map(|(new, old)| Some((new.mac?, source.nic_model(old)))).collect();
    clone.prune_models();
}

impl PoolState {
    /// Returns whether snapshots taken one disk at a time are mutually consistent: the VM has at most one disk or is
    /// not writing.
    pub(crate) fn disks_are_quiescent(&self, id: VmId, spec: &VmSpec) -> bool {
        // A guest that is paused for lack of storage space can resume by itself at any time, so its disks don't count
        // as quiescent.
        let is_still = |vm: &Vm| {
            vm.short_of_space.is_empty()
                && matches!(
                    self.vm_state(vm),
                    VmState::Stopped | VmState::Paused | VmState::Suspended | VmState::Failed
                )
        };
        spec.disks.len() < 2 || self.vms.get(&id).is_none_or(is_still)
    }

    fn next_step(&self, cloning: &VmCloning) -> Step {
        let kept = cloning.disks.iter().all(|disk| disk.snapshot().is_some());
        if !kept && !self.disks_are_quiescent(cloning.source, &cloning.spec) {
            return Step::Abort("the VM resumed before all its disks were snapshotted".into());
        }
        if let Some(position) = cloning.disks.iter().position(|disk| disk.snapshot().is_none()) {
            return Step::Snapshot(position);
        }
        let mut volumes = Vec::new();
        for (position, disk) in cloning.disks.iter().enumerate() {
            let snapshot = disk.snapshot().and_then(|snapshot| self.snapshots.get(&snapshot));
            let state = snapshot.map(|snapshot| snapshot.state);
            match (disk.volume(), state) {
                (None, Some(SnapshotState::Ready { .. })) => return Step::Clone(position),
                (None, Some(SnapshotState::Taking { .. })) => return Step::Wait,
                (None, _) => return Step::Abort("a snapshot of a disk could not be taken".into()),
                (Some(volume), _) => match self.volumes.get(&volume) {
                    Some(volume) if volume.rewriting.is_some() || volume.is_being_filled() => {
                        return Step::Wait;
                    }
                    Some(volume) => volumes.push(volume.id),
                    None => return Step::Abort("a disk could not be cloned".into()),
                },
            }
        }
        Step::Create(volumes)
    }
}

impl Change<'_> {
    pub(crate) fn clone_vm(&mut self, id: VmId, name: &str, cloning: DiskCloning) -> Applied {
        self.state.check_not_importing(id)?;
        let vm = self.state.vm(id)?;
        if !self.state.disks_are_quiescent(id, &vm.spec) {
            let (vm, disks) = (vm.name.clone(), vm.spec.disks.len() as u64);
            return Err(Rejection::Volume(VolumeRejection::DisksNotQuiescent { vm, disks }));
        }
        let spec = vm.spec.clone();
        self.check_none_served(&spec.volumes().collect::<Vec<_>>())?;
        let task = self.begin_vm_clone(id, name, cloning, spec.volumes().count())?;
        let disks = vec![ClonedDisk::Wanted; spec.volumes().count()];
        let cloning = VmCloning { task, source: id, spec, name: name.to_owned(), cloning, disks };
        self.state.clonings.insert(task, cloning);
        Ok(Outcome::Task(task))
    }

    pub(crate) fn clone_vm_with_seed(
        &mut self,
        source: CloneSource,
        name: &str,
        disks: DiskCloning,
        change: &SeedChange,
    ) -> Applied {
        let (vm, outcome) = match source {
            CloneSource::Vm(vm) => (vm, self.clone_vm(vm, name, disks)?),
            CloneSource::Snapshot(id) => {
                (self.state.vm_snapshot(id)?.vm, self.clone_vm_snapshot(id, name, disks)?)
            }
        };
        let vm = self.state.vm(vm)?.clone();
        let seed = self.changed_seed(&vm.name, vm.spec.seed.as_deref(), change)?;
        if let Outcome::Task(task) = outcome
            && let Some(cloning) = self.state.clonings.get_mut(&task)
        {
            cloning.spec.seed = Some(seed);
        }
        Ok(outcome)
    }

    /// Checks the clone's name and the pool's limit on the number of VMs, then creates the task that clones a VM with
    /// `disks` disks.
    pub(crate) fn begin_vm_clone(
        &mut self,
        source: VmId,
        name: &str,
        cloning: DiskCloning,
        disks: usize,
    ) -> Result<TaskId, Rejection> {
        let names = self.state.vms.values().map(|vm| vm.name.as_str()).chain(self.state.pending_vm_names());
        check_name(ObjectKind::Vm, name, names)?;
        check_object_limit(ObjectKind::Vm, self.state.vms.len() + self.state.clonings.len(), VMS_MAX)?;
        let steps = disks as u64 + 1;
        let copies_ms = match cloning {
            DiskCloning::Linked => 0,
            DiskCloning::Full => PLANNED_WORK_MS,
        };
        let ms = self.state.settings.timing.vm_start_ms.saturating_mul(steps).saturating_add(copies_ms);
        Ok(self.create_pool_task(TaskKind::VmClone { source }, format!("vm {name}"), ms))
    }

    /// Performs the next step of a VM clone. A rejected step aborts the clone.
    pub(crate) fn step_vm_clone(&mut self, task: TaskId) -> Applied {
        let cloning = self.state.clonings.get(&task).cloned().ok_or(Rejection::TaskEnded { task })?;
        let done = match self.state.next_step(&cloning) {
            Step::Wait => return Err(Rejection::TaskNotFinished { task }),
            Step::Abort(problem) => return self.abort_vm_clone(task, TaskState::Failed { problem }),
            Step::Snapshot(position) => {
                let volume = cloning.spec.volumes().nth(position).ok_or(Rejection::TaskEnded { task })?;
                let kept = self.take_snapshot(volume, &format!("clone-{}", task.0));
                kept.and_then(|outcome| {
                    let Outcome::Task(kept) = outcome else { return Ok(outcome) };
                    let snapshot = SnapshotId(kept.0);
                    self.set_cloned(task, position, ClonedDisk::Kept { snapshot })
                })
            }
            Step::Clone(position) => self.clone_disk(&cloning, position),
            Step::Create(volumes) => self.create_clone(&cloning, volumes),
        };
        match done {
            Ok(outcome) => Ok(outcome),
            // Abort the VM clone if one of its steps was rejected. A rejected step changes no state, so the abort is
            // clean.
            Err(problem) => self.abort_vm_clone(task, TaskState::Failed { problem: problem.to_string() }),
        }
    }

    fn clone_disk(&mut self, cloning: &VmCloning, position: usize) -> Applied {
        let task = cloning.task;
        let snapshot = cloning.disks[position].snapshot().ok_or(Rejection::TaskEnded { task })?;
        let name = if position < cloning.spec.disks.len() {
            self.state.new_disk_name(&cloning.name, position)
        } else {
            self.firmware_volume_name(&cloning.name)
        };
        let begun = match cloning.cloning {
            DiskCloning::Linked => self.clone_volume(snapshot, &name)?,
            DiskCloning::Full => self.copy_snapshot(snapshot, &name, None)?,
        };
        let Outcome::Task(cloned) = begun else {
            return Err(Rejection::TaskEnded { task });
        };
        self.set_cloned(task, position, ClonedDisk::Cloned { snapshot, volume: VolumeId(cloned.0) })
    }

    fn set_cloned(&mut self, task: TaskId, position: usize, disk: ClonedDisk) -> Applied {
        let cloning = self.state.clonings.get_mut(&task).ok_or(Rejection::TaskEnded { task })?;
        cloning.disks[position] = disk;
        Ok(Outcome::Task(task))
    }

    fn create_clone(&mut self, cloning: &VmCloning, mut disks: Vec<VolumeId>) -> Applied {
        let firmware = cloning.spec.firmware_volume().and_then(|_| disks.pop());
        let mut of_origin = cloning.spec.clone();
        if let Some(pc) = &mut of_origin.pc {
            pc.clear_identity();
            pc.firmware_volume = firmware;
        }
        if let Some(container) = &mut of_origin.container {
            let copies: Vec<_> = cloning.spec.disk_volumes().zip(disks.iter().copied()).collect();
            container.mounts = container.mounts_of_copies(&copies);
        }
        // The first password may have been changed in the guest long ago. A container's agent sets it at every boot.
        let has_booted = self
            .state
            .vms
            .get(&cloning.source)
            .is_none_or(|origin| origin.epoch > Epoch(0) || origin.is_copy);
        if let Some(seed) = &mut of_origin.seed
            && has_booted
            && of_origin.container.is_none()
            && self.state.has_feature(Feature::FaithfulCopies)
        {
            (seed.password_hash, seed.keeps_passwords) = (None, true);
        }
        let spec = VmSpec {
            disks: disks.iter().copied().map(DiskSpec::from).collect(),
            // Keep the source VM's cluster only if it still exists: it may have been deleted while the disks were
            // cloned.
            cluster: of_origin.cluster.filter(|cluster| self.state.clusters.contains(cluster)),
            // Reset the host name, NIC addresses and seed, so that the clone never takes over the source VM's identity,
            // even if the source has been deleted meanwhile.
            hostname: None,
            nics: of_origin.nics.iter().map(|nic| nic.copy_on(nic.network)).collect(),
            seed: of_origin.seed.as_ref().map(|seed| Box::new(seed.of_copy(self.index))),
            ..of_origin
        };
        let made = self.create_vm(&CreateVm { name: cloning.name.clone(), spec })?;
        self.mark_own_disks(disks.into_iter().chain(firmware))?;
        self.mark_empty_clones(cloning);
        if let Outcome::Vm(vm) = made {
            // The clone inherits `SeedUse::Unread`, which means that the guest has no cloud-init. Otherwise the clone's
            // guest reads its own seed when it boots.
            let origin = self.state.vms.get(&cloning.source).map(|origin| origin.seed_use);
            let is_copy = !self.state.replays(OldRule::SharedIdentities);
            let libtpms = firmware.and_then(|_| self.state.vms.get(&cloning.source)?.libtpms);
            let copy = self.vm_mut(vm)?;
            copy.libtpms = libtpms;
            copy_models(&cloning.spec, &mut copy.spec);
            copy.is_copy = is_copy;
            copy.seed_use = origin.filter(|it| *it == SeedUse::Unread).unwrap_or_default();
        }
        self.delete_clone_snapshots(cloning)?;
        self.state.clonings.remove(&cloning.task);
        self.end_task(cloning.task, TaskState::Done);
        Ok(Outcome::Task(cloning.task))
    }

    /// Aborts a VM clone and deletes the volumes and snapshots created for it.
    pub(crate) fn abort_vm_clone(&mut self, task: TaskId, end: TaskState) -> Applied {
        let Some(cloning) = self.state.clonings.remove(&task).map(|cloning| VmCloning::clone(&cloning))
        else {
            return Err(Rejection::TaskEnded { task });
        };
        for volume in cloning.disks.iter().filter_map(|disk| disk.volume()) {
            self.delete_unfinished_disk(volume)?;
        }
        self.delete_clone_snapshots(&cloning)?;
        self.prune_seed_texts();
        self.end_task(task, end);
        Ok(Outcome::Task(task))
    }

    /// Deletes a volume that was created for a VM whose creation has been aborted.
    pub(crate) fn delete_unfinished_disk(&mut self, volume: VolumeId) -> Result<(), Rejection> {
        if self.state.volumes.contains(&volume) {
            self.abort_rewrite(volume, "the VM is not made")?;
        }
        if self.state.volumes.get(&volume).is_some_and(Volume::is_being_filled) {
            self.end_transfer_session(volume, TaskState::Cancelled)?;
        }
        // Keep the volume if an operator has started to use it in the meantime.
        let is_free = self.state.volumes.get(&volume).is_some_and(|volume| {
            volume.attached_to.is_none() && volume.service.as_ref().is_none_or(|it| it.is_work())
        });
        if is_free && self.state.snapshots_of(volume).next().is_none() {
            self.delete_volume(volume)?;
        }
        Ok(())
    }

    fn delete_clone_snapshots(&mut self, cloning: &VmCloning) -> Result<(), Rejection> {
        // Delete only the snapshots that this clone task took. Older ones came from a VM snapshot and must stay, even
        // if that VM has since been deleted.
        let is_own = |snapshot: &SnapshotId| snapshot.0 > cloning.task.0;
        let taken = cloning.disks.iter().filter_map(|disk| disk.snapshot()).filter(is_own);
        taken.into_iter().try_for_each(|snapshot| self.delete_temporary_snapshot(snapshot))
    }

    /// Deletes a temporary snapshot taken for a clone, unless another volume is being created from it or it belongs to
    /// a VM snapshot.
    pub(crate) fn delete_temporary_snapshot(&mut self, snapshot: SnapshotId) -> Result<(), Rejection> {
        if self.state.snapshots.get(&snapshot).is_some_and(|snapshot| snapshot.of_vm.is_some()) {
            return Ok(());
        }
        match self.state.snapshots.get(&snapshot).map(|snapshot| snapshot.state) {
            Some(SnapshotState::Taking { .. }) => self.abort_snapshot(snapshot, TaskState::Cancelled),
            Some(SnapshotState::Ready { .. }) if self.state.volume_using_snapshot(snapshot).is_none() => {
                self.set_snapshot(snapshot, SnapshotState::Deleting { task: None })
            }
            _ => Ok(()),
        }
    }
}
