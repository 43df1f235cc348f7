//! Backups in the simulated pool: a plan runs while hosts die, and backup processes fail or report late.
//!
//! Checked: only the current attempt's report is accepted, a run starts at most one task for each VM, and a run without
//! faults backs up every VM and leaves one snapshot of it. Snapshots have no content here.

use super::world::{Size, World};
use pool_state::{
    PoolState,
    command::{
        BackupCommand, NewTarget, PlanSettings, ServiceEnd, TakenDisk, VmCommand, VmSnapshotTaken,
        VolumeCommand,
    },
    state::{
        BackupSource, JobAttempt, Position, RepositoryKey, Retention, Schedule, Selection, ServiceWanted,
    },
};
use std::collections::{BTreeMap, BTreeSet};
use types::{
    BackupTargetId, TaskId,
    backup::{BackupId, Location, SecretText},
};

/// Interval of the plan's runs while faults are injected.
const RUN_MS: u64 = 8_000;

/// The simulated target and its backup processes.
#[derive(Default)]
pub struct Backups {
    /// Each process's host, repository and time of completion. It continues even if its host is given up.
    processes: BTreeMap<JobAttempt, (usize, RepositoryKey, u64)>,
    begun: BTreeSet<JobAttempt>,
    stored: BTreeMap<RepositoryKey, Vec<BackupId>>,
    /// The task that each run has started for each repository.
    tasks: BTreeMap<(u64, RepositoryKey), TaskId>,
    late_reports: usize,
}

impl World {
    fn create_plan(&mut self) {
        let target = NewTarget {
            name: "nas".into(),
            location: Location::Folder { path: "/mnt".into() },
            key: SecretText("0".repeat(64)),
            uuid: "1".into(),
            foreign_owner: None,
            bytes_per_s_max: 0,
            hosts: BTreeMap::new(),
        };
        self.try_commit(BackupCommand::AddTarget(Box::new(target)).into()).unwrap();
        let settings = Box::new(PlanSettings {
            target: Some(BackupTargetId(self.committed.revision)),
            selection: Selection {
                vms: self.committed.vms.keys().copied().collect(),
                ..Selection::default()
            },
            schedule: Schedule::Every { ms: 60_000 },
            timezone: "UTC".into(),
            keep: Retention::default(),
            test_days: 0,
            paused: false,
            copy: None,
        });
        self.try_commit(BackupCommand::CreatePlan { name: "often".into(), settings }.into()).unwrap();
    }

    /// Lets a working host do its part, based on its possibly stale state.
    pub fn back_up(&mut self, host: usize) {
        let (state, id) = (self.hosts[host].state.clone(), self.hosts[host].id);
        let Some(plan) = state.backup_plans.values().next() else { return };
        if self.has_faults && self.hosts[host].leads && plan.next_ms <= self.now_ms {
            self.propose(host, begin_run(&state, self.now_ms).into());
        }
        for job in
            state.backup_jobs.values().filter(|job| state.task(job.task).unwrap().created_ms > plan.last_ms)
        {
            if *self.backups.tasks.entry((plan.last_ms, job.repository.clone())).or_insert(job.task)
                != job.task
            {
                self.violate(format!("one run has started two tasks for {}", job.repository));
            }
        }
        for job in state.backup_jobs.values().filter(|job| job.host == Some(id)) {
            if self.backups.begun.insert(job.current()) {
                let end_ms = self.now_ms + self.rng.range(100, 5_000);
                self.backups.processes.insert(job.current(), (host, job.repository.clone(), end_ms));
            }
        }
        if self.read(host).is_some() && self.now_ms.is_multiple_of(200) {
            self.work_on_snapshots(host, &state);
            let done = self
                .backups
                .processes
                .extract_if(.., |_, (at, _, end_ms)| *at == host && *end_ms <= self.now_ms);
            for (attempt, (_, repository, _)) in done.collect::<Vec<_>>() {
                self.report_backup(host, attempt, repository);
            }
        }
    }

