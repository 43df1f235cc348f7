//! Plans the moves that spread each volume's replicas evenly over the zones. A disk takes part in one move at a time.

use super::disks::{REST_MS, move_tasks};
use crate::command::{MoveTarget, VolumeCommand};
use crate::state::{PoolState, TaskState, Volume};
use std::collections::BTreeSet;
use types::StoreId;

/// Returns the moves to begin now. Their cost grows with the number of volumes, so they are not part of each plan.
pub fn moves(state: &PoolState, now_ms: u64) -> Vec<VolumeCommand> {
    if !state.has_zones() || state.settings.ha_braked {
        return Vec::new();
    }
    let (mut busy, mut resting) = (BTreeSet::new(), BTreeSet::new());
    for (task, volume, stores) in move_tasks(state) {
        match task.ended_ms {
            None => busy.extend(stores),
            Some(end_ms) => {
                resting.extend((task.state != TaskState::Done && now_ms < end_ms + REST_MS).then_some(volume))
            }
        }
    }
    let (targets, mut moves) = (state.replica_stores(), Vec::new());
    for volume in state.listed_volumes().filter(|volume| !resting.contains(&volume.id)) {
        if let Some([from, to]) = next_move(state, volume, &targets, &busy)
            && state.move_obstacle(volume, now_ms).is_none()
        {
            busy.extend([from, to]);
            moves.push(VolumeCommand::MoveReplica { volume: volume.id, from, to: MoveTarget::Disk(to) });
        }
    }
    moves
}

fn next_move(
    state: &PoolState,
    volume: &Volume,
    targets: &[StoreId],
    busy: &BTreeSet<StoreId>,
) -> Option<[StoreId; 2]> {
    let crowd = |store: StoreId| state.replicas_in_zone_of(store, &volume.replicas);
    let is_remote = |store| volume.owner.is_none_or(|owner| owner.host != state.host_of_store(store));
    let from =
        volume.replicas.iter().copied().max_by_key(|it| (crowd(*it), is_remote(*it), !busy.contains(it)))?;
    if crowd(from) < 2
        || busy.contains(&from)
        || state.serving_members(volume).count() < volume.replicas.len()
    {
        return None;
    }
    // A linked clone takes little space beside its origin.
    let has_origin = |store| {
        volume.ancestors.iter().filter_map(|id| state.volumes.get(id)).any(|it| it.replicas.contains(&store))
    };
    let better = targets
        .iter()
        .copied()
        .filter(|to| crowd(*to) + 1 < crowd(from) && state.target_obstacle(volume, from, *to).is_none());
    let to = better.min_by_key(|to| {
        (crowd(*to), !has_origin(*to), state.outgrows(volume.size, *to), busy.contains(to))
    })?;
    (!busy.contains(&to)).then_some([from, to])
}
