//! Reverts a VM to a VM snapshot atomically: either all disks are reverted or none.
//!
//! ```text
//!  RevertVm ─▶ current state snapshotted ─▶ one entry: revert all disks ─▶ each owner reverts ─▶ done
//!                 └ failure: nothing changed                               └ failure: all disks roll back
//! ```
//! The VM can't start until its last disk is reverted, even if a host fails during the revert.

use super::snapshot_memory::changed_setting;
use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, truncate_text},
    limits::VM_REVERT_KEEP_MS,
    outcome::Outcome,
    rejection::{ContainerRejection, Rejection, VmRejection},
    state::{PoolState, Rewriting, SnapshotPurpose, TaskState, Vm, VmRevert, VmSnapshot, VolumeWork},
};
use std::collections::BTreeSet;
use types::{TaskId, VmId, VmSnapshotId, VolumeId, feature::Feature, labels::is_claim};

impl PoolState {
    /// If `task` reverts a VM, returns the snapshot taken automatically before that revert.
    fn vm_revert_of(&self, task: TaskId) -> Option<&VmSnapshot> {
        self.vm_snapshots.get(&VmSnapshotId(task.0)).filter(|before| before.revert.is_some())
    }

    /// Returns whether a VM's revert includes this disk. A Kubernetes claim belongs to its pod, not to the node.
    fn reverts_with_vm(&self, disk: VolumeId) -> bool {
        !self.has_feature(Feature::FaithfulCopies)
            || self.volumes.get(&disk).is_none_or(|volume| !is_claim(&volume.name, &volume.metadata.labels))
    }

    /// Returns a container's volumes that a successful revert has returned to the time before their first use.
    fn emptied_by_revert(&self, before: &VmSnapshot) -> Vec<VolumeId> {
        let revert =
            before.revert.filter(|_| self.tasks.get(&before.task()).is_some_and(|task| task.is_running()));
        let then = revert.and_then(|revert| self.vm_snapshots.get(&revert.to)?.container.as_ref());
        let disks = before.disks.iter().map(|disk| disk.volume);
        disks.filter(|disk| then.is_some_and(|then| then.empty.contains(disk))).collect()
    }
}

