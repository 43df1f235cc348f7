//! The jobs that follow a plan's backup: its copy to a second target, and a backup of the pool state.

use super::{jobs::ended, require};
use crate::replay::OldRule;
use crate::{
    apply::Change,
    rejection::Rejection,
    state::{
        BackupJob, BackupPlan, BackupSource, BackupWork, JobAttempt, JobOrigin, PoolState, RepositoryKey,
    },
};
use types::{BackupTargetId, HostId, backup::BackupId};

impl PoolState {
    /// Returns the hosts that reach all targets of a job.
    pub(super) fn hosts_for_job(&self, job: &BackupJob) -> Result<Vec<HostId>, Rejection> {
        let mut hosts = self.hosts_for_target(job.repository.target)?;
        if let BackupWork::Copy { from, .. } = &job.work {
            let readers = self.hosts_for_target(from.target)?;
            hosts.retain(|host| readers.contains(host));
            require(!hosts.is_empty(), "the copy", "no host that is up reaches both targets")?;
        }
        Ok(hosts)
    }

    /// Returns whether a job is a copy that its plan no longer asks for.
    pub(super) fn is_unwanted_copy(&self, job: &BackupJob) -> bool {
        let BackupWork::Copy { plan, from } = &job.work else { return false };
        self.backup_plans
            .get(plan)
            .is_none_or(|plan| !plan.targets().eq([from.target, job.repository.target]))
    }
}

impl BackupPlan {
    /// Returns the target of the backups, then that of their copies.
    pub fn targets(&self) -> impl Iterator<Item = BackupTargetId> + use<> {
        self.target.into_iter().chain(self.copy.map(|copy| copy.target))
    }
}

impl Change<'_> {
    pub(super) fn follow_planned_backup(&mut self, job: &BackupJob) -> Result<(), Rejection> {
        let plan = job.plan().and_then(|id| self.state.backup_plans.get(&id));
        let plan = plan.filter(|plan| {
            plan.target == Some(job.repository.target) && !self.state.replays(OldRule::PartialRestores)
        });
        let (Some(plan), Some(source)) =
            (plan.cloned(), self.state.backup_repository(&job.repository)?.source)
        else {
            return Ok(());
        };
        self.repository_mut(&job.repository)?.planned_by = plan.changed_index;
        // The networks and secrets that the backups refer to are only in the pool state.
        let is_ahead = |other: &BackupJob| {
            other.task != job.task && other.plan() == Some(plan.id) && other.failure.is_none()
        };
        if plan.selection.everything
            && plan.pending.is_empty()
            && !self.state.backup_jobs.values().any(is_ahead)
        {
            for key in self.source_keys(BackupSource::Pool) {
                if plan.targets().any(|target| target == key.target) {
                    self.repository_mut(&key)?.upkeep.save_ms = 0;
                }
            }
        }
        if let Err(problem) = self.start_copy(&plan, source, &job.repository) {
            self.note_plan_result(plan.id, source, Some(&format!("its copy did not start: {problem}")));
        }
        Ok(())
    }

    fn start_copy(
        &mut self,
        plan: &BackupPlan,
        source: BackupSource,
        from: &RepositoryKey,
    ) -> Result<(), Rejection> {
        let Some(copy) = plan.copy else { return Ok(()) };
        let work = BackupWork::Copy { plan: plan.id, from: from.clone() };
        let queued = self.state.backup_jobs.values().find(|job| job.work == work).map(|job| job.task);
        if let Some(task) = queued {
            self.job_mut(task)?.failure.iter_mut().for_each(|failure| failure.pause_ms = 0);
            return Ok(());
        }
        let key = self.repository_for(source, copy.target)?;
        self.start_job(&key, work, JobOrigin::Schedule).map(drop)
    }

    pub(super) fn backups_copied(
        &mut self,
        attempt: JobAttempt,
        expired: &[BackupId],
        last_ms: u64,
        from_ms: u64,
    ) -> Result<(), Rejection> {
        let job = self.running_job(attempt)?;
        let BackupWork::Copy { from, .. } = &job.work else { return Err(ended(attempt)) };
        self.repository_mut(&job.repository)?.last_ms = last_ms;
        // A backup that was stored meanwhile has started no job of its own.
        if self.state.backup_repository(from).is_ok_and(|source| source.last_ms != from_ms) {
            self.start_job(&job.repository, job.work.clone(), JobOrigin::Schedule)?;
        }
        self.apply_retention(&job, self.deletable(&job.repository, expired.iter())?)
    }
}
