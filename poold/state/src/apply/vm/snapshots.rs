//! VM snapshots: snapshots of all disks of a VM at one instant. Each step is a log entry, because an entry can create
//! only one object of each kind.
//!
//! A VM snapshot is all or nothing: the disk snapshots of an incomplete attempt are never used and are deleted.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, check_name, metadata::check_metadata, truncate_text},
    command::VmSnapshotTaken,
    limits::{VM_SNAPSHOT_ATTEMPTS_MAX, VM_SNAPSHOTS_MAX},
    outcome::Outcome,
    rejection::{ObjectKind, Rejection, VmRejection, VolumeRejection},
    state::{
        BackupSource, ClonedDisk, DiskCloning, EventKind, GuestFiles, MemoryStage, Metadata, PoolState,
        Position, SnapshotPurpose, SnapshotState, TaskKind, TaskState, Vm, VmCloning, VmRevert, VmRun,
        VmSnapshot, VmSnapshotDisk, VmSnapshotState,
    },
};
use types::{Epoch, SnapshotId, TaskId, VmId, VmSnapshotId, VolumeId};

/// The next step of a VM snapshot.
enum Step {
    /// Request a snapshot of the disk at this index in the VM snapshot's list of disks.
    RequestSnapshot(usize),
    /// Retry the VM snapshot with fresh snapshots of all disks.
    Retry,
    /// Wait until the volume owners have taken the snapshots of the VM's disks.
    Wait,
    /// Complete the VM snapshot, because all disk snapshots have been taken.
    Finish,
    /// Abort the VM snapshot with this reason.
    Abort(&'static str),
}

impl PoolState {
    fn next_of_vm_snapshot(&self, snapshot: &VmSnapshot, run: VmRun) -> Step {
        let Some(vm) = self.vms.get(&snapshot.vm) else { return Step::Abort("the VM was deleted") };
        let is_saved = vm.memory.as_ref().is_some_and(|memory| memory.snapshot == Some(snapshot.id));
        if snapshot.with_memory && !is_saved {
            return Step::Abort("the memory of the VM could not be saved");
        }
        if VmRun::of(vm) != run {
            return Step::Retry;
        }
        if let Some(position) = snapshot.disks.iter().position(|disk| disk.snapshot.is_none()) {
            return Step::RequestSnapshot(position);
        }
        let mut waits = false;
        for part in snapshot.parts() {
            match self.snapshots.get(&part).map(|part| part.state) {
                Some(SnapshotState::Ready { .. }) => {}
                Some(SnapshotState::Taking { .. }) => waits = true,
                Some(SnapshotState::Deleting { .. }) | None => {
                    return Step::Abort("a snapshot of a disk could not be taken");
                }
            }
        }
        if waits { Step::Wait } else { Step::Finish }
    }

    /// Returns the VM snapshot that a VM's process must take now: one that was requested for its current epoch and
    /// covers all its disks.
    #[must_use]
    pub fn vm_snapshot_due(&self, vm: &Vm) -> Option<&VmSnapshot> {
        let run = VmRun::of(vm);
        let is_due = |snapshot: &&VmSnapshot| {
            matches!(snapshot.state, VmSnapshotState::Taking { run: of, .. } if of == run)
                && snapshot.disks.iter().all(|disk| disk.snapshot.is_some())
        };
        // For a snapshot with memory, the guest must be paused with its memory saved before the disks are snapshotted.
        let stands = vm.memory.as_ref().is_some_and(|memory| memory.stage == MemoryStage::Standing);
        self.snapshots_of_vm(vm.id).find(is_due).filter(|due| run.is_placed && (stands || !due.with_memory))
    }
}

impl Change<'_> {
    pub(crate) fn snapshot_vm_with_description(
        &mut self,
        vm: VmId,
        (name, description): (&str, &str),
        freeze: bool,
        memory: bool,
    ) -> Applied {
        check_metadata(&Metadata { description: description.to_owned(), ..Metadata::default() }, || {
            format!("snapshot {name}")
        })?;
        let outcome =
            if memory { self.snapshot_vm_with_memory(vm, name) } else { self.snapshot_vm(vm, name, freeze) }?;
        description.clone_into(&mut self.vm_snapshot_mut(VmSnapshotId(self.index))?.description);
        Ok(outcome)
    }

    pub(crate) fn snapshot_vm(&mut self, vm: VmId, name: &str, freeze: bool) -> Applied {
        self.snapshot_vm_for(vm, (name, SnapshotPurpose::Ordinary), freeze)
    }

