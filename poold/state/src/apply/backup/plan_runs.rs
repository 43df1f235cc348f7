//! The runs of backup plans.
//!
//! One entry lists a run's sources and sets the next instant. Each further entry takes one source from the list and starts
//! its task, so a change of leader neither skips nor repeats one.

use super::{require, with_suffix};
use crate::{
    apply::{Change, truncate_text},
    limits::{BACKUP_JOBS_MAX, BACKUP_JOBS_PER_TARGET_MAX},
    rejection::{BackupRejection, Rejection},
    state::{
        BackupJob, BackupPlan, BackupSource, BackupWork, JobOrigin, PoolState, SnapshotPurpose, TaskKind,
        TaskState,
    },
};
use std::collections::BTreeSet;
use types::{BackupPlanId, TaskId};

/// Number of snapshot tasks in the pool at which plans wait, so that few guests are frozen at once.
const SNAPSHOT_TASKS_MAX: usize = 8;
/// Number of a plan's jobs that may be ahead of their first failure: enough to keep all slots of its target busy.
const FRESH_JOBS_MAX: usize = 4 * BACKUP_JOBS_PER_TARGET_MAX;
/// Number of a target's jobs, and of all jobs, at which plans wait. The rest of the queue is for other targets and users.
const TARGET_JOBS_MAX: usize = BACKUP_JOBS_MAX / 4;
const PLANNED_JOBS_MAX: usize = BACKUP_JOBS_MAX / 2;
/// Number of failures that a plan records for its alert.
const FAILURES_MAX: usize = 16;

impl PoolState {
    /// Returns the pending source of a plan whose task can start now.
    pub(crate) fn next_of_plan(&self, plan: &BackupPlan) -> Option<BackupSource> {
        let first = *plan.pending.first()?;
        let Some(target) = plan.target else {
            let takes = |kind| matches!(kind, TaskKind::VmSnapshot { .. } | TaskKind::SnapshotTake { .. });
            if self.tasks.values().filter(|task| task.is_running() && takes(task.kind)).count()
                >= SNAPSHOT_TASKS_MAX
            {
                return None;
            }
            return plan.pending.iter().copied().find(|source| self.snapshot_obstacle(*source).is_none());
        };
        let jobs = || self.backup_jobs.values().filter(|job| job.repository.target == target);
        let is_fresh = |job: &&BackupJob| job.plan() == Some(plan.id) && job.failure.is_none();
        // Jobs that all wait for their VMs must not hold up the others.
        let is_needed =
            jobs().filter(is_fresh).count() < FRESH_JOBS_MAX || !jobs().any(BackupJob::is_working);
        (is_needed && jobs().count() < TARGET_JOBS_MAX && self.backup_jobs.len() < PLANNED_JOBS_MAX)
            .then_some(first)
    }
}

