//! Ends the volume operations that a recovered pool state lists as in progress.
//!
//! The recovered state may be weeks older than the stores. Each of these operations may therefore have finished long
//! ago, and guests may since have written to the volume that it produced. Repeating the operation would overwrite that
//! data, and the usual cleanup after a failed operation would delete it. A newer pool state can show that an operation
//! finished, but never that it didn't: the host that holds that state may have been down while the others continued.
//!
//! Invariant: a recovery repeats no operation and frees no data. A volume that the recovery removes stays in the stores
//! as lost-found data, because the first state after the recovery doesn't list it (`stored/claims.rs`).

use super::Change;
use crate::{
    entry::Seed,
    limits::{UNCLAIMED_KEEP_MS, VM_REVERT_KEEP_MS},
    rejection::Rejection,
    safety::Rule,
    state::{
        DiskMaintenance, EventKind, PoolState, Product, Table, TaskState, TransferPurpose, Volume,
        VolumeWork,
        volume::inventory::{Differences, Evidence},
    },
};
use types::{StoreId, TaskId, VolumeId};

/// The context in which a pool recovery reconciles the restored state with newer evidence.
pub(super) struct RecoveryReconciler<'a> {
    pub(super) change: Change<'a>,
    pub(super) evidence: &'a Evidence<'a>,
    pub(super) differences: Differences,
}

impl PoolState {
    /// During a pool recovery, ends the operations that were in progress at the time of the backup, using what the
    /// hosts show about later events. Returns the differences from the backup, to show to the operator.
    pub(crate) fn settle_operations(
        &mut self,
        evidence: &Evidence<'_>,
        now_ms: u64,
        seed: &Seed,
    ) -> Result<Differences, Rejection> {
        let index = self.revision + 1;
        self.note_applied(index);
        let (principal, request_id) = ("recovery", "");
        let change = Change { state: self, index, time_ms: now_ms, seed, principal, request_id, ordinal: 0 };
        let mut settlement = RecoveryReconciler { change, evidence, differences: Differences::default() };
        settlement.end_provisioning();
        settlement.end_reverts()?;
        settlement.end_transfers()?;
        settlement.end_saving()?;
        settlement.settle_snapshots()?;
        settlement.settle_suspended()?;
        settlement.change.reset_backups(&interrupted())?;
        settlement.settle_disk_removals()?;
        settlement.restart_retention();
        settlement.change.prune_seed_texts();
        let differences = settlement.differences;
        self.update_index();
        Ok(differences)
    }
}

/// Returns the final state for a task whose result is unknown after a pool recovery.
pub(super) fn interrupted() -> TaskState {
    let problem = "the pool was recovered, and it is not known whether this had finished".to_owned();
    TaskState::Failed { problem }
}