impl Change<'_> {
    pub(crate) fn revert_vm(&mut self, id: VmSnapshotId, only_common: bool) -> Applied {
        let snapshot = self.state.vm_snapshot(id)?.clone();
        self.check_vm_snapshot_ready(&snapshot)?;
        self.state.check_not_importing(snapshot.vm)?;
        let vm = self.state.vm(snapshot.vm)?;
        if vm.placement.is_some() {
            return Err(Rejection::VmNotStopped { vm: vm.name.clone() });
        }
        if vm.is_suspended() {
            return Err(VmRejection::Suspended { vm: vm.name.clone() }.into());
        }
        if !only_common {
            self.return_to_root_of(&snapshot)?;
        }
        let vm = self.state.vm(snapshot.vm)?;
        let then: BTreeSet<VolumeId> = snapshot
            .disks
            .iter()
            .map(|disk| disk.volume)
            .filter(|id| self.state.reverts_with_vm(*id))
            .collect();
        if !only_common && vm.spec.root().is_some_and(|root| !then.contains(&root)) {
            let (vm, snapshot) = (vm.name.clone(), self.state.vm_snapshot_name(id));
            return Err(ContainerRejection::RootReplaced { vm, snapshot }.into());
        }
        let now: BTreeSet<VolumeId> =
            vm.spec.volumes().filter(|id| self.state.reverts_with_vm(*id)).collect();
        let differ: Vec<String> = then
            .symmetric_difference(&now)
            .filter(|id| Some(**id) != vm.firmware_volume)
            .map(|id| self.state.volumes.get(id).map_or_else(|| id.to_string(), |volume| volume.name.clone()))
            .collect();
        if then.is_disjoint(&now) || (!only_common && !differ.is_empty()) {
            let (vm, snapshot) = (vm.name.clone(), self.state.vm_snapshot_name(id));
            return Err(VmRejection::DisksChanged { vm, snapshot, disks: differ }.into());
        }
        for disk in then.intersection(&now) {
            self.check_not_served(*disk)?;
        }
        let name = format!("before-revert-{}", self.index);
        self.interrupt_captures(snapshot.vm)?;
        let task = self.begin_vm_snapshot(
            snapshot.vm,
            (&name, SnapshotPurpose::Ordinary),
            false,
            Some(VmRevert { to: id }),
        )?;
        let delete_ms = self.time_ms.saturating_add(VM_REVERT_KEEP_MS);
        self.vm_snapshot_mut(VmSnapshotId(task.0))?.delete_ms = delete_ms;
        Ok(Outcome::Task(task))
    }

    /// Starts reverting all disks of a VM to snapshot `to`, once the pre-revert snapshot `before` is complete. A single
    /// Raft entry marks all the disks, so from then on none can be used until it has the content of `to`.
    pub(crate) fn begin_vm_revert(
        &mut self,
        before: VmSnapshotId,
        to: VmSnapshotId,
    ) -> Result<(), Rejection> {
        let task = TaskId(before.0);
        let is_possible = self.check_vm_revert(before, to);
        let parts = match is_possible {
            Ok(parts) => parts,
            Err(problem) => {
                self.vm_snapshot_mut(before)?.revert = None;
                self.end_task(task, TaskState::Failed { problem: truncate_text(&problem.to_string()) });
                return Ok(());
            }
        };
        for (volume, work) in parts {
            self.volume_mut(volume)?.rewriting = Some(Rewriting { task, work });
        }
        self.record_vm_revert(self.state.vm_snapshot(to)?.vm, to.0)?;
        let snapshot = self.state.vm_snapshot(to)?;
        if !snapshot.disks.iter().all(|disk| self.state.reverts_with_vm(disk.volume)) {
            // Saved memory has the page cache of the volumes as they were, and would corrupt them.
            self.note_in_task(
                task,
                "the volumes of Kubernetes claims keep their data, and the guest will boot",
            );
            return Ok(());
        }
        let now = &self.state.vm(snapshot.vm)?.spec;
        if let Some(setting) = snapshot.memory.as_ref().and_then(|memory| changed_setting(&memory.spec, now))
        {
            let note = format!(
                "the snapshot's memory is not used, because of a change to the VM's {setting}, so the guest will boot; \
                 undo that change and revert again to use it"
            );
            self.note_in_task(task, &note);
        }
        self.restore_snapshot_memory(to)
    }

    /// Records that a VM was reverted to a snapshot requested at log index `then`. The VM gets a new generation ID,
    /// which tells the guest at its next start that it was rolled back. SSH keys removed after `then` are removed
    /// again.
    pub(crate) fn record_vm_revert(&mut self, vm: VmId, then: u64) -> Result<(), Rejection> {
        let index = self.index;
        self.vm_mut(vm)?.note_in_seed(|seed| seed.revert_keys(then, index));
        if !self.state.replays(OldRule::UnmarkedReverts) {
            self.vm_mut(vm)?.went_back = self.index;
        }
        Ok(())
    }

    /// Checks that a VM can be reverted, and returns the revert operation for each disk that is in both the snapshot
    /// and the current VM.
    fn check_vm_revert(
        &self,
        before: VmSnapshotId,
        to: VmSnapshotId,
    ) -> Result<Vec<(VolumeId, VolumeWork)>, Rejection> {
        let snapshot = self.state.vm_snapshot(to)?;
        self.check_vm_snapshot_ready(snapshot)?;
        let vm = self.state.vm(snapshot.vm)?;
        if vm.placement.is_some() {
            return Err(Rejection::VmNotStopped { vm: vm.name.clone() });
        }
        // Check again that the VM is not suspended: it may have been started and suspended since the revert was
        // requested.
        if vm.is_suspended() {
            return Err(VmRejection::Suspended { vm: vm.name.clone() }.into());
        }
        let kept: Vec<VolumeId> =
            self.state.vm_snapshot(before)?.disks.iter().map(|disk| disk.volume).collect();
        let mut parts = Vec::new();
        let reverts = |id: VolumeId| kept.contains(&id) && self.state.reverts_with_vm(id);
        for disk in snapshot.disks.iter().filter(|disk| reverts(disk.volume)) {
            self.check_not_rewriting(disk.volume)?;
            self.check_not_served(disk.volume)?;
            let snapshot = disk.snapshot.ok_or(Rejection::TaskEnded { task: snapshot.task() })?;
            parts.push((disk.volume, VolumeWork::Revert { snapshot }));
        }
        Ok(parts)
    }

    /// Checks that a VM is not being reverted to a snapshot. Deleting it during a revert could leave its disks
    /// inconsistent with each other.
    pub(crate) fn check_not_reverting(&self, vm: &Vm) -> Result<(), Rejection> {
        let goes_back = |it: &&VmSnapshot| it.is_ready() && it.revert.is_some();
        match self.state.snapshots_of_vm(vm.id).find(goes_back) {
            Some(before) => Err(VmRejection::DisksBusy { vm: vm.name.clone(), task: before.task() }.into()),
            None => Ok(()),
        }
    }

    /// Handles the completion of a disk's revert or clone, and ends the task once its last disk is done.
    pub(crate) fn end_rewriting(&mut self, task: TaskId) -> Result<(), Rejection> {
        if let Some(before) = self.state.vm_revert_of(task) {
            let (id, mut disks) = (before.id, before.disks.iter());
            let is_under_way = |volume: VolumeId| {
                let rewriting = self.state.volumes.get(&volume).and_then(|volume| volume.rewriting);
                rewriting.is_some_and(|rewriting| rewriting.task == task)
            };
            if disks.any(|disk| is_under_way(disk.volume)) {
                return Ok(());
            }
            self.mark_empty(&self.state.emptied_by_revert(before));
            self.vm_snapshot_mut(id)?.revert = None;
            let message = "holds the state before the completed revert";
            self.vm_snapshot_event(id, message);
        }
        self.end_task(task, TaskState::Done);
        Ok(())
    }

    /// Rolls all disks of a VM back to the pre-revert snapshot after one disk failed to revert. Returns whether the
    /// task was a VM revert.
    pub(crate) fn undo_vm_revert(&mut self, rewriting: Rewriting, problem: &str) -> Result<bool, Rejection> {
        let task = rewriting.task;
        let Some(before) = self.state.vm_revert_of(task).cloned() else { return Ok(false) };
        // Drop the guest memory restored from the VM snapshot, because it won't match the disks after they are rolled
        // back.
        self.drop_memory(before.vm, TaskState::Cancelled)?;
        self.end_task(task, TaskState::Failed { problem: truncate_text(problem) });
        let undoes = |part| rewriting.work == VolumeWork::Revert { snapshot: part };
        if before.parts().any(undoes) {
            // The disk failed while it was already being rolled back to the pre-revert snapshot, so report that and
            // give up.
            let message = "a disk could not be rolled back to it; check each disk with `poolctl snapshot`";
            self.vm_snapshot_event(before.id, message);
            self.end_rewriting(task)?;
            return Ok(true);
        }
        let message = "all disks are rolled back to it, since one could not be reverted";
        self.vm_snapshot_event(before.id, message);
        // Roll back only if the VM is stopped, and only the disks still attached to it, because a disk must never
        // change under a guest. A disk that was detached meanwhile may be in use by another VM, and this VM may be
        // running without it.
        let is_stopped = self.state.vms.get(&before.vm).is_some_and(|vm| vm.placement.is_none());
        for disk in before.disks.iter().filter(|_| is_stopped) {
            let volume = self.state.volumes.get_mut(&disk.volume);
            let volume = volume.filter(|volume| volume.attached_to == Some(before.vm));
            if let (Some(snapshot), Some(volume)) = (disk.snapshot, volume) {
                volume.rewriting = Some(Rewriting { task, work: VolumeWork::Revert { snapshot } });
            }
        }
        self.end_rewriting(task)?;
        Ok(true)
    }
}
