//! Tests of plans and of the automatic jobs.

use super::*;
use crate::{
    command::{GroupCommand, VmCommand},
    state::{BackupTask, GroupRule, GroupStrength},
};
use types::BackupPlanId;

fn create(pool: &mut Pool, settings: Box<PlanSettings>) -> BackupPlanId {
    pool.accept(BackupCommand::CreatePlan { name: "hourly".into(), settings }.into());
    BackupPlanId(pool.state.revision)
}

/// Lets an hour pass, and returns the command that begins the plan's next run.
fn next_run(pool: &mut Pool, plan: BackupPlanId) -> Command {
    pool.now_ms += HOUR_MS;
    let from_ms = pool.state.backup_plan(plan).unwrap().next_ms;
    BackupCommand::AdvancePlan { plan, from_ms, next_ms: pool.now_ms + HOUR_MS, label: Some("noon".into()) }
        .into()
}

fn run(pool: &mut Pool, plan: BackupPlanId) {
    let run = next_run(pool, plan);
    pool.settled(run.clone());
    assert_eq!(pool.reject(run), "BACKUP_STEP_NOT_DUE");
}

#[test]
fn a_run_backs_up_each_vm_once_and_snapshots_only_those_with_a_slot() {
    for (hosts, slots) in [(1, 2), (5, 8)] {
        let mut pool = Pool::new(hosts);
        pool.accept(pool.add_target("nas"));
        let mut settings = hourly(Some(pool.target()));
        settings.selection.except.insert(pool.stopped_vm("scratch", HaPolicy::None));
        let plan = create(&mut pool, settings);
        for number in 0..10 {
            pool.stopped_vm(&format!("vm{number}"), HaPolicy::None);
        }
        run(&mut pool, plan);
        assert_eq!((pool.assigned().len(), pool.state.snapshots.len()), (slots, slots));
        assert_eq!(pool.state.backup_rate(pool.target()), 600 / slots as u64);
        while let Some(task) = pool.assigned().pop() {
            pool.succeed(task);
        }
        assert_eq!(
            pool.state.backup_repositories.values().map(|it| it.backups.len()).collect::<Vec<_>>(),
            [1; 10]
        );
    }
}

#[test]
fn the_next_run_skips_a_running_job_and_fails_a_waiting_one() {
    let (mut pool, _) = with_vm();
    let settings = hourly(Some(pool.target()));
    let plan = create(&mut pool, settings);
    run(&mut pool, plan);
    let task = pool.assigned()[0];
    run(&mut pool, plan);
    assert!(pool.state.events.iter().any(|event| event.message.starts_with("skipped vm web")));
    assert_eq!((pool.state.backup_jobs.len(), pool.backup_alerts().len()), (1, 0));
    for pause_ms in [5_000, 10_000, 20_000, 40_000] {
        pool.fail(task);
        pool.pass(pause_ms - 1);
        assert_eq!(pool.assigned(), []);
        pool.pass(1);
    }
    assert_eq!(pool.backup_alerts(), ["failed vm web", "old vm web"]);
    pool.fail(task);
    run(&mut pool, plan);
    assert_eq!(pool.task_state(task), "failed");
    pool.succeed(pool.assigned()[0]);
    assert!(pool.backup_alerts().is_empty());
    run(&mut pool, plan);
    pool.fail(pool.assigned()[0]);
    pool.settled(BackupCommand::DeletePlan { plan });
    assert!(pool.state.backup_jobs.is_empty());
}

#[test]
fn a_plan_is_checked_and_keeps_its_target_and_groups() {
    let (mut pool, vm) = with_vm();
    let mistakes: [fn(&mut PlanSettings); 6] = [
        |it| it.schedule = Schedule::Every { ms: 59_999 },
        |it| it.schedule = Schedule::At { hour: 2, minute: 0, days: [7].into() },
        |it| it.selection.all = false,
        |it| it.keep.last = 0,
        |it| it.keep.daily = u32::MAX,
        |it| it.test_days = 1,
    ];
    for mistake in mistakes {
        let mut settings = hourly(None);
        mistake(&mut settings);
        assert_eq!(
            pool.reject(BackupCommand::CreatePlan { name: "bad".into(), settings }.into()),
            "BAD_BACKUP_SETTING"
        );
    }
    let (target, group) =
        (pool.target(), pool.group("shop", (GroupRule::Affinity, GroupStrength::Should), &[vm], &[]));
    let selection = Selection { groups: [group].into(), ..Selection::default() };
    let plan = create(&mut pool, Box::new(PlanSettings { selection, ..*hourly(Some(target)) }));
    assert_eq!(pool.state.plan_sources(pool.state.backup_plan(plan).unwrap()), [BackupSource::Vm(vm)]);
    assert_eq!(pool.reject(BackupCommand::RemoveTarget { target }.into()), "USED_BY_BACKUP_PLAN");
    assert_eq!(pool.reject(GroupCommand::DeleteGroup { group }.into()), "USED_BY_BACKUP_PLAN");
    assert_eq!(Schedule::At { hour: 2, minute: 0, days: (0..5).collect() }.interval_ms(), 72 * HOUR_MS);
}

