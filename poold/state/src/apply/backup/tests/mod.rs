//! Tests of the backup commands, and their fixture.

mod holds;
mod jobs;
mod plans;
mod restore;
mod snapshots;

use crate::{
    Command, Outcome,
    alerts::{AlertView, conditions},
    apply::vm::tests::clone::settle,
    command::{BackupCommand, NewTarget, PlanSettings, RestoredVm},
    fixture::Pool,
    state::{
        BackupJob, BackupRepository, BackupSource, BackupWork, HaPolicy, Retention, Schedule, Selection,
        VmSpec,
    },
};
use types::{
    BackupTargetId, TaskId, VmId,
    backup::{BackupId, Location, SecretText},
};

const HOUR_MS: u64 = 3_600_000;

/// Creates a pool of three hosts with the target `nas`, and the VM `web` running on the last host.
fn with_vm() -> (Pool, VmId) {
    let mut pool = Pool::new(3);
    pool.accept(pool.add_target("nas"));
    let vm = pool.running_vm("web", pool.hosts()[2], HaPolicy::Restart);
    (pool, vm)
}

/// Returns the settings of an hourly plan for all VMs.
pub(crate) fn hourly(target: Option<BackupTargetId>) -> Box<PlanSettings> {
    Box::new(PlanSettings {
        target,
        selection: Selection { all: true, ..Selection::default() },
        schedule: Schedule::Every { ms: HOUR_MS },
        timezone: "UTC".into(),
        keep: Retention { last: 2, ..Retention::default() },
        test_days: 0,
        paused: false,
        copy: None,
    })
}

pub(crate) fn restored_vm(spec: &VmSpec) -> RestoredVm {
    RestoredVm {
        spec: spec.clone(),
        disk_models: Vec::new(),
        libtpms: None,
        firmware: None,
        seed_texts: Vec::new(),
        empty_volumes: Vec::new(),
        rule_sets: Vec::new(),
        peer_sets: Vec::new(),
        is_foreign: false,
    }
}

impl Pool {
    pub(crate) fn add_target(&self, name: &str) -> Command {
        let target = NewTarget {
            name: name.into(),
            location: Location::Folder { path: format!("/mnt/{name}") },
            key: SecretText("5ec2e7ed".repeat(8)),
            uuid: name.to_lowercase(),
            foreign_owner: None,
            bytes_per_s_max: 600,
            hosts: self.hosts().into_iter().map(|host| (host, None)).collect(),
        };
        BackupCommand::AddTarget(Box::new(target)).into()
    }

    /// Returns the newest target.
    fn target(&self) -> BackupTargetId {
        *self.state.backup_targets.keys().next_back().unwrap()
    }

    pub(crate) fn run_backup(&self, source: BackupSource) -> Command {
        BackupCommand::Run { source, target: self.target(), read_all: false, freeze: true }.into()
    }

    /// Applies a command, and then lets the planner and the volumes' owners work.
    fn settled(&mut self, command: impl Into<Command>) -> Outcome {
        let outcome = self.accept(command.into());
        settle(self);
        outcome
    }

    fn begun(&mut self, command: impl Into<Command>) -> TaskId {
        let Outcome::Task(task) = self.settled(command) else { panic!("it starts a task") };
        task
    }

    fn begin_backup(&mut self, vm: VmId) -> TaskId {
        self.begun(self.run_backup(BackupSource::Vm(vm)))
    }

    fn begin_job(&mut self, work: BackupWork) -> TaskId {
        self.begun(BackupCommand::StartJob { repository: self.repository().key.clone(), work })
    }

    /// Returns the report of a job's success. A backup has the number of its task, and the `expired` ones are listed too.
    pub(crate) fn success(&self, task: TaskId, expired: &[BackupId]) -> BackupCommand {
        let (job, backup, stored_bytes) = (self.job(task), BackupId(task.0), 1 << 20);
        let (attempt, repository) = (job.current(), self.state.backup_repository(&job.repository).unwrap());
        let mut listed: Vec<_> =
            repository.backups.iter().filter(|it| !repository.missing.contains(it)).copied().collect();
        let is_used = u64::from(!listed.is_empty());
        match job.work {
            BackupWork::Save { .. } => {
                listed.push(backup);
                BackupCommand::Saved {
                    attempt,
                    backup,
                    listed,
                    expired: expired.into(),
                    stored_bytes,
                    unlisted_changes: 0,
                }
            }
            BackupWork::Copy { ref from, .. } => {
                listed.push(backup);
                let from_ms = self.state.backup_repository(from).unwrap().last_ms;
                BackupCommand::Copied {
                    attempt,
                    listed,
                    expired: expired.into(),
                    stored_bytes,
                    last_ms: from_ms,
                    from_ms,
                }
            }
            BackupWork::Delete { .. } | BackupWork::Forget { .. } => {
                BackupCommand::Deleted { attempt, last_ms: is_used * repository.last_ms }
            }
            BackupWork::Prune => BackupCommand::Pruned { attempt, stored_bytes: is_used * stored_bytes },
            BackupWork::Verify { .. } => BackupCommand::Verified {
                attempt,
                listed,
                damaged: Vec::new(),
                problem: String::new(),
                stored_bytes,
            },
            BackupWork::Restore { .. } => {
                BackupCommand::Restored { attempt, disks: Vec::new(), vm: None, details: Box::default() }
            }
            BackupWork::Test { .. } => BackupCommand::Tested { attempt },
        }
    }

    fn succeed(&mut self, task: TaskId) {
        self.settled(self.success(task, &[]));
        assert_eq!(self.task_state(task), "done");
    }

    fn fail(&mut self, task: TaskId) {
        self.settled(BackupCommand::Failed {
            attempt: self.job(task).current(),
            problem: "no space".into(),
            retry: true,
        });
    }

    fn back_up(&mut self, vm: VmId) -> BackupId {
        let task = self.begin_backup(vm);
        self.succeed(task);
        BackupId(task.0)
    }

    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        settle(self);
    }

    fn job(&self, task: TaskId) -> &BackupJob {
        self.state.backup_jobs.get(&task).unwrap_or_else(|| panic!("{:?}", self.state.task(task)))
    }

    fn assigned(&self) -> Vec<TaskId> {
        self.state.backup_jobs.values().filter(|job| job.host.is_some()).map(|job| job.task).collect()
    }

    fn repository(&self) -> &BackupRepository {
        self.state.backup_repositories.values().next().unwrap()
    }

    /// Returns the names and objects of the alerts about backups.
    fn backup_alerts(&self) -> Vec<String> {
        let found = conditions(&self.state, &AlertView { now_ms: self.now_ms, ..AlertView::default() });
        found
            .iter()
            .filter_map(|it| Some(format!("{} {}", it.kind.rule().word.strip_prefix("backup-")?, it.object)))
            .collect()
    }
}