    pub(crate) fn snapshot_vm_for(
        &mut self,
        vm: VmId,
        name: (&str, SnapshotPurpose),
        freeze: bool,
    ) -> Applied {
        // Reject the snapshot while the VM's memory is being saved. A disk snapshot consumes a write sequence number,
        // so the disk positions recorded with the memory would no longer match.
        if let Some(vm) = self.state.vms.get(&vm).filter(|vm| vm.is_saved()) {
            return Err(VmRejection::MemoryBusy { vm: vm.name.clone() }.into());
        }
        let task = self.begin_vm_snapshot(vm, name, freeze, None)?;
        Ok(Outcome::Task(task))
    }

    /// Starts a VM snapshot, optionally followed by a revert. The leader drives the remaining steps.
    pub(crate) fn begin_vm_snapshot(
        &mut self,
        id: VmId,
        (name, purpose): (&str, SnapshotPurpose),
        freeze: bool,
        revert: Option<VmRevert>,
    ) -> Result<TaskId, Rejection> {
        let vm = self.state.vm(id)?;
        if !purpose.is_held() {
            self.check_new_vm_snapshot(vm, name, revert)?;
        }
        let disks = vm.running_spec().volumes().map(|volume| VmSnapshotDisk { volume, snapshot: None });
        let disks: Vec<VmSnapshotDisk> = disks.collect();
        if disks.is_empty() {
            return Err(VmRejection::NoDisks { vm: vm.name.clone() }.into());
        }
        for disk in &disks {
            let volume = self.state.volume(disk.volume)?;
            self.state.check_available(volume)?;
            self.check_not_rewriting(disk.volume)?;
            self.check_depth(volume)?;
        }
        // A backup accepts one disk with an NBD client, since the others don't change meanwhile.
        let counts = |id: &VolumeId| !purpose.is_held() || self.state.is_served_over_nbd(*id);
        self.check_none_served(&disks.iter().map(|disk| disk.volume).filter(counts).collect::<Vec<_>>())?;
        let guest = match (freeze, vm.spec.no_freeze) {
            (true, false) => GuestFiles::ToFreeze,
            (true, true) => GuestFiles::Running {
                why: format!(
                    "the VM's settings forbid it; `poolctl vm set {} --freeze on` allows it",
                    vm.name
                ),
            },
            (false, _) => GuestFiles::Running { why: String::new() },
        };
        let (object, run, steps) = (format!("vm {}", vm.name), VmRun::of(vm), disks.len() as u64 + 2);
        let snapshot = VmSnapshotId(self.index);
        let kind = match revert {
            None => TaskKind::VmSnapshot { snapshot },
            Some(_) => TaskKind::VmRevert { before: snapshot },
        };
        let ms = self.state.settings.timing.vm_start_ms.saturating_mul(steps);
        let task = self.create_pool_task(kind, object, ms);
        let taking = VmSnapshot {
            id: snapshot,
            name: name.to_owned(),
            vm: id,
            created_ms: self.time_ms,
            disks,
            state: VmSnapshotState::Taking { attempt: 1, run },
            guest,
            delete_ms: 0,
            revert,
            with_memory: false,
            description: String::new(),
            memory: None,
            container: None,
            purpose,
        };
        self.state.vm_snapshots.insert(snapshot, taking);
        Ok(task)
    }

    /// Checks a new snapshot against the VM's other snapshots.
    fn check_new_vm_snapshot(&self, vm: &Vm, name: &str, revert: Option<VmRevert>) -> Result<(), Rejection> {
        let others: Vec<&VmSnapshot> =
            self.state.snapshots_of_vm(vm.id).filter(|it| !it.purpose.is_held()).collect();
        // Don't let a revert overlap with another snapshot of the VM: the disks must not change after the safety
        // snapshot that precedes the revert.
        let is_in_the_way = |it: &&VmSnapshot| !it.is_ready() && (revert.is_some() || it.revert.is_some());
        if let Some(other) = others.iter().copied().find(is_in_the_way) {
            return Err(VmRejection::DisksBusy { vm: vm.name.clone(), task: other.task() }.into());
        }
        check_name(ObjectKind::Snapshot, name, others.iter().map(|other| other.name.as_str()))?;
        // Automatic snapshots don't count towards the VM's limit. The planner deletes the oldest of them before any
        // disk reaches the per-volume snapshot limit.
        let counted = match revert {
            _ if self.state.replays(OldRule::CountedAutomaticSnapshots) => others.len(),
            None => others.iter().filter(|other| other.delete_ms == 0).count(),
            Some(_) => 0,
        };
        if counted >= VM_SNAPSHOTS_MAX {
            let (vm, max) = (vm.name.clone(), VM_SNAPSHOTS_MAX as u64);
            return Err(VmRejection::TooManySnapshots { vm, max }.into());
        }
        Ok(())
    }

