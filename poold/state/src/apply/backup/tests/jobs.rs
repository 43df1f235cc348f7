//! Tests of targets, attempts and the reports of jobs.

use super::*;
use crate::command::{AlertCommand, FoundRepository, HostCommand, VmCommand};
use types::backup::BackupContent;

#[test]
fn targets_are_unique_and_limited_and_keep_their_keys_secret() {
    let (mut pool, vm) = with_vm();
    assert_eq!(pool.reject(pool.add_target("nas")), "NAME_TAKEN");
    assert_eq!(pool.reject(pool.add_target("NAS")), "BACKUP_TARGET_KNOWN");
    for name in ["b", "c", "d"] {
        pool.back_up(vm);
        pool.accept(pool.add_target(name));
    }
    assert_eq!(pool.reject(pool.run_backup(BackupSource::Vm(vm))), "TOO_MANY_BACKUP_TARGETS");
    assert!(!format!("{:?} {:?}", pool.state, pool.add_target("e")).contains("5ec2e7ed"));
}

#[test]
fn a_failed_attempt_is_repeated_on_another_host_and_its_late_report_is_rejected() {
    let (mut pool, vm) = with_vm();
    let task = pool.begin_backup(vm);
    let (late, first) = (pool.success(task, &[]), pool.job(task).clone());
    assert_eq!(first.host, pool.host_of(vm));
    pool.fail(task);
    let obstacle = pool.state.obstacle_of_task(pool.state.task(task).unwrap());
    assert_eq!(obstacle.unwrap(), "attempt 1 failed: no space; the next follows after a pause of 1 s");
    assert_eq!(pool.reject(late.clone().into()), "BACKUP_ATTEMPT_ENDED");
    pool.pass(1_000);
    assert_eq!((pool.job(task).host, &pool.job(task).capture), (Some(pool.hosts()[0]), &first.capture));
    assert_eq!(pool.reject(late.into()), "BACKUP_ATTEMPT_ENDED");
    pool.settled(HostCommand::HostLost { host: pool.hosts()[0] });
    pool.pass(2_000);
    assert_eq!(pool.job(task).host, Some(pool.hosts()[1]));
    pool.fail(task);
    assert_eq!((pool.task_state(task), pool.state.snapshots.len()), ("failed", 0));
    assert_eq!(pool.backup_alerts(), ["failed vm web"]);
    pool.back_up(vm);
    assert!(pool.backup_alerts().is_empty());
}

#[test]
fn a_job_leaves_a_drained_host_only_if_another_reaches_the_target() {
    let (mut pool, vm) = with_vm();
    let (hosts, target) = (pool.hosts(), pool.target());
    let reach = |host: usize, problem: Option<&str>| BackupCommand::ReportReach {
        target,
        host: hosts[host],
        problem: problem.map(Into::into),
    };
    for host in 0..3 {
        pool.settled(reach(host, Some("not mounted")));
    }
    assert_eq!(pool.reject(pool.run_backup(BackupSource::Vm(vm))), "BACKUP_TARGET_UNREACHABLE");
    assert_eq!(pool.backup_alerts(), ["failed backup target nas"]);
    pool.settled(reach(0, None));
    let task = pool.begin_backup(vm);
    pool.settled(HostCommand::DrainHost { host: hosts[0] });
    pool.pass(100 * HOUR_MS);
    assert_eq!((pool.job(task).host, pool.job(task).attempt), (Some(hosts[0]), 1));
    pool.settled(reach(1, None));
    assert_eq!((pool.job(task).host, &pool.job(task).failure), (Some(hosts[1]), &None));
}

#[test]
fn a_waiting_job_does_not_save_a_snapshot_older_than_the_newest_backup() {
    let (mut pool, vm) = with_vm();
    let waiting = pool.begin_backup(vm);
    pool.fail(waiting);
    pool.back_up(vm);
    pool.pass(1_000);
    assert_eq!(pool.job(waiting).capture.as_ref().unwrap().created_ms, pool.now_ms);
}

#[test]
fn a_failed_deletion_of_expired_backups_does_not_fail_the_run() {
    let (mut pool, vm) = with_vm();
    let (old, task) = (pool.back_up(vm), pool.begin_backup(vm));
    let saved = pool.success(task, &[old, BackupId(task.0)]);
    pool.settled(saved.clone());
    assert_eq!(pool.job(task).work, BackupWork::Delete { backups: vec![old] });
    assert_eq!(pool.reject(saved.into()), "BACKUP_ATTEMPT_ENDED");
    pool.fail(task);
    assert_eq!((pool.task_state(task), &pool.repository().backups[..]), ("done", &[BackupId(task.0)][..]));
    assert!(pool.backup_alerts().is_empty());
}

