//! Deletes the automatic snapshots taken before reverts when they expire, or earlier if a disk nears its snapshot
//! limit.

use super::Draft;
use crate::{
    command::{Command, VmCommand, VolumeCommand},
    limits::AUTOMATIC_SNAPSHOTS_DEPTH_MAX,
    state::{SnapshotState, VmSnapshot},
};
use std::collections::BTreeMap;
use types::{SnapshotId, VmId, VmSnapshotId, VolumeId};

impl Draft {
    pub(super) fn drop_old_snapshots(&mut self) {
        self.drop_automatic_vm_snapshots();
        self.drop_automatic_volume_snapshots();
    }

    fn expire_snapshot(&mut self, deletion: Command) {
        if !self.state.interrupts_export(&deletion) {
            self.propose(deletion);
        }
    }

    fn drop_automatic_vm_snapshots(&mut self) {
        let is_automatic = |snapshot: &&VmSnapshot| snapshot.delete_ms != 0;
        let automatic = || self.state.vm_snapshots.values().filter(is_automatic);
        // Find each VM's newest automatic snapshot. It is kept until it expires, because it is needed to undo the last
        // revert.
        let newest: BTreeMap<VmId, VmSnapshotId> =
            automatic().filter(|it| it.is_ready()).map(|it| (it.vm, it.id)).collect();
        for id in automatic().map(|snapshot| snapshot.id).collect::<Vec<_>>() {
            let Some(snapshot) = self.state.vm_snapshots.get(&id) else { continue };
            let gives_way = newest.get(&snapshot.vm) != Some(&id)
                && snapshot.disks.iter().any(|disk| self.nears_snapshot_limit(disk.volume));
            if gives_way || snapshot.delete_ms <= self.now_ms {
                self.expire_snapshot(VmCommand::DeleteVmSnapshot { snapshot: id }.into());
            }
        }
    }

    /// Deletes expired or excess volume snapshots left over from the automatic snapshots of deleted VMs.
    fn drop_automatic_volume_snapshots(&mut self) {
        for (end_ms, id) in self.state.index.by_end().collect::<Vec<(u64, SnapshotId)>>() {
            let Some(snapshot) = self.state.snapshots.get(&id) else { continue };
            let is_due = end_ms <= self.now_ms || self.nears_snapshot_limit(snapshot.volume);
            if is_due && snapshot.taken_at().is_some() {
                self.expire_snapshot(VolumeCommand::DeleteSnapshot { snapshot: id }.into());
            }
        }
    }

    fn nears_snapshot_limit(&self, id: VolumeId) -> bool {
        let stay =
            self.state.snapshots_of(id).filter(|it| !matches!(it.state, SnapshotState::Deleting { .. }));
        self.state
            .volumes
            .get(&id)
            .is_some_and(|volume| volume.snapshots.len() > AUTOMATIC_SNAPSHOTS_DEPTH_MAX)
            && stay.count() > AUTOMATIC_SNAPSHOTS_DEPTH_MAX
    }
}