    /// Performs the next step of a VM snapshot. A rejected step aborts the snapshot.
    pub(crate) fn step_vm_snapshot(&mut self, task: TaskId) -> Applied {
        let id = VmSnapshotId(task.0);
        let snapshot = self.state.vm_snapshots.get(&id).cloned().ok_or(Rejection::TaskEnded { task })?;
        // Reject the step if the snapshot has already been taken. If its task continues with a revert, the volumes'
        // owners carry that out.
        let VmSnapshotState::Taking { attempt, run } = snapshot.state else {
            return Err(Rejection::TaskNotFinished { task });
        };
        match self.state.next_of_vm_snapshot(&snapshot, run) {
            Step::Wait => return Err(Rejection::TaskNotFinished { task }),
            Step::Finish => self.finish_vm_snapshot(id)?,
            Step::Retry => {
                self.retry_vm_snapshot(id, "the VM has started, stopped or migrated in the meantime")?
            }
            Step::Abort(problem) => {
                self.abort_vm_snapshot(id, TaskState::Failed { problem: problem.to_owned() })?;
            }
            Step::RequestSnapshot(position) => {
                let name = format!("{id}-{attempt}");
                let purpose =
                    if snapshot.purpose.is_held() { snapshot.purpose } else { SnapshotPurpose::Ordinary };
                match self.take_snapshot_for(snapshot.disks[position].volume, &name, purpose) {
                    Ok(Outcome::Task(part)) => self.add_part(id, position, SnapshotId(part.0))?,
                    Ok(other) => return Ok(other),
                    // A rejected disk snapshot request leaves the pool state unchanged, so aborting the VM snapshot is
                    // all that is needed.
                    Err(problem) => {
                        self.abort_vm_snapshot(id, TaskState::Failed { problem: problem.to_string() })?;
                    }
                }
            }
        }
        Ok(Outcome::Task(task))
    }

    fn add_part(&mut self, id: VmSnapshotId, position: usize, part: SnapshotId) -> Result<(), Rejection> {
        crate::apply::find_mut(&mut self.state.snapshots, &part, ObjectKind::Snapshot)?.of_vm = Some(id);
        self.vm_snapshot_mut(id)?.disks[position].snapshot = Some(part);
        Ok(())
    }

    pub(crate) fn vm_snapshot_mut(&mut self, id: VmSnapshotId) -> Result<&mut VmSnapshot, Rejection> {
        crate::apply::find_mut(&mut self.state.vm_snapshots, &id, ObjectKind::Snapshot)
    }

    pub(crate) fn vm_snapshot_taken(&mut self, taken: &VmSnapshotTaken) -> Applied {
        let id = taken.snapshot;
        let snapshot = self.state.vm_snapshot(id)?.clone();
        let vm = self.placed_at(snapshot.vm, taken.epoch)?;
        // Reject a report that belongs to an earlier attempt at the VM snapshot, since its disk snapshots were taken at
        // a different instant.
        if self.state.vm_snapshot_due(vm).is_none_or(|due| due.id != id) {
            return Err(Rejection::TaskEnded { task: snapshot.task() });
        }
        let at = |part: SnapshotId| taken.disks.iter().find(|disk| disk.snapshot == part).map(|disk| disk.at);
        let at: Option<Vec<(SnapshotId, Position)>> =
            snapshot.parts().map(|part| Some((part, at(part)?))).collect();
        let Some(at) = at else {
            self.retry_vm_snapshot(id, &taken.problem)?;
            return Ok(Outcome::Vm(snapshot.vm));
        };
        for (part, at) in at {
            self.complete_snapshot(part, at)?;
        }
        let snapshot = self.vm_snapshot_mut(id)?;
        if snapshot.guest == GuestFiles::ToFreeze {
            snapshot.guest = match taken.was_frozen {
                true => GuestFiles::Frozen,
                false => GuestFiles::Running { why: truncate_text(&taken.problem) },
            };
        }
        let vm = snapshot.vm;
        self.finish_vm_snapshot(id)?;
        Ok(Outcome::Vm(vm))
    }