    fn work_on_snapshots(&mut self, host: usize, state: &PoolState) {
        let (id, at) = (self.hosts[host].id, Position::default());
        for vm in state.vms_on(id) {
            let Some(due) = state.vm_snapshot_due(vm) else { continue };
            let disks = due.parts().map(|snapshot| TakenDisk { snapshot, at }).collect();
            let taken = VmSnapshotTaken {
                snapshot: due.id,
                epoch: vm.epoch,
                disks,
                was_frozen: true,
                problem: String::new(),
            };
            self.propose(host, VmCommand::VmSnapshotTaken(taken).into());
        }
        for owned in
            state.volumes.values().filter(|volume| volume.owner.is_some_and(|owner| owner.host == id))
        {
            let (volume, epoch) = (owned.id, owned.epoch);
            if owned.service.as_ref().is_some_and(|service| service.wanted == ServiceWanted::Closed) {
                self.propose(
                    host,
                    VolumeCommand::VolumeServiceEnded { volume, epoch, end: ServiceEnd::Closed }.into(),
                );
            } else if let Some(work) = state.work_for(owned) {
                self.propose(host, VolumeCommand::VolumeWorkDone { volume, epoch, work, at }.into());
            }
        }
    }

    fn report_backup(&mut self, host: usize, attempt: JobAttempt, repository: RepositoryKey) {
        let report = if self.has_faults && self.rng.percent(20) {
            BackupCommand::Failed { attempt, problem: "the process died".into(), retry: true }
        } else {
            let (backup, stored) =
                (BackupId(self.committed.revision), self.backups.stored.entry(repository).or_default());
            stored.push(backup);
            BackupCommand::Saved {
                attempt,
                backup,
                listed: stored.clone(),
                expired: Vec::new(),
                stored_bytes: 1,
                unlisted_changes: 0,
            }
        };
        let is_superseded =
            self.backups.begun.iter().any(|other| other.task == attempt.task && *other > attempt);
        let is_late =
            is_superseded || self.committed.task(attempt.task).unwrap().executor != Some(self.hosts[host].id);
        self.backups.late_reports += usize::from(is_late);
        if self.commit(report.into()).is_some() && is_late {
            self.violate(format!("the late report of {attempt:?} was accepted"));
        }
    }
}

fn begin_run(state: &PoolState, now_ms: u64) -> BackupCommand {
    let plan = state.backup_plans.values().next().unwrap();
    BackupCommand::AdvancePlan {
        plan: plan.id,
        from_ms: plan.next_ms,
        next_ms: now_ms + RUN_MS,
        label: Some("now".into()),
    }
}

fn play(seed: u64) -> Result<usize, String> {
    let mut world = World::new(seed, Size { hosts: 5, vms: 6 });
    let vms: Vec<_> = world.committed.vms.keys().copied().collect();
    world.create_plan();
    world.run_faults();
    world.heal();
    world.settle()?;
    let start_ms = world.now_ms;
    world.commit(begin_run(&world.committed, start_ms).into());
    world.run_until(start_ms + RUN_MS, |_| {});
    world.settle()?;
    let state = &world.committed;
    for vm in &vms {
        let repository = state.repositories_of(BackupSource::Vm(*vm)).next();
        if !repository.is_some_and(|it| it.last_ms >= start_ms && it.problem().or(it.damage()).is_none()) {
            return Err(format!("the last run has not backed up {vm}: {repository:?}"));
        }
    }
    let held = state.snapshots.values().filter(|snapshot| snapshot.taken_at().is_some()).count();
    if held == vms.len() { Ok(world.backups.late_reports) } else { Err(format!("{held} snapshots are left")) }
}

#[test]
fn planned_backups_survive_dying_hosts_and_late_reports() {
    let seeds = super::seeds().step_by(20);
    let late: usize = seeds
        .map(|seed| {
            play(seed).unwrap_or_else(|problem| panic!("{problem}\nplay it again with SIM_SEED={seed}"))
        })
        .sum();
    assert!(late > 0 || super::seeds().count() < super::SEEDS as usize, "no process has reported late");
}
