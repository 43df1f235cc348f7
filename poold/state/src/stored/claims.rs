//! Decides which unlisted data a store frees, and which it keeps as lost-found data.
//!
//! ```text
//!  recovery ─▶ first state seen here ── does not name it here ──▶ unclaimed: stays, whatever comes
//!                                    └─ names it here ──▶ a later state does not ──▶ deleted or moved away: freed
//!  unclaimed ── the pool gives it up, by an operator's word or since its time is over ──▶ freed
//! ```
//! `poold recover` leaves a marker on each host where it runs. Other hosts detect the recovery from the jump in the
//! revision or from the recovery event. The record also names its store: if two disks are swapped, neither host may
//! free the other's data, which may be the only replica.
//!
//! Invariant: the record is durable before any data is freed because of it.

use crate::{PoolState, recovery::is_recovered_since, safety::Rule};
use std::collections::BTreeSet;
use types::{StoreId, VolumeId};

/// Maximum number of revisions by which a store's recorded revision may lag behind the pool state. It can be this
/// coarse because it only serves to tell the Raft logs before and after a recovery apart.
const REVISION_STEP: u64 = 1 << 20;

/// A store's durable record of the pool state that it last saw and of its lost-found data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Claims {
    /// Revision of the last pool state that the store saw. The recorded value may lag slightly behind.
    pub revision: u64,
    /// Whether the next pool state that the store sees is the first after a pool recovery.
    pub is_recovered: bool,
    /// Id that the store had when it wrote this record.
    pub store: Option<StoreId>,
    /// Volumes whose data is kept although the pool lists no replica of them in this store.
    pub volumes: BTreeSet<VolumeId>,
}

impl Claims {
    /// Returns the record to use when a store's own record is lost. With it, the store keeps as lost-found any data
    /// that the next pool state does not list.
    #[must_use]
    pub fn unknown() -> Self {
        Self { is_recovered: true, ..Self::default() }
    }

    /// Compares the store's volumes with `state`. Returns the updated record of unclaimed data, and the stored volumes
    /// that the pool has deleted or relocated. Save the record before freeing those volumes.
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
        // Stop retaining lost-found data that an operator deleted or whose retention period expired.
        next.volumes
            .retain(|volume| unnamed.contains(volume) && !state.is_unclaimed_data_deleted(*volume, store));
        if is_first || state.revision.saturating_sub(next.revision) >= REVISION_STEP {
            next.revision = state.revision;
        }
        let freed = unnamed.difference(&next.volumes).copied().collect();
        (next, freed)
    }
}