    fn finish_vm_snapshot(&mut self, id: VmSnapshotId) -> Result<(), Rejection> {
        self.attach_memory_to_snapshot(id)?;
        let vm = self.state.vm(self.state.vm_snapshot(id)?.vm)?;
        // A suspended VM has unwritten data in its saved memory.
        let at_rest = match vm.is_suspended() {
            true => GuestFiles::Running { why: "the VM is suspended".to_owned() },
            false => self
                .state
                .why_unclean(vm.spec.disk_volumes())
                .map_or(GuestFiles::Frozen, |why| GuestFiles::Running { why }),
        };
        let container = self.state.snapshot_container(vm);
        let snapshot = self.vm_snapshot_mut(id)?;
        snapshot.container = container;
        if matches!(snapshot.state, VmSnapshotState::Taking { run, .. } if !run.is_placed) {
            snapshot.guest = at_rest;
        }
        snapshot.state = VmSnapshotState::Ready;
        let (task, revert, taken) = (snapshot.task(), snapshot.revert, snapshot.clone());
        if let SnapshotPurpose::Capture(job) = taken.purpose {
            return self.capture_vm(job, &taken);
        }
        self.note_plan_snapshot(taken.purpose, BackupSource::Vm(taken.vm), &TaskState::Done);
        self.name_parts(&taken);
        self.vm_snapshot_event(id, "taken of all disks");
        match revert {
            Some(VmRevert { to }) => self.begin_vm_revert(id, to),
            None => {
                self.end_task(task, TaskState::Done);
                Ok(())
            }
        }
    }

    /// Starts a new attempt at a VM snapshot, discarding disk snapshots that are not mutually consistent. Fails the
    /// task after `VM_SNAPSHOT_ATTEMPTS_MAX` attempts.
    fn retry_vm_snapshot(&mut self, id: VmSnapshotId, problem: &str) -> Result<(), Rejection> {
        let snapshot = self.state.vm_snapshot(id)?.clone();
        let vm = self.state.vms.get(&snapshot.vm);
        let (VmSnapshotState::Taking { attempt, .. }, Some(vm)) = (snapshot.state, vm) else { return Ok(()) };
        if attempt >= VM_SNAPSHOT_ATTEMPTS_MAX {
            return self.abort_vm_snapshot(id, TaskState::Failed { problem: truncate_text(problem) });
        }
        let (run, disks) = (VmRun::of(vm), vm.running_spec().volumes());
        let disks: Vec<_> = disks.map(|volume| VmSnapshotDisk { volume, snapshot: None }).collect();
        if disks.is_empty() {
            let problem = "the VM has no disks any more".to_owned();
            return self.abort_vm_snapshot(id, TaskState::Failed { problem });
        }
        self.drop_parts(&snapshot)?;
        let snapshot = self.vm_snapshot_mut(id)?;
        snapshot.disks = disks;
        snapshot.state = VmSnapshotState::Taking { attempt: attempt + 1, run };
        Ok(())
    }

    /// Aborts a VM snapshot and deletes its disk snapshots and saved memory.
    pub(crate) fn abort_vm_snapshot(&mut self, id: VmSnapshotId, end: TaskState) -> Result<(), Rejection> {
        let snapshot = self.state.vm_snapshot(id)?.clone();
        self.vm_snapshot_event(id, "not taken");
        self.note_plan_snapshot(snapshot.purpose, BackupSource::Vm(snapshot.vm), &end);
        self.state.vm_snapshots.remove(&id);
        self.forget_memory_of(&snapshot)?;
        self.drop_parts(&snapshot)?;
        self.end_task(snapshot.task(), end);
        Ok(())
    }

    fn drop_parts(&mut self, snapshot: &VmSnapshot) -> Result<(), Rejection> {
        for part in snapshot.parts() {
            match self.state.snapshots.get(&part).map(|part| part.state) {
                Some(SnapshotState::Taking { .. }) => self.abort_snapshot(part, TaskState::Cancelled)?,
                Some(SnapshotState::Ready { .. }) => {
                    self.set_snapshot(part, SnapshotState::Deleting { task: None })?;
                }
                Some(SnapshotState::Deleting { .. }) | None => {}
            }
        }
        Ok(())
    }

