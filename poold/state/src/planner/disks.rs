//! Balances disks: plans moves of replicas from fuller disks to emptier ones.
//!
//! Only the hosts know the size of a replica, so the leader queries those of the [`sources`] and then calls [`moves`]. Each
//! disk takes part in one move at a time, and gives way to the rebuilds of its volumes unless it is nearly full.

use crate::{
    command::{MoveTarget, VolumeCommand},
    state::{PoolState, Store, StoreSpace, Task, TaskKind, TaskState, Volume},
};
use std::collections::{BTreeMap, BTreeSet};
use types::{ByteCount, HostId, StoreId, VolumeId};

/// Difference in usage between two disks above which replicas are moved.
const SPREAD_PERMILLE: u64 = 100;

/// A move leaves its target this much emptier than its source was. Reported usage may be off by as much.
const MARGIN_PERMILLE: u64 = 20;

/// Minimum time after a move until its disks have freed the old replica and reported their usage.
const SETTLE_MS: u64 = 12_000;

/// Time for which a volume stays in place after a move, however that has ended.
pub(super) const REST_MS: u64 = 3_600_000;

#[derive(Clone, Copy)]
struct Disk {
    id: StoreId,
    space: StoreSpace,
}

impl Disk {
    fn usage(self) -> u64 {
        self.space.used.0.saturating_mul(1000) / self.space.capacity.0.max(1)
    }

    fn with_used(self, used: u64) -> Self {
        Self { space: StoreSpace { used: ByteCount(used), ..self.space }, ..self }
    }
}

#[must_use]
pub fn is_enabled(state: &PoolState) -> bool {
    !state.balancing.skips_disks
}

pub(super) fn move_tasks(state: &PoolState) -> impl Iterator<Item = (&Task, VolumeId, [StoreId; 2])> {
    state.tasks.values().filter_map(|task| match task.kind {
        TaskKind::VolumeMove { volume, from, to } => Some((task, volume, [from, to])),
        _ => None,
    })
}

/// Returns the disks that may take part in a move, emptiest first.
fn idle_disks(state: &PoolState, now_ms: u64) -> Vec<Disk> {
    if !is_enabled(state) || state.settings.ha_braked {
        return Vec::new();
    }
    // Freeing a replica takes a fraction of the time that copying it took.
    let settle_ms = |task: &Task, end_ms: u64| {
        if task.state == TaskState::Done { end_ms.saturating_sub(task.created_ms) / 8 } else { 0 }
    };
    let is_recent = |task: &Task| {
        task.ended_ms.is_none_or(|end_ms| now_ms < end_ms + SETTLE_MS + settle_ms(task, end_ms))
    };
    let mut busy: BTreeSet<StoreId> =
        move_tasks(state).filter(|(task, ..)| is_recent(task)).flat_map(|(.., stores)| stores).collect();
    for volume in state.index.unsettled().filter_map(|id| state.volumes.get(&id)) {
        // A replica on a full disk can't be resynced until that disk has been relieved.
        let is_rebuilt = |id: &StoreId| {
            state.is_behind(volume, *id)
                && !volume.is_moving_to(*id)
                && state.store(*id).is_some_and(|it| it.has_space())
        };
        if volume.replicas.iter().any(is_rebuilt) {
            busy.extend(
                volume.replicas.iter().filter(|id| state.store(**id).is_some_and(|it| it.has_space())),
            );
        }
    }
    let idle = state.stores().filter(Store::may_have_replicas).filter(|store| !busy.contains(&store.id()));
    let mut disks: Vec<Disk> =
        idle.filter_map(|store| Some(Disk { id: store.id(), space: store.space()? })).collect();
    disks.sort_by_key(|disk| disk.usage());
    disks
}

/// Returns the hosts whose disks are to be relieved.
#[must_use]
pub fn sources(state: &PoolState, now_ms: u64) -> BTreeSet<HostId> {
    let disks = idle_disks(state, now_ms);
    let full = disks.iter().filter(|disk| disk.usage() > disks[0].usage() + SPREAD_PERMILLE);
    full.map(|disk| state.host_of_store(disk.id)).collect()
}

