//! Invariants of backup jobs, repositories and the snapshots that they hold.

use super::Violation;
use crate::{
    limits::{BACKUP_JOBS_PER_HOST_MAX, BACKUP_JOBS_PER_TARGET_MAX},
    state::{
        BackedUpDisk, BackupJob, BackupRepository, BackupTask, PoolState, SnapshotPurpose, SnapshotState,
    },
};
use std::collections::BTreeSet;

fn require(holds: bool, object: &dyn std::fmt::Display, rule: &'static str) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::BadBackup { object: object.to_string(), rule }) }
}

pub(super) fn check(state: &PoolState) -> Result<(), Violation> {
    state.backup_jobs.values().try_for_each(|job| check_job(state, job))?;
    state.backup_repositories.values().try_for_each(|repository| check_repository(state, repository))?;
    for (source, keys) in state.backup_sources.iter() {
        let own = state.repositories_of(*source).filter(|repository| repository.source == Some(*source));
        require(own.count() == keys.len(), source, "list only its own repositories")?;
    }
    state.temporary_vms.keys().try_for_each(|vm| require(state.vms.contains(vm), vm, "exist"))?;
    let bases = state.backup_repositories.values().flat_map(|repository| &repository.base);
    let bases: BTreeSet<_> = bases.flat_map(|base| &base.disks).map(|disk| disk.snapshot).collect();
    for snapshot in state.snapshots.values().filter(|it| !matches!(it.state, SnapshotState::Deleting { .. }))
    {
        let is_needed = match snapshot.purpose {
            SnapshotPurpose::Ordinary | SnapshotPurpose::Plan(_) => true,
            SnapshotPurpose::Base => bases.contains(&snapshot.id),
            SnapshotPurpose::Capture(task) => state.backup_jobs.get(&task).is_some_and(|job| {
                job.snapshot_task
                    .is_some_and(|task| task.0 == snapshot.of_vm.map_or(snapshot.id.0, |of_vm| of_vm.0))
                    || job.capture.iter().flat_map(|it| &it.disks).any(|disk| disk.snapshot == snapshot.id)
            }),
        };
        require(is_needed, &snapshot.id, "belong to a job or a repository")?;
    }
    Ok(())
}

fn check_job(state: &PoolState, job: &BackupJob) -> Result<(), Violation> {
    let (id, kind) = (&job.task, job.work.kind());
    require(
        state.tasks.get(id).is_some_and(|task| task.is_running() && task.executor == job.host),
        id,
        "run on its job's host",
    )?;
    let repository = state.backup_repositories.get(&job.repository);
    require(
        repository.is_some_and(|it| it.source.is_some() || kind != BackupTask::Run),
        id,
        "have its repository and source",
    )?;
    let is_owned =
        state.backup_target(job.repository.target).is_ok_and(|target| target.foreign_owner.is_none());
    require(is_owned || !job.work.writes(), id, "not write to another pool's target")?;
    if job.host.is_none() || state.is_booting(job) {
        return Ok(());
    }
    require(job.capture.is_some() == (kind == BackupTask::Run), id, "have a snapshot to read")?;
    let is_restore = |job: &BackupJob| job.work.kind() == BackupTask::Restore;
    let others = || {
        state
            .backup_jobs
            .values()
            .filter(|other| other.host.is_some() && other.task != job.task && !state.is_booting(other))
    };
    let may_share = |other: &BackupJob| kind != BackupTask::Prune && (is_restore(job) || is_restore(other));
    require(
        others().filter(|other| other.repository == job.repository).all(may_share),
        id,
        "have its repository to itself",
    )?;
    let rivals = || others().filter(|other| is_restore(other) == is_restore(job));
    let fits = rivals().filter(|other| other.host == job.host).count() < BACKUP_JOBS_PER_HOST_MAX
        && rivals().filter(|other| other.repository.target == job.repository.target).count()
            < BACKUP_JOBS_PER_TARGET_MAX;
    require(fits, id, "have a slot")
}

fn check_repository(state: &PoolState, repository: &BackupRepository) -> Result<(), Violation> {
    let key = &repository.key;
    require(state.backup_targets.contains(&key.target), key, "have a target")?;
    let is_linked = |source| {
        state.source_name(source) == Ok(&repository.name)
            && state.repository_of(source, key.target).is_some_and(|it| it.key == *key)
    };
    require(
        repository.source.is_none_or(is_linked),
        key,
        "be its source's only one on the target, and have its name",
    )?;
    let Some(base) = &repository.base else { return Ok(()) };
    let is_held = |disk: &BackedUpDisk| {
        state
            .snapshot(disk.snapshot)
            .is_ok_and(|it| it.purpose == SnapshotPurpose::Base && it.taken_at().is_some())
    };
    let is_whole = repository.source.is_some()
        && repository.backups.contains(&base.backup)
        && base.disks.iter().all(is_held);
    require(is_whole, key, "have the source, backup and snapshots of its base")
}
