//! Suspend and resume: a VM's memory is saved to a volume and can be loaded on any host.
//!
//! Two log entries ensure that the VM runs only once. The entry that suspends it clears its placement and raises the
//! epochs, so its last process can never continue. The entry that marks its memory as used precedes the guest's
//! resumption, so no other process can resume from that memory.

use crate::{
    apply::{Applied, Change, ownership::EpochStartKind},
    command::{MemoryStep, VmMemoryMoved},
    outcome::Outcome,
    rejection::{Rejection, VmRejection, VolumeRejection},
    state::{
        Desired, EventKind, Holder, MemoryStage, PoolState, Position, Processor, StartCause, StoredDisk,
        StoredMemory, TaskKind, TaskState, Vm, VmSnapshot, VolumeOwner,
    },
};
use std::collections::BTreeSet;
use types::{
    ByteCount, HostId, TaskId, VmId, VmSnapshotId, VolumeId,
    limits::{BLOCK_BYTES, STORED_STATE_BYTES},
    page::whole_size,
};

/// Space in the memory volume of a q35 VM for video memory, firmware and device state.
const QEMU_STATE_BYTES: u64 = 256 << 20;

impl PoolState {
    /// Checks that a volume is neither saved memory nor a disk of a VM that is suspended or being imported.
    pub(crate) fn check_content_may_change(&self, id: VolumeId) -> Result<(), Rejection> {
        self.check_no_memory(id)?;
        let volume = self.volume(id)?;
        // Like saved memory, the checkpoint of an import depends on the volume's content.
        volume.attached_to.map_or(Ok(()), |vm| self.check_not_importing(vm))?;
        let vm = volume.attached_to.and_then(|vm| self.vms.get(&vm));
        match vm.filter(|vm| vm.is_stored()) {
            Some(vm) => {
                let (volume, vm) = (volume.name.clone(), vm.name.clone());
                Err(VolumeRejection::KnownToSuspended { volume, vm }.into())
            }
            None => Ok(()),
        }
    }

    /// Checks that a VM's memory fits on every store of its memory volume, because a full store would pause all guests
    /// that write to it.
    fn check_space_for_memory(&self, id: VmId, volume: VolumeId) -> Result<(), Rejection> {
        let vm = self.vm(id)?;
        let needed = vm.running_spec().memory;
        for store in self.volume(volume)?.replicas.iter().filter_map(|store| self.store(*store)) {
            // Skip a store that has not reported its space yet.
            let Some(space) = store.space() else { continue };
            let free = ByteCount(space.capacity.0.saturating_sub(space.used.0));
            if free < needed {
                let (vm, store) = (vm.name.clone(), store.name());
                return Err(VmRejection::NoSpaceForMemory { vm, needed, store, free }.into());
            }
        }
        Ok(())
    }

    /// Returns the VM snapshot whose saved memory is in this volume, if any.
    #[must_use]
    pub fn snapshot_with_memory_in(&self, volume: VolumeId) -> Option<&VmSnapshot> {
        self.vm_snapshots_with(crate::state::Key::Memory(volume)).next()
    }

    /// Returns whether a volume holds the saved memory of a suspended VM or of a VM snapshot.
    #[must_use]
    pub fn holds_memory(&self, volume: &crate::state::Volume) -> bool {
        // If the volume is attached to a VM, check only that VM; otherwise search all VM snapshots.
        match volume.attached_to.and_then(|vm| self.vms.get(&vm)) {
            Some(vm) => vm.memory_volume() == Some(volume.id),
            None => self.snapshot_with_memory_in(volume.id).is_some(),
        }
    }

    /// Checks that a volume doesn't hold saved guest memory, which contains secrets and is of use only to its VM.
    pub(crate) fn check_no_memory(&self, id: VolumeId) -> Result<(), Rejection> {
        let volume = self.volume(id)?;
        match volume.attached_to.and_then(|vm| self.vms.get(&vm)) {
            Some(vm) if vm.memory_volume() == Some(id) => {
                let (volume, vm) = (volume.name.clone(), vm.name.clone());
                return Err(VolumeRejection::HoldsMemory { volume, vm }.into());
            }
            _ => {}
        }
        match self.snapshot_with_memory_in(id) {
            Some(snapshot) => {
                let (volume, snapshot) = (volume.name.clone(), self.vm_snapshot_name(snapshot.id));
                Err(VolumeRejection::MemoryOfSnapshot { volume, snapshot }.into())
            }
            None => Ok(()),
        }
    }
}

