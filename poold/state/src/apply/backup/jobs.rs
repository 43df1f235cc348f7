//! The start, the attempts and the end of backup jobs.

use super::{queue::JobStep, require};
use crate::replay::OldRule;
use crate::{
    apply::{Change, find_mut, truncate_text},
    limits::{
        BACKUP_JOBS_MAX, BACKUP_TARGETS_PER_SOURCE_MAX, BACKUPS_PER_REPOSITORY_MAX, RESTORE_OUTAGE_MS_MAX,
    },
    rejection::{BackupRejection, ObjectKind, Rejection},
    state::{
        BackupJob, BackupRepository, BackupSource, BackupTask, BackupWork, EventKind, JobAttempt, JobFailure,
        JobOrigin, RepositoryKey, TaskKind, TaskState,
    },
};
use types::{BackupTargetId, HostId, TaskId, backup::BackupContent};

/// Attempts of a job for which a user waits. Other jobs raise an alert after as many.
const QUICK_ATTEMPTS: u32 = 3;
/// Attempts of an automatic job, which span about an hour.
const UPKEEP_ATTEMPTS: u32 = 10;
/// The first pause of a user's job and of other jobs. Each further pause is twice as long, up to the maximum.
const QUICK_PAUSE_MS: u64 = 1_000;
const PAUSE_MS: u64 = 5_000;
const PAUSE_MS_MAX: u64 = 30 * 60_000;
/// Interval at which a queued restore checks whether its target is back.
const OUTAGE_PAUSE_MS: u64 = 30_000;

