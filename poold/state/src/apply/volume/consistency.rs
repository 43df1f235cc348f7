//! Tracks whether a volume's last guest has shut down, so that a snapshot without a running guest claims no more
//! consistency than it has.

use crate::replay::OldRule;
use crate::{
    apply::Change,
    command::{Command, StopReason, VmCommand, VolumeCommand},
    state::{GuestFiles, PoolState, Table, Volume, VolumeWork},
};
use types::{SnapshotId, VolumeId};

impl PoolState {
    /// Returns why volumes that no guest uses are only crash-consistent, if they are.
    pub(crate) fn why_unclean(&self, mut volumes: impl Iterator<Item = VolumeId>) -> Option<String> {
        let is_unclean = volumes.any(|id| self.volumes.get(&id).is_some_and(|volume| volume.unclean));
        is_unclean.then(|| "the guest was not shut down after it last used the data".to_owned())
    }

    fn is_unclean_snapshot(&self, id: SnapshotId) -> bool {
        self.snapshots.get(&id).is_some_and(|snapshot| {
            let of_vm = snapshot.of_vm.and_then(|id| self.vm_snapshots.get(&id));
            of_vm.map_or(snapshot.unclean, |it| it.guest != GuestFiles::Frozen)
        })
    }
}

impl Change<'_> {
    /// Updates [`Volume::unclean`] after any entry, so that no way to end a guest can omit it.
    pub(crate) fn track_consistency(&mut self, before: &Table<VolumeId, Volume>, command: &Command) {
        if self.state.replays(OldRule::PartialRestores) {
            return;
        }
        let has_guest = |volume: &Volume| volume.owner.is_some_and(|owner| owner.vm().is_some());
        before.changes(&self.state.volumes.clone(), |id, old, new| {
            let Some(new) = new else { return };
            let unclean = match (command, new.rewriting.map(|it| it.work)) {
                _ if has_guest(new) => true,
                (Command::Vm(VmCommand::VmStopped { reason: StopReason::Poweroff, .. }), _)
                    if old.is_some_and(has_guest) =>
                {
                    false
                }
                _ if old.is_some_and(has_guest) => true,
                (_, Some(VolumeWork::Revert { snapshot } | VolumeWork::Clone { snapshot, .. })) => {
                    self.state.is_unclean_snapshot(snapshot)
                }
                (Command::Volume(VolumeCommand::CopySnapshot { snapshot, .. }), _) if old.is_none() => {
                    self.state.is_unclean_snapshot(*snapshot)
                }
                _ => return,
            };
            if unclean != new.unclean
                && let Some(volume) = self.state.volumes.get_mut(id)
            {
                volume.unclean = unclean;
            }
        });
    }
}