impl RecoveryReconciler<'_> {
    /// Records a difference between the backup and the replicas that were found, both in the recovery plan and as an
    /// event.
    pub(super) fn note(&mut self, kind: EventKind, object: String, message: &str) {
        let list = match kind {
            EventKind::Snapshot => &mut self.differences.snapshots,
            _ => &mut self.differences.operations,
        };
        list.push((object.clone(), message.to_owned()));
        self.change.event(kind, object, message.to_owned());
    }

    /// Returns a task's final state as recorded in a pool state newer than the backup. Without such a record, the task
    /// is reported as failed because it was interrupted.
    pub(super) fn end_of(&self, task: TaskId) -> TaskState {
        let known = self.evidence.newer.and_then(|newer| newer.tasks.get(&task));
        known.filter(|known| !known.is_running()).map_or_else(interrupted, |known| known.state.clone())
    }

    fn volumes_with(&self, is_meant: impl Fn(&Volume) -> bool) -> Vec<VolumeId> {
        let volumes = self.change.state.volumes.values();
        volumes.filter(|volume| is_meant(volume)).map(|volume| volume.id).collect()
    }

    /// Ends the unfinished VM and template provisioning tasks in the recovered state. Their disks are kept as ordinary
    /// volumes, because a VM may have used them after the backup was taken.
    fn end_provisioning(&mut self) {
        let state = &mut *self.change.state;
        let (clonings, provisionings) =
            (std::mem::take(&mut state.clonings), std::mem::take(&mut state.provisionings));
        let clonings = clonings.values().map(|cloning| {
            let disks: Vec<VolumeId> = cloning.disks.iter().filter_map(|disk| disk.volume()).collect();
            (cloning.task, format!("vm {}", cloning.name), "being cloned", disks)
        });
        let provisionings = provisionings.values().map(|provisioning| {
            let (object, work) = match &provisioning.product {
                Product::Vm(vm) => (format!("vm {}", vm.name), "being created"),
                Product::Update(update) => (format!("vm {}", update.name), "being updated"),
                Product::Template(template) => (format!("template {}", template.name), "being created"),
                Product::Copy(copy) => (format!("template {}", copy.name), "being copied to more hosts"),
            };
            (
                provisioning.task,
                object,
                work,
                provisioning.disks.iter().filter_map(|disk| disk.volume).collect(),
            )
        });
        for (task, object, work, disks) in clonings.chain(provisionings) {
            let state = &mut *self.change.state;
            disks.iter().for_each(|disk| drop(state.template_disks.remove(disk)));
            let names = disks.iter().filter_map(|disk| Some(state.volumes.get(disk)?.name.as_str()));
            let message = match names.collect::<Vec<_>>().join(", ") {
                names if names.is_empty() => format!("was {work}; this does not continue"),
                names => format!("was {work}; this does not continue, and the data of {names} stays"),
            };
            self.change.end_task(task, interrupted());
            self.note(EventKind::Task, object, &message);
        }
    }

    /// Ends the volume and VM reverts that are in progress, without changing any disk's contents.
    fn end_reverts(&mut self) -> Result<(), Rejection> {
        let is_revert = |work| matches!(work, VolumeWork::Revert { .. });
        for id in self.volumes_with(|volume| volume.rewriting.is_some_and(|it| is_revert(it.work))) {
            let volume = self.change.volume_mut(id)?;
            let Some(rewriting) = volume.rewriting.take() else { continue };
            let (object, vm) = (format!("volume {}", volume.name), volume.attached_to);
            // If the revert also restored the VM's saved memory, discard that memory. It is unusable, because the
            // disk's expected write position is recorded with it only when the disk's revert completes.
            if let Some(vm) =
                vm.filter(|vm| self.change.state.vms.get(vm).is_some_and(|vm| vm.is_suspended()))
            {
                self.change.drop_memory(vm, interrupted())?;
            }
            let later = self.evidence.descendant().and_then(|newer| newer.volumes.get(&id));
            let is_over =
                later.is_some_and(|later| later.rewriting.is_none_or(|it| it.task != rewriting.task));
            let message = match is_over {
                true => "its revert ended after the backup, and is not repeated",
                false => {
                    "was being reverted; the revert is not repeated, and the volume keeps its present content"
                }
            };
            self.change.end_task(rewriting.task, self.end_of(rewriting.task));
            self.note(EventKind::VolumeChanged, object, message);
        }
        let reverts =
            self.change.state.vm_snapshots.values().filter(|it| it.is_ready() && it.revert.is_some());
        for (id, task) in reverts.map(|before| (before.id, before.task())).collect::<Vec<_>>() {
            self.change.vm_snapshot_mut(id)?.revert = None;
            self.change.end_task(task, self.end_of(task));
        }
        Ok(())
    }

    /// Ends the import, full clone and linked clone operations that are in progress.
    fn end_transfers(&mut self) -> Result<(), Rejection> {
        for id in self.volumes_with(|volume| volume.attached_to.is_some()) {
            self.change.discard_import_checkpoint(id)?;
        }
        let is_transfer = |volume: &Volume| volume.is_being_filled() && Rule::RecoveryEndsTransfers.holds();
        for id in self.volumes_with(|volume| is_transfer(volume) || volume.rewriting.is_some()) {
            let volume = self.change.volume_mut(id)?;
            let transfer_session =
                volume.service.as_mut().and_then(|service| service.transfer_session.take());
            let tasks = [
                transfer_session.map(|transfer_session| transfer_session.task),
                volume.rewriting.take().map(|clone| clone.task),
            ];
            let object = format!("volume {}", volume.name);
            let work = if transfer_session.is_some_and(|it| it.purpose == TransferPurpose::Import) {
                "import"
            } else {
                "clone"
            };
            let later = self.evidence.newer.and_then(|newer| newer.volumes.get(&id));
            let is_done = later.is_some_and(|later| !later.is_being_filled() && later.rewriting.is_none());
            for task in tasks.into_iter().flatten() {
                self.change.end_task(task, if is_done { TaskState::Done } else { interrupted() });
            }
            self.change.drop_service(id)?;
            let message = match is_done {
                true => format!("its {work} finished after the backup; it keeps its present content"),
                false => format!(
                    "its {work} was in progress and may be incomplete; {}",
                    self.quarantine_volume(id)?
                ),
            };
            self.note(EventKind::VolumeChanged, object, &message);
        }
        Ok(())
    }

    /// Quarantines a possibly incomplete volume, so that its data is not used unchecked. Returns a message that tells
    /// the operator where the data is kept.
    fn quarantine_volume(&mut self, id: VolumeId) -> Result<String, Rejection> {
        self.change.state.volume(id)?;
        self.change.forget_volume(id);
        Ok(format!("its data stays as {id} in `poolctl volume lost-found list`"))
    }

    /// Removes the host disks whose removal finished after the backup was taken. Keeps the other disk removals from
    /// timing out before the stores have sent their inventory reports.
    fn settle_disk_removals(&mut self) -> Result<(), Rejection> {
        if let Some(newer) = self.evidence.descendant() {
            let state = &*self.change.state;
            let is_gone = |id: &StoreId| !newer.disks.contains(id) && state.replicas_on(*id) == 0;
            for id in state.disks.keys().copied().filter(is_gone).collect::<Vec<_>>() {
                let object = format!("disk {}", self.change.state.store_name(id));
                self.change.end_disk_removal(id, TaskState::Done)?;
                self.change.forget_disk(id)?;
                self.note(EventKind::Disk, object, "removed after the backup, and stays removed");
            }
        }
        let leaving = self.change.state.stores().filter_map(|store| match store.duty() {
            DiskMaintenance::Leaving { task } => Some((task, format!("disk {}", store.name()))),
            DiskMaintenance::Active | DiskMaintenance::Unused => None,
        });
        // Extend the deadlines of disk removals. A removal that times out drops the replicas on the host's other disks,
        // and after a recovery those may be the only replicas left.
        let deadline_ms = self.change.time_ms.saturating_add(UNCLAIMED_KEEP_MS);
        for (task, object) in leaving.collect::<Vec<_>>() {
            if let Some(task) = self.change.state.tasks.get_mut(&task) {
                task.deadline_ms = deadline_ms;
            }
            self.note(
                EventKind::Disk,
                object,
                "was being removed; this continues when the stores have reported",
            );
        }
        Ok(())
    }

    /// Restarts all retention periods, because the recovered state doesn't know which data has been used since.
    fn restart_retention(&mut self) {
        self.change.restart_container_retention();
        self.change.restart_trash_retention();
        let state = &mut *self.change.state;
        // Clear the lost-found records. The hosts then report that data as new, which restarts its retention period.
        state.unclaimed = Table::default();
        let end_ms = self.change.time_ms.saturating_add(VM_REVERT_KEEP_MS);
        let ends_early = |delete_ms: u64| (1..end_ms).contains(&delete_ms);
        state.vm_snapshots.update(|it| ends_early(it.delete_ms), |it| it.delete_ms = end_ms);
        state.snapshots.update(|it| ends_early(it.delete_ms), |it| it.delete_ms = end_ms);
    }
}
