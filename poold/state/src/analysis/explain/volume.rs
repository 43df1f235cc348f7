//! Explains a degraded volume: why it has too few replicas, what the pool will do next, and what an operator can do.
//!
//! Uses the same queries as the planner: when a host counts as permanently lost, where a new replica is placed, and
//! which replicas count.

use super::owners::{OwnerReports, Stall};
use crate::state::{Damage, HostState, PoolState, Volume};
use types::StoreId;

/// The explanation of a volume's health. All fields are empty for a healthy volume.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VolumeExplanation {
    /// One sentence for each of the volume's problems, the worst first.
    pub reasons: Vec<String>,
    /// The next step that the pool will take on its own to repair the volume.
    pub next: Option<NextStep>,
    /// Actions that an operator can take to fix the volume's problems.
    pub remedies: Vec<String>,
}

/// An automatic repair step that the pool will take for a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NextStep {
    /// One-sentence description of the repair step, without its start time.
    pub text: String,
    /// Unix time at which the repair step will start; `None` if it has already started or has no scheduled time.
    pub at_ms: Option<u64>,
}

impl NextStep {
    fn soon(text: impl Into<String>) -> Self {
        Self { text: text.into(), at_ms: None }
    }
}

/// The reason why a replica is not in sync.
enum Fault<'a> {
    /// The replica's host is down; `since_ms` is the time at which it went down, if known.
    HostLost { since_ms: Option<u64> },
    /// The replica's disk is unusable.
    DiskFailed { text: &'a str, since_ms: u64 },
    /// The replica's host is up but has not reported its block store yet.
    Starting,
    /// The replica is reachable but lacks recent writes.
    Behind,
}

fn fault<'a>(state: &'a PoolState, volume: &Volume, id: StoreId) -> Option<Fault<'a>> {
    let store = state.store(id)?;
    match store.problem() {
        _ if store.host.state == HostState::Lost => Some(Fault::HostLost { since_ms: store.host.lost_ms }),
        Some(problem) => Some(Fault::DiskFailed { text: &problem.text, since_ms: problem.since_ms }),
        None if store.is_up() && store.incarnation().is_none() => Some(Fault::Starting),
        None => state.is_behind(volume, id).then_some(Fault::Behind),
    }
}

/// Returns the Unix time at which a replica's host or disk failed, or `None` if it has not failed or the time is
/// unknown.
#[must_use]
pub fn replica_gone_since(state: &PoolState, volume: &Volume, id: StoreId) -> Option<u64> {
    match fault(state, volume, id)? {
        Fault::HostLost { since_ms } => since_ms,
        Fault::DiskFailed { since_ms, .. } => Some(since_ms),
        Fault::Starting | Fault::Behind => None,
    }
}

/// Explains the state of a volume's replicas and any damaged blocks.
#[must_use]
pub fn explain_volume(state: &PoolState, volume: &Volume, reports: &OwnerReports) -> VolumeExplanation {
    let mut answer = explain_replicas(state, volume, reports);
    for store in volume.replicas.iter().filter(|store| state.is_slow_member(volume, **store, reports)) {
        let (host, disk) = (state.host_name(state.host_of_store(*store)), state.store_name(*store));
        answer
            .reasons
            .push(format!("its replica on {disk} delays every write, and is needed for the write minimum"));
        answer.remedies.extend(Stall::TooSlow.remedy(&host, &disk));
    }
    if let Some(damage) = state.damage_of(volume) {
        answer.remedies.extend(damage_remedies(state, volume, &damage));
        let worse = usize::from(state.why_unavailable(volume).is_some());
        answer.reasons.insert(worse, damage.text);
    }
    answer
}

/// Returns the remedies to suggest to the operator for blocks that no replica can read, which the pool can't repair.
fn damage_remedies(state: &PoolState, volume: &Volume, damage: &Damage) -> Vec<String> {
    let name = &volume.name;
    let mut remedies = Vec::new();
    if damage.is_partial {
        remedies.push(format!("count and locate the damaged blocks: `poolctl volume scrub {name}`"));
    }
    if damage.blocks > 0 {
        remedies.push(
            "overwrite or discard the whole blocks, for example by restoring the affected files in the guest"
                .to_owned(),
        );
        let taken = state.snapshots_of(volume.id).filter(|it| it.taken_at().is_some() && state.is_whole(it));
        let intact =
            taken.filter(|snapshot| !damage.is_partial && !damage.snapshots.contains(&snapshot.name)).last();
        remedies.extend(intact.map(|snapshot| {
            format!(
                "revert to a snapshot from before the damage: `poolctl volume revert {name}@{}`",
                snapshot.name
            )
        }));
        remedies.push("restore a backup with `poolctl volume import`".to_owned());
        remedies.push(format!("save everything else: `poolctl volume export {name} FILE --skip-damaged`"));
    }
    remedies.extend(damage.snapshots.first().map(|snapshot| {
        format!("delete the damaged snapshots when they are no longer needed: `poolctl snapshot delete {name}@{snapshot}`")
    }));
    remedies
}

