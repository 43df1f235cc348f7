//! Makes the snapshots of a recovered state match those in the stores.
//!
//! | source | when | a snapshot taken after the backup gets |
//! |---|---|---|
//! | a newer state on the recovering host | in the recovery | its name, and its place in the snapshot of its VM |
//! | the stores of the recovering host | in the recovery | the name `foundID` |
//! | any in-sync replica, from feature level 6 | whenever it differs | the name `foundID` |
//!
//! Snapshot reports need no bookkeeping: each store compares its in-sync replicas with the state and reports until both
//! agree. A late report is corrected by the next one.

use super::operations::{RecoveryReconciler, interrupted};
use super::{Applied, Change, memory::DiskChange};
use crate::{
    apply::volume::lifecycle::stale,
    limits::{SNAPSHOTS_MAX, VM_SNAPSHOTS_MAX, VOLUME_DEPTH_MAX},
    outcome::Outcome,
    rejection::Rejection,
    safety::Rule,
    state::{
        EventKind, PoolState, Position, Snapshot, SnapshotPurpose, SnapshotState, TaskState, VmSnapshot,
        VmSnapshotState, Volume, volume::inventory::CopyContents,
    },
};
use types::{Epoch, IsrVersion, SnapshotId, VmSnapshotId, VolumeId};

/// The differences between a volume in the state and one of its in-sync replicas.
#[derive(Debug, Default, PartialEq, Eq)]
struct Mismatch {
    /// Snapshots that the replica has but the pool state doesn't list.
    found: Vec<(SnapshotId, Position)>,
    /// Snapshots that the pool state lists but the replica lacks.
    missing: Vec<SnapshotId>,
    /// Set if the volume belongs to a suspended VM and the replica has changed since that VM's memory was saved.
    ahead: Option<DiskChange>,
}

impl PoolState {
    /// Returns whether an in-sync replica's `contents` disagree with the pool state, so that reporting them would
    /// change it. Assumes that they were read after the current revision.
    pub(crate) fn differs_from(&self, volume: &Volume, contents: &CopyContents) -> bool {
        self.mismatch(volume, contents, self.revision) != Mismatch::default()
    }

    /// Compares the pool's record of a volume with the contents of one of its in-sync replicas. The host read those
    /// contents after it had applied pool state revision `seen`.
    fn mismatch(&self, volume: &Volume, contents: &CopyContents, seen: u64) -> Mismatch {
        let is_taking = |snapshot: &Snapshot| matches!(snapshot.state, SnapshotState::Taking { .. });
        // Report no mismatch while a snapshot or other volume operation is pending: the replica may show its result
        // before the owner has reported it to the pool.
        if self.work_for(volume).is_some() || self.snapshots_of(volume.id).any(is_taking) {
            return Mismatch::default();
        }
        let is_recent = |id: SnapshotId| id.0 > seen && id.0 <= self.revision;
        let found = contents.snapshots.iter().map(|(id, at)| (*id, *at));
        let found = found.filter(|(id, _)| !self.snapshots.contains(id) && !is_recent(*id));
        // A replica that ends before a snapshot's position may merely lag, so the snapshot counts as missing only if
        // there is no other replica.
        let is_only_copy = self.admissible_members(volume).len() == 1;
        let is_missing = |snapshot: &&Snapshot| {
            !contents.snapshots.contains_key(&snapshot.id)
                && !is_recent(snapshot.id)
                && snapshot.taken_at().is_some_and(|at| at <= contents.last || is_only_copy)
                && self.volume_using_snapshot(snapshot.id).is_none()
        };
        Mismatch {
            found: found.take(self.remaining_snapshot_capacity(volume)).collect(),
            missing: self.snapshots_of(volume.id).filter(is_missing).map(|snapshot| snapshot.id).collect(),
            ahead: self.disk_change(volume, contents),
        }
    }