    pub(crate) fn delete_vm_snapshot(&mut self, id: VmSnapshotId) -> Applied {
        let snapshot = self.state.vm_snapshot(id)?.clone();
        self.check_vm_snapshot_ready(&snapshot)?;
        let name = || self.state.vm_snapshot_name(id);
        self.check_not_being_cloned(&snapshot.parts().collect::<Vec<_>>(), name)?;
        let reverts = |other: &VmSnapshot| {
            other.revert.is_some_and(|revert| revert.to == id) || (other.id == id && other.revert.is_some())
        };
        if let Some(before) = self.state.snapshots_of_vm(snapshot.vm).find(|other| reverts(other)) {
            let (snapshot, task) = (name(), before.task());
            return Err(VmRejection::Reverting { snapshot, task }.into());
        }
        let vm = self.state.vm(snapshot.vm)?;
        if vm.memory.as_ref().is_some_and(|memory| memory.snapshot == Some(id)) {
            return Err(VmRejection::MemoryBusy { vm: vm.name.clone() }.into());
        }
        self.vm_snapshot_event(id, "deleted");
        self.state.vm_snapshots.remove(&id);
        self.forget_memory_of(&snapshot)?;
        self.drop_parts(&snapshot)?;
        Ok(Outcome::Vm(snapshot.vm))
    }

    /// Checks that no clone or revert in progress needs the disk snapshots in `parts`. `name` returns the snapshot name
    /// to show in the rejection.
    pub(crate) fn check_not_being_cloned(
        &self,
        parts: &[SnapshotId],
        name: impl Fn() -> String,
    ) -> Result<(), Rejection> {
        if let Some(user) = parts.iter().find_map(|part| self.state.volume_using_snapshot(*part)) {
            let (snapshot, volume) = (name(), user.name.clone());
            return Err(VolumeRejection::SnapshotInUse { snapshot, volume }.into());
        }
        let is_part = |disk: &ClonedDisk| {
            disk.volume().is_none() && disk.snapshot().is_some_and(|part| parts.contains(&part))
        };
        if let Some(cloning) = self.state.clonings.values().find(|it| it.disks.iter().any(is_part)) {
            let (snapshot, vm) = (name(), cloning.name.clone());
            return Err(VmRejection::SnapshotInUse { snapshot, vm }.into());
        }
        Ok(())
    }

    /// Checks that a volume is not part of a VM snapshot or revert in progress. A stopped VM's disks are snapshotted
    /// one at a time, so a change in between would make them inconsistent. A backup's snapshot gives way instead.
    pub(crate) fn check_not_in_vm_snapshot(&mut self, id: VolumeId) -> Result<(), Rejection> {
        if let Some(vm) = self.state.volume(id)?.attached_to {
            self.interrupt_captures(vm)?;
        }
        let is_under_way = |it: &VmSnapshot| !it.is_ready() || it.revert.is_some();
        let keeps = |it: &&VmSnapshot| is_under_way(it) && it.disks.iter().any(|disk| disk.volume == id);
        let Some(snapshot) = self.state.vm_snapshots.values().find(keeps) else { return Ok(()) };
        let vm = self.state.vm(snapshot.vm)?.name.clone();
        Err(VmRejection::DisksBusy { vm, task: snapshot.task() }.into())
    }

    pub(crate) fn check_vm_snapshot_ready(&self, snapshot: &VmSnapshot) -> Result<(), Rejection> {
        if snapshot.is_ready() {
            return Ok(());
        }
        let (name, task) = (self.state.vm_snapshot_name(snapshot.id), snapshot.task());
        Err(VmRejection::SnapshotNotReady { snapshot: name, task }.into())
    }

    pub(crate) fn clone_vm_snapshot(
        &mut self,
        id: VmSnapshotId,
        name: &str,
        cloning: DiskCloning,
    ) -> Applied {
        let snapshot = self.state.vm_snapshot(id)?.clone();
        self.check_vm_snapshot_ready(&snapshot)?;
        // The clone gets the VM's current settings, because the snapshot covers only the disks.
        let vm = self.state.vm(snapshot.vm)?;
        let mut spec = vm.spec.clone();
        let volumes = snapshot.disks.iter().map(|disk| disk.volume);
        let (firmware, disks): (Vec<_>, Vec<_>) =
            volumes.partition(|volume| Some(*volume) == vm.firmware_volume);
        spec.disks = disks.into_iter().map(Into::into).collect();
        if let Some((now, then)) = spec.container.as_mut().zip(snapshot.container.clone()) {
            (now.image, now.mounts) = (then.image, then.mounts);
        }
        if let Some(pc) = &mut spec.pc {
            pc.firmware_volume = pc.firmware_volume.filter(|volume| firmware.contains(volume));
        }
        let count = spec.volumes().count();
        let disks = snapshot.parts().take(count).map(|snapshot| ClonedDisk::Kept { snapshot }).collect();
        let task = self.begin_vm_clone(snapshot.vm, name, cloning, count)?;
        let cloning = VmCloning { task, source: snapshot.vm, spec, name: name.to_owned(), cloning, disks };
        self.state.clonings.insert(task, cloning);
        Ok(Outcome::Task(task))
    }