fn explain_replicas(state: &PoolState, volume: &Volume, reports: &OwnerReports) -> VolumeExplanation {
    let stall = |id: &StoreId| state.stall_of(volume, *id, reports);
    let mut answer = VolumeExplanation::default();
    let unavailable = state.why_unavailable(volume);
    answer.reasons.extend(unavailable.iter().map(|problem| format!("the volume is unavailable: {problem}")));
    let faults: Vec<(StoreId, Fault<'_>)> =
        volume.replicas.iter().filter_map(|id| Some((*id, fault(state, volume, *id)?))).collect();
    for (id, fault) in &faults {
        let name = state.store_name(*id);
        match fault {
            // If the volume is unavailable, the reason added above already covers every replica fault except being
            // behind.
            _ if unavailable.is_some() && !matches!(fault, Fault::Behind) => {}
            Fault::HostLost { .. }
                if state
                    .store(*id)
                    .is_some_and(|it| it.host.duty == crate::state::HostMaintenance::Maintenance) =>
            {
                answer
                    .reasons
                    .push(format!("its replica on {name} is missing: the host is off for maintenance"))
            }
            Fault::HostLost { .. } => {
                answer.reasons.push(format!("its replica on {name} is missing: the host is down"))
            }
            Fault::DiskFailed { text, .. } => {
                answer
                    .reasons
                    .push(format!("its replica on {name} is missing: the disk can't be used: {text}"));
            }
            Fault::Starting => answer.reasons.push(format!("{name} has not reported its block store yet")),
            Fault::Behind => answer.reasons.push(match stall(id).map(Stall::cause) {
                Some(cause) => format!("the resync of its replica on {name} is stuck: {cause}"),
                None => format!("its replica on {name} lacks the latest writes"),
            }),
        }
    }
    let (present, needed) = (state.staying_replicas(volume).len(), state.replicas_needed(volume));
    if present < needed {
        answer.reasons.push(format!("it has {present} of {needed} replicas"));
    }
    if answer.reasons.is_empty() {
        return answer;
    }
    let mut held = Vec::new();
    answer.next = match &unavailable {
        Some(_) => Some(NextStep::soon(
            "the volume becomes available as soon as a host with all of its data is back",
        )),
        None => next(state, volume, reports, &faults, present < needed, &mut held),
    };
    for (id, fault) in &faults {
        let (host, name) = (state.host_name(state.host_of_store(*id)), state.store_name(*id));
        answer.remedies.extend(match fault {
            Fault::HostLost { .. } => Some(format!("start host {host} again: check its power and network")),
            Fault::DiskFailed { .. } => Some(format!(
                "mount the disk again, or put an empty one in its place and run `poolctl disk replace {name}`"
            )),
            Fault::Behind => stall(id).and_then(|stall| stall.remedy(&host, &name)),
            Fault::Starting => None,
        });
    }
    answer.remedies.append(&mut held);
    if unavailable.is_some() {
        let name = &volume.name;
        answer.remedies.push(format!(
            "if it is gone for good, `poolctl volume recover {name}` lists the other replicas"
        ));
    }
    answer
}

/// Returns the pool's next repair step for an available volume. Appends any obstacle to creating a new replica, with
/// its remedy, to `held`.
fn next(
    state: &PoolState,
    volume: &Volume,
    reports: &OwnerReports,
    faults: &[(StoreId, Fault<'_>)],
    is_short: bool,
    held: &mut Vec<String>,
) -> Option<NextStep> {
    // Repairs are sequential: a new replica is placed only after the existing replicas have resynced.
    let behind = faults.iter().filter(|(_, fault)| matches!(fault, Fault::Behind));
    let behind = behind.map(|(id, _)| (state.stall_of(volume, *id, reports).is_some(), *id));
    if let Some((is_stalled, id)) = behind.min() {
        let name = state.store_name(id);
        return Some(NextStep::soon(
            match state.owner_obstacle(volume).or_else(|| state.concurrency_obstacle(volume)) {
                Some(obstacle) => format!("the resync to {name} can't begin yet: {obstacle}"),
                None if is_stalled => format!("the resync to {name} continues once the cause is fixed"),
                None => format!("the replica on {name} is brought up to date"),
            },
        ));
    }
    let lost = faults.iter().filter_map(|(id, fault)| match fault {
        Fault::HostLost { since_ms } => Some((*since_ms, *id)),
        Fault::DiskFailed { since_ms, .. } => Some((Some(*since_ms), *id)),
        Fault::Starting | Fault::Behind => None,
    });
    let first = lost.min();
    let replaces = first.map(|(_, id)| id).filter(|_| !is_short);
    if first.is_none() && !is_short {
        return None;
    }
    if state.settings.ha_braked {
        held.push(
            "recovery is on hold, so no new replica is created: check the hosts, then run `poolctl ha resume`"
                .to_owned(),
        );
        return None;
    }
    let Some(place) = state.next_replica_store(volume, replaces) else {
        held.push(state.replica_placement_advice(volume, replaces));
        return None;
    };
    let patience_ms = state.settings.timing.replica_replace_ms;
    let at_ms = replaces
        .and(first)
        .and_then(|(since_ms, _)| since_ms)
        .map(|since_ms| since_ms.saturating_add(patience_ms));
    Some(NextStep { text: format!("a new replica begins on {}", state.store_name(place)), at_ms })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, HostCommand, PoolCommand, VolumeCommand};
    use crate::fixture::Pool;
    use crate::planner::{LeaderView, plan};
    use types::VolumeId;

    fn explained(pool: &Pool, id: VolumeId) -> VolumeExplanation {
        explain_volume(&pool.state, pool.state.volume(id).unwrap(), &OwnerReports::new())
    }

    fn new_replica(pool: &Pool, now_ms: u64) -> Option<Command> {
        let is_new = |it: &Command| matches!(it, Command::Volume(VolumeCommand::PlaceReplica { .. }));
        plan(&pool.state, &LeaderView::at(now_ms)).into_iter().find(is_new)
    }

    #[test]
    fn what_comes_next_is_what_the_planner_does_at_that_time() {
        let mut pool = Pool::new(4);
        let (id, hosts) = (pool.volume("data"), pool.hosts());
        assert_eq!(explained(&pool, id), VolumeExplanation::default());
        pool.accept(Command::Host(HostCommand::HostLost { host: hosts[0] }));
        let lost = explained(&pool, id);
        assert_eq!(lost.reasons, ["its replica on h1 is missing: the host is down"]);
        assert!(lost.remedies[0].contains("host h1"), "{lost:?}");
        let next = lost.next.unwrap();
        assert_eq!(next.text, "a new replica begins on h4");
        let at_ms = next.at_ms.unwrap();
        assert_eq!(new_replica(&pool, at_ms - 1), None);
        let command = new_replica(&pool, at_ms).expect("it is due");
        pool.now_ms = at_ms;
        pool.accept(command);
        let copied = explained(&pool, id);
        assert_eq!(copied.reasons, ["its replica on h4 lacks the latest writes"]);
        assert_eq!(copied.next, Some(NextStep::soon("the replica on h4 is brought up to date")));
        assert!(copied.remedies.is_empty(), "the pool does it alone: {copied:?}");
    }

    #[test]
    fn a_slow_member_is_named() {
        let mut pool = Pool::new(3);
        let (id, slow) = (pool.volume("data"), pool.hosts()[1].into());
        let report =
            crate::explain::OwnerReport { lacks_space: false, stalled: [(slow, Stall::TooSlow)].into() };
        let answer = explain_volume(&pool.state, pool.state.volume(id).unwrap(), &[(id, report)].into());
        assert!(answer.reasons[0].starts_with("its replica on h2 delays every write"), "{answer:?}");
    }

    #[test]
    fn what_keeps_the_pool_from_acting_is_left_to_the_operator() {
        let mut pool = Pool::new(3);
        let (id, hosts) = (pool.volume("data"), pool.hosts());
        pool.accept(Command::Host(HostCommand::HostLost { host: hosts[0] }));
        let full = explained(&pool, id);
        assert_eq!(full.next, None);
        assert!(full.remedies[1].contains("add a host"), "{full:?}");
        pool.accept(Command::Pool(PoolCommand::SetRecoveryHold));
        assert!(explained(&pool, id).remedies[1].contains("poolctl ha resume"));
        for host in &hosts[1..] {
            pool.accept(Command::Host(HostCommand::HostLost { host: *host }));
        }
        let gone = explained(&pool, id);
        assert!(gone.reasons[0].starts_with("the volume is unavailable: host h1 is lost"), "{gone:?}");
        assert!(gone.remedies.last().unwrap().contains("poolctl volume recover data"));
    }
}
