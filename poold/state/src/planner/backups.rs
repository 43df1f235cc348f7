//! Advances backup jobs and the runs of plans.

use super::Draft;
use crate::{apply::backup::queue::JobStep, command::BackupCommand, state::JobOrigin};

impl Draft {
    pub(super) fn advance_backups(&mut self) {
        for vm in self.state.vms_to_discard().collect::<Vec<_>>() {
            self.propose(BackupCommand::DiscardVm { vm }.into());
        }
        self.advance_jobs();
        // One source for each round, so that the jobs get their slots before more are queued.
        let due = self.state.backup_plans.values().filter(|plan| self.state.next_of_plan(plan).is_some());
        for plan in due.map(|plan| plan.id).collect::<Vec<_>>() {
            self.propose(BackupCommand::StepPlan { plan }.into());
        }
    }

    /// Gives each job at most one step. Users' jobs go first, and jobs that have failed go after their peers.
    fn advance_jobs(&mut self) {
        let jobs = self.state.backup_jobs.clone();
        let mut jobs: Vec<_> = jobs.values().collect();
        jobs.sort_by_key(|job| (job.origin != JobOrigin::User, job.failure.is_some()));
        let mut jobs = jobs.into_iter();
        loop {
            let load = self.state.backup_load(self.now_ms);
            let Some(job) =
                jobs.find(|job| !matches!(self.state.next_job_step(job, &load), JobStep::Wait(_)))
            else {
                return;
            };
            if self.try_propose(BackupCommand::StepJob { task: job.task }.into()) == Err(None) {
                return;
            }
        }
    }
}
