//! Tracing spans that tag an action's log lines with its VM, task and request.

use pool_state::{
    Command, PoolState,
    command::{MigrationCommand, VmCommand, VmMemoryMoved},
    reconcile::HostAction,
};
use proto::{MigrationId, Subject, TaskId, VmId, VolumeId};

/// Returns the tracing span for a reconciler action, which tags its log lines with the VM, task and request ids.
pub fn span_of(state: &PoolState, action: &HostAction) -> tracing::Span {
    let (vm, task) = subject(state, action);
    let request = task.and_then(|task| state.tasks.get(&task)).map(|task| task.request_id.as_str());
    tracing::info_span!(
        "action",
        vm = vm.map(tracing::field::display),
        task = task.map(tracing::field::display),
        request = request.filter(|request| !request.is_empty()),
    )
}

fn subject(state: &PoolState, action: &HostAction) -> (Option<VmId>, Option<TaskId>) {
    let of_vm = |vm: VmId| (Some(vm), state.vms.get(&vm).and_then(|vm| vm.task));
    let of_migration = |id: MigrationId| {
        let migration = state.migrations.get(&id);
        (migration.map(|migration| migration.vm), migration.map(|migration| migration.task))
    };
    let of_volume = |volume: &VolumeId| {
        let service = state.volumes.get(volume).and_then(|volume| volume.service.as_ref());
        (
            None,
            service.and_then(|service| {
                service.transfer_session.map(|transfer_session| transfer_session.task).or(service.task)
            }),
        )
    };
    match action {
        HostAction::Start { process }
        | HostAction::Stop { process, .. }
        | HostAction::Destroy { process, .. }
        | HostAction::Pause { process }
        | HostAction::Resume { process }
        | HostAction::SaveMemory { process }
        | HostAction::EndSave { process }
        | HostAction::UseMemory { process }
        | HostAction::SetDevices { process, .. }
        | HostAction::UpdateVolumes { process, .. } => match &process.subject {
            Subject::Vm(vm) => of_vm(*vm),
            Subject::Volume(volume) => of_volume(volume),
        },
        HostAction::PrepareIncoming { migration }
        | HostAction::StartOutgoing { migration }
        | HostAction::ProposeCommit { migration, .. }
        | HostAction::ReportCommitted { migration }
        | HostAction::ResumeAfterAbort { migration }
        | HostAction::ActivateIncoming { migration }
        | HostAction::WithdrawMigration { migration, .. }
        | HostAction::TakeBack { migration } => of_migration(*migration),
        HostAction::SnapshotVm { snapshot, .. } => {
            let snapshot = state.vm_snapshots.get(snapshot);
            (snapshot.map(|snapshot| snapshot.vm), snapshot.map(|snapshot| snapshot.task()))
        }
        HostAction::CopySnapshot { transfer_session, .. } => (None, Some(transfer_session.task)),
        HostAction::Scrub { volume, .. } | HostAction::EndScrub { volume, .. } => {
            (None, state.volumes.get(volume).and_then(|volume| volume.scrub).map(|scrub| scrub.task))
        }
        HostAction::Work { volume, .. } => of_volume(volume),
        HostAction::Report(command) => match command {
            Command::Vm(VmCommand::VmRunning { vm, .. })
            | Command::Vm(VmCommand::VmStopped { vm, .. })
            | Command::Vm(VmCommand::VmFailed { vm, .. })
            | Command::Vm(VmCommand::VmShortOfSpace { vm, .. })
            | Command::Vm(VmCommand::VmSeedRead { vm, .. })
            | Command::Vm(VmCommand::VmStaysFrozen { vm, .. })
            | Command::Vm(VmCommand::GuestAgentResponded { vm, .. })
            | Command::Vm(VmCommand::VmMemoryMoved(VmMemoryMoved { vm, .. }))
            | Command::Vm(VmCommand::PlugVmDisk { vm, .. })
            | Command::Vm(VmCommand::VmDiskReleased { vm, .. })
            | Command::Vm(VmCommand::PlugVmNic { vm, .. })
            | Command::Vm(VmCommand::VmMemory { vm, .. })
            | Command::Vm(VmCommand::VmNicReleased { vm, .. })
            | Command::Vm(VmCommand::RestartVm { vm, .. }) => of_vm(*vm),
            Command::Migration(MigrationCommand::MigrationSourceReady { migration, .. })
            | Command::Migration(MigrationCommand::MigrationPrepared { migration, .. })
            | Command::Migration(MigrationCommand::MigrationCopying { migration })
            | Command::Migration(MigrationCommand::MigrationPaused { migration })
            | Command::Migration(MigrationCommand::MigrationAbort { migration, .. })
            | Command::Migration(MigrationCommand::MigrationDone { migration, .. }) => {
                of_migration(*migration)
            }
            _ => (None, None),
        },
    }
}
