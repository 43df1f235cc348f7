//! API messages for volumes and tasks, enriched with host-local facts: used space and the progress of resyncs, copies
//! and scrubs.

use crate::agent::Facts;
use crate::views;
use pool_state::{
    PoolState,
    explain::{NextStep, OwnerReport, OwnerReports, Stall, VolumeExplanation, explain_volume},
    recovery::is_another_log,
    state::{Host, Task, TaskKind, Volume},
};
use poold_core::clock::pool_ms;
use proto::{
    HostId, StoreId, VolumeId,
    limits::BLOCK_BYTES,
    v1::{
        self, ReplicaSync, ResyncStatus, ScrubStatus, TaskProgress, UnclaimedData, VolumeIo, VolumeScrub,
        VolumeStatus,
    },
};

use std::collections::BTreeSet;

const MS_PER_S: u64 = 1000;

/// Builds the API message for a volume, including the facts reported by its hosts.
pub fn volume(state: &PoolState, volume: &Volume, facts: &Facts) -> v1::Volume {
    let mut view = views::volume(state, volume);
    let open = volume.owner.and_then(|owner| facts.open(owner.host, volume.id));
    let reports = reports([volume], facts);
    for (replica, store) in view.replicas.iter_mut().zip(&volume.replicas) {
        let slow = state.is_slow_member(volume, *store, &reports).then_some(Stall::TooSlow);
        replica.obstacle =
            state.stall_of(volume, *store, &reports).or(slow).map_or("", Stall::cause).to_owned();
        replica.used_bytes = facts.used_bytes(state.host_of_store(*store), volume.id);
        let resyncs = open.map(|open| open.resyncs.as_slice()).unwrap_or_default();
        replica.sync = resyncs.iter().find(|resync| resync.host_id == store.0).map(sync);
    }
    let used = |store: &StoreId| facts.used_bytes(state.host_of_store(*store), volume.id);
    // Report the smallest usage among the in-sync replicas. They hold the same data, but some may not yet have freed
    // the space of a deleted snapshot.
    let whole = state.serving_members(volume).filter_map(|member| used(&member.store));
    view.used_bytes = whole.min();
    let known: Vec<u64> = volume.replicas.iter().filter_map(used).collect();
    view.physical_bytes = (!known.is_empty()).then(|| known.iter().sum());
    view.scrub = volume.scrub.map(|scrub| {
        let seen = open.and_then(|open| open.scrub.as_ref()).filter(|seen| seen.task_id == scrub.task.0);
        running_scrub(scrub.task.0, seen)
    });
    view.io = open.and_then(io);
    match state.why_unavailable(volume) {
        Some(problem) => {
            view.health = UNAVAILABLE.to_owned();
            view.problem = problem;
        }
        // Show "syncing" instead of "unavailable": all replicas lost power, but the pool is about to reopen the volume
        // with their flushed data.
        None if view.health == UNAVAILABLE => view.health = "syncing".to_owned(),
        None if pool_state::redundancy::writes_single_copy(state, volume) => {
            view.problem = "only one replica gets its writes".to_owned();
        }
        None => {}
    }
    view
}

/// Returns the reasons for stalled resyncs that the owners of `volumes` report.
pub fn reports<'a>(volumes: impl IntoIterator<Item = &'a Volume>, facts: &Facts) -> OwnerReports {
    let stall = |stalled: &v1::StalledResync| {
        let stall = match stalled.obstacle.as_str() {
            "unreachable" => Stall::Unreachable,
            "refused" => Stall::Refused,
            "no-space" => Stall::NoSpace,
            "no-source" => Stall::NoSource,
            "awaits-origin" => Stall::AwaitsOrigin,
            "too-slow" => Stall::TooSlow,
            _ => Stall::Failed,
        };
        (StoreId(stalled.store_id), stall)
    };
    let report = |volume: &Volume| {
        let faults = facts.open(volume.owner?.host, volume.id)?.faults.as_ref()?;
        let stalled = faults.stalled.iter().map(stall).collect();
        Some((volume.id, OwnerReport { lacks_space: faults.lacks_space, stalled }))
    };
    volumes.into_iter().filter_map(report).collect()
}

/// Returns the hosts that are up and have one of these volumes open.
pub fn owner_hosts<'a>(state: &PoolState, volumes: impl IntoIterator<Item = &'a Volume>) -> BTreeSet<HostId> {
    let hosts = volumes.into_iter().filter_map(|volume| Some(volume.owner?.host));
    hosts.filter(|host| state.hosts.get(host).is_some_and(Host::is_up)).collect()
}

