//! A VM's own disks: their names, their creation for an existing VM, and their deletion with the VM.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change},
    command::SetVm,
    rejection::Rejection,
    state::{PoolState, Snapshot, SnapshotState, TaskState, Vm, Volume},
};
use std::collections::BTreeSet;
use types::{ByteCount, SnapshotId, VmId, VolumeId, names};

impl PoolState {
    /// Returns the volume name for the disk at `position` of a VM.
    pub(crate) fn new_disk_name(&self, vm: &str, position: usize) -> String {
        if self.replays(OldRule::FixedDiskNames) {
            return format!("{vm}-disk{position}");
        }
        let taken: BTreeSet<&str> = self.volumes.values().map(|volume| volume.name.as_str()).collect();
        names::disk_name(vm, position, |name| taken.contains(name))
    }

    /// Returns the volumes that were created for a VM. Its firmware volume counts only if all disks do, since the TPM may
    /// hold the key of a disk that outlives the VM.
    pub fn own_disks<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = &'a Volume> {
        let own = |id| self.volumes.get(&id).filter(|volume| volume.created_with == Some(vm.id));
        let firmware = vm.firmware_volume.filter(|_| vm.spec.disk_volumes().all(|disk| own(disk).is_some()));
        let old_roots = self.old_roots(vm, &vm.metadata.labels).map(|root| root.id);
        vm.spec.disk_volumes().chain(firmware).chain(old_roots).filter_map(own)
    }
}

impl Change<'_> {
    /// Records that `disks` were created together with the VM that the current log entry creates.
    pub(crate) fn mark_own_disks(&mut self, disks: impl Iterator<Item = VolumeId>) -> Result<(), Rejection> {
        if !self.state.replays(OldRule::FixedDiskNames) {
            for disk in disks {
                self.volume_mut(disk)?.created_with = Some(VmId(self.index));
            }
        }
        Ok(())
    }

    pub(super) fn add_vm_disk(&mut self, id: VmId, size: ByteCount) -> Applied {
        let vm = self.state.vm(id)?;
        let (from, mut to, volume) = (vm.spec.clone(), vm.spec.clone(), VolumeId(self.index));
        let name = self.state.new_disk_name(&vm.name, from.disks.len());
        self.create_volume(&name, size, None)?;
        self.volume_mut(volume)?.created_with = Some(id);
        to.disks.push(volume.into());
        self.set_vm(&SetVm {
            vm: id,
            name: None,
            from,
            to,
            seed: None,
            texts: Vec::new(),
            disks_until_boot: None,
        })
    }

    /// Deletes a VM and the disks that were created with it, including the disk snapshots that belong to the VM's
    /// snapshots. Fails if an operator has taken a separate snapshot of one of these disks.
    pub(crate) fn delete_vm_with_disks(&mut self, id: VmId) -> Applied {
        let disks: Vec<VolumeId> = self.state.own_disks(self.state.vm(id)?).map(|disk| disk.id).collect();
        let firmware = self.state.vm(id)?.firmware_volume;
        let goes = |snapshot: &&Snapshot| {
            let of_vm = snapshot.of_vm.and_then(|of_vm| self.state.vm_snapshots.get(&of_vm));
            of_vm.is_some_and(|of_vm| of_vm.vm == id)
                || snapshot.delete_ms != 0
                || Some(snapshot.volume) == firmware
        };
        let snapshots = disks.iter().flat_map(|disk| self.state.snapshots_of(*disk));
        let snapshots: Vec<SnapshotId> = snapshots.filter(goes).map(|snapshot| snapshot.id).collect();
        for snapshot in &snapshots {
            self.check_not_being_cloned(&[*snapshot], || self.state.snapshot_name(*snapshot))?;
        }
        let outcome = self.delete_vm(id)?;
        for snapshot in snapshots {
            self.end_snapshot_task(snapshot, TaskState::Cancelled)?;
            self.set_snapshot(snapshot, SnapshotState::Deleting { task: None })?;
        }
        for disk in disks {
            self.delete_volume(disk)?;
        }
        Ok(outcome)
    }
}
