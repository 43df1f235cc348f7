//! Decides the next step of a backup job.
//!
//! A repository has one job at a time, which replaces restic's locks. Restores only read, so they exclude only pruning, and
//! they have slots of their own. A snapshot is taken only when a slot is free for its job.

use super::targets::is_drained;
use crate::replay::OldRule;
use crate::{
    limits::{BACKUP_JOBS_PER_HOST_MAX, BACKUP_JOBS_PER_TARGET_MAX},
    state::{
        BackupJob, BackupSource, BackupTask, Desired, JobOrigin, PoolState, Replacement, Task, TaskKind,
        TaskState, VmState,
    },
};
use types::{HostId, TaskId, VolumeId};

/// The next step of a job.
pub(crate) enum JobStep {
    /// Nothing is to be done, either because of this obstacle or because the job is advancing.
    Wait(Option<String>),
    Capture,
    /// Start over, since the snapshot is gone.
    Recapture,
    Assign(HostId),
    /// Take the job from a drained host.
    Move,
    Retry(String),
    AwaitTarget(String),
    Fail(String),
    /// Stop the VM that is being replaced, or take its place.
    Replace,
}

/// The jobs that use a slot at one instant, or are about to.
pub(crate) struct Load<'a> {
    now_ms: u64,
    jobs: Vec<&'a BackupJob>,
}

fn wait(obstacle: String) -> JobStep {
    JobStep::Wait(Some(obstacle))
}

fn is_restore(job: &BackupJob) -> bool {
    job.work.kind() == BackupTask::Restore
}

fn exclude_each_other(one: &BackupJob, other: &BackupJob) -> bool {
    let kinds = [one.work.kind(), other.work.kind()];
    let copies = one.copies_from(&other.repository) || other.copies_from(&one.repository);
    (copies && (kinds.contains(&BackupTask::Prune) || kinds.contains(&BackupTask::Delete)))
        || (one.repository == other.repository
            && (kinds.contains(&BackupTask::Prune) || !kinds.contains(&BackupTask::Restore)))
}