/// Explains a volume's health: the reasons, the pool's next action and its expected time.
pub fn explanation(state: &PoolState, volume: &Volume, facts: &Facts, now_ms: u64) -> v1::VolumeExplanation {
    let view = self::volume(state, volume, facts);
    let VolumeExplanation { reasons, next, remedies } =
        explain_volume(state, volume, &reports([volume], facts));
    let advancing = view.replicas.iter().filter(|replica| replica.obstacle.is_empty());
    let copies = advancing.filter_map(|replica| replica.sync.as_ref()?.remaining_ms);
    let ends_ms = || copies.max().map(|left_ms| now_ms.saturating_add(left_ms));
    let (next, next_ms) = match next {
        Some(NextStep { text, at_ms }) => (text, at_ms.or_else(ends_ms)),
        // No repair is planned. Show any pending change of the replica count instead, which even a healthy volume may
        // have.
        None => (view.pending.clone(), None),
    };
    v1::VolumeExplanation {
        volume: view.name,
        health: view.health,
        reasons,
        next,
        next_ms: next_ms.unwrap_or(0),
        remedies,
        revision: state.revision,
    }
}

/// Health value of a volume that can't be opened.
const UNAVAILABLE: &str = "unavailable";

/// Lists replicas that hosts still store but that the pool state has not known since a recovery from a backup. Replicas
/// of just-deleted volumes are excluded.
pub fn unclaimed(state: &PoolState, facts: &Facts) -> Vec<UnclaimedData> {
    let is_unclaimed = |host: HostId, id: VolumeId| match state.volumes.get(&id) {
        Some(volume) => volume.unclaimed_at.iter().any(|store| state.host_of_store(*store) == host),
        None => is_another_log(id.0, state.revision),
    };
    let replicas = facts.0.iter().flat_map(|(host, facts)| facts.replicas.iter().map(|it| (*host, it)));
    let unclaimed = replicas.filter(|(host, replica)| is_unclaimed(*host, VolumeId(replica.volume_id)));
    let data = unclaimed.map(|(host, replica)| UnclaimedData {
        host: state.host_name(host),
        volume_id: replica.volume_id,
        used_bytes: replica.used_bytes,
    });
    data.collect()
}

fn sync(resync: &ResyncStatus) -> ReplicaSync {
    let ResyncStatus { copied_bytes, left_bytes, counted, running_ms, .. } = *resync;
    let rate = rate(copied_bytes, running_ms);
    ReplicaSync {
        copied_bytes,
        left_bytes,
        permille: counted.then(|| permille(copied_bytes, copied_bytes.saturating_add(left_bytes))),
        bytes_per_s: rate,
        remaining_ms: if counted { remaining_ms(left_bytes, rate) } else { None },
    }
}

fn running_scrub(task: u64, seen: Option<&ScrubStatus>) -> VolumeScrub {
    let seen = seen.cloned().unwrap_or_default();
    let ScrubStatus { checked, damaged, repaired, permille, .. } = seen;
    VolumeScrub { task, checked, damaged, repaired, permille, ended_ms: 0 }
}

fn io(open: &VolumeStatus) -> Option<VolumeIo> {
    let io = open.io.as_ref()?;
    let (reads, writes) = (io.reads.clone().unwrap_or_default(), io.writes.clone().unwrap_or_default());
    let latency_us = |counts: &proto::v1::IoCounts| counts.total_us.checked_div(counts.operations);
    Some(VolumeIo {
        read_latency_us: latency_us(&reads),
        write_latency_us: latency_us(&writes),
        flush_latency_us: io.flushes.as_ref().and_then(latency_us),
        reads: reads.operations,
        read_bytes: reads.bytes,
        writes: writes.operations,
        written_bytes: writes.bytes,
    })
}

/// Returns the hosts that know the progress or the obstacle of a task.
pub fn informed_hosts(state: &PoolState, task: &Task) -> BTreeSet<HostId> {
    let mut hosts = owner_hosts(state, volumes_of(state, task));
    hosts.extend(hosts_of(state, task));
    hosts
}

/// Returns the volumes that a task is waiting for.
pub fn volumes_of<'a>(state: &'a PoolState, task: &Task) -> Vec<&'a Volume> {
    if task.is_running() { state.volumes_of_task(task) } else { Vec::new() }
}

/// Returns the host that knows a running task's progress, if that host is up.
pub fn hosts_of(state: &PoolState, task: &Task) -> Option<HostId> {
    if !task.is_running() {
        return None;
    }
    let host = match task.kind {
        TaskKind::VolumeImport { .. } | TaskKind::VolumeExport { .. } | TaskKind::Backup { .. } => {
            task.executor?
        }
        TaskKind::VolumeCopy { volume } => state.volumes.get(&volume)?.service.as_ref()?.host,
        TaskKind::VolumeScrub { volume } | TaskKind::VolumeMove { volume, .. } => {
            state.volumes.get(&volume)?.owner?.host
        }
        _ => return None,
    };
    state.hosts.get(&host).filter(|host| Host::is_up(host)).map(|host| host.id)
}

/// Builds the API message for a task, including the progress reported by hosts.
pub fn task(state: &PoolState, task: &Task, facts: &Facts) -> v1::Task {
    let progress = hosts_of(state, task).and_then(|host| progress(task, host, facts));
    let obstacle = state.reported_obstacle(task, &reports(volumes_of(state, task), facts), pool_ms());
    v1::Task { progress, ..views::waiting_task(state, task, obstacle) }
}

