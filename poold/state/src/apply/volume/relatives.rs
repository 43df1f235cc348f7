//! Block sharing between linked clones and their relatives: a new replica of a clone is placed on a store that holds a
//! related volume, and is resynced after that volume.

use crate::replay::OldRule;
use crate::state::{PoolState, Snapshot, Volume, VolumeWork};
use types::{StoreId, VolumeId};

/// Maximum number of ancestors that a clone records. More distant ancestors share few blocks with it.
const ANCESTORS_MAX: usize = 4;

impl Volume {
    /// Returns whether the volume is a linked clone whose clone operation has not completed yet.
    #[must_use]
    pub fn is_being_cloned(&self) -> bool {
        self.rewriting.is_some_and(|rewriting| matches!(rewriting.work, VolumeWork::Clone { .. }))
    }
}

impl PoolState {
    /// Returns the value of [`Volume::ancestors`] for a new clone of `origin`.
    pub(crate) fn ancestors_of_clone(&self, origin: &Volume) -> Vec<VolumeId> {
        let all = std::iter::once(origin.id).chain(origin.ancestors.iter().copied());
        all.take(if self.replays(OldRule::UnrelatedClones) { 0 } else { ANCESTORS_MAX }).collect()
    }

    /// The snapshot that a linked clone was made from, unless it was deleted.
    #[must_use]
    pub fn origin_of(&self, clone: &Volume) -> Option<&Snapshot> {
        self.snapshots.get(&clone.origin?).filter(|snapshot| snapshot.taken_at().is_some())
    }

    /// Returns the volumes that a linked clone can share blocks with, most similar first. The result may contain
    /// duplicates.
    pub(crate) fn relatives<'a>(&'a self, clone: &'a Volume) -> impl Iterator<Item = &'a Volume> {
        let origin = self.origin_of(clone).and_then(|snapshot| self.volumes.get(&snapshot.volume));
        let siblings = clone.origin.into_iter().flat_map(move |snapshot| {
            self.volumes.values().filter(move |other| other.origin == Some(snapshot))
        });
        let others = clone.ancestors.iter().flat_map(move |ancestor| {
            let descendants = self.volumes.values().filter(move |other| other.ancestors.contains(ancestor));
            self.volumes.get(ancestor).into_iter().chain(descendants)
        });
        let all = (!self.replays(OldRule::UnrelatedClones))
            .then(|| origin.into_iter().chain(siblings).chain(others));
        all.into_iter().flatten().filter(|other| other.id != clone.id && other.rewriting.is_none())
    }

    /// Returns the related volume in `store` whose blocks a new replica of a linked clone can share. That volume must
    /// be in sync there, or else be resyncing and older than the clone; the age rule keeps two volumes from waiting for
    /// each other.
    #[must_use]
    pub fn relative_at<'a>(&'a self, clone: &'a Volume, store: StoreId) -> Option<&'a Volume> {
        self.relatives(clone).filter(|other| other.replicas.contains(&store)).find(|other| {
            let can_come = || other.id < clone.id && self.why_unavailable(other).is_none();
            !self.is_behind(other, store) || can_come()
        })
    }

    /// Returns whether a linked clone's new replica on `store` should wait until a related volume's replica there is in
    /// sync. A clone whose writes are stalled never waits. The store itself ends a wait that makes no progress.
    #[must_use]
    pub fn awaits_relative(&self, clone: &Volume, store: StoreId) -> bool {
        let is_coming = |other: &Volume| self.is_behind(other, store);
        self.serving_members(clone).count() >= clone.min_isr()
            && (clone.is_being_cloned() || self.relative_at(clone, store).is_some_and(is_coming))
    }

    /// Returns whether a linked clone's only pending work is resyncs that wait for a related volume to be resynced
    /// first. An owner process would then have nothing to do.
    pub(crate) fn only_awaits_relatives(&self, volume: &Volume) -> bool {
        let mut behind = volume.replicas.iter().filter(|store| self.is_behind(volume, **store)).peekable();
        volume.origin.is_some()
            && self.work_for(volume).is_none()
            && volume.scrub.is_none()
            && behind.peek().is_some()
            && behind.all(|store| self.awaits_relative(volume, *store))
    }
}
