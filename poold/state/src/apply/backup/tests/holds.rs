//! Tests of what restores and copies keep from being deleted, and of what they wait for.

use super::*;
use crate::state::{PlanCopy, RestoreOptions};

fn restore(backup: BackupId) -> BackupWork {
    BackupWork::Restore {
        backup,
        options: Box::new(RestoreOptions { name: "copy".into(), ..Default::default() }),
    }
}

#[test]
fn a_restore_keeps_its_backup_from_retention_and_deletion() {
    let (mut pool, vm) = with_vm();
    let (oldest, other) = (pool.back_up(vm), pool.back_up(vm));
    pool.begin_job(restore(oldest));
    let run = pool.begin_backup(vm);
    pool.settled(pool.success(run, &[oldest, other]));
    assert_eq!(pool.job(run).work, BackupWork::Delete { backups: vec![other] });
    for work in [BackupWork::Delete { backups: vec![oldest] }, BackupWork::Test { backup: Some(other) }] {
        let command = BackupCommand::StartJob { repository: pool.repository().key.clone(), work };
        assert_eq!(
            pool.state.rehearse(command.into(), pool.now_ms).unwrap_err().reason_code(),
            "BACKUP_BUSY"
        );
    }
}

#[test]
fn a_queued_restore_waits_half_an_hour_for_its_target() {
    let (mut pool, vm) = with_vm();
    let backup = pool.back_up(vm);
    let task = pool.begin_job(restore(backup));
    for host in pool.hosts() {
        pool.settled(BackupCommand::ReportReach {
            target: pool.target(),
            host,
            problem: Some("away".into()),
        });
    }
    pool.fail(task);
    for expected in ["running", "failed"] {
        (0..40).for_each(|_| pool.pass(30_000));
        assert_eq!(pool.task_state(task), expected);
    }
}

#[test]
fn a_copy_holds_its_originals_and_is_repeated_for_a_backup_that_came_meanwhile() {
    let (mut pool, vm) = with_vm();
    let mut settings = hourly(Some(pool.target()));
    pool.accept(pool.add_target("far"));
    settings.copy = Some(PlanCopy { target: pool.target(), keep: settings.keep });
    pool.settled(BackupCommand::CreatePlan { name: "p".into(), settings });
    let plan = *pool.state.backup_plans.keys().next().unwrap();
    let run = BackupCommand::RunPlan { plan, source: BackupSource::Vm(vm), label: String::new() };
    let first = pool.begun(run.clone());
    pool.succeed(first);
    let (copy, report) = (pool.assigned(), pool.success(pool.assigned()[0], &[]));
    pool.pass(1000);
    let second = pool.begun(run);
    pool.settled(pool.success(second, &[BackupId(first.0)]));
    assert_eq!((pool.repository().backups.len(), &pool.assigned()), (2, &copy));
    pool.settled(report);
    assert!(pool.assigned() > copy);
    pool.settled(BackupCommand::DeletePlan { plan });
    assert!(pool.state.backup_jobs.is_empty());
}
