//! Simulated VM snapshots and reverts.
//!
//! Invariants: after a revert each disk matches the snapshot, and the previous contents are preserved. A revert whose
//! completion was not observed is atomic: it applies to all disks or to none.

use crate::guests::is_expected;
use crate::parts::{Block, PendingRevert};
use crate::vm::Key;
use crate::world::World;
use pool_state::{
    Outcome,
    command::{TakenDisk, VmCommand, VmSnapshotTaken},
    state::{Position, StopMode, TaskState, Vm},
};
use std::collections::BTreeMap;
use storage::VolumeOp;
use storage::simulation::contents::content_of;
use storage::simulation::owner::{Command, CommandId, Input, Reply};
use types::limits::BLOCK_BYTES;
use types::{HostId, SnapshotId, TaskId, VmId, VmSnapshotId, VolumeId};

/// Maximum number of snapshots per VM. Each adds a snapshot to every disk, on top of the disk's own snapshots.
const SNAPSHOTS_MAX: usize = 4;

impl World {
    /// Returns the number of completed VM reverts.
    #[must_use]
    pub fn vms_reverted(&self) -> usize {
        self.reverted
    }

    /// Returns the disks of a VM snapshot, each with its volume snapshot.
    fn parts_of(&self, id: VmSnapshotId) -> Vec<(VolumeId, SnapshotId)> {
        let disks = self.state.vm_snapshots.get(&id).into_iter().flat_map(|snapshot| &snapshot.disks);
        disks.filter_map(|disk| Some((disk.volume, disk.snapshot?))).collect()
    }

    fn may_take_snapshot(&self, vm: VmId) -> bool {
        self.state.snapshots_of_vm(vm).count() < SNAPSHOTS_MAX
    }

    pub(crate) fn snapshot_vm(&mut self, vm: VmId) {
        if !self.may_take_snapshot(vm) {
            return;
        }
        let disks: Vec<VolumeId> =
            self.state.vms.get(&vm).into_iter().flat_map(|vm| vm.running_spec().volumes()).collect();
        let name = format!("s{}", self.fresh());
        let Some(Outcome::Task(task)) = self.ask_pool(VmCommand::snapshot(vm, name, false)) else {
            return;
        };
        // Record the snapshot's expected contents only if its task succeeds in time. A delayed snapshot would include
        // later writes.
        if self.succeeds(task, &disks) {
            self.record_vm_snapshot(VmSnapshotId(task.0));
        }
    }

    /// Records the current contents of the disks as the expected contents of a VM snapshot.
    fn record_vm_snapshot(&mut self, id: VmSnapshotId) {
        for (disk, part) in self.parts_of(id) {
            if let Some(guest) = self.guests.get_mut(&disk) {
                guest.snapshots.insert(part, guest.live.clone());
            }
        }
    }

    /// Waits for `task`, which operates on the volumes `disks`, and returns whether it succeeded in time.
    fn succeeds(&mut self, task: TaskId, disks: &[VolumeId]) -> bool {
        let is_over = |world: &Self| world.state.tasks.get(&task).is_none_or(|task| !task.is_running());
        disks.iter().all(|disk| self.wait_for_volume(*disk, is_over))
            && self.state.tasks.get(&task).is_some_and(|task| task.state == TaskState::Done)
    }

    pub(crate) fn revert_vm(&mut self, vm: VmId, at: usize) {
        let ready = self.state.snapshots_of_vm(vm).filter(|it| it.is_ready() && it.revert.is_none());
        let ready: Vec<VmSnapshotId> = ready.map(|it| it.id).collect();
        let Some(to) = ready.get(at % ready.len().max(1)).copied() else { return };
        if !self.may_take_snapshot(vm) || !self.has_stopped(vm) {
            return;
        }
        let disks: Vec<VolumeId> =
            self.state.vms.get(&vm).into_iter().flat_map(|vm| vm.spec.volumes()).collect();
        disks.iter().for_each(|disk| self.close_volume(*disk));
        let parts = self.parts_of(to).into_iter().filter(|(disk, _)| disks.contains(disk));
        let content = |(disk, part): (VolumeId, SnapshotId)| {
            Some((disk, self.guests.get(&disk)?.snapshots.get(&part)?.clone()))
        };
        let contents: Option<BTreeMap<VolumeId, Vec<Block>>> = parts.map(content).collect();
        // Skip the revert if the test never recorded the snapshot's contents, since the result couldn't be verified.
        let Some(contents) = contents else { return };
        let revert = VmCommand::RevertVm { snapshot: to, only_common: true };
        let Some(Outcome::Task(task)) = self.ask_pool(revert) else { return };
        let is_done = self.succeeds(task, &disks);
        let before = VmSnapshotId(task.0);
        if self.state.vm_snapshots.get(&before).is_some_and(|before| before.is_ready()) {
            self.record_vm_snapshot(before);
        }
        self.record_revert(contents, is_done);
    }

    /// Force-stops a VM if necessary, and returns whether it has stopped.
    pub(crate) fn has_stopped(&mut self, vm: VmId) -> bool {
        let is_stopped = |vm: Option<&Vm>| vm.is_none_or(|vm| vm.placement.is_none());
        let stop = VmCommand::stop(vm, StopMode::Force);
        is_stopped(self.state.vms.get(&vm))
            || self.ask_pool(stop).is_some() && self.wait_for(|world| is_stopped(world.state.vms.get(&vm)))
    }