impl Change<'_> {
    pub(super) fn start_backup(
        &mut self,
        source: BackupSource,
        target: BackupTargetId,
        work: BackupWork,
        origin: JobOrigin,
    ) -> Result<TaskId, Rejection> {
        self.check_source(source)?;
        self.state.check_target_owned(target)?;
        let object = self.state.source_object(source);
        let is_used = |it: &&BackupRepository| {
            let has_job = || self.state.backup_jobs.values().any(|job| job.repository == it.key);
            it.key.target != target
                && self.state.check_target_owned(it.key.target).is_ok()
                && (it.last_ms != 0 || has_job())
        };
        let others = self.state.repositories_of(source).filter(is_used).count();
        if source != BackupSource::Pool && others >= BACKUP_TARGETS_PER_SOURCE_MAX {
            return Err(BackupRejection::TooManyTargets {
                object,
                max: BACKUP_TARGETS_PER_SOURCE_MAX as u64,
            }
            .into());
        }
        let key = self.repository_for(source, target)?;
        if self.state.backup_repository(&key)?.backups.len() >= BACKUPS_PER_REPOSITORY_MAX {
            return Err(
                BackupRejection::TooManyBackups { object, max: BACKUPS_PER_REPOSITORY_MAX as u64 }.into()
            );
        }
        self.start_job(&key, work, origin)
    }

    /// Checks that a source exists, belongs to a user and can only disappear by being deleted.
    pub(super) fn check_source(&self, source: BackupSource) -> Result<(), Rejection> {
        self.state.source_name(source)?;
        match source {
            BackupSource::Vm(vm) => self.state.check_not_provisional(vm),
            BackupSource::Volume(id) => {
                let volume = self.state.volume(id)?;
                if volume.is_being_filled() {
                    self.check_no_transfer_session(id)?;
                }
                if volume.snapshots.is_empty() {
                    self.check_not_rewriting(id)?;
                }
                self.check_not_template_disk(id)?;
                self.state.check_no_firmware(id)?;
                self.state.check_no_memory(id)
            }
            BackupSource::Pool | BackupSource::Template(_) => Ok(()),
        }
    }

    pub(super) fn start_user_job(
        &mut self,
        key: &RepositoryKey,
        work: &BackupWork,
    ) -> Result<TaskId, Rejection> {
        let repository = self.state.backup_repository(key)?;
        let (object, content) = (repository.object(), repository.content);
        match work {
            BackupWork::Save { .. } | BackupWork::Copy { .. } => {
                require(false, &object, "a backup needs a source")?
            }
            BackupWork::Verify { slices, .. } => {
                require(*slices > 0, &object, "a verification needs a slice")?
            }
            BackupWork::Test { .. } => {
                require(content == BackupContent::Vm, &object, "only a VM can be booted")?
            }
            BackupWork::Restore { options, .. } => self.state.check_new_restore(content, options)?,
            BackupWork::Delete { .. } | BackupWork::Forget { .. } | BackupWork::Prune => {}
        }
        let task = self.start_job(key, work.clone(), JobOrigin::User)?;
        let new = self.job_mut(task)?.clone();
        let deletes = |one: &BackupJob, other: &BackupJob| {
            let BackupWork::Delete { backups } = &one.work else { return false };
            backups.iter().any(|id| other.needs(&one.repository, *id))
        };
        match self.state.backup_jobs.values().find(|other| deletes(other, &new) || deletes(&new, other)) {
            Some(other) if !self.state.replays(OldRule::PartialRestores) => {
                Err(BackupRejection::Busy { object, task: other.task }.into())
            }
            _ => Ok(task),
        }
    }

    pub(super) fn start_job(
        &mut self,
        key: &RepositoryKey,
        work: BackupWork,
        origin: JobOrigin,
    ) -> Result<TaskId, Rejection> {
        if work.writes() {
            self.state.check_target_owned(key.target)?;
        }
        if origin == JobOrigin::User {
            self.state.hosts_for_target(key.target)?;
        }
        if self.state.backup_jobs.len() >= BACKUP_JOBS_MAX {
            return Err(BackupRejection::QueueFull { max: BACKUP_JOBS_MAX as u64 }.into());
        }
        let object = self.state.backup_repository(key)?.object();
        // A job has no deadline, since its host detects a stall.
        let task = self.create_pool_task(TaskKind::Backup { kind: work.kind() }, object, u64::MAX);
        let job = BackupJob {
            task,
            repository: key.clone(),
            work,
            origin,
            attempt: 0,
            host: None,
            snapshot_task: None,
            capture: None,
            test_vm: None,
            replacement: None,
            failure: None,
            trusts_target: false,
        };
        self.state.backup_jobs.insert(task, job);
        Ok(task)
    }

    pub(super) fn step_job(&mut self, task: TaskId) -> Result<(), Rejection> {
        let job = self.job_mut(task)?.clone();
        match self.state.next_job_step(&job, &self.state.backup_load(self.time_ms)) {
            JobStep::Wait(_) => Err(BackupRejection::NotDue.into()),
            JobStep::Capture => {
                self.begin_capture(&job).or_else(|problem| self.retry_job(task, &problem.to_string()))
            }
            JobStep::Recapture => {
                self.set_job_host(task, None)?;
                self.release_capture(task)
            }
            JobStep::Assign(host) => self.assign_job(&job, host),
            JobStep::Move => self.set_job_host(task, None),
            JobStep::Retry(problem) => self.retry_job(task, &problem),
            JobStep::AwaitTarget(problem) => self.await_target(&job, &problem),
            JobStep::Fail(problem) => self.fail_job(task, &problem),
            JobStep::Replace => self.step_replacement(task),
        }
    }

    fn assign_job(&mut self, job: &BackupJob, host: HostId) -> Result<(), Rejection> {
        let repository = self.state.backup_repository(&job.repository)?;
        let mut work = job.work.clone();
        let trusts_target = job.trusts_target
            || (matches!(work, BackupWork::Save { read_all: false, .. })
                && !self.state.replays(OldRule::PartialRestores));
        match &mut work {
            BackupWork::Save { read_all, .. } => *read_all |= repository.needs_full_read(self.time_ms),
            BackupWork::Verify { slice, slices } => *slice = repository.next_slice % *slices,
            BackupWork::Delete { backups } | BackupWork::Forget { backups } => {
                self.forget_backups(&job.repository, backups)?
            }
            BackupWork::Prune
            | BackupWork::Restore { .. }
            | BackupWork::Test { .. }
            | BackupWork::Copy { .. } => {}
        }
        let assigned = self.job_mut(job.task)?;
        assigned.trusts_target = trusts_target;
        (assigned.work, assigned.attempt) = (work, job.attempt.saturating_add(1));
        self.set_job_host(job.task, Some(host))
    }

    /// Begins or ends an attempt. The planner discards the previous attempt's test VM.
    pub(super) fn set_job_host(&mut self, task: TaskId, host: Option<HostId>) -> Result<(), Rejection> {
        let job = self.job_mut(task)?;
        (job.host, job.test_vm) = (host, None);
        find_mut(&mut self.state.tasks, &task, ObjectKind::Task)?.executor = host;
        Ok(())
    }

    /// Ends a failed attempt, and the job too if it has no attempts left.
    pub(super) fn retry_job(&mut self, task: TaskId, problem: &str) -> Result<(), Rejection> {
        let job = self.job_mut(task)?.clone();
        let (before, mut hosts) = job.failure.clone().map(|it| (it.count, it.hosts)).unwrap_or_default();
        let count = before.saturating_add(1);
        let (attempts, first_ms) = match job.origin {
            JobOrigin::User => (QUICK_ATTEMPTS, QUICK_PAUSE_MS),
            // The plan's next run ends the job.
            JobOrigin::Schedule => (u32::MAX, PAUSE_MS),
            JobOrigin::Upkeep if job.work.kind() == BackupTask::Test => (QUICK_ATTEMPTS, PAUSE_MS),
            JobOrigin::Upkeep => (UPKEEP_ATTEMPTS, PAUSE_MS),
        };
        if count >= attempts || self.is_applying_retention(&job) {
            return self.fail_job(task, problem);
        }
        if count >= QUICK_ATTEMPTS {
            self.record_result(&job, Some(problem))?;
        }
        if job.capture.as_ref().is_none_or(|capture| self.state.is_short_of_room(&capture.disks)) {
            self.release_capture(task)?;
        }
        hosts.retain(|host| Some(*host) != job.host);
        hosts.extend(job.host);
        let pause_ms = first_ms.saturating_mul(2_u64.saturating_pow(before)).min(PAUSE_MS_MAX);
        self.job_mut(task)?.failure = Some(JobFailure {
            count,
            problem: truncate_text(problem),
            hosts,
            at_ms: self.time_ms,
            pause_ms,
            waits: 0,
        });
        if count == 1 {
            self.repository_event(&job.repository, &format!("{task} will be retried: {problem}"))?;
        }
        self.set_job_host(task, None)
    }

    /// Lets a queued restore wait for its target, without using up an attempt.
    fn await_target(&mut self, job: &BackupJob, problem: &str) -> Result<(), Rejection> {
        let (count, hosts, waits) =
            job.failure.clone().map(|it| (it.count, it.hosts, it.waits)).unwrap_or_default();
        if u64::from(waits) * OUTAGE_PAUSE_MS >= RESTORE_OUTAGE_MS_MAX {
            return self.fail_job(job.task, problem);
        }
        let (problem, at_ms) = (truncate_text(problem), self.time_ms);
        self.job_mut(job.task)?.failure =
            Some(JobFailure { count, problem, hosts, at_ms, pause_ms: OUTAGE_PAUSE_MS, waits: waits + 1 });
        Ok(())
    }

    pub(super) fn fail_job(&mut self, task: TaskId, problem: &str) -> Result<(), Rejection> {
        let job = self.job_mut(task)?.clone();
        if self.is_applying_retention(&job) {
            self.repository_event(
                &job.repository,
                &format!("expired backups stay until the next run: {problem}"),
            )?;
        }
        self.record_result(&job, Some(problem))?;
        self.end_job(task, TaskState::Failed { problem: truncate_text(problem) })?;
        // A repository whose first backup never began does not exist on the target.
        if job.work == BackupWork::Prune {
            self.remove_if_empty(&job.repository);
        }
        Ok(())
    }

    pub(super) fn complete_job(&mut self, job: &BackupJob) -> Result<(), Rejection> {
        self.record_result(job, None)?;
        self.end_job(job.task, TaskState::Done)
    }

    /// Records or clears the failure that raises an alert. Restores and deletions have a user who sees their result.
    pub(super) fn record_result(&mut self, job: &BackupJob, problem: Option<&str>) -> Result<(), Rejection> {
        let kind = job.work.kind();
        let problem = problem.filter(|_| !matches!(kind, BackupTask::Restore | BackupTask::Delete));
        let failures = &mut self.repository_mut(&job.repository)?.failures;
        failures.retain(|(other, _)| *other != kind);
        failures.extend(problem.map(|problem| (kind, truncate_text(problem))));
        Ok(())
    }

    /// Ends a job and its task. A run that has saved its backup is done, whatever happens to the expired backups.
    pub(crate) fn end_job(&mut self, task: TaskId, end: TaskState) -> Result<(), Rejection> {
        self.release_capture(task)?;
        let is_saved =
            self.state.backup_jobs.remove(&task).is_some_and(|job| self.is_applying_retention(&job));
        self.end_task(task, if is_saved { TaskState::Done } else { end });
        Ok(())
    }

    pub(super) fn end_jobs(
        &mut self,
        is_meant: impl Fn(&BackupJob) -> bool,
        end: &TaskState,
    ) -> Result<(), Rejection> {
        let jobs = self.state.backup_jobs.clone();
        jobs.values().filter(|job| is_meant(job)).try_for_each(|job| self.end_job(job.task, end.clone()))
    }

    fn is_applying_retention(&self, job: &BackupJob) -> bool {
        self.state
            .tasks
            .get(&job.task)
            .is_some_and(|task| task.kind != TaskKind::Backup { kind: job.work.kind() })
    }

    /// Returns the job of an attempt that may still report.
    pub(super) fn running_job(&self, attempt: JobAttempt) -> Result<BackupJob, Rejection> {
        let job = self.state.backup_jobs.get(&attempt.task);
        let job = job.filter(|job| {
            job.current() == attempt && job.host.is_some() && !self.state.has_lost_capture(job)
        });
        job.cloned().ok_or_else(|| ended(attempt))
    }

    pub(super) fn job_mut(&mut self, task: TaskId) -> Result<&mut BackupJob, Rejection> {
        self.state.backup_jobs.get_mut(&task).ok_or(Rejection::TaskEnded { task })
    }

    pub(super) fn repository_event(&mut self, key: &RepositoryKey, message: &str) -> Result<(), Rejection> {
        let message = format!("target {}: {message}", self.state.backup_target_name(key.target));
        self.event(EventKind::Backup, self.state.backup_repository(key)?.object(), truncate_text(&message));
        Ok(())
    }
}

/// Returns the rejection of a report that is late, repeated or about other work.
pub(super) fn ended(attempt: JobAttempt) -> Rejection {
    BackupRejection::AttemptEnded { task: attempt.task }.into()
}
