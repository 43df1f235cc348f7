//! The leader's clock for backups: begins the runs of plans, expires their snapshots and starts automatic jobs.
//!
//! Everything is derived from the pool state, so a new leader continues where the last one stopped.

use jiff::{
    ToSpan as _,
    civil::{Date, Time},
    tz::TimeZone,
};
use pool_state::{
    Command, PoolState,
    command::{BackupCommand, VmCommand, VolumeCommand},
    limits::PLAN_COMMANDS_MAX,
    state::{BackupPlan, BackupSource, Schedule, SnapshotPurpose},
};
use poold_core::{clock::pool_ms, context::NodeContext, polling};
use poold_host::retention::{self, local_time};
use proto::{SnapshotId, VmSnapshotId};
use std::{collections::BTreeMap, time::Duration};

/// Interval at which schedules are checked.
const TICK: Duration = Duration::from_secs(1);
/// Repositories and snapshots that are examined per tick on average, so that a large pool is examined more rarely.
const OBJECTS_PER_TICK: usize = 200;
/// How far the clock may go back without a new instant being computed, which could repeat the last run.
const SETBACK_MS_MAX: u64 = 3_600_000;

/// Runs the scheduler whenever this host leads a pool with targets or plans, until the node stops.
pub async fn run(context: NodeContext) {
    let work = async {
        let (mut states, mut ticks) = (context.consensus.watch(), 0);
        while states
            .wait_for(|state| !state.backup_targets.is_empty() || !state.backup_plans.is_empty())
            .await
            .is_ok()
        {
            context.consensus.elected().await;
            let (term, state, now_ms) = (context.consensus.term(), context.consensus.local(), pool_ms());
            let mut commands: Vec<Command> =
                state.backup_plans.values().filter_map(|plan| advance(plan, now_ms)).collect();
            ticks += 1;
            if ticks * OBJECTS_PER_TICK >= state.backup_repositories.len() + state.snapshots.len() {
                commands.extend(state.backup_upkeep(now_ms).into_iter().map(Command::from));
                // A snapshot that a clone, revert or export is using is deleted later.
                let is_possible = |command: &Command| {
                    !state.interrupts_export(command) && state.rehearse(command.clone(), now_ms).is_ok()
                };
                commands.extend(
                    expired_snapshots(&state).into_iter().filter(is_possible).take(PLAN_COMMANDS_MAX),
                );
                // While there is work, more is likely to follow.
                ticks = if commands.is_empty() { 0 } else { ticks - ticks / 8 - 1 };
            }
            for command in commands {
                context.report_as_leader(term, command).await;
            }
            polling::next(TICK).await;
        }
    };
    context.shutdown.run_until_cancelled(work).await;
}

/// Returns a plan's time zone. A leader that doesn't know it keeps the plan running in UTC.
fn zone_of(plan: &BackupPlan) -> TimeZone {
    retention::time_zone(&plan.timezone).unwrap_or(TimeZone::UTC)
}

/// Returns the local time by which the snapshots of a run are named.
pub(super) fn label(plan: &BackupPlan, now_ms: u64) -> String {
    local_time(now_ms, &zone_of(plan)).strftime("%Y%m%d-%H%M").to_string()
}

/// Returns the time of a plan's next run, even if the leader has not committed it yet; 0 if the plan is paused.
pub(super) fn next_run_ms(plan: &BackupPlan) -> u64 {
    if plan.paused || plan.next_ms != 0 {
        return plan.next_ms;
    }
    instant_after(&plan.schedule, &zone_of(plan), plan.active_ms, plan.active_ms)
}

/// Returns the command that begins a plan's run or corrects its next instant, if either is due.
fn advance(plan: &BackupPlan, now_ms: u64) -> Option<Command> {
    if plan.paused {
        return None;
    }
    let due_ms = next_run_ms(plan);
    let next_ms = reschedule(&plan.schedule, &zone_of(plan), due_ms, now_ms);
    let label = (due_ms <= now_ms).then(|| label(plan, now_ms));
    (next_ms != plan.next_ms)
        .then(|| BackupCommand::AdvancePlan { plan: plan.id, from_ms: plan.next_ms, next_ms, label }.into())
}

