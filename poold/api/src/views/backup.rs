//! The parts of the API messages for VMs and tasks that concern backups.

use pool_state::{
    PoolState,
    state::{BackupSource, BackupWork},
};
use proto::{TaskId, VmId, v1};

/// Returns a VM's newest backup, and a problem on any of its targets.
pub(super) fn of_vm(state: &PoolState, vm: VmId) -> Option<v1::VmBackup> {
    let repositories = || state.repositories_of(BackupSource::Vm(vm));
    let newest = repositories().max_by_key(|repository| repository.last_ms)?;
    let problem = repositories().find_map(|repository| {
        let problem = repository.damage().or_else(|| repository.problem())?;
        Some(format!("target {}: {problem}", state.backup_target_name(repository.key.target)))
    });
    Some(v1::VmBackup {
        last_ms: newest.last_ms,
        target: state.backup_target_name(newest.key.target),
        problem: problem.unwrap_or_default(),
    })
}

/// Returns what a backup task is doing.
pub(super) fn phase(state: &PoolState, task: TaskId) -> &'static str {
    let Some(job) = state.backup_jobs.get(&task) else { return "" };
    match job.work {
        _ if job.snapshot_task.is_some() => "taking a snapshot",
        _ if job.replacement.is_some() => "replacing the VM",
        _ if job.test_vm.is_some() => "booting",
        _ if job.host.is_none() => "queued",
        BackupWork::Save { read_all: true, .. } => "reading all data",
        BackupWork::Save { .. } => "reading changes",
        BackupWork::Copy { .. } => "copying",
        BackupWork::Delete { .. } | BackupWork::Forget { .. } => "deleting backups",
        BackupWork::Prune => "pruning",
        BackupWork::Verify { .. } => "verifying",
        BackupWork::Restore { .. } | BackupWork::Test { .. } => "restoring",
    }
}