impl PoolState {
    pub(crate) fn backup_load(&self, now_ms: u64) -> Load<'_> {
        // A job that has failed reserves no slot, so that failing jobs can't keep the others from starting.
        let counts = |job: &&BackupJob| job.is_working() || (job.capture.is_some() && job.failure.is_none());
        Load {
            now_ms,
            jobs: self.backup_jobs.values().filter(counts).filter(|job| !self.is_booting(job)).collect(),
        }
    }

    /// Returns whether a test restore only waits for its guest, and so needs neither its repository nor a slot.
    pub(crate) fn is_booting(&self, job: &BackupJob) -> bool {
        job.test_vm.is_some() && !self.replays(OldRule::PartialRestores)
    }

    pub(crate) fn next_job_step(&self, job: &BackupJob, load: &Load<'_>) -> JobStep {
        if let Some(replacement) = &job.replacement {
            return self.step_of_replacement(replacement);
        }
        if self.has_lost_capture(job) {
            return JobStep::Recapture;
        }
        if let Some(host) = job.host {
            return self.step_of_assigned(job, host);
        }
        if let Some(task) = job.snapshot_task {
            return match self.tasks.get(&task).map(|task| &task.state) {
                Some(TaskState::Running) => JobStep::Wait(None),
                Some(TaskState::Failed { problem }) => {
                    JobStep::Retry(format!("its snapshot failed: {problem}"))
                }
                _ => JobStep::Recapture,
            };
        }
        if job.is_paused(load.now_ms) {
            return JobStep::Wait(None);
        }
        match self.hosts_for_job(job) {
            Ok(hosts) => self.step_of_queued(job, &hosts, load),
            Err(problem) if is_restore(job) && !self.replays(OldRule::PartialRestores) => {
                JobStep::AwaitTarget(problem.to_string())
            }
            Err(problem) if job.origin == JobOrigin::User => JobStep::Fail(problem.to_string()),
            Err(problem) => JobStep::Retry(problem.to_string()),
        }
    }

    fn step_of_assigned(&self, job: &BackupJob, id: HostId) -> JobStep {
        let Some(host) = self.hosts.get(&id).filter(|host| host.is_up()) else {
            return JobStep::Retry(format!("host {} is down", self.host_name(id)));
        };
        if job.test_vm.is_some_and(|vm| !self.vms.contains(&vm)) {
            return JobStep::Fail("the test VM was deleted".to_owned());
        }
        let has_better = || self.hosts_for_job(job).is_ok_and(|hosts| !hosts.contains(&id));
        if is_drained(host) && has_better() { JobStep::Move } else { JobStep::Wait(None) }
    }

    fn step_of_queued(&self, job: &BackupJob, hosts: &[HostId], load: &Load<'_>) -> JobStep {
        let needs_capture = job.work.kind() == BackupTask::Run && job.capture.is_none();
        let others = || load.jobs.iter().filter(|other| other.task != job.task);
        let has_turn = |other: &BackupJob| needs_capture || other.is_working();
        if let Some(other) = others().find(|other| has_turn(other) && exclude_each_other(job, other)) {
            return wait(format!("queued behind {} on the same repository", other.task));
        }
        let rivals = || others().filter(|other| is_restore(other) == is_restore(job));
        let on_host = |host: HostId| rivals().filter(|other| other.host == Some(host)).count();
        let on_target = || rivals().filter(|other| other.repository.target == job.repository.target);
        let assigned = on_target().filter(|other| other.host.is_some()).count();
        let reserved = if job.capture.is_some() { 0 } else { on_target().count() - assigned };
        let free: usize =
            hosts.iter().map(|host| BACKUP_JOBS_PER_HOST_MAX.saturating_sub(on_host(*host))).sum();
        if assigned + reserved >= BACKUP_JOBS_PER_TARGET_MAX {
            return wait(format!(
                "queued, since a target runs {BACKUP_JOBS_PER_TARGET_MAX} backup tasks at a time"
            ));
        }
        if free <= reserved {
            return wait(format!(
                "queued, since a host runs {BACKUP_JOBS_PER_HOST_MAX} backup tasks at a time"
            ));
        }
        if needs_capture {
            let source =
                self.backup_repositories.get(&job.repository).and_then(|repository| repository.source);
            return source.and_then(|source| self.snapshot_obstacle(source)).map_or(JobStep::Capture, wait);
        }
        let disk = job.capture.as_ref().and_then(|capture| self.volumes.get(&capture.disks.first()?.volume));
        let own = disk.and_then(|disk| Some(disk.owner?.host));
        let failed = |host: HostId| job.failure.as_ref()?.hosts.iter().position(|other| *other == host);
        let hosts = hosts.iter().copied().filter(|host| on_host(*host) < BACKUP_JOBS_PER_HOST_MAX);
        let best = hosts.min_by_key(|host| (failed(*host), Some(*host) != own, on_host(*host)));
        best.map_or(JobStep::Wait(None), JobStep::Assign)
    }

    fn step_of_replacement(&self, replacement: &Replacement) -> JobStep {
        if !self.vms.contains(&replacement.new) {
            return JobStep::Fail("the restored VM was deleted".to_owned());
        }
        let Some(old) = self.vms.get(&replacement.old) else { return JobStep::Replace };
        let (name, state) = (&old.name, self.vm_state(old));
        let is_placed = old.placement.is_some();
        if old.is_suspended() || (is_placed && state == VmState::Failed) {
            return wait(format!("vm {name} is {state}: run `poolctl vm stop {name} --force`"));
        }
        if is_placed && old.desired == Desired::Stopped {
            wait(format!("vm {name} is stopping"))
        } else {
            JobStep::Replace
        }
    }

    /// Returns the passing condition that keeps a source from being snapshotted.
    pub(super) fn snapshot_obstacle(&self, source: BackupSource) -> Option<String> {
        let (vm, volumes): (_, Vec<VolumeId>) = match source {
            BackupSource::Vm(id) => (Some(id), self.vms.get(&id)?.running_spec().volumes().collect()),
            BackupSource::Volume(id) => (self.volumes.get(&id)?.attached_to, vec![id]),
            BackupSource::Pool | BackupSource::Template(_) => return None,
        };
        if let Some(volume) =
            volumes.iter().filter_map(|id| self.volumes.get(id)).find(|it| it.rewriting.is_some())
        {
            return Some(format!("volume {} is being reverted", volume.name));
        }
        let vm = self.vms.get(&vm?)?;
        let state = self.vm_state(vm);
        if vm.placement.is_some() && !matches!(state, VmState::Running | VmState::Paused) {
            return Some(format!("vm {} is {state}", vm.name));
        }
        let is_busy = vm.is_saved() || self.snapshots_of_vm(vm.id).any(|snapshot| !snapshot.is_ready());
        is_busy.then(|| format!("vm {} is being snapshotted or suspended", vm.name))
    }

    /// Returns why a job is waiting.
    pub(crate) fn job_obstacle(&self, task: TaskId, now_ms: u64) -> Option<String> {
        let job = self.backup_jobs.get(&task)?;
        if job.is_working() {
            return self.obstacle_of_task(self.tasks.get(&job.snapshot_task?)?);
        }
        let obstacle = match self.next_job_step(job, &self.backup_load(now_ms)) {
            JobStep::Wait(obstacle) => obstacle,
            _ => None,
        };
        let Some(failure) = job.failure.as_ref().filter(|_| job.replacement.is_none()) else {
            return obstacle;
        };
        if failure.waits > 0 {
            return obstacle.or_else(|| Some(failure.problem.clone()));
        }
        let next = obstacle
            .unwrap_or_else(|| format!("the next follows after a pause of {} s", failure.pause_ms / 1000));
        Some(format!("attempt {} failed: {}; {next}", failure.count, failure.problem))
    }

    /// Returns whether a task may be an import for a restore, which has no deadline.
    pub(crate) fn may_serve_restore(&self, task: &Task) -> bool {
        let restores = |job: &BackupJob| matches!(job.work.kind(), BackupTask::Restore | BackupTask::Test);
        matches!(task.kind, TaskKind::VolumeImport { .. })
            && self
                .backup_jobs
                .values()
                .any(|job| restores(job) && job.host == task.executor && job.task < task.id)
    }
}