/// Returns the instant to wait for. That is `due_ms`, unless it has come or stems from a clock that was far ahead.
fn reschedule(schedule: &Schedule, zone: &TimeZone, due_ms: u64, now_ms: u64) -> u64 {
    let after = |ms| instant_after(schedule, zone, due_ms, ms);
    if due_ms <= now_ms || due_ms > after(now_ms.saturating_add(SETBACK_MS_MAX)) {
        after(now_ms)
    } else {
        due_ms
    }
}

/// Returns a schedule's first instant after `now_ms`. An interval stays in step with `phase_ms`.
///
/// A local time that daylight saving time skips is moved by the length of the gap, and one that it repeats counts once.
fn instant_after(schedule: &Schedule, zone: &TimeZone, phase_ms: u64, now_ms: u64) -> u64 {
    match schedule {
        Schedule::Every { ms } => now_ms.saturating_add(ms - (now_ms % ms + ms - phase_ms % ms) % ms),
        Schedule::At { hour, minute, days } => {
            let is_chosen = |date: &Date| {
                days.is_empty() || days.contains(&date.weekday().to_monday_zero_offset().cast_unsigned())
            };
            let instant = |date: Date| {
                let time = Time::new(hour.cast_signed(), minute.cast_signed(), 0, 0).ok()?;
                u64::try_from(zone.to_timestamp(date.to_datetime(time)).ok()?.as_millisecond()).ok()
            };
            // A gap before midnight moves yesterday's instant into today.
            let dates = local_time(now_ms, zone).date().saturating_sub(1.day()).series(1.day());
            dates.filter(is_chosen).filter_map(instant).find(|ms| *ms > now_ms).unwrap_or(u64::MAX)
        }
    }
}

/// Returns the deletions of the snapshots that their plans no longer keep.
fn expired_snapshots(state: &PoolState) -> Vec<Command> {
    let of_vms = state.vm_snapshots.values().filter(|it| it.is_ready());
    let of_vms = of_vms.map(|it| (it.purpose, BackupSource::Vm(it.vm), it.id.0, it.created_ms));
    let of_volumes = state.snapshots.values().filter(|it| it.taken_at().is_some());
    let of_volumes =
        of_volumes.map(|it| (it.purpose, BackupSource::Volume(it.volume), it.id.0, it.created_ms));
    let mut series: BTreeMap<_, (Vec<u64>, Vec<u64>)> = BTreeMap::new();
    for (purpose, source, id, created_ms) in of_vms.chain(of_volumes).rev() {
        if let SnapshotPurpose::Plan(plan) = purpose {
            series.entry((plan, source)).or_default().extend([(id, created_ms)]);
        }
    }
    let mut deletions = Vec::new();
    for ((plan, source), (ids, times_ms)) in series {
        // As with backups, a changed retention applies only after the next successful run.
        let Some(plan) = state.backup_plans.get(&plan).filter(|plan| ids[0] > plan.changed_index) else {
            continue;
        };
        let reasons = retention::reasons(&times_ms, &plan.keep, &plan.timezone);
        deletions.extend(ids.into_iter().zip(reasons).filter(|(_, kept)| kept.is_empty()).map(|(id, _)| {
            match source {
                BackupSource::Vm(_) => {
                    Command::Vm(VmCommand::DeleteVmSnapshot { snapshot: VmSnapshotId(id) })
                }
                _ => Command::Volume(VolumeCommand::DeleteSnapshot { snapshot: SnapshotId(id) }),
            }
        }));
    }
    deletions
}

#[cfg(test)]
mod tests {
    use super::*;
    use pool_state::{
        command::PlanSettings,
        state::{Position, Retention, Selection, Snapshot, SnapshotState},
    };