impl Change<'_> {
    pub(crate) fn suspend_vm(&mut self, id: VmId) -> Applied {
        let vm = self.state.vm(id)?;
        let name = || vm.name.clone();
        if vm.is_suspended() {
            return Err(VmRejection::Suspended { vm: name() }.into());
        }
        if let (Some(memory), Some(task)) = (&vm.memory, vm.task)
            && memory.stage == MemoryStage::Saving
        {
            return Ok(Outcome::Task(task));
        }
        let host = self.begin_saving(id, None)?;
        let ms = self.memory_copy_ms(id)?;
        let task = self.create_task(TaskKind::VmSuspend, id, Some(host), ms);
        self.vm_mut(id)?.task = Some(task);
        self.vm_event(EventKind::VmDesired, id, format!("suspend requested by {}", self.principal));
        Ok(Outcome::Task(task))
    }

    /// Creates a memory volume and asks the process of a running VM to save its memory there. Returns the VM's host.
    pub(crate) fn begin_saving(
        &mut self,
        id: VmId,
        snapshot: Option<VmSnapshotId>,
    ) -> Result<HostId, Rejection> {
        self.state.check_steady(id)?;
        self.interrupt_captures(id)?;
        let vm = self.state.vm(id)?;
        let name = || vm.name.clone();
        let is_other = |it: &VmSnapshot| !it.is_ready() && Some(it.id) != snapshot;
        if vm.memory.is_some() || self.state.snapshots_of_vm(id).any(is_other) {
            return Err(VmRejection::MemoryBusy { vm: name() }.into());
        }
        if vm.reboot.is_some() {
            return Err(VmRejection::Rebooting { vm: name() }.into());
        }
        let host = vm.placement.ok_or_else(|| self.state.without_host(vm))?;
        let machine = vm.running_spec();
        // Include the address range reserved for memory hot-plug, as the VM's process does.
        let memory = whole_size(vm.boot_memory(), machine.memory_max.unwrap_or_default(), machine.pages);
        let size = ByteCount(match machine.pc {
            // QEMU's stream has a header for each page, and repeats pages that the guest changes. The volume is thin.
            Some(_) => (2 * memory.0 + memory.0 / 64).next_multiple_of(BLOCK_BYTES as u64) + QEMU_STATE_BYTES,
            None => memory.0 + STORED_STATE_BYTES,
        });
        // A volume's ID is the index of the log entry that creates it.
        self.create_volume(&format!("memory-{}", self.index), size, None)?;
        let volume = VolumeId(self.index);
        self.state.check_space_for_memory(id, volume)?;
        self.volume_mut(volume)?.attached_to = Some(id);
        self.raise_volume_epoch(volume, Some(VolumeOwner { holder: Holder::Vm(id), host }), None)?;
        let (stage, disks) = (MemoryStage::Saving, Vec::new());
        let at = self.state.host(host)?;
        let processor = Processor { vendor: at.cpu_vendor.clone(), cpu: at.cpu };
        self.vm_mut(id)?.memory =
            Some(StoredMemory { volume, stage, host, disks, since_ms: 0, snapshot, processor });
        Ok(host)
    }

    /// Starts a suspended VM, either resuming from its saved memory or, with `discard`, booting without it.
    pub(crate) fn wake_vm(&mut self, id: VmId, host: Option<HostId>, discard: bool) -> Applied {
        let vm = self.state.vm(id)?;
        if !vm.is_suspended() {
            return Err(VmRejection::NotSuspended { vm: vm.name.clone() }.into());
        }
        if discard {
            self.discard_memory(id)?;
        }
        self.start_vm(id, host)
    }

    /// Discards the saved memory of a suspended VM, which leaves the VM stopped.
    pub(crate) fn discard_memory(&mut self, id: VmId) -> Result<(), Rejection> {
        self.drop_memory(id, TaskState::Cancelled)?;
        self.vm_mut(id)?.problem = None;
        self.vm_event(EventKind::VmStopped, id, format!("its memory was discarded by {}", self.principal));
        Ok(())
    }

    pub(crate) fn vm_memory_moved(&mut self, report: &VmMemoryMoved) -> Applied {
        let id = report.vm;
        let vm = self.placed_at(id, report.epoch)?;
        let memory = vm.memory.as_ref().filter(|memory| memory.volume == report.volume);
        let (stage, snapshot) = (memory.map(|it| it.stage), memory.and_then(|it| it.snapshot));
        match (&report.step, stage) {
            (MemoryStep::Saved { .. }, Some(MemoryStage::Saving)) if snapshot.is_some() => {
                if let Some(memory) = &mut self.vm_mut(id)?.memory {
                    memory.stage = MemoryStage::Standing;
                }
                self.limit_snapshot_pause(snapshot);
            }
            (MemoryStep::Saved { disks }, Some(MemoryStage::Saving)) => self.commit_suspend(id, disks)?,
            (MemoryStep::NotSaved { problem }, Some(MemoryStage::Saving | MemoryStage::Standing)) => {
                let problem = crate::apply::truncate_text(problem);
                self.vm_event(
                    EventKind::VmRunning,
                    id,
                    crate::apply::truncate_text(&format!("its memory is not saved: {problem}")),
                );
                match snapshot {
                    Some(snapshot) => self.abort_vm_snapshot(snapshot, TaskState::Failed { problem })?,
                    None => self.drop_memory(id, TaskState::Failed { problem })?,
                }
            }
            (MemoryStep::Loaded, Some(MemoryStage::Loading)) => {
                if let Some(memory) = &mut self.vm_mut(id)?.memory {
                    memory.stage = MemoryStage::Used;
                }
                let message = "resumed from its saved memory";
                self.vm_event(EventKind::VmRunning, id, message.into());
            }
            (MemoryStep::Loaded, Some(MemoryStage::Used)) => {}
            (MemoryStep::Read, Some(MemoryStage::Used)) => self.drop_memory(id, TaskState::Done)?,
            _ => return Err(VmRejection::OtherMemory { vm: vm.name.clone() }.into()),
        }
        Ok(Outcome::Vm(id))
    }

    /// Shortens a VM snapshot's deadline once its memory is saved. The guest is paused until the disks are snapshotted,
    /// so this step must not inherit the long timeout for saving memory.
    fn limit_snapshot_pause(&mut self, snapshot: Option<VmSnapshotId>) {
        let deadline_ms = self.time_ms.saturating_add(self.state.settings.timing.migration_step_ms);
        let task = snapshot.and_then(|id| self.state.vm_snapshots.get(&id)).map(VmSnapshot::task);
        if let Some(task) = task.and_then(|task| self.state.tasks.get_mut(&task)) {
            task.deadline_ms = task.deadline_ms.min(deadline_ms);
        }
    }

    /// Commits a suspend: from this entry on, the VM has no host and can continue only from its saved memory.
    fn commit_suspend(&mut self, id: VmId, disks: &[StoredDisk]) -> Result<(), Rejection> {
        // Ignore disks that were just force-detached from the VM; the VM process may still report them.
        let pulled = self.state.vm(id)?.pulled_disks();
        let disks = disks.iter().copied().filter(|disk| !pulled.contains(&disk.volume)).collect::<Vec<_>>();
        let reported: BTreeSet<VolumeId> = disks.iter().map(|disk| disk.volume).collect();
        self.free_unplugged_devices(id, &reported)?;
        let vm = self.state.vm(id)?;
        let has: BTreeSet<VolumeId> = vm.running_spec().volumes().collect();
        if has != reported || disks.len() != reported.len() {
            // The reported disks differ from the VM's, so fail the suspend task. If the report were rejected instead,
            // the VM's process would repeat it forever while the guest stays paused.
            let problem = "its disks changed while its memory was saved; the guest keeps running".to_owned();
            return self.drop_memory(id, TaskState::Failed { problem });
        }
        let time_ms = self.time_ms;
        let vm = self.vm_mut(id)?;
        vm.desired = Desired::Stopped;
        (vm.problem, vm.failures, vm.not_before_ms) = (None, 0, 0);
        if let Some(memory) = &mut vm.memory {
            (memory.stage, memory.since_ms) = (MemoryStage::Kept, time_ms);
            memory.disks = disks;
        }
        self.end_vm_task(id, |_| TaskState::Done);
        self.fence(id)?;
        self.vm_event(EventKind::VmStopped, id, "suspended".into());
        Ok(())
    }

    /// Returns how a VM's next epoch starts: from saved memory if it has any that is unused, otherwise with a boot.
    pub(crate) fn epoch_start_kind(
        &self,
        id: VmId,
        cause: StartCause,
    ) -> Result<EpochStartKind<'static>, Rejection> {
        Ok(match self.state.vm(id)?.memory_to_load() {
            Some(_) => EpochStartKind::Stored(cause),
            None => EpochStartKind::Cold(cause),
        })
    }

    /// Keeps or drops a VM's saved memory after its process has ended. Returns `true` if the guest never ran from that
    /// memory, so that the VM is still suspended.
    pub(crate) fn settle_memory(&mut self, id: VmId) -> Result<bool, Rejection> {
        let Some(memory) = &mut self.vm_mut(id)?.memory else { return Ok(false) };
        match memory.stage {
            MemoryStage::Kept | MemoryStage::Loading => {
                memory.stage = MemoryStage::Kept;
                Ok(true)
            }
            MemoryStage::Saving | MemoryStage::Standing | MemoryStage::Used => {
                let problem = "the VM ended meanwhile".to_owned();
                self.drop_memory(id, TaskState::Failed { problem })?;
                Ok(false)
            }
        }
    }

    /// Aborts a suspend that is not committed yet; the guest keeps running.
    pub(crate) fn abort_suspend(&mut self, id: VmId, end: TaskState) -> Result<(), Rejection> {
        if self.state.vm(id)?.is_saved() {
            self.drop_memory(id, end)?;
        }
        Ok(())
    }

    /// Discards a VM's saved memory and ends its suspend task, if any. The memory volume is deleted unless it belongs
    /// to a VM snapshot.
    pub(crate) fn drop_memory(&mut self, id: VmId, end: TaskState) -> Result<(), Rejection> {
        let vm = self.vm_mut(id)?;
        let Some(memory) = vm.memory.take() else { return Ok(()) };
        let has_machine = vm.placement.is_some();
        let task: Option<TaskId> = vm.task;
        let suspends =
            |task: &TaskId| self.state.tasks.get(task).is_some_and(|it| it.kind == TaskKind::VmSuspend);
        if let Some(task) = task.filter(suspends) {
            self.vm_mut(id)?.task = None;
            self.end_task(task, end);
        }
        if !has_machine {
            self.discard_running_spec(id)?;
        }
        let snapshot = memory.snapshot.and_then(|snapshot| self.state.vm_snapshots.get(&snapshot));
        if snapshot.is_some_and(|snapshot| snapshot.memory.is_some()) {
            return self.detach_memory_volume(memory.volume);
        }
        self.delete_memory_volume(memory.volume)
    }

    /// Detaches a memory volume from its VM and fences its owner.
    pub(crate) fn detach_memory_volume(&mut self, volume: VolumeId) -> Result<(), Rejection> {
        self.volume_mut(volume)?.attached_to = None;
        self.drop_service(volume)?;
        self.raise_volume_epoch(volume, None, None)
    }

    /// Deletes a volume that holds saved guest memory.
    pub(crate) fn delete_memory_volume(&mut self, volume: VolumeId) -> Result<(), Rejection> {
        if self.state.volumes.contains(&volume) {
            self.end_scrub(volume, TaskState::Cancelled)?;
            self.drop_service(volume)?;
            self.forget_volume(volume);
        }
        Ok(())
    }

    /// Updates a suspended VM's record of a disk's last sequence number after a volume operation, such as a snapshot.
    /// Such an operation consumes a sequence number but changes nothing that the guest can see.
    pub(crate) fn note_operation(&mut self, volume: VolumeId, at: Position) -> Result<(), Rejection> {
        let vm = self.state.volume(volume)?.attached_to;
        let vm = vm.filter(|vm| self.state.vms.get(vm).is_some_and(Vm::is_suspended));
        let Some(vm) = vm else { return Ok(()) };
        let memory = self.vm_mut(vm)?.memory.as_mut();
        let disk = memory.and_then(|memory| memory.disks.iter_mut().find(|disk| disk.volume == volume));
        if let Some(disk) = disk {
            disk.last = disk.last.max(at.sequence);
        }
        Ok(())
    }
}