    fn remaining_snapshot_capacity(&self, volume: &Volume) -> usize {
        let in_pool = SNAPSHOTS_MAX.saturating_sub(self.snapshots.len());
        in_pool.min(VOLUME_DEPTH_MAX.saturating_sub(volume.snapshots.len()))
    }
}

impl Change<'_> {
    /// Applies an in-sync replica's report that its snapshots differ from those in the pool state.
    pub(in crate::apply) fn report_snapshots(
        &mut self,
        (id, epoch, isr_version): (VolumeId, Epoch, IsrVersion),
        contents: &CopyContents,
        seen: u64,
    ) -> Applied {
        let volume = self.state.volume(id)?;
        if (volume.epoch, volume.isr_version) != (epoch, isr_version) {
            return Err(stale(volume));
        }
        let Mismatch { found, missing, ahead } = self.state.mismatch(volume, contents, seen);
        if let Some(change) = ahead {
            self.reconcile_memory_with_disk(id, change)?;
        }
        for snapshot in missing {
            self.snapshot_event(
                snapshot,
                "not in the stores, so it is removed from the recovered pool".into(),
            );
            self.begin_deletion(snapshot)?;
        }
        for (snapshot, at) in found {
            let found = self.found_snapshot(id, snapshot, at)?;
            self.add_under_free_name(found)?;
            self.snapshot_event(snapshot, "found in the stores of the recovered pool".into());
        }
        Ok(Outcome::Volume(id))
    }

    /// Marks a snapshot for deletion, so that the volume's owner deletes it on the replicas that still have it.
    fn begin_deletion(&mut self, id: SnapshotId) -> Result<(), Rejection> {
        let of_vm = self.state.snapshot(id)?.of_vm;
        self.set_snapshot(id, SnapshotState::Deleting { task: None })?;
        of_vm.map_or(Ok(()), |of_vm| self.break_vm_snapshot(of_vm))
    }

    /// Builds the pool state record for a snapshot that was found in the block stores but is unknown to the pool.
    pub(crate) fn found_snapshot(
        &self,
        volume: VolumeId,
        id: SnapshotId,
        at: Position,
    ) -> Result<Snapshot, Rejection> {
        let (name, size, created_ms) =
            (format!("found{}", id.0), self.state.volume(volume)?.size, self.time_ms);
        let state = SnapshotState::Ready { at };
        Ok(Snapshot {
            id,
            name,
            volume,
            size,
            created_ms,
            state,
            of_vm: None,
            delete_ms: 0,
            purpose: SnapshotPurpose::Ordinary,
            unclean: false,
        })
    }

    fn add_under_free_name(&mut self, mut snapshot: Snapshot) -> Result<(), Rejection> {
        let is_taken = |name: &str| self.state.snapshots_of(snapshot.volume).any(|other| other.name == name);
        if is_taken(&snapshot.name) {
            let mut names = (0_u32..).map(|number| format!("found{}x{number}", snapshot.id.0));
            snapshot.name = names.find(|name| !is_taken(name)).unwrap_or_default();
        }
        self.add_snapshot(snapshot)
    }
}