impl Change<'_> {
    pub(super) fn advance_plan(
        &mut self,
        id: BackupPlanId,
        from_ms: u64,
        next_ms: u64,
        label: Option<&str>,
    ) -> Result<(), Rejection> {
        let plan = self.plan_mut(id)?;
        if plan.paused || plan.next_ms != from_ms || next_ms == from_ms {
            return Err(BackupRejection::NotDue.into());
        }
        plan.next_ms = next_ms;
        label.map_or(Ok(()), |label| self.begin_plan_run(id, label))
    }

    fn begin_plan_run(&mut self, id: BackupPlanId, label: &str) -> Result<(), Rejection> {
        let before = self.state.clone();
        let plan = before.backup_plan(id)?;
        for job in before
            .backup_jobs
            .values()
            .filter(|job| job.plan() == Some(id) && job.origin == JobOrigin::Schedule)
        {
            let obstacle = before.job_obstacle(job.task, self.time_ms).filter(|_| !job.is_working());
            if let Some(obstacle) = obstacle {
                let cause = job.failure.as_ref().map_or(&obstacle, |failure| &failure.problem);
                self.fail_job(job.task, &format!("not done when the next run was due: {cause}"))?;
            }
        }
        for source in plan.pending.iter().take(FAILURES_MAX) {
            let cause =
                before.snapshot_obstacle(*source).unwrap_or_else(|| "too many tasks were queued".to_owned());
            self.note_plan_result(
                id,
                *source,
                Some(&format!("not started when the next run was due: {cause}")),
            );
        }
        // The sources that have waited longest go first, so that a plan that overruns its interval starves none.
        let left: BTreeSet<&BackupSource> = plan.pending.iter().collect();
        let last_ms = |source| Some(before.repository_of(source, plan.target?)?.last_ms);
        let mut sources = before.plan_sources(plan);
        sources.sort_by_cached_key(|source| (!left.contains(source), last_ms(*source)));
        let (count, now_ms) = (sources.len(), self.time_ms);
        let plan = self.plan_mut(id)?;
        plan.failures.retain(|(source, _)| sources.contains(source));
        (plan.pending, plan.label, plan.last_ms) = (sources, truncate_text(label), now_ms);
        self.plan_event(id, &format!("run started; VMs and volumes selected: {count}"))
    }

    pub(super) fn step_plan(&mut self, id: BackupPlanId) -> Result<(), Rejection> {
        let plan = self.state.backup_plan(id)?;
        let source = self.state.next_of_plan(plan).ok_or(BackupRejection::NotDue)?;
        let (label, is_selected) = (plan.label.clone(), self.state.plan_selects(plan, source));
        self.plan_mut(id)?.pending.retain(|other| *other != source);
        if !is_selected {
            return Ok(());
        }
        let Err(problem) = self.run_plan_for(id, source, &label, JobOrigin::Schedule) else { return Ok(()) };
        if !matches!(problem, Rejection::Backup(BackupRejection::Busy { .. })) {
            self.note_plan_result(id, source, Some(&problem.to_string()));
        }
        self.plan_event(id, &format!("skipped {}: {problem}", self.state.source_object(source)))
    }

    /// Starts a plan's backup or snapshot of one source.
    pub(super) fn run_plan_for(
        &mut self,
        id: BackupPlanId,
        source: BackupSource,
        label: &str,
        origin: JobOrigin,
    ) -> Result<TaskId, Rejection> {
        let (plan, object) = (self.state.backup_plan(id)?, self.state.source_object(source));
        require(self.state.plan_selects(plan, source), &object, "the plan does not select it")?;
        let (target, name) = (plan.target, with_suffix(&plan.name, label));
        if origin == JobOrigin::User {
            self.plan_mut(id)?.last_ms = self.time_ms;
        }
        let Some(target) = target else { return self.snapshot_for_plan(id, source, name) };
        let key = self.state.repository_of(source, target).map(|repository| &repository.key);
        let earlier = self
            .state
            .backup_jobs
            .values()
            .find(|job| Some(&job.repository) == key && job.plan() == Some(id));
        if let Some(job) = earlier {
            // A user who has repaired the target need not wait for the end of a long pause.
            if origin != JobOrigin::User || job.is_working() || job.failure.is_none() {
                return Err(BackupRejection::Busy { object, task: job.task }.into());
            }
            self.end_job(job.task, TaskState::Cancelled)?;
        }
        let task = self.start_backup(
            source,
            target,
            BackupWork::Save { plan: Some(id), read_all: false, freeze: true },
            origin,
        )?;
        self.note_plan_result(id, source, None);
        Ok(task)
    }

    fn snapshot_for_plan(
        &mut self,
        id: BackupPlanId,
        source: BackupSource,
        name: String,
    ) -> Result<TaskId, Rejection> {
        let (purpose, unique) = (SnapshotPurpose::Plan(id), with_suffix(&name, &self.index.to_string()));
        let mut take = |name: &str| match source {
            BackupSource::Vm(vm) => self.snapshot_vm_for(vm, (name, purpose), true),
            BackupSource::Volume(volume) => {
                self.state.check_available(self.state.volume(volume)?)?;
                self.take_snapshot_for(volume, name, purpose)
            }
            BackupSource::Pool | BackupSource::Template(_) => Err(BackupRejection::NotDue.into()),
        };
        match take(&name) {
            Err(Rejection::NameTaken { .. }) => take(&unique),
            taken => taken,
        }?;
        Ok(TaskId(self.index))
    }

    /// Records the end of a snapshot's task, if a plan requested the snapshot.
    pub(crate) fn note_plan_snapshot(
        &mut self,
        purpose: SnapshotPurpose,
        source: BackupSource,
        end: &TaskState,
    ) {
        match (purpose, end) {
            (SnapshotPurpose::Plan(id), TaskState::Done) => self.note_plan_result(id, source, None),
            (SnapshotPurpose::Plan(id), TaskState::Failed { problem }) => {
                self.note_plan_result(id, source, Some(problem))
            }
            _ => {}
        }
    }

    pub(super) fn note_plan_result(&mut self, id: BackupPlanId, source: BackupSource, problem: Option<&str>) {
        let Some(plan) = self.state.backup_plans.get_mut(&id) else { return };
        plan.failures.retain(|(other, _)| *other != source);
        plan.failures.extend(problem.map(|problem| (source, truncate_text(problem))));
        plan.failures.truncate(FAILURES_MAX);
    }
}