fn progress(task: &Task, host: HostId, facts: &Facts) -> Option<TaskProgress> {
    if let TaskKind::VolumeScrub { volume } = task.kind {
        let scrub = facts.open(host, volume)?.scrub.as_ref().filter(|scrub| scrub.task_id == task.id.0)?;
        let done_bytes = scrub.checked.saturating_mul(BLOCK_BYTES as u64);
        // The time that all blocks so far would have taken at this owner's rate.
        let running_ms = scrub.running_ms.saturating_mul(scrub.checked)
            / scrub.checked.saturating_sub(scrub.resumed).max(1);
        let left_ms = running_ms.saturating_mul(1000 - u64::from(scrub.permille.min(1000)));
        return Some(TaskProgress {
            permille: scrub.permille,
            done_bytes,
            total_bytes: 0,
            bytes_per_s: rate(done_bytes, running_ms),
            remaining_ms: left_ms.checked_div(u64::from(scrub.permille)),
        });
    }
    if let TaskKind::VolumeMove { volume, to, .. } = task.kind {
        let resync = facts.open(host, volume)?.resyncs.iter().find(|resync| resync.host_id == to.0)?;
        let ReplicaSync { copied_bytes: done_bytes, left_bytes, permille, bytes_per_s, remaining_ms } =
            sync(resync);
        let total_bytes = permille.map_or(0, |_| done_bytes + left_bytes);
        return Some(TaskProgress {
            permille: permille.unwrap_or(0),
            done_bytes,
            total_bytes,
            bytes_per_s,
            remaining_ms,
        });
    }
    let work = facts.0.get(&host)?.progress.iter().find(|work| work.task_id == task.id.0)?;
    let rate = rate(work.done_bytes, work.running_ms);
    Some(TaskProgress {
        permille: permille(work.done_bytes, work.total_bytes),
        done_bytes: work.done_bytes,
        total_bytes: work.total_bytes,
        bytes_per_s: rate,
        remaining_ms: remaining_ms(work.total_bytes.saturating_sub(work.done_bytes), rate),
    })
}

fn rate(bytes: u64, ms: u64) -> u64 {
    bytes.saturating_mul(MS_PER_S) / ms.max(1)
}

fn remaining_ms(bytes: u64, bytes_per_s: u64) -> Option<u64> {
    bytes.saturating_mul(MS_PER_S).checked_div(bytes_per_s)
}

/// Returns `part / whole` in permille, or 1000 if `whole` is zero.
fn permille(part: u64, whole: u64) -> u32 {
    let scaled = (u128::from(part) * 1000).checked_div(u128::from(whole)).unwrap_or(1000);
    u32::try_from(scaled).unwrap_or(1000).min(1000)
}

#[cfg(test)]
mod tests {
    use crate::views::progress::*;
    use pool_state::recovery::JUMP;
    use proto::{
        ByteCount,
        v1::{AgentFacts, AgentReplica},
    };

    #[test]
    fn a_copy_tells_its_share_only_when_all_of_it_is_known() {
        let resync = |counted| ResyncStatus {
            host_id: 2,
            copied_bytes: 3 << 20,
            left_bytes: 1 << 20,
            counted,
            running_ms: 1500,
        };
        let known = sync(&resync(true));
        assert_eq!((known.permille, known.bytes_per_s, known.remaining_ms), (Some(750), 2 << 20, Some(500)));
        let unknown = sync(&resync(false));
        assert_eq!((unknown.permille, unknown.remaining_ms, unknown.left_bytes), (None, None, 1 << 20));
    }

    #[test]
    fn data_from_before_a_recovery_is_listed_and_what_was_just_deleted_is_not() {
        let mut state = PoolState { revision: JUMP + 900, ..PoolState::default() };
        let known = |id: u64, hosts: Vec<HostId>| Volume {
            unclaimed_at: hosts.into_iter().map(StoreId::from).collect(),
            ..Volume::unused(VolumeId(id), "data", ByteCount(1 << 20), vec![HostId(2).into()], 1, Vec::new())
        };
        state.volumes.insert(VolumeId(5), known(5, vec![HostId(1)]));
        state.volumes.insert(VolumeId(6), known(6, Vec::new()));
        // The host reports replicas of four volumes: 5 was relocated to it after the backup, 6 is being relocated away,
        // 80 was created after the backup, and the last was just deleted.
        let replicas = [5, 6, 80, JUMP + 850].map(|volume_id| AgentReplica { volume_id, used_bytes: 4096 });
        let facts = AgentFacts { replicas: replicas.to_vec(), ..AgentFacts::default() };
        let listed = unclaimed(&state, &Facts([(HostId(1), facts)].into()));
        assert_eq!(listed.iter().map(|data| data.volume_id).collect::<Vec<_>>(), [5, 80]);
        assert!(listed.iter().all(|data| data.host == "host-1" && data.used_bytes == 4096));
    }

    #[test]
    fn nothing_is_done_at_once_and_an_idle_copy_has_no_end() {
        assert_eq!((permille(0, 0), permille(1, 3), permille(9, 3)), (1000, 333, 1000));
        assert_eq!((remaining_ms(10, 0), rate(5, 0)), (None, 5000));
    }
}
