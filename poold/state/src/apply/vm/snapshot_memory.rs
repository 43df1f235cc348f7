//! VM snapshots that include the guest's memory.
//!
//! ```text
//!  SnapshotVmWithMemory ─▶ memory is saved ─▶ guest paused, disks snapshotted ─▶ Ready: the guest resumes
//!  RevertVm ─▶ disks are reverted ─▶ the VM is suspended with the snapshot's memory ── StartVm ──▶ it resumes from there
//! ```
//! A resuming process only reads the memory volume, so the same volume serves every revert. The disk positions that the
//! process expects are those after the revert.

use crate::{
    apply::{Applied, Change},
    outcome::Outcome,
    rejection::Rejection,
    spec::VmSpec,
    state::{MemoryStage, SnapshotMemory, SnapshotPurpose, StoredDisk, StoredMemory, TaskState, VmSnapshot},
};
use types::{Sequence, VmId, VmSnapshotId, VolumeId};

/// Returns whether a VM can be restored with its snapshot's configuration `then`. Disks, images and networks that
/// `then` refers to may have been deleted, unless the current configuration `now` still uses them.
pub(crate) fn is_restorable(then: &VmSpec, now: &VmSpec) -> bool {
    changed_setting(then, now).is_none()
}

/// Returns a setting whose change keeps a VM from being restored.
pub(super) fn changed_setting(then: &VmSpec, now: &VmSpec) -> Option<&'static str> {
    let disks = |spec: &VmSpec| spec.volumes().collect::<Vec<VolumeId>>();
    let nics = |spec: &VmSpec| spec.nics.iter().map(|nic| (nic.network, nic.mac, nic.ip)).collect::<Vec<_>>();
    let boots_from = |spec: &VmSpec| (spec.kernel, spec.initrd);
    // Of the cloud-init settings, only the instance ID must match. The others may differ, because the saved VM has its
    // own seed disk.
    let instance = |spec: &VmSpec| spec.seed.as_ref().map(|seed| seed.instance_id.clone());
    [
        (disks(then) == disks(now), "disks"),
        (boots_from(then) == boots_from(now), "kernel or initrd"),
        (nics(then) == nics(now), "NICs"),
        (then.cluster == now.cluster, "cluster"),
        (instance(then) == instance(now), "cloud-init instance ID"),
    ]
    .into_iter()
    .find_map(|(is_same, setting)| (!is_same).then_some(setting))
}

impl Change<'_> {
    pub(crate) fn snapshot_vm_with_memory(&mut self, id: VmId, name: &str) -> Applied {
        // Don't freeze the guest's file systems: their unwritten buffers are part of the saved memory.
        let task = self.begin_vm_snapshot(id, (name, SnapshotPurpose::Ordinary), false, None)?;
        let snapshot = VmSnapshotId(task.0);
        self.vm_snapshot_mut(snapshot)?.with_memory = true;
        self.begin_saving(id, Some(snapshot))?;
        let copy_ms = self.memory_copy_ms(id)?;
        if let Some(task) = self.state.tasks.get_mut(&task) {
            task.deadline_ms = task.deadline_ms.saturating_add(copy_ms);
        }
        Ok(Outcome::Task(task))
    }

    /// Reassigns a VM's saved memory from the VM to its snapshot, once all disks are snapshotted. The guest can then
    /// resume.
    pub(crate) fn attach_memory_to_snapshot(&mut self, id: VmSnapshotId) -> Result<(), Rejection> {
        let snapshot = self.state.vm_snapshot(id)?;
        let vm = self.state.vm(snapshot.vm)?;
        let is_saved = |it: &&StoredMemory| it.snapshot == Some(id) && it.stage == MemoryStage::Standing;
        let Some(memory) = vm.memory.as_ref().filter(is_saved) else { return Ok(()) };
        let (vm_id, volume) = (vm.id, memory.volume);
        let memory = SnapshotMemory {
            volume,
            host: memory.host,
            spec: Box::new(vm.running_spec().clone()),
            cpu: vm.cpu,
            machine_version: vm.machine_version,
            boot_memory: vm.boot_memory,
            processor: memory.processor.clone(),
        };
        self.vm_mut(vm_id)?.memory = None;
        self.detach_memory_volume(volume)?;
        self.vm_snapshot_mut(id)?.memory = Some(memory);
        Ok(())
    }

    /// Discards the memory of a VM snapshot that is being deleted, whether or not the memory is fully saved.
    pub(crate) fn forget_memory_of(&mut self, snapshot: &VmSnapshot) -> Result<(), Rejection> {
        let vm = self.state.vms.get(&snapshot.vm);
        let memory = vm.and_then(|vm| vm.memory.as_ref());
        if memory.is_some_and(|memory| memory.snapshot == Some(snapshot.id)) {
            self.drop_memory(snapshot.vm, TaskState::Cancelled)?;
        }
        match &snapshot.memory {
            Some(memory) => self.delete_memory_volume(memory.volume),
            None => Ok(()),
        }
    }

    /// Leaves a VM that is being reverted suspended with the snapshot's saved memory, if there is any and the
    /// configuration saved with it is still restorable. Each disk's last sequence number is filled in when that disk's
    /// revert completes.
    pub(crate) fn restore_snapshot_memory(&mut self, id: VmSnapshotId) -> Result<(), Rejection> {
        let snapshot = self.state.vm_snapshot(id)?.clone();
        let vm = self.state.vm(snapshot.vm)?;
        let is_usable = |memory: &SnapshotMemory| is_restorable(&memory.spec, &vm.spec);
        let Some(memory) = snapshot.memory.filter(is_usable) else { return Ok(()) };
        let disk = |volume| StoredDisk { volume, last: Sequence(0) };
        let disks = memory.spec.volumes().map(disk).collect();
        self.volume_mut(memory.volume)?.attached_to = Some(snapshot.vm);
        let vm = self.vm_mut(snapshot.vm)?;
        (vm.cpu, vm.machine_version) = (memory.cpu, memory.machine_version);
        vm.boot_memory = memory.boot_memory;
        vm.booted = (*memory.spec != vm.spec).then_some(memory.spec);
        vm.memory = Some(StoredMemory {
            volume: memory.volume,
            stage: MemoryStage::Kept,
            host: memory.host,
            disks,
            since_ms: snapshot.created_ms,
            snapshot: Some(id),
            processor: memory.processor,
        });
        Ok(())
    }
}
