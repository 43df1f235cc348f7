//! The disks of containers: which ones are created, and which ones the agent may format.
//!
//! A volume is *empty* until a process that can write has opened it. A container that is to mount it does not count
//! until it has reported the mount, so that a boot that fails early leaves the volume usable.

use super::settings::check_command;
use crate::replay::OldRule;
use crate::{
    apply::{Change, check_name, volume::lifecycle::check_size},
    recovery::JUMP,
    rejection::{ObjectKind, Rejection},
    spec::{CONTAINER_DISK_DEFAULT, ContainerSpec, NewMount},
    state::{NewVm, PoolState, SnapshotContainer, Table, Vm, VmCloning, Volume},
};
use types::{ByteCount, SnapshotId, VolumeId, labels::Labels};

/// The space that a root disk has beyond its image at least, unless its size was chosen.
const ROOT_SPARE_BYTES: u64 = 1 << 30;

impl PoolState {
    /// Returns whether a volume has never held data, so that a container may format it.
    #[must_use]
    pub fn is_empty_volume(&self, id: VolumeId) -> bool {
        // A state that was recovered from a backup does not know what has been written since.
        self.volumes.get(&id).is_some_and(|it| self.is_blank(it) || (it.known_empty && it.epoch.0 < JUMP))
    }

    fn may_gain_data(&self, volume: &Volume) -> bool {
        let vm = volume.owner.and_then(|owner| self.vms.get(&owner.vm()?));
        vm.is_some_and(|vm| vm.running_spec().mounts().all(|mount| mount.volume != volume.id))
            || self.is_served_over_nbd(volume.id)
            || volume.is_being_filled()
            || volume.rewriting.is_some()
            || volume.chosen.is_some()
    }

    /// Returns the replaced root disks of a container that are neither attached nor given away by its `owners`.
    pub(crate) fn old_roots<'a>(
        &'a self,
        vm: &'a Vm,
        owners: &'a Labels,
    ) -> impl Iterator<Item = &'a Volume> {
        let roots = vm.container.old_roots.keys().filter_map(|id| self.volumes.get(id));
        roots.filter(|it| {
            it.attached_to.is_none() && self.access_labels(&it.metadata.labels) == self.access_labels(owners)
        })
    }

    pub(crate) fn is_old_root(&self, volume: &Volume) -> bool {
        volume
            .created_with
            .and_then(|vm| self.vms.get(&vm))
            .is_some_and(|vm| vm.container.old_roots.contains_key(&volume.id))
    }

    /// Describes a container's disks for a snapshot that has just been taken.
    pub(crate) fn snapshot_container(&self, vm: &Vm) -> Option<Box<SnapshotContainer>> {
        let ContainerSpec { image, mounts, .. } = *vm.running_spec().container.clone()?;
        let empty = mounts.iter().map(|mount| mount.volume).filter(|id| self.is_empty_volume(*id)).collect();
        Some(Box::new(SnapshotContainer { image, mounts, empty }))
    }

    /// Returns whether a volume was empty in one of its snapshots.
    fn was_empty(&self, snapshot: SnapshotId, cloning: &VmCloning) -> bool {
        let Some(snapshot) = self.snapshots.get(&snapshot) else { return false };
        match snapshot.of_vm.and_then(|id| self.vm_snapshots.get(&id)?.container.as_ref()) {
            Some(container) => container.empty.contains(&snapshot.volume),
            None => snapshot.id.0 > cloning.task.0 && self.is_empty_volume(snapshot.volume),
        }
    }
}

/// Returns the size of a root disk for an image: the `usual` size, unless the image would nearly fill it.
pub(super) fn root_size(image: ByteCount, usual: ByteCount) -> ByteCount {
    usual.max(ByteCount(image.0.saturating_add(image.0.min(ROOT_SPARE_BYTES))))
}

impl Change<'_> {
    /// Updates [`Volume::known_empty`] after any entry, so that no way to write to a volume can omit it.
    pub(crate) fn track_empty_volumes(&mut self, before: &Table<VolumeId, Volume>) {
        if self.state.replays(OldRule::UntrackedEmptyVolumes) {
            return;
        }
        before.changes(&self.state.volumes.clone(), |id, old, new| {
            let Some((old, new)) = old.zip(new) else { return };
            let is_first_use = self.state.is_blank(old) && !self.state.is_blank(new);
            let is_empty = (new.known_empty || is_first_use) && !self.state.may_gain_data(new);
            if is_empty != new.known_empty
                && let Some(volume) = self.state.volumes.get_mut(id)
            {
                volume.known_empty = is_empty;
            }
        });
    }

    /// Records that volumes were given the content of empty ones.
    pub(crate) fn mark_empty(&mut self, volumes: &[VolumeId]) {
        for id in volumes {
            self.state.volumes.get_mut(id).into_iter().for_each(|volume| volume.known_empty = true);
        }
    }

    pub(crate) fn mark_empty_clones(&mut self, cloning: &VmCloning) {
        let disks = cloning.disks.iter().filter(|_| cloning.spec.container.is_some());
        let empty = disks.filter(|disk| disk.snapshot().is_some_and(|id| self.state.was_empty(id, cloning)));
        let empty: Vec<_> = empty.filter_map(|disk| disk.volume()).collect();
        self.mark_empty(&empty);
    }

    /// Adds a new container's default root size and its image's volumes. `image` is the size of the template's disk.
    pub(crate) fn with_container_disks(&self, new: &NewVm, image: ByteCount) -> Result<NewVm, Rejection> {
        let Some(container) = &new.spec.container else {
            return Ok(NewVm { new_mounts: Vec::new(), ..new.clone() });
        };
        check_command(container)?;
        let disk_size = new.disk_size.or(Some(root_size(image, CONTAINER_DISK_DEFAULT)));
        Ok(NewVm {
            disk_size,
            new_mounts: self.with_image_volumes(container, &new.new_mounts)?,
            ..new.clone()
        })
    }

    /// Validates the `requested` mounts, and adds one for each volume of the image that has none.
    pub(super) fn with_image_volumes(
        &self,
        container: &ContainerSpec,
        requested: &[NewMount],
    ) -> Result<Vec<NewMount>, Rejection> {
        let unnamed = |path| NewMount {
            name: None,
            size: CONTAINER_DISK_DEFAULT,
            path,
            read_only: false,
            folder_digest: String::new(),
        };
        let mut mounts = requested.to_vec();
        mounts.extend(container.uncovered_volumes(requested).into_iter().map(unnamed));
        container.check(&mounts)?;
        for mount in requested {
            check_size(mount.size)?;
            if let Some(name) = &mount.name {
                check_name(ObjectKind::Volume, name, self.state.volumes.values().map(|it| it.name.as_str()))?;
            }
        }
        Ok(mounts)
    }
}