    /// Removes the VM snapshots of a VM that is being deleted, but keeps their per-disk snapshots as ordinary volume
    /// snapshots.
    pub(crate) fn dissolve_vm_snapshots(&mut self, vm: VmId) -> Result<(), Rejection> {
        let all: Vec<VmSnapshot> = self.state.snapshots_of_vm(vm).cloned().collect();
        for snapshot in all {
            if !snapshot.is_ready() {
                self.abort_vm_snapshot(snapshot.id, TaskState::Cancelled)?;
                continue;
            }
            self.end_task(snapshot.task(), TaskState::Cancelled);
            self.state.vm_snapshots.remove(&snapshot.id);
            self.forget_memory_of(&snapshot)?;
            self.free_parts(&snapshot);
        }
        Ok(())
    }

    /// Gives each disk's snapshot the name of the VM snapshot, unless its volume already has a snapshot of that name.
    /// Before this, each attempt uses unique names, because the disk snapshots of an earlier attempt may still exist.
    fn name_parts(&mut self, snapshot: &VmSnapshot) {
        for disk in &snapshot.disks {
            let is_taken = self.state.snapshots_of(disk.volume).any(|it| it.name == snapshot.name);
            let part = disk.snapshot.and_then(|part| self.state.snapshots.get_mut(&part));
            if let Some(part) = part.filter(|_| !is_taken) {
                part.name.clone_from(&snapshot.name);
            }
        }
    }

    /// Turns a VM snapshot's per-disk snapshots into standalone volume snapshots, which inherit its expiry time.
    pub(crate) fn free_parts(&mut self, snapshot: &VmSnapshot) {
        self.name_parts(snapshot);
        for part in snapshot.parts() {
            if let Some(part) = self.state.snapshots.get_mut(&part) {
                (part.of_vm, part.delete_ms) = (None, snapshot.delete_ms);
            }
        }
    }

    /// Removes a VM snapshot after the snapshot of one of its disks is lost for good. The snapshots of the other disks
    /// remain as standalone volume snapshots.
    pub(crate) fn break_vm_snapshot(&mut self, id: VmSnapshotId) -> Result<(), Rejection> {
        let Some(snapshot) = self.state.vm_snapshots.get(&id).filter(|it| it.is_ready()).cloned() else {
            return Ok(());
        };
        let message = "incomplete: the snapshot of one disk is lost; the others remain as volume snapshots";
        self.vm_snapshot_event(id, message);
        self.end_task(snapshot.task(), TaskState::Cancelled);
        self.state.vm_snapshots.remove(&id);
        self.forget_memory_of(&snapshot)?;
        self.free_parts(&snapshot);
        Ok(())
    }

    pub(crate) fn vm_stays_frozen(&mut self, id: VmId, epoch: Epoch) -> Applied {
        let vm = self.placed_at(id, epoch)?;
        if vm.spec.no_freeze {
            return Ok(Outcome::Vm(id));
        }
        let (name, mut spec) = (vm.name.clone(), vm.spec.clone());
        spec.no_freeze = true;
        self.vm_mut(id)?.set_desired_spec(spec);
        let message = format!(
            "its guest agent did not confirm the thaw after a snapshot: restart the agent in the guest, or run \
             `poolctl vm reboot {name} --force`; freezing stays off until `poolctl vm set {name} --freeze on`"
        );
        self.vm_event(EventKind::VmFailed, id, truncate_text(&message));
        Ok(Outcome::Vm(id))
    }

    pub(crate) fn vm_snapshot_event(&mut self, id: VmSnapshotId, message: &str) {
        let object = format!("snapshot {}", self.state.vm_snapshot_name(id));
        self.event(EventKind::Snapshot, object, message.to_owned());
    }
}