    /// Sets the contents that the simulation expects on reverted disks. If the revert has not completed, it accepts
    /// both the old and the new contents.
    fn record_revert(&mut self, contents: BTreeMap<VolumeId, Vec<Block>>, is_done: bool) {
        let mut turn = PendingRevert { disks: BTreeMap::new(), seen: None };
        for (disk, then) in contents {
            self.forget_pending_reverts(disk);
            let Some(guest) = self.guests.get_mut(&disk) else { continue };
            if is_done {
                guest.live = then;
                continue;
            }
            turn.disks.insert(disk, (guest.live.clone(), then.clone()));
            for (live, then) in guest.live.iter_mut().zip(then) {
                if then.is_empty() {
                    live.clear();
                } else if !live.is_empty() {
                    live.extend(then);
                }
            }
        }
        self.reverted += usize::from(is_done);
        if !turn.disks.is_empty() {
            self.pending_reverts.push(turn);
        }
    }

    /// Stops tracking a volume in the pending snapshot reverts, because another operation is changing the volume.
    pub(crate) fn forget_pending_reverts(&mut self, id: VolumeId) {
        for turn in &mut self.pending_reverts {
            turn.disks.remove(&id);
        }
        self.pending_reverts.retain(|turn| !turn.disks.is_empty());
    }

    /// Checks that data read from a volume is consistent with the other disks of a pending revert.
    ///
    /// # Errors
    /// Fails if only some of the VM's disks were reverted.
    pub(crate) fn check_revert_is_atomic(&mut self, id: VolumeId, data: &[u8]) -> Result<(), String> {
        let Some(guest) = self.guests.get(&id) else { return Ok(()) };
        for turn in &mut self.pending_reverts {
            let Some((before, then)) = turn.disks.remove(&id) else { continue };
            let blocks = before.iter().zip(&then).zip(&guest.live);
            for (bytes, ((before, then), live)) in data.chunks_exact(BLOCK_BYTES).zip(blocks) {
                let found = content_of(bytes);
                let has_gone_back = is_expected(then, found);
                // Skip a block that can't show whether the disk was reverted: its expected content is unknown, or the
                // data read fits both outcomes or neither.
                if live.is_empty()
                    || self.damaged_store.is_some()
                    || has_gone_back == is_expected(before, found)
                {
                    continue;
                }
                match turn.seen {
                    Some((other, seen)) if seen != has_gone_back => {
                        let (back, stayed) = if seen { (other, id) } else { (id, other) };
                        return Err(format!(
                            "{back} went back to a snapshot of its VM, and {stayed} did not"
                        ));
                    }
                    _ => turn.seen = Some((id, has_gone_back)),
                }
            }
        }
        Ok(())
    }

    pub(crate) fn forget_snapshot_of_vm(&mut self, vm: VmId, at: usize) {
        let all: Vec<VmSnapshotId> = self.state.snapshots_of_vm(vm).map(|it| it.id).collect();
        let Some(snapshot) = all.get(at % all.len().max(1)).copied() else { return };
        let parts = self.parts_of(snapshot);
        if self.ask_pool(VmCommand::DeleteVmSnapshot { snapshot }).is_none() {
            return;
        }
        // Drop the disk snapshots' expected contents right away, because a recovery from an old backup may list the
        // deleted snapshots again.
        for (disk, part) in parts {
            if let Some(guest) = self.guests.get_mut(&disk) {
                guest.snapshots.remove(&part);
            }
        }
    }

    /// Snapshots all disks of a VM at the same instant and reports the result, as the VM process and its host would.
    pub(crate) fn snapshot_disks(&mut self, host: HostId, key: Key, id: VmSnapshotId) {
        let (now_ns, parts) = (self.now_ns(), self.parts_of(id));
        let Some(machine) = self.machines.get(&key).filter(|machine| machine.runs(now_ns)) else { return };
        if !parts.iter().all(|(_, part)| machine.snapshot_commands.contains_key(part)) {
            self.start_disk_snapshots(key, &parts);
        }
        let (Some(machine), Some(vm)) = (self.machines.get(&key), self.state.vms.get(&key.0)) else { return };
        let (mut disks, mut problem) = (Vec::new(), String::new());
        for (disk, snapshot) in parts {
            let number = machine.snapshot_commands.get(&snapshot);
            let replies = self.processes.get(&disk).map(|process| &process.replies);
            match number.and_then(|number| replies?.get(number)) {
                Some(Reply::Operated(Ok(tail))) => {
                    let at = Position { epoch: tail.epoch, sequence: tail.sequence };
                    disks.push(TakenDisk { snapshot, at });
                }
                Some(reply) => problem = format!("{disk}: {reply:?}"),
                None => return,
            }
        }
        if !problem.is_empty() {
            disks.clear();
        }
        let taken = VmSnapshotTaken { snapshot: id, epoch: vm.epoch, disks, was_frozen: false, problem };
        let _ = self.apply(&host.to_string(), VmCommand::VmSnapshotTaken(taken).into());
    }

    fn start_disk_snapshots(&mut self, key: Key, parts: &[(VolumeId, SnapshotId)]) {
        let number = CommandId(self.fresh());
        if let Some(machine) = self.machines.get_mut(&key) {
            machine.snapshot_commands = parts.iter().map(|(_, part)| (*part, number)).collect();
        }
        for (disk, snapshot) in parts {
            let command = Command::Op { op: VolumeOp::Snapshot { snapshot: *snapshot } };
            self.queue.push_back((*disk, Input::Command { id: number, command }));
        }
        self.run();
    }
}
