//! Reports unclaimed data in a store to the pool's lost-found, so that an operator can list, restore or delete it.

use super::{labels::Labels, unclaimed::Unclaimed};
use pool_state::{
    PoolState,
    command::{Command, UnclaimedCommand},
};
use poold_core::context::NodeContext;
use proto::{ByteCount, StoreId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of lost-found reports per housekeeping pass, since a pool recovery may cause thousands. Later passes
/// send the remainder.
const REPORTS_MAX: usize = 64;

/// Updates the pool's lost-found with the unclaimed replicas that have appeared in or vanished from `store`. `used`
/// maps each volume to its stored bytes.
pub async fn report(
    context: &NodeContext,
    (store, used): (StoreId, &BTreeMap<VolumeId, u64>),
    unclaimed: &Unclaimed,
    labels: &Labels,
) {
    let state = context.consensus.local();
    let name = |volume| labels.get(volume).map(|label| label.name.clone()).unwrap_or_default();
    for command in due(&state, store, used, unclaimed.volumes(), name).into_iter().take(REPORTS_MAX) {
        context.report(Command::Unclaimed(command)).await;
    }
}

/// Returns the commands that bring the pool's record of this store's lost-found data up to date. `used` has the stored
/// bytes of each volume.
fn due(
    state: &PoolState,
    store: StoreId,
    used: &BTreeMap<VolumeId, u64>,
    unclaimed: &BTreeSet<VolumeId>,
    name: impl Fn(VolumeId) -> String,
) -> Vec<UnclaimedCommand> {
    let is_known =
        |volume: &VolumeId| state.unclaimed.get(volume).is_some_and(|data| data.copy(store).is_some());
    let found = unclaimed.iter().filter(|volume| !is_known(volume)).map(|volume| {
        let used = ByteCount(used.get(volume).copied().unwrap_or_default());
        UnclaimedCommand::ReportUnclaimed { volume: *volume, store, name: name(*volume), used }
    });
    // Report lost-found data that is marked for deletion as gone only once it is freed; it leaves `unclaimed` earlier.
    let is_gone = |volume: &VolumeId| match state.is_unclaimed_data_deleted(*volume, store) {
        true => !used.contains_key(volume),
        false => !unclaimed.contains(volume),
    };
    let known = state.unclaimed_copies().filter(|(_, copy)| copy.store == store).map(|(volume, _)| volume);
    let gone = known.filter(is_gone).map(|volume| UnclaimedCommand::UnclaimedGone { volume, store });
    found.chain(gone).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pool_state::state::{UnclaimedCopy, UnclaimedData};

    const ME: StoreId = StoreId(1);

    #[test]
    fn the_pool_hears_of_what_it_does_not_know_and_of_what_was_freed() {
        let mut state = PoolState::default();
        for (id, leaves) in [(5, true), (6, true), (7, false), (8, false)] {
            let (volume, name, used) = (VolumeId(id), String::new(), ByteCount(1));
            let copy = UnclaimedCopy { store: ME, name, used, since_ms: 1, announced_ms: None, leaves };
            state.unclaimed.insert(volume, UnclaimedData { volume, copies: vec![copy] });
        }
        // Of the lost-found volumes, 5 was freed, 6 awaits deletion, 7 is kept, 8 is not on this disk, and 9 is not
        // known to the pool yet.
        let used = [(6, 10), (7, 10), (9, 90)].map(|(id, used)| (VolumeId(id), used)).into();
        let unclaimed = [VolumeId(7), VolumeId(9)].into();
        let due = due(&state, ME, &used, &unclaimed, |_| "old".to_owned());
        let (volume, name) = (VolumeId(9), "old".to_owned());
        let gone = |id| UnclaimedCommand::UnclaimedGone { volume: VolumeId(id), store: ME };
        let found = UnclaimedCommand::ReportUnclaimed { volume, store: ME, name, used: ByteCount(90) };
        assert_eq!(due, [found, gone(5), gone(8)]);
    }
}
