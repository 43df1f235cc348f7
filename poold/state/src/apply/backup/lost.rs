//! Objects that a recovered pool still lists although their data is lost, and that restores replace.

use crate::{
    apply::Change,
    rejection::Rejection,
    state::{BackupSource, IsrMember, ORIGINAL_POOL, PoolState, RestoreOptions, SnapshotState, TaskState},
};
use types::{ImageId, TaskId, VolumeId};

impl PoolState {
    /// Returns whether no host, up or down, has any of an object's data. A VM without disks has only its images.
    #[must_use]
    pub fn is_lost(&self, source: BackupSource) -> bool {
        match source {
            BackupSource::Volume(id) => self.is_lost_volume(id),
            BackupSource::Vm(id) => self.vms.get(&id).is_some_and(|vm| {
                vm.placement.is_none()
                    && vm.spec.volumes().all(|id| self.is_lost_volume(id))
                    && (vm.spec.volumes().next().is_some()
                        || vm.spec.kernel.is_some_and(|id| self.is_lost_image(id)))
            }),
            BackupSource::Template(id) => self.templates.get(&id).is_some_and(|template| {
                let mut disks = template.versions.iter().flat_map(|it| it.sets()).flatten();
                disks.all(|id| self.snapshots.get(id).is_none_or(|it| self.is_lost_volume(it.volume)))
            }),
            BackupSource::Pool => false,
        }
    }

    fn is_lost_volume(&self, id: VolumeId) -> bool {
        self.volumes.get(&id).is_some_and(|volume| {
            volume.isr.iter().all(|member| *member == IsrMember::gone(member.store))
                && volume.left_out.is_empty()
                && volume.unclaimed_at.is_empty()
                && volume.epoch.0 >= crate::recovery::JUMP
        })
    }

    fn is_lost_image(&self, id: ImageId) -> bool {
        self.images.get(&id).is_some_and(|image| image.holders.is_empty())
    }

    /// Returns whether a restore deletes the object that it replaces.
    #[must_use]
    pub fn replaces_lost(&self, options: &RestoreOptions) -> bool {
        let old = options.replace.map(BackupSource::Vm).or(options.replace_volume.map(BackupSource::Volume));
        options.discard_lost && old.is_some_and(|old| self.has_no_data(old))
    }

    /// Like `is_lost`, but stays true for a VM without disks once a restore has brought its kernel back.
    #[must_use]
    pub fn has_no_data(&self, source: BackupSource) -> bool {
        let is_empty = |id| {
            self.vms.get(&id).is_some_and(|vm| {
                vm.placement.is_none() && !vm.is_suspended() && vm.spec.volumes().next().is_none()
            })
        };
        self.is_lost(source)
            || matches!(source, BackupSource::Vm(id) if self.revision >= crate::recovery::JUMP && is_empty(id))
    }

    /// Makes the pool import a lost guest package and lost pulled images again. Any host's package counts as newer.
    pub(crate) fn forget_lost_caches(&mut self) {
        let before = self.clone();
        let lost =
            self.guest.iter_mut().filter(|it| it.images.all().into_iter().any(|id| before.is_lost_image(id)));
        lost.for_each(|package| package.age = Default::default());
        self.templates.retain(|it| {
            let source = BackupSource::Template(it.id);
            it.expires_ms.is_none() || before.backup_sources.contains(&source) || !before.is_lost(source)
        });
    }

    /// Makes the pool's own targets read-only, since it may be a copy of a pool that still runs. Returns their names.
    pub fn disown_backup_targets(&mut self) -> Vec<String> {
        let names = self
            .backup_targets
            .values()
            .filter(|it| it.foreign_owner.is_none())
            .map(|it| it.name.clone())
            .collect();
        self.backup_targets.update(
            |it| it.foreign_owner.is_none(),
            |it| (it.foreign_owner, it.was_taken) = (Some(ORIGINAL_POOL.to_owned()), true),
        );
        names
    }
}

impl Change<'_> {
    /// Takes the addresses from a lost VM, so that its restore needs no spare ones.
    pub(super) fn free_addresses_of_lost(&mut self, options: &RestoreOptions) -> Result<(), Rejection> {
        let Some(id) = options.replace.filter(|_| self.state.replaces_lost(options)) else { return Ok(()) };
        if self.state.vm(id)?.is_suspended() {
            self.stop_vm(id, crate::state::StopMode::Force)?;
        }
        let spec = &mut self.vm_mut(id)?.spec;
        spec.nics.clear();
        spec.pci.iter_mut().for_each(|bus| bus.nics.clear());
        if let Some(pc) = &mut spec.pc {
            pc.clear_identity();
            pc.nic_models.clear();
        }
        Ok(())
    }

    /// Deletes a lost object that has been replaced. A disk that the backup lacks stays, so that its loss remains visible.
    pub(super) fn discard_lost(&mut self, task: TaskId, source: BackupSource, successors: &[VolumeId]) {
        let discarded = self.attempt(|change| match source {
            BackupSource::Volume(id) => change.delete_with_snapshots(id),
            BackupSource::Vm(id) => {
                let vm = change.state.vm(id)?;
                let volumes = change
                    .state
                    .volumes
                    .values()
                    .filter(|it| it.backed_up_as.is_some_and(|new| successors.contains(&new)));
                let roots = change.state.old_roots(vm, &vm.metadata.labels);
                let volumes: Vec<_> = volumes
                    .chain(roots)
                    .map(|it| it.id)
                    .filter(|id| change.state.is_lost_volume(*id))
                    .collect();
                change.delete_vm(id)?;
                volumes.into_iter().try_for_each(|id| change.delete_with_snapshots(id))
            }
            BackupSource::Pool | BackupSource::Template(_) => Ok(()),
        });
        if let Err(problem) = discarded {
            self.note_in_task(
                task,
                &format!("the lost {} is still listed: {problem}", self.state.source_object(source)),
            );
        }
    }

    fn delete_with_snapshots(&mut self, volume: VolumeId) -> Result<(), Rejection> {
        self.release_held_snapshots(volume)?;
        for snapshot in self.state.volume(volume)?.snapshots.clone() {
            super::require(
                self.state.snapshot(snapshot)?.of_vm.is_none(),
                "the volume",
                "it is part of a VM's snapshot",
            )?;
            self.end_snapshot_task(snapshot, TaskState::Cancelled)?;
            self.set_snapshot(snapshot, SnapshotState::Deleting { task: None })?;
        }
        self.delete_volume(volume).map(drop)
    }
}
