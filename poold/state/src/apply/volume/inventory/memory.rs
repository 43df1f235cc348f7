//! Reconciles suspended VMs after a pool recovery.
//!
//! A VM that was suspended after the backup stays suspended if a newer state says so, because a boot would invalidate
//! its saved memory. A VM that was resumed after the backup must not continue with the old memory, because its disks
//! have changed.

use super::Change;
use super::operations::{RecoveryReconciler, interrupted};
use crate::{
    apply::vm::snapshot_memory::is_restorable,
    rejection::Rejection,
    spec::VmSpec,
    state::{
        Desired, EventKind, IsrMember, MemoryStage, MigrationOutcome, PoolState, StoredMemory, TaskState, Vm,
        Volume, volume::inventory::CopyContents,
    },
};
use std::collections::BTreeSet;
use types::{Sequence, VmId, VolumeId};

/// The reason why a suspended VM's disk is newer than the VM's saved memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskChange {
    /// Only snapshots of the disk were taken, so its content is unchanged. Holds the sequence number of the latest
    /// snapshot.
    Snapshots(Sequence),
    /// The disk may have been written to after the suspended VM's memory was saved.
    Writes,
}

impl PoolState {
    /// Compares a suspended VM's disk with the last write recorded with the VM's saved memory.
    pub(super) fn disk_change(&self, volume: &Volume, contents: &CopyContents) -> Option<DiskChange> {
        let vm = self.vms.get(&volume.attached_to?).filter(|vm| vm.is_suspended())?;
        let known = vm.memory.as_ref()?.disks.iter().find(|disk| disk.volume == volume.id)?.last;
        let last = contents.last.sequence;
        let ahead = last.0.checked_sub(known.0).filter(|ahead| *ahead > 0)?;
        let snapshots = contents.snapshots.values().filter(|at| known < at.sequence && at.sequence <= last);
        Some(if snapshots.count() as u64 == ahead { DiskChange::Snapshots(last) } else { DiskChange::Writes })
    }
}

impl Change<'_> {
    /// Handles a disk that has changed since its VM was suspended. If only snapshots were taken, updates the disk
    /// position recorded with the saved memory. Otherwise detaches the saved memory from the VM, but keeps its volume.
    pub(super) fn reconcile_memory_with_disk(
        &mut self,
        id: VolumeId,
        change: DiskChange,
    ) -> Result<(), Rejection> {
        let volume = self.state.volume(id)?;
        let (Some(vm), disk) = (volume.attached_to, volume.name.clone()) else { return Ok(()) };
        if let DiskChange::Snapshots(last) = change {
            let disks = self.vm_mut(vm)?.memory.iter_mut().flat_map(|memory| &mut memory.disks);
            disks.filter(|disk| disk.volume == id).for_each(|disk| disk.last = last);
            return Ok(());
        }
        let Some(memory) = self.vm_mut(vm)?.memory.take() else { return Ok(()) };
        self.discard_running_spec(vm)?;
        self.detach_memory_volume(memory.volume)?;
        let memory = &self.state.volume(memory.volume)?.name;
        let message = format!(
            "stopped: its disk {disk} is newer than its memory in volume {memory}, so it boots at its next start"
        );
        self.vm_event(EventKind::VmStopped, vm, message);
        Ok(())
    }
}