/// Returns the moves to begin now. `used` returns the bytes that a host stores for a volume, if it has answered.
#[must_use]
pub fn moves(
    state: &PoolState,
    now_ms: u64,
    used: impl Fn(HostId, VolumeId) -> Option<u64>,
) -> Vec<VolumeCommand> {
    let recent =
        move_tasks(state).filter(|(task, ..)| task.ended_ms.is_none_or(|end_ms| now_ms < end_ms + REST_MS));
    let mut resting: BTreeSet<VolumeId> = recent.map(|(_, volume, _)| volume).collect();
    let (mut disks, mut moves) = (idle_disks(state, now_ms), Vec::new());
    while let Some(source) = disks
        .pop()
        .filter(|it| disks.first().is_some_and(|first| it.usage() > first.usage() + SPREAD_PERMILLE))
    {
        let replicas =
            movable(state, source.id, now_ms, |volume| used(state.host_of_store(source.id), volume));
        let best = |(index, target): (usize, &Disk)| {
            let families = families_in(state, target.id);
            let options = replicas.iter().filter(|it| !resting.contains(&it.volume.id));
            let (_, volume) = options
                .filter_map(|it| Some((peak_after(state, it, source, *target, &families)?, it.volume.id)))
                .min()?;
            Some((index, volume))
        };
        let targets = disks.iter().take_while(|target| source.usage() > target.usage() + SPREAD_PERMILLE);
        if let Some((index, volume)) = targets.enumerate().find_map(best) {
            resting.insert(volume);
            moves.push(VolumeCommand::MoveReplica {
                volume,
                from: source.id,
                to: MoveTarget::Disk(disks.remove(index).id),
            });
        }
    }
    moves
}

/// Returns the ancestors of a linked clone. One from before level 6 has only its origin on record.
fn ancestors_of(state: &PoolState, volume: &Volume) -> impl Iterator<Item = VolumeId> {
    volume.ancestors.iter().copied().chain(state.origin_of(volume).map(|snapshot| snapshot.volume))
}

/// Returns the volumes whose descendants find blocks to share in `store`.
fn families_in(state: &PoolState, store: StoreId) -> BTreeSet<VolumeId> {
    let here = state.volumes.values().filter(|volume| volume.isr_member(store).is_some());
    here.flat_map(|volume| ancestors_of(state, volume).chain([volume.id])).collect()
}

/// A replica, with its own bytes and an estimate of those that it shares with each of its ancestors.
struct Replica<'a> {
    volume: &'a Volume,
    own: u64,
    shared: Vec<(VolumeId, u64)>,
}

/// Returns the replicas whose move would free space in `store`. An origin's data stays for its clones.
fn movable(
    state: &PoolState,
    store: StoreId,
    now_ms: u64,
    used: impl Fn(VolumeId) -> Option<u64>,
) -> Vec<Replica<'_>> {
    let here: Vec<&Volume> =
        state.volumes.values().filter(|volume| volume.replicas.contains(&store)).collect();
    // The bytes of each ancestor's largest descendant on this disk.
    let mut origins: BTreeMap<VolumeId, u64> = BTreeMap::new();
    for volume in &here {
        let bytes = used(volume.id).unwrap_or(0);
        for id in ancestors_of(state, volume) {
            origins.entry(id).and_modify(|most| *most = bytes.max(*most)).or_insert(bytes);
        }
    }
    let is_here = |id: &VolumeId| state.volumes.get(id).is_some_and(|it| it.replicas.contains(&store));
    let free = here.iter().filter(|volume| {
        !origins.contains_key(&volume.id)
            && volume.scrub.is_none()
            && state.move_obstacle(volume, now_ms).is_none()
    });
    free.filter_map(|volume| {
        let own = used(volume.id).filter(|own| *own > 0)?;
        let kept = volume.ancestors.iter().copied().filter(is_here).filter_map(|id| Some((id, used(id)?)));
        let absent = match volume.ancestors.first() {
            Some(origin) if is_here(origin) => None,
            // The blocks of an absent origin count toward one of its clones, probably the largest.
            Some(origin) => origins.get(origin).filter(|most| **most > own).map(|most| (*origin, *most)),
            // A clone from before level 6 may have lost the record of its origin, and then shares nothing with the target.
            None => volume.origin.map(|_| {
                (ancestors_of(state, volume).next().unwrap_or(volume.id), volume.size.0.saturating_sub(own))
            }),
        };
        let shared = kept.chain(absent).collect();
        Some(Replica { volume, own, shared })
    })
    .collect()
}

/// Returns the higher usage of the two disks after a move, and then the bytes left on the source; `None` if the move is
/// impossible or gains nothing.
fn peak_after(
    state: &PoolState,
    replica: &Replica<'_>,
    source: Disk,
    target: Disk,
    families: &BTreeSet<VolumeId>,
) -> Option<(u64, u64)> {
    let Replica { volume, own, ref shared } = *replica;
    let is_too_small = state.outgrows(volume.size, target.id) && !state.outgrows(volume.size, source.id);
    if is_too_small || state.target_obstacle(volume, source.id, target.id).is_some() {
        return None;
    }
    let added =
        own + shared.iter().filter(|(id, _)| !families.contains(id)).map(|(_, bytes)| bytes).sum::<u64>();
    let (from, to) = (
        source.with_used(source.space.used.0.saturating_sub(own)),
        target.with_used(target.space.used.0 + added),
    );
    (to.space.has_space() && to.usage() + MARGIN_PERMILLE < source.usage())
        .then(|| (from.usage().max(to.usage()), from.space.used.0))
}