    /// Reschedules in Central European Time. All times are UTC in 2027.
    fn next(schedule: &Schedule, due: &str, now: &str) -> String {
        let ms = |time| {
            format!("2027-{time}Z").parse::<jiff::Timestamp>().unwrap().as_millisecond().cast_unsigned()
        };
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        local_time(reschedule(schedule, &zone, ms(due), ms(now)), &TimeZone::UTC)
            .strftime("%m-%d %H:%M")
            .to_string()
    }

    #[test]
    fn a_plan_runs_once_a_day_whatever_the_clock_does() {
        let nightly = Schedule::At { hour: 2, minute: 30, days: [].into() };
        for (case, due, now, expected) in [
            ("not due", "01-05 01:30", "01-05 01:29", "01-05 01:30"),
            ("into the gap", "03-27 01:30", "03-27 01:30", "03-28 01:30"),
            ("after the gap", "03-28 01:30", "03-28 01:30", "03-29 00:30"),
            ("into the fold", "10-30 00:30", "10-30 00:30", "10-31 00:30"),
            ("after the fold", "10-31 00:30", "10-31 00:30", "11-01 01:30"),
            ("missed runs", "01-05 01:30", "01-09 12:00", "01-10 01:30"),
            ("the next leader's clock is behind", "01-06 01:30", "01-05 01:29", "01-06 01:30"),
            ("the clock was months ahead", "12-05 01:30", "01-05 12:00", "01-06 01:30"),
        ] {
            assert_eq!(next(&nightly, due, now), expected, "{case}");
        }
    }

    #[test]
    fn days_are_local_and_intervals_do_not_drift() {
        let mondays = Schedule::At { hour: 0, minute: 15, days: [0].into() };
        assert_eq!(next(&mondays, "01-03 23:15", "01-03 23:15"), "01-10 23:15");
        let hourly = Schedule::Every { ms: 3_600_000 };
        assert_eq!(next(&hourly, "01-05 01:10", "01-05 01:10"), "01-05 02:10");
        assert_eq!(next(&hourly, "01-05 01:10", "01-05 07:45"), "01-05 08:10");
        assert_eq!(next(&hourly, "12-05 01:10", "01-05 07:05"), "01-05 07:10");
    }

    #[test]
    fn a_plan_expires_only_its_own_snapshots_and_only_after_a_run() {
        let mut state = PoolState { revision: 9, ..PoolState::default() };
        (state.settings.pool_id, state.settings.feature_level) = ("lab".into(), pool_state::features::NEWEST);
        let settings = Box::new(PlanSettings {
            target: None,
            selection: Selection { all: true, ..Selection::default() },
            schedule: Schedule::Every { ms: 60_000 },
            timezone: "UTC".into(),
            keep: Retention { last: 1, ..Retention::default() },
            test_days: 0,
            paused: false,
            copy: None,
        });
        let (mut state, _) =
            state.rehearse(BackupCommand::CreatePlan { name: "often".into(), settings }.into(), 1).unwrap();
        let own = SnapshotPurpose::Plan(*state.backup_plans.keys().next().unwrap());
        let mut add = |id, volume, purpose| {
            let snapshot = Snapshot {
                id: SnapshotId(id),
                name: String::new(),
                volume: proto::VolumeId(volume),
                size: proto::ByteCount(0),
                created_ms: id,
                state: SnapshotState::Ready { at: Position::default() },
                of_vm: None,
                delete_ms: 0,
                purpose,
                unclean: false,
            };
            state.snapshots.insert(snapshot.id, snapshot);
            expired_snapshots(&state)
        };
        for (id, volume, purpose) in
            [(3, 1, SnapshotPurpose::Ordinary), (4, 1, own), (5, 1, own), (11, 2, own)]
        {
            assert_eq!(add(id, volume, purpose), []);
        }
        assert_eq!(
            add(12, 1, own),
            [5, 4].map(|id| VolumeCommand::DeleteSnapshot { snapshot: SnapshotId(id) }.into())
        );
    }
}