#[test]
fn lost_backups_stop_the_retention_and_alert_until_they_are_deleted() {
    let (mut pool, vm) = with_vm();
    let [gone, good, bad] = [(); 3].map(|()| pool.back_up(vm));
    let task = pool.begin_job(BackupWork::Verify { slice: 0, slices: 30 });
    let (attempt, problem) = (pool.job(task).current(), "a pack is short".into());
    pool.settled(BackupCommand::Verified {
        attempt,
        listed: vec![good, bad],
        damaged: vec![bad],
        problem,
        stored_bytes: 9,
    });
    assert_eq!((pool.task_state(task), &pool.repository().base), ("failed", &None));
    let task = pool.begin_backup(vm);
    pool.settled(pool.success(task, &[good]));
    assert!(pool.task_state(task) == "done" && pool.repository().backups.contains(&good));
    for backup in [gone, bad] {
        assert_eq!(pool.backup_alerts(), ["damaged vm web"]);
        let task = pool.begin_job(BackupWork::Delete { backups: vec![backup] });
        pool.succeed(task);
    }
    assert!(pool.backup_alerts().is_empty());
}

#[test]
fn a_monthly_full_read_reveals_untracked_changes() {
    let (mut pool, vm) = with_vm();
    pool.back_up(vm);
    pool.now_ms += 30 * 24 * HOUR_MS;
    let task = pool.begin_backup(vm);
    assert!(matches!(pool.job(task).work, BackupWork::Save { read_all: true, .. }));
    let mut report = pool.success(task, &[]);
    if let BackupCommand::Saved { unlisted_changes, .. } = &mut report {
        *unlisted_changes = 1;
    }
    pool.settled(report);
    pool.back_up(vm);
    assert_eq!(pool.backup_alerts(), ["damaged vm web"]);
}

#[test]
fn a_target_that_was_taken_over_is_only_read() {
    let (mut pool, vm) = with_vm();
    pool.back_up(vm);
    let (task, target) = (pool.begin_backup(vm), pool.target());
    pool.settled(BackupCommand::ReportForeignOwner { target, owner: "other".into() });
    assert_eq!((pool.task_state(task), pool.state.snapshots.len()), ("failed", 0));
    assert_eq!(pool.backup_alerts(), ["failed backup target nas"]);
    assert_eq!(pool.reject(pool.run_backup(BackupSource::Vm(vm))), "BACKUP_TARGET_READ_ONLY");
    assert_eq!(pool.state.backup_upkeep(1_000 * HOUR_MS), []);
    let task = pool.begin_job(BackupWork::Verify { slice: 0, slices: 1 });
    pool.succeed(task);
    pool.settled(BackupCommand::TakeOverTarget { target, claim: None });
    pool.back_up(vm);
}

#[test]
fn a_scan_links_repositories_to_their_vms_and_hides_no_loss() {
    let (mut pool, vm) = with_vm();
    let (own, target) = (format!("vms/5ca1ab1e-{vm}"), pool.target());
    for (path, backup) in [(own.clone(), 1), (own, 2), (format!("vms/ffffffff-{vm}"), 3), ("pool".into(), 4)]
    {
        let found = FoundRepository {
            path,
            content: BackupContent::Vm,
            name: "was".into(),
            backups: vec![BackupId(backup)],
            last_ms: 1,
            stored_bytes: 1,
        };
        pool.settled(BackupCommand::ReportRepositories { target, found: vec![found] });
    }
    let known: Vec<_> =
        pool.state.backup_repositories.values().map(|it| (it.source, it.backups[0].0)).collect();
    assert_eq!(known, [(None, 4), (Some(BackupSource::Vm(vm)), 1), (None, 3)]);
}

#[test]
fn the_repository_of_a_deleted_vm_stays_until_it_is_empty() {
    let (mut pool, _) = with_vm();
    let vm = pool.stopped_vm("old", HaPolicy::None);
    let backup = pool.back_up(vm);
    pool.settled(VmCommand::DeleteVm { vm });
    for work in [BackupWork::Prune, BackupWork::Delete { backups: vec![backup] }] {
        let task = pool.begin_job(work);
        pool.succeed(task);
    }
    pool.settled(pool.state.backup_upkeep(pool.now_ms).remove(0));
    pool.succeed(pool.assigned()[0]);
    assert!(pool.state.backup_repositories.is_empty());
}

#[test]
fn a_raised_alert_for_a_failed_backup_outlasts_the_loss_of_its_target() {
    let (mut pool, vm) = with_vm();
    let attempt = pool.begin_backup(vm);
    let attempt = pool.job(attempt).current();
    pool.settled(BackupCommand::Failed { attempt, problem: "no such folder".into(), retry: false });
    let found = conditions(&pool.state, &AlertView::default()).into_iter().map(|condition| (condition, 0));
    let alerts = crate::alerts::next(&pool.state.alerts, &Vec::from_iter(found), HOUR_MS, false);
    pool.accept(AlertCommand::SetAlerts { alerts }.into());
    for host in pool.hosts() {
        pool.settled(BackupCommand::ReportReach {
            target: pool.target(),
            host,
            problem: Some("gone".into()),
        });
    }
    assert_eq!(pool.backup_alerts(), ["failed backup target nas", "failed vm web"]);
}
