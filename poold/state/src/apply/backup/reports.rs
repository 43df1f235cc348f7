//! The results of backup jobs. A backup leaves the expected list only when the pool decides to delete it.

use super::jobs::ended;
use crate::replay::OldRule;
use crate::{
    apply::{Change, truncate_text},
    rejection::Rejection,
    state::{BackupBase, BackupJob, BackupWork, JobAttempt, RepositoryKey, TaskState},
};
use std::collections::BTreeSet;
use types::backup::BackupId;

impl Change<'_> {
    /// Compares the backups that a job has found with the expected ones.
    pub(super) fn record_listing(
        &mut self,
        attempt: JobAttempt,
        listed: &[BackupId],
        stored_bytes: u64,
    ) -> Result<(), Rejection> {
        let key = self.running_job(attempt)?.repository;
        // Another owner deletes backups without telling this pool.
        let is_owned = self.state.check_target_owned(key.target).is_ok();
        let repository = self.repository_mut(&key)?;
        let found: BTreeSet<&BackupId> = listed.iter().collect();
        repository.missing =
            repository.backups.iter().filter(|id| is_owned && !found.contains(id)).copied().collect();
        repository.backups = [listed, &repository.missing].concat();
        repository.damaged.retain(|id| found.contains(id) || repository.missing.contains(id));
        repository.stored_bytes = stored_bytes;
        if repository.base.as_ref().is_some_and(|base| !found.contains(&base.backup)) {
            self.release_base(&key)?;
        }
        Ok(())
    }

    pub(super) fn backup_saved(
        &mut self,
        attempt: JobAttempt,
        backup: BackupId,
        expired: &[BackupId],
        unlisted_changes: u64,
    ) -> Result<(), Rejection> {
        let job = self.running_job(attempt)?;
        let (BackupWork::Save { read_all, .. }, Some(capture)) =
            (&job.work, self.job_mut(job.task)?.capture.take())
        else {
            return Err(ended(attempt));
        };
        let (key, saved_ms) = (&job.repository, self.time_ms);
        let repository = self.repository_mut(key)?;
        if !repository.backups.contains(&backup) {
            repository.backups.push(backup);
        }
        repository.last_ms = capture.created_ms;
        if *read_all || unlisted_changes > 0 {
            (repository.read_all_ms, repository.unlisted_changes) = (saved_ms, unlisted_changes);
        }
        let backups = self.deletable(key, expired.iter().filter(|id| **id != backup))?;
        self.keep_as_base(key, BackupBase { backup, disks: capture.disks, saved_ms })?;
        // A waiting job must not save its older snapshot as the newest backup.
        for other in self.state.backup_jobs.clone().values().filter(|other| other.repository == *key) {
            self.release_capture(other.task)?;
        }
        self.repository_event(key, &format!("backup {backup} saved"))?;
        self.follow_planned_backup(&job)?;
        self.apply_retention(&job, backups)
    }

    /// Returns the expired backups that no job needs, or none while backups are missing.
    pub(super) fn deletable<'a>(
        &self,
        key: &RepositoryKey,
        expired: impl Iterator<Item = &'a BackupId>,
    ) -> Result<Vec<BackupId>, Rejection> {
        let is_complete = self.state.backup_repository(key)?.missing.is_empty();
        let is_needed = |id| {
            !self.state.replays(OldRule::PartialRestores)
                && self.state.backup_jobs.values().any(|job| job.needs(key, id))
        };
        Ok(expired.copied().filter(|id| is_complete && !is_needed(*id)).collect())
    }

    /// Completes a job, or lets it delete `backups` first.
    pub(super) fn apply_retention(
        &mut self,
        job: &BackupJob,
        backups: Vec<BackupId>,
    ) -> Result<(), Rejection> {
        if backups.is_empty() {
            return self.complete_job(job);
        }
        self.record_result(job, None)?;
        self.forget_backups(&job.repository, &backups)?;
        self.job_mut(job.task)?.work = BackupWork::Delete { backups };
        Ok(())
    }

    /// Stops expecting backups that are about to be deleted.
    pub(super) fn forget_backups(
        &mut self,
        key: &RepositoryKey,
        backups: &[BackupId],
    ) -> Result<(), Rejection> {
        let gone: BTreeSet<&BackupId> = backups.iter().collect();
        let repository = self.repository_mut(key)?;
        for list in [&mut repository.backups, &mut repository.missing, &mut repository.damaged] {
            list.retain(|id| !gone.contains(id));
        }
        if repository.base.as_ref().is_some_and(|base| gone.contains(&base.backup)) {
            self.release_base(key)?;
        }
        Ok(())
    }

    pub(super) fn backups_deleted(&mut self, attempt: JobAttempt, last_ms: u64) -> Result<(), Rejection> {
        let job = self.running_job(attempt)?;
        let (BackupWork::Delete { .. } | BackupWork::Forget { .. }) = job.work else {
            return Err(ended(attempt));
        };
        let repository = self.repository_mut(&job.repository)?;
        repository.last_ms = last_ms;
        if last_ms == 0 {
            (repository.unlisted_changes, repository.upkeep.prune_ms) = (0, 0);
            repository.failures.clear();
        }
        self.complete_job(&job)
    }

    pub(super) fn repository_pruned(
        &mut self,
        attempt: JobAttempt,
        stored_bytes: u64,
    ) -> Result<(), Rejection> {
        let job = self.running_job(attempt)?;
        let BackupWork::Prune = job.work else { return Err(ended(attempt)) };
        self.repository_mut(&job.repository)?.stored_bytes = stored_bytes;
        self.complete_job(&job)?;
        self.remove_if_empty(&job.repository);
        Ok(())
    }

    /// Forgets a repository that has no source, backup, data or job left.
    pub(super) fn remove_if_empty(&mut self, key: &RepositoryKey) {
        let is_empty =
            self.state.backup_repository(key).is_ok_and(|it| it.is_abandoned() && it.stored_bytes == 0);
        if is_empty && self.state.backup_jobs.values().all(|job| job.repository != *key) {
            self.state.backup_repositories.remove(key);
        }
    }

    pub(super) fn repository_verified(
        &mut self,
        attempt: JobAttempt,
        damaged: &[BackupId],
        problem: &str,
    ) -> Result<(), Rejection> {
        let (job, now_ms) = (self.running_job(attempt)?, self.time_ms);
        let BackupWork::Verify { slices, .. } = job.work else { return Err(ended(attempt)) };
        let repository = self.repository_mut(&job.repository)?;
        // Only a verification of all data proves that earlier damage is gone.
        if slices == 1 {
            repository.damaged.clear();
        } else {
            repository.next_slice = (repository.next_slice + 1) % slices;
        }
        repository.damaged.extend(damaged);
        repository.damaged.sort_unstable();
        repository.damaged.dedup();
        let has_loss = !damaged.is_empty() || !repository.missing.is_empty();
        if !has_loss && problem.is_empty() {
            repository.verified_ms = now_ms;
            return self.complete_job(&job);
        }
        // The reported problem names the damaged backups, but not the missing ones.
        let says_all = repository.missing.is_empty();
        let damage = repository.damage().filter(|_| has_loss);
        // Old damage is reported again every day, and must not make every run a full one.
        if damage.is_none() || repository.base.as_ref().is_some_and(|base| damaged.contains(&base.backup)) {
            self.release_base(&job.repository)?;
        }
        let Some(damage) = damage else { return self.fail_job(job.task, problem) };
        self.record_result(&job, None)?;
        let problem = match problem {
            "" => damage,
            _ if says_all => problem.to_owned(),
            _ => format!("{damage}; {problem}"),
        };
        self.end_job(job.task, TaskState::Failed { problem: truncate_text(&problem) })
    }

    pub(super) fn backup_tested(&mut self, attempt: JobAttempt) -> Result<(), Rejection> {
        let job = self.running_job(attempt)?;
        let BackupWork::Test { .. } = job.work else { return Err(ended(attempt)) };
        self.repository_mut(&job.repository)?.tested_ms = self.time_ms;
        self.complete_job(&job)
    }
}