impl RecoveryReconciler<'_> {
    /// During a pool recovery, aborts the VM suspends and memory snapshots that were in progress at the time of the
    /// backup. Their memory may have been fully saved since, so it is kept as lost-found data.
    pub(super) fn end_saving(&mut self) -> Result<(), Rejection> {
        let saving = self.change.state.vms.values().filter(|vm| vm.is_saved());
        for vm in saving.cloned().collect::<Vec<Vm>>() {
            self.change.drop_memory(vm.id, vm.task.map_or_else(interrupted, |task| self.end_of(task)))?;
            if self.evidence.descendant().is_none_or(|newer| newer.vms.get(&vm.id).is_some_and(Vm::is_saved))
            {
                let message = "its memory was being saved; this does not continue, and the saved part stays as unclaimed data";
                self.note(EventKind::VmStopped, format!("vm {}", vm.name), message);
            }
        }
        Ok(())
    }

    /// If the recovery found a pool state newer than the backup, copies each VM's suspended status and saved memory
    /// from that state.
    pub(super) fn settle_suspended(&mut self) -> Result<(), Rejection> {
        let Some(newer) = self.evidence.descendant() else { return Ok(()) };
        for later in newer.vms.values() {
            let Some(vm) = self.change.state.vms.get(&later.id) else { continue };
            let (id, object) = (vm.id, format!("vm {}", vm.name));
            let (had_memory, fits) =
                (vm.memory_to_load().is_some(), is_restorable(later.running_spec(), &vm.spec));
            if vm.memory_to_load() == later.memory_to_load() {
                continue;
            }
            self.change.drop_memory(id, TaskState::Cancelled)?;
            let is_reverting = |disk| newer.volumes.get(&disk).is_some_and(|disk| disk.rewriting.is_some());
            let memory = later.memory_to_load().filter(|_| !later.spec.volumes().any(is_reverting));
            let message = match memory {
                None if had_memory => "resumed after the backup; it boots at its next start",
                None => continue,
                Some(memory) => {
                    self.stop(id)?;
                    match fits && self.suspend(later, memory)? {
                        true => "suspended after the backup, and stays suspended",
                        false => {
                            "suspended after the backup with other settings, or no survivor has its memory; it is stopped"
                        }
                    }
                }
            };
            self.note(EventKind::VmStopped, object, message);
        }
        Ok(())
    }

    fn stop(&mut self, id: VmId) -> Result<(), Rejection> {
        if let Some(intent) = self.change.state.vm(id)?.intent {
            let reason = "the pool was recovered".to_owned();
            self.change.abandon_migration(intent.migration, MigrationOutcome::Failed, reason)?;
        }
        self.change.end_vm_task(id, |_| TaskState::Cancelled);
        if self.change.state.vm(id)?.placement.is_some() {
            self.change.fence(id)?;
        }
        let vm = self.change.vm_mut(id)?;
        (vm.desired, vm.problem, vm.turn_since_ms) = (Desired::Stopped, None, 0);
        Ok(())
    }

    /// Marks a stopped VM as suspended, with the saved memory that the newer pool state records for it. Returns `false`
    /// if that memory is not available.
    fn suspend(&mut self, later: &Vm, memory: &StoredMemory) -> Result<bool, Rejection> {
        let machine = later.running_spec();
        if !self.adopt_memory(memory.volume, machine) {
            return Ok(false);
        }
        self.change.volume_mut(memory.volume)?.attached_to = Some(later.id);
        let snapshot = memory.snapshot.filter(|snapshot| self.change.state.vm_snapshots.contains(snapshot));
        let vm = self.change.vm_mut(later.id)?;
        vm.memory = Some(StoredMemory { stage: MemoryStage::Kept, snapshot, ..memory.clone() });
        vm.booted = (*machine != vm.spec).then(|| Box::new(machine.clone()));
        (vm.cpu, vm.machine_version) = (later.cpu, later.machine_version);
        (vm.boot_memory, vm.went_back) = (later.boot_memory, later.went_back);
        Ok(true)
    }

    /// Copies a suspended VM's memory volume and cloud-init data from the newer pool state into the recovered one.
    /// Returns whether a surviving host has the volume.
    pub(super) fn adopt_memory(&mut self, id: VolumeId, machine: &VmSpec) -> bool {
        let state = &mut *self.change.state;
        let Some((newer, later)) =
            self.evidence.newer.and_then(|newer| Some((newer, newer.volumes.get(&id)?)))
        else {
            return false;
        };
        // The VM's images may be newer than the backup.
        if machine.resumes_with_images() && !machine.images().all(|image| state.images.contains(&image)) {
            return false;
        }
        if !state.volumes.contains(&id) {
            let mut hosts = BTreeSet::new();
            let survives = |member: &&IsrMember| {
                let host = state.store(member.store).map(|store| store.host.id);
                host.is_some_and(|host| self.evidence.survivors.contains(&host) && hosts.insert(host))
            };
            let isr: Vec<IsrMember> = later.isr.iter().filter(survives).cloned().collect();
            if isr.is_empty() || state.volumes.values().any(|volume| volume.name == later.name) {
                return false;
            }
            let replicas = isr.iter().map(|member| member.store).collect();
            let volume = Volume {
                scrub_from_ms: later.scrub_from_ms,
                created_ms: later.created_ms,
                ..Volume::unused(id, &later.name, later.size, replicas, later.replicas_wanted, isr)
            };
            state.volumes.insert(id, volume);
        }
        for hash in machine.texts() {
            if let Some(text) = newer.seed_texts.get(&hash) {
                state.seed_texts.insert(hash, text.clone());
            }
        }
        true
    }
}
