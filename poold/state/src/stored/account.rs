//! The corrections that a host must report about a store's replicas before the pool may rely on that store.
//!
//! | state says | store | host reports |
//! |---|---|---|
//! | in sync here | lacks the volume | the replica is gone |
//! | in sync only here | lacks part of the volume | the replica is gone: no owner can start from it, but an operator may choose it |
//! | no replica here | holds other data of the volume | no replica may be placed here |
//! | other data is here | no longer holds it: the right disk is back | a replica may be placed here |
//!
//! Each correction is an in-sync set change that the host proposes about itself. It names an
//! incarnation that no store has, so that it can't be mistaken for an owner's change.

use crate::{
    PoolState,
    command::IsrChange,
    state::{IsrMember, Volume},
};
use std::collections::BTreeSet;
use types::{Incarnation, StoreId, VolumeId};

/// The current contents of one of this host's stores.
#[derive(Debug)]
pub struct StoreContents {
    pub store: StoreId,
    /// The store's current incarnation.
    pub incarnation: Incarnation,
    /// The volumes that the store holds, listed after the pool state was read.
    pub stored: BTreeSet<VolumeId>,
    /// Volumes whose replica in the store is incomplete.
    pub half_made: BTreeSet<VolumeId>,
    /// Volumes whose data the store keeps as lost-found since a recovery.
    pub unclaimed: BTreeSet<VolumeId>,
}

/// A change to a volume's in-sync set that a host must propose, because the pool state doesn't match what its store
/// holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IsrCorrection {
    pub change: IsrChange,
    /// Whether the pool must accept this in-sync set change before the host announces the store.
    pub is_due_first: bool,
}

impl StoreContents {
    /// Compares this store's contents with the pool state, and returns the corrections that the volumes' in-sync sets
    /// still need.
    #[must_use]
    pub fn account(&self, state: &PoolState) -> Vec<IsrCorrection> {
        state.volumes.values().filter_map(|volume| self.account_of(volume)).collect()
    }

    fn account_of(&self, volume: &Volume) -> Option<IsrCorrection> {
        let gone = IsrMember::gone(self.store);
        let say = |said: &IsrMember, is_due_first| {
            let (epoch, isr_version) = (volume.epoch, volume.isr_version);
            let IsrMember { store, incarnation } = said.clone();
            let change = IsrChange { volume: volume.id, epoch, isr_version, store, incarnation };
            Some(IsrCorrection { change, is_due_first })
        };
        let Some(member) = volume.isr_member(self.store) else {
            let (is_here, is_known) =
                (self.unclaimed.contains(&volume.id), volume.unclaimed_at.contains(&self.store));
            return if is_here == is_known { None } else { say(&gone, is_here) };
        };
        if *member == gone {
            return None;
        }
        member.after_power_loss(&self.incarnation)?;
        // Determine whether the store must hold the volume. It must once any epoch has a recorded start, because an
        // owner records that only after every in-sync replica has stored its promise.
        let has_begun = volume.was_opened() || volume.chosen == Some(self.store);
        // Treat an incomplete replica as lost only if it is the sole member of the in-sync set; otherwise the owner
        // resyncs it from another member.
        let is_useless =
            self.half_made.contains(&volume.id) && volume.isr.len() == 1 && volume.chosen != Some(self.store);
        if has_begun && (is_useless || !self.stored.contains(&volume.id)) {
            return say(&gone, true);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        features::{NEWEST, OLDEST},
        state::EpochStart,
    };
    use types::{ByteCount, Epoch, Sequence};

    const ME: StoreId = StoreId(1);
    const VOLUME: VolumeId = VolumeId(20);

    fn store(log: &str, stored: &[VolumeId]) -> StoreContents {
        let stored = stored.iter().copied().collect();
        let incarnation = Incarnation(format!("boot-2:{log}"));
        StoreContents {
            store: ME,
            incarnation,
            stored,
            half_made: BTreeSet::new(),
            unclaimed: BTreeSet::new(),
        }
    }

    /// Returns a pool state with one volume that has been opened before. Its in-sync replica is on this host, in a
    /// store whose log ID is `a`.
    fn state(level: u32) -> PoolState {
        let mut state = PoolState::default();
        state.settings.feature_level = level;
        let isr = vec![IsrMember { store: ME, incarnation: Incarnation("boot-1:a".to_owned()) }];
        let volume = Volume {
            epoch: Epoch(1),
            epoch_history: vec![EpochStart { epoch: Epoch(1), start_seq: Some(Sequence(1)) }],
            ..Volume::unused(VOLUME, "data", ByteCount(1 << 20), vec![ME], 1, isr)
        };
        state.volumes.insert(VOLUME, volume);
        state
    }

    #[test]
    fn a_store_that_has_its_copies_has_nothing_to_say() {
        for level in [OLDEST, NEWEST] {
            assert_eq!(store("a", &[VOLUME]).account(&state(level)), []);
        }
    }

    #[test]
    fn a_copy_that_is_not_in_the_store_is_gone_unless_nobody_ever_wrote_to_it() {
        let mut state = state(NEWEST);
        let said = store("a", &[]).account(&state);
        assert_eq!(said.len(), 1);
        assert!(said[0].is_due_first && said[0].change.incarnation == IsrMember::gone(ME).incarnation);
        let volume = state.volumes.get_mut(&VOLUME).unwrap();
        volume.epoch_history[0].start_seq = None;
        assert_eq!(store("a", &[]).account(&state), []);
    }

    #[test]
    fn a_copy_that_lacks_a_part_is_gone_where_it_is_the_only_one_and_was_not_chosen() {
        let mut state = state(NEWEST);
        let present = StoreContents { half_made: [VOLUME].into(), ..store("a", &[VOLUME]) };
        assert_eq!(present.account(&state)[0].change.incarnation, IsrMember::gone(ME).incarnation);
        let volume = state.volumes.get_mut(&VOLUME).unwrap();
        volume.chosen = Some(ME);
        assert_eq!(present.account(&state), [], "its owner is about to begin with it");
        let volume = state.volumes.get_mut(&VOLUME).unwrap();
        volume.chosen = None;
        volume.isr.push(IsrMember { store: StoreId(2), incarnation: Incarnation("b:b".to_owned()) });
        assert_eq!(present.account(&state), [], "it is copied from the other one");
    }

    #[test]
    fn another_store_is_told_from_the_old_one_by_its_log() {
        assert_eq!(store("b", &[]).account(&state(NEWEST)), [], "the log in its name is enough");
    }

    #[test]
    fn other_data_of_a_volume_is_told_once_and_so_is_its_end() {
        let mut state = state(NEWEST);
        let volume = state.volumes.get_mut(&VOLUME).unwrap();
        (volume.replicas, volume.isr) = (vec![StoreId(2)], Vec::new());
        let mut present = store("a", &[VOLUME]);
        assert_eq!(present.account(&state), [], "it is being freed");
        present.unclaimed.insert(VOLUME);
        assert!(present.account(&state)[0].is_due_first);
        state.volumes.get_mut(&VOLUME).unwrap().unclaimed_at.push(ME);
        assert_eq!(present.account(&state), []);
        present.unclaimed.clear();
        let said = present.account(&state);
        assert!(said.len() == 1 && !said[0].is_due_first, "it is not there any more");
    }
}