impl RecoveryReconciler<'_> {
    pub(super) fn settle_snapshots(&mut self) -> Result<(), Rejection> {
        self.drop_deleted()?;
        self.end_taking()?;
        if Rule::RecoveryFindsSnapshots.holds() {
            self.adopt_known()?;
            self.adopt_stored()?;
        }
        self.end_vm_snapshots()?;
        let known = self.evidence.newer.into_iter().flat_map(|newer| newer.vm_snapshots.values());
        known.filter(|snapshot| snapshot.is_ready()).try_for_each(|snapshot| self.adopt_vm_snapshot(snapshot))
    }

    fn note_snapshot(&mut self, id: SnapshotId, message: &str) {
        if self.change.state.check_not_held(id).is_err() {
            return;
        }
        let object = format!("snapshot {}", self.change.state.snapshot_name(id));
        self.note(EventKind::Snapshot, object, message);
    }

    /// Returns the write position at which a snapshot was taken, according to a newer pool state or a local store.
    /// Returns `None` if the snapshot no longer exists.
    fn position_of(&self, snapshot: &Snapshot) -> Option<Position> {
        let stored =
            || self.evidence.copies(snapshot.volume).find_map(|it| it.snapshots.get(&snapshot.id).copied());
        match self.evidence.newer.and_then(|newer| newer.snapshots.get(&snapshot.id)).map(|later| later.state)
        {
            Some(SnapshotState::Ready { at }) => {
                (!self.is_gone((snapshot.volume, snapshot.id), at)).then_some(at)
            }
            Some(SnapshotState::Deleting { .. }) => None,
            None if self.evidence.descendant().is_some() => None,
            Some(SnapshotState::Taking { .. }) | None => stored(),
        }
    }

    /// Returns whether a snapshot was deleted: a local replica has advanced past the snapshot's position but doesn't
    /// have it.
    fn is_gone(&self, (volume, id): (VolumeId, SnapshotId), at: Position) -> bool {
        self.evidence.copies(volume).any(|copy| at <= copy.last && !copy.snapshots.contains_key(&id))
    }

    /// Removes the snapshots that were deleted after the backup.
    fn drop_deleted(&mut self) -> Result<(), Rejection> {
        let ready =
            self.change.state.snapshots.values().filter_map(|it| Some((it.id, it.volume, it.taken_at()?)));
        for (id, volume, at) in ready.collect::<Vec<_>>() {
            let later =
                self.evidence.descendant().map(|newer| newer.snapshots.get(&id).map(|later| later.state));
            let is_being_deleted = matches!(later, Some(Some(SnapshotState::Deleting { .. })));
            if !is_being_deleted && later != Some(None) && !self.is_gone((volume, id), at) {
                continue;
            }
            self.note_snapshot(id, "deleted after the backup");
            match is_being_deleted {
                true => self.change.begin_deletion(id)?,
                false => self.change.remove_snapshot(id)?,
            }
        }
        Ok(())
    }

    /// Completes or drops each snapshot that the recovered state lists as still being taken. One that no store holds is
    /// not taken now, because it would contain later data than was requested.
    fn end_taking(&mut self) -> Result<(), Rejection> {
        let is_taking = |snapshot: &&Snapshot| matches!(snapshot.state, SnapshotState::Taking { .. });
        for snapshot in self.change.state.snapshots.values().filter(is_taking).cloned().collect::<Vec<_>>() {
            let id = snapshot.id;
            if let Some(at) = self.position_of(&snapshot) {
                self.change.end_snapshot_task(id, TaskState::Done)?;
                self.change.set_snapshot(id, SnapshotState::Ready { at })?;
                self.note_snapshot(id, "was being taken, and is complete");
                continue;
            }
            let message = format!("was being taken; it is listed as found{} if a store reports it", id.0);
            self.note_snapshot(id, &message);
            self.change.end_snapshot_task(id, interrupted())?;
            self.change.remove_snapshot(id)?;
        }
        Ok(())
    }

    /// Adds to the recovered state the snapshots of its volumes that are listed in a newer pool state, if the recovery
    /// found one.
    fn adopt_known(&mut self) -> Result<(), Rejection> {
        for later in self.evidence.newer.into_iter().flat_map(|newer| newer.snapshots.values()) {
            if let Some(at) = self.position_of(later) {
                self.adopt(Snapshot { state: SnapshotState::Ready { at }, of_vm: None, ..later.clone() })?;
            }
        }
        Ok(())
    }

    /// Adds snapshots to the recovered state that exist in local stores and are newer than any known pool state. Older
    /// ones are skipped, since an out-of-sync replica may still have snapshots that the pool has deleted.
    fn adopt_stored(&mut self) -> Result<(), Rejection> {
        let known = self.evidence.descendant().map_or(self.evidence.revision, |newer| newer.revision);
        for volume in self.change.state.volumes.keys().copied().collect::<Vec<_>>() {
            let stored = self.evidence.copies(volume).flat_map(|copy| &copy.snapshots);
            for (id, at) in stored.filter(|(id, _)| id.0 > known) {
                self.adopt(self.change.found_snapshot(volume, *id, *at)?)?;
            }
        }
        Ok(())
    }

    fn adopt(&mut self, snapshot: Snapshot) -> Result<(), Rejection> {
        let (state, id) = (&*self.change.state, snapshot.id);
        let Some(volume) = state.volumes.get(&snapshot.volume).filter(|_| !state.snapshots.contains(&id))
        else {
            return Ok(());
        };
        if state.remaining_snapshot_capacity(volume) == 0 {
            let object = format!("snapshot {}@{}", volume.name, snapshot.name);
            let message = "taken after the backup; it stays in the stores, and is listed when the volume has fewer snapshots";
            self.note(EventKind::Snapshot, object, message);
            return Ok(());
        }
        self.change.add_under_free_name(snapshot)?;
        self.note_snapshot(id, "taken after the backup, and kept");
        Ok(())
    }

    /// Ends the VM snapshots that were still being taken in the recovered state. Their per-disk snapshots remain as
    /// standalone ones, unless a newer pool state shows the VM snapshot as complete.
    fn end_vm_snapshots(&mut self) -> Result<(), Rejection> {
        let taking = self.change.state.vm_snapshots.values().filter(|snapshot| !snapshot.is_ready());
        for (id, task) in taking.map(|snapshot| (snapshot.id, snapshot.task())).collect::<Vec<_>>() {
            self.change.end_task(task, self.end_of(task));
            let later = self.evidence.newer.and_then(|newer| newer.vm_snapshots.get(&id));
            if later.is_none_or(|later| !later.is_ready()) {
                self.note_vm_snapshot(
                    id,
                    "of a VM, was being taken; its complete parts stay as snapshots of the disks",
                );
            }
            self.change.vm_snapshot_mut(id)?.state = VmSnapshotState::Ready;
            self.change.break_vm_snapshot(id)?;
        }
        Ok(())
    }

    fn adopt_vm_snapshot(&mut self, later: &VmSnapshot) -> Result<(), Rejection> {
        let state = &*self.change.state;
        let is_there =
            |part: SnapshotId| state.snapshots.get(&part).is_some_and(|part| part.taken_at().is_some());
        let others: Vec<&VmSnapshot> = state.snapshots_of_vm(later.vm).collect();
        let collides = others.iter().any(|other| other.id == later.id || other.name == later.name);
        if !state.vms.contains(&later.vm)
            || collides
            || others.len() >= VM_SNAPSHOTS_MAX
            || !later.parts().all(is_there)
        {
            return Ok(());
        }
        let memory = later.memory.clone().filter(|memory| self.adopt_memory(memory.volume, &memory.spec));
        let message = match (&later.memory, &memory) {
            (Some(_), None) => {
                "of a VM, taken after the backup, and kept without its memory, which no survivor has"
            }
            _ => "of a VM, taken after the backup, and kept",
        };
        for part in later.parts() {
            self.change
                .state
                .snapshots
                .get_mut(&part)
                .into_iter()
                .for_each(|part| part.of_vm = Some(later.id));
        }
        let snapshot = VmSnapshot { revert: None, with_memory: memory.is_some(), memory, ..later.clone() };
        self.change.state.vm_snapshots.insert(later.id, snapshot);
        self.note_vm_snapshot(later.id, message);
        Ok(())
    }

    fn note_vm_snapshot(&mut self, id: VmSnapshotId, message: &str) {
        if self.change.state.vm_snapshot(id).is_ok_and(|snapshot| snapshot.purpose.is_held()) {
            return;
        }
        let object = format!("snapshot {}", self.change.state.vm_snapshot_name(id));
        self.note(EventKind::Snapshot, object, message);
    }
}