#[test]
fn a_plan_without_a_target_takes_ordinary_snapshots_and_alerts_if_one_fails() {
    let (mut pool, vm) = with_vm();
    let plan = create(&mut pool, hourly(None));
    let begin = next_run(&mut pool, plan);
    pool.accept(begin);
    pool.plan();
    pool.pass(HOUR_MS);
    assert_eq!(pool.backup_alerts(), ["failed backup plan hourly"]);
    run(&mut pool, plan);
    run(&mut pool, plan);
    assert_eq!((pool.state.snapshots_of_vm(vm).count(), pool.backup_alerts().len()), (2, 0));
    let snapshot = pool.state.resolve_vm_snapshot("web@hourly-noon").unwrap().id;
    pool.settled(VmCommand::DeleteVmSnapshot { snapshot });
}

#[test]
fn automatic_jobs_run_at_their_intervals() {
    let (mut pool, vm) = with_vm();
    pool.state.settings.scrub_interval_ms = 0;
    let task = pool.begun(pool.run_backup(BackupSource::Pool));
    pool.succeed(task);
    pool.back_up(vm);
    assert_eq!(pool.state.backup_upkeep(pool.now_ms), []);
    let settings = Box::new(PlanSettings { test_days: 7, ..*hourly(Some(pool.target())) });
    create(&mut pool, settings);
    let mut done = Vec::new();
    for _ in 0..14 * 24 {
        pool.now_ms += HOUR_MS;
        for command in pool.state.backup_upkeep(pool.now_ms) {
            pool.settled(command);
        }
        for task in pool.assigned() {
            done.push(pool.job(task).work.clone());
            pool.succeed(task);
        }
    }
    let count = |kind| done.iter().filter(|work| work.kind() == kind).count();
    let expected = [
        (BackupTask::Run, 14..=14),
        (BackupTask::Verify, 26..=28),
        (BackupTask::Prune, 3..=4),
        (BackupTask::Test, 2..=3),
    ];
    assert!(expected.into_iter().all(|(kind, range)| range.contains(&count(kind))), "{done:?}");
    assert!((0..13).all(|slice| done.contains(&BackupWork::Verify { slice, slices: 30 })));
}

#[test]
fn a_thousand_vms_without_backups_raise_few_alerts_and_fill_no_queue() {
    let (mut pool, _) = with_vm();
    let settings = hourly(Some(pool.target()));
    let plan = create(&mut pool, settings);
    for id in (10_000..11_000).map(VmId) {
        pool.state.vms.insert(id, crate::state::Vm::unused(id, &format!("v{}", id.0), pool.spec()));
    }
    pool.now_ms += 2 * HOUR_MS;
    let mut commands = vec![next_run(&mut pool, plan)];
    while !commands.is_empty() {
        for command in commands {
            pool.state = pool.state.rehearse(command, pool.now_ms).unwrap().0;
        }
        commands = crate::planner::plan(&pool.state, &crate::planner::LeaderView::at(pool.now_ms));
    }
    assert_eq!((pool.state.backup_jobs.len(), pool.backup_alerts().len()), (32, 51));
}

#[test]
fn alert_names_a_vm_that_has_dropped_out_of_its_plan() {
    let (mut pool, vm) = with_vm();
    let mut settings = hourly(Some(pool.target()));
    (settings.selection.all, settings.selection.selector) = (false, "!scratch".parse().unwrap());
    pool.settled(BackupCommand::CreatePlan { name: "p".into(), settings });
    let plan = *pool.state.backup_plans.keys().next().unwrap();
    let run = pool.begun(BackupCommand::RunPlan { plan, source: BackupSource::Vm(vm), label: String::new() });
    pool.succeed(run);
    assert!(pool.backup_alerts().is_empty());
    pool.state.vms.get_mut(&vm).unwrap().metadata.labels.insert("scratch".into(), "yes".into());
    assert!(pool.backup_alerts().concat().starts_with("old "));
}
