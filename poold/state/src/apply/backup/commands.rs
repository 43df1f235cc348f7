//! Handler and audit action of each backup command.

use crate::{
    apply::{Applied, Change, audit::Action},
    command::BackupCommand,
    outcome::Outcome,
    state::{BackupWork, JobOrigin, PoolState},
};
use types::{BackupPlanId, BackupTargetId};

impl Change<'_> {
    pub(crate) fn dispatch_backup(&mut self, command: &BackupCommand) -> Applied {
        use BackupCommand as C;
        match command {
            C::Run { source, target, read_all, freeze } => {
                let work = BackupWork::Save { plan: None, read_all: *read_all, freeze: *freeze };
                return self.start_backup(*source, *target, work, JobOrigin::User).map(Outcome::Task);
            }
            C::StartJob { repository, work } => {
                return self.start_user_job(repository, work).map(Outcome::Task);
            }
            C::RunPlan { plan, source, label } => {
                return self.run_plan_for(*plan, *source, label, JobOrigin::User).map(Outcome::Task);
            }
            C::AddTarget(new) => self.add_target(new),
            C::SetTarget { target, bytes_per_s_max, credentials } => {
                self.set_target(*target, *bytes_per_s_max, credentials.as_ref())
            }
            C::RemoveTarget { target } => self.remove_target(*target),
            C::TakeOverTarget { target, claim } => self.take_over_target(*target, *claim),
            C::MoveTarget { target, location } => self.move_target(*target, location),
            C::ReportVolumes { repository, volumes } => {
                self.repository_mut(repository).map(|it| it.volumes.clone_from(volumes))
            }
            C::Copied { attempt, listed, expired, stored_bytes, last_ms, from_ms } => {
                self.record_listing(*attempt, listed, *stored_bytes)?;
                self.backups_copied(*attempt, expired, *last_ms, *from_ms)
            }
            C::ReportReach { target, host, problem } => self.report_reach(*target, *host, problem.as_deref()),
            C::ReportForeignOwner { target, owner } => self.report_foreign_owner(*target, owner),
            C::ReportRepositories { target, found } => {
                found.iter().try_for_each(|found| self.report_repository(*target, found))
            }
            C::StepJob { task } => self.step_job(*task),
            C::Maintain { repository } => self.maintain_repository(repository),
            C::DiscardVm { vm } => self.discard_vm(*vm),
            C::Saved { attempt, backup, listed, expired, stored_bytes, unlisted_changes } => {
                self.record_listing(*attempt, listed, *stored_bytes)?;
                self.backup_saved(*attempt, *backup, expired, *unlisted_changes)
            }
            C::Deleted { attempt, last_ms } => self.backups_deleted(*attempt, *last_ms),
            C::Pruned { attempt, stored_bytes } => self.repository_pruned(*attempt, *stored_bytes),
            C::Verified { attempt, listed, damaged, problem, stored_bytes } => {
                self.record_listing(*attempt, listed, *stored_bytes)?;
                self.repository_verified(*attempt, damaged, problem)
            }
            C::Tested { attempt } => self.backup_tested(*attempt),
            C::Restored { attempt, disks, vm, details } => {
                self.backup_restored(*attempt, disks, vm.as_deref(), details)
            }
            C::Failed { attempt, problem, retry } => {
                let task = self.running_job(*attempt)?.task;
                if *retry { self.retry_job(task, problem) } else { self.fail_job(task, problem) }
            }
            C::CreatePlan { name, settings } => self.create_plan(name, settings),
            C::SetPlan { plan, settings } => self.set_plan(*plan, settings),
            C::DeletePlan { plan } => self.delete_plan(*plan),
            C::AdvancePlan { plan, from_ms, next_ms, label } => {
                self.advance_plan(*plan, *from_ms, *next_ms, label.as_deref())
            }
            C::StepPlan { plan } => self.step_plan(*plan),
        }?;
        Ok(Outcome::Done)
    }
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe_backup(state: &PoolState, command: &BackupCommand) -> Option<Action> {
    let of_target = |id: &BackupTargetId| format!("backup target {}", state.backup_target_name(*id));
    let of_plan = |id: &BackupPlanId| Some(format!("backup plan {}", state.backup_plans.get(id)?.name));
    Some(match command {
        BackupCommand::AddTarget(new) => ("backup.target-add", format!("backup target {}", new.name)),
        BackupCommand::SetTarget { target, .. } | BackupCommand::MoveTarget { target, .. } => {
            ("backup.target-set", of_target(target))
        }
        BackupCommand::RemoveTarget { target } => ("backup.target-remove", of_target(target)),
        BackupCommand::TakeOverTarget { target, .. } => ("backup.target-take-over", of_target(target)),
        BackupCommand::Run { source, .. } | BackupCommand::RunPlan { source, .. } => {
            ("backup.run", state.source_object(*source))
        }
        BackupCommand::StartJob { repository, work } => {
            (work.kind().as_str(), state.backup_repositories.get(repository)?.object())
        }
        BackupCommand::CreatePlan { name, .. } => ("backup.plan-create", format!("backup plan {name}")),
        BackupCommand::SetPlan { plan, .. } => ("backup.plan-set", of_plan(plan)?),
        BackupCommand::DeletePlan { plan } => ("backup.plan-delete", of_plan(plan)?),
        _ => return None,
    })
}
