//! Which data a store frees when the pool does not name it, and which it keeps.
//!
//! ```text
//!  recovery ─▶ first state seen here ── does not name it here ──▶ unclaimed: stays, whatever comes
//!                                    └─ names it here ──▶ a later state does not ──▶ deleted or moved away: freed
//!  unclaimed ── the pool gives it up, by an operator's word or since its time is over ──▶ freed
//! ```
//! `poold recover` leaves a word at each host where it runs. Where it did not run, the pool's revision tells, which is farther away than any
//! log grows, or the recovery's event. The record also names its store: when somebody exchanges two disks, neither host may free what the other one had, since it
//! may be the only copy.
//!
//! Invariant: the record is durable before anything is freed by it.

use crate::{PoolState, recovery::is_recovered_since, safety::Rule};
use std::collections::BTreeSet;
use types::{StoreId, VolumeId};

/// The revision in the record may be this much behind: it only has to tell one log from another.
const REVISION_STEP: u64 = 1 << 20;

/// What a store remembers of the pool.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Claims {
    /// Revision of the state that was seen last, or of one before it.
    pub revision: u64,
    /// The next state is the first one after a recovery.
    pub is_recovered: bool,
    /// Which store it was then.
    pub store: Option<StoreId>,
    /// What stays although the pool does not name it.
    pub volumes: BTreeSet<VolumeId>,
}

impl Claims {
    /// For a store whose record was lost: everything stays that the next state does not name.
    #[must_use]
    pub fn unknown() -> Self {
        Self { is_recovered: true, ..Self::default() }
    }

    /// The record after a state was seen, and what of the stored volumes a later entry deleted or moved away: to be freed once the record
    /// is saved.
    #[must_use]
    pub fn settle(&self, state: &PoolState, store: StoreId, stored: &[VolumeId]) -> (Self, Vec<VolumeId>) {
        let is_named =
            |id: &VolumeId| state.volumes.get(id).is_some_and(|volume| volume.replicas.contains(&store));
        let unnamed: BTreeSet<VolumeId> = stored.iter().copied().filter(|id| !is_named(id)).collect();
        let mut next = self.clone();
        let is_moved = next.store.replace(store).is_some_and(|before| before != store);
        let is_first = next.is_recovered || is_moved || is_recovered_since(state, next.revision);
        if is_first && Rule::UnknownDataStays.holds() {
            next.volumes.extend(&unnamed);
        }
        next.is_recovered = false;
        // An operator may have given it up, or its time is over.
        next.volumes.retain(|volume| unnamed.contains(volume) && !state.is_given_up(*volume, store));
        if is_first || state.revision.saturating_sub(next.revision) >= REVISION_STEP {
            next.revision = state.revision;
        }
        let freed = unnamed.difference(&next.volumes).copied().collect();
        (next, freed)
    }
}
