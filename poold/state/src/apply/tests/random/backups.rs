//! Generates random backup commands, and the steps and reports that let jobs advance.

use super::{Roll, pick};
use crate::{
    Command,
    apply::backup::tests::{hourly, restored_vm},
    command::{BackupCommand, VolumeCommand},
    fixture::Pool,
    planner::{LeaderView, plan},
    state::{BackupSource, BackupWork, Position, RestoreOptions},
};
use types::{BackupPlanId, BackupTargetId, VmId, VolumeId, backup::BackupId};

pub(super) fn command(pool: &Pool, roll: Roll) -> Command {
    progress(pool, roll).filter(|_| roll.1 >= 48).unwrap_or_else(|| request(pool, roll))
}

fn progress(pool: &Pool, (_, a, b, c): Roll) -> Option<Command> {
    let state = &pool.state;
    let mut due = plan(state, &LeaderView::at(pool.now_ms));
    due.retain(|command| !matches!(command, Command::Volume(_)));
    due.extend(state.backup_upkeep(pool.now_ms).into_iter().map(Command::from));
    due.extend(state.volumes.values().filter_map(|it| {
        Some(
            VolumeCommand::VolumeWorkDone {
                volume: it.id,
                epoch: it.epoch,
                work: state.work_for(it)?,
                at: Position::default(),
            }
            .into(),
        )
    }));
    for job in state.backup_jobs.values().filter(|job| job.host.is_some()) {
        let attempt = job.current();
        due.push(Command::Backup(match job.work {
            _ if c < 50 => BackupCommand::Failed { attempt, problem: "it broke".into(), retry: a < 200 },
            BackupWork::Restore { .. } | BackupWork::Test { .. } if job.test_vm.is_none() => {
                BackupCommand::Restored {
                    attempt,
                    disks: Vec::new(),
                    vm: Some(Box::new(restored_vm(&pool.spec()))),
                    details: Box::default(),
                }
            }
            _ => pool.success(job.task, &state.backup_repositories.get(&job.repository)?.backups),
        }));
    }
    due.get(usize::from(b) % due.len().max(1)).cloned()
}

fn request(pool: &Pool, (_, a, b, c): Roll) -> Command {
    let state = &pool.state;
    if state.backup_targets.is_empty() || b == 0 {
        return pool.add_target(&format!("t{c}"));
    }
    let target = pick(&state.backup_targets.keys().copied().collect::<Vec<_>>(), a, BackupTargetId(9_999));
    let plan = pick(&state.backup_plans.keys().copied().collect::<Vec<_>>(), a, BackupPlanId(9_999));
    let vm = pick(&state.vms.keys().copied().collect::<Vec<_>>(), c, VmId(9_999));
    let volume = pick(&state.volumes.keys().copied().collect::<Vec<_>>(), c, VolumeId(9_999));
    let repository = pick(&state.backup_repositories.values().map(Some).collect::<Vec<_>>(), a, None);
    let mut settings = hourly((c < 200).then_some(target));
    let second = state.backup_targets.keys().find(|other| **other != target && c < 100);
    settings.copy = second.map(|&target| crate::state::PlanCopy { target, keep: settings.keep });
    settings.selection.everything = a % 2 == 0;
    Command::Backup(match (b % 16, repository) {
        (0, _) if c < 60 => BackupCommand::RemoveTarget { target },
        (0, _) if c < 120 => BackupCommand::ReportForeignOwner { target, owner: "other".into() },
        (0, _) => BackupCommand::TakeOverTarget { target, claim: None },
        (1, _) => BackupCommand::CreatePlan { name: format!("p{c}"), settings },
        (2, _) if b < 128 => BackupCommand::SetPlan { plan, settings },
        (2, _) => BackupCommand::DeletePlan { plan },
        (3 | 4, _) => {
            let from_ms = state.backup_plan(plan).map_or(0, |plan| plan.next_ms);
            BackupCommand::AdvancePlan { plan, from_ms, next_ms: from_ms + 1, label: Some("now".into()) }
        }
        (5..=9, Some(repository)) => {
            let options = Box::new(RestoreOptions {
                name: format!("m{c}"),
                replace: (b < 200).then_some(vm),
                is_original: a % 2 == 0,
                ..Default::default()
            });
            let work = match b % 16 {
                5 => BackupWork::Delete { backups: repository.backups.clone() },
                6 => BackupWork::Prune,
                7 => BackupWork::Test { backup: None },
                _ => BackupWork::Restore { backup: BackupId(1), options },
            };
            BackupCommand::StartJob { repository: repository.key.clone(), work }
        }
        (10..=12, _) => return pool.run_backup(BackupSource::Volume(volume)),
        _ => return pool.run_backup(BackupSource::Vm(vm)),
    })
}
