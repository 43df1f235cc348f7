//! The VM snapshot calls of `VmService`. A VM snapshot captures all disks at one instant.

use crate::views;
use pool_state::scope::HIDDEN;
use pool_state::{Command, PoolState, command::VmCommand, state::GuestFiles};
use poold_core::auth::Principal;
use poold_core::context::NodeContext;
use proto::v1::{self, RequestMeta, RevertVmRequest, SnapshotVmRequest, Task, VmSnapshotChangeRequest};
use proto::{VmId, VmSnapshotId};
use tonic::Status;

/// Builds the API message for a VM snapshot.
pub fn view(state: &PoolState, snapshot: &pool_state::state::VmSnapshot) -> v1::VmSnapshot {
    let not_frozen = match &snapshot.guest {
        GuestFiles::Running { why } => why.clone(),
        GuestFiles::ToFreeze | GuestFiles::Frozen => String::new(),
    };
    let firmware = state.vms.get(&snapshot.vm).and_then(|vm| vm.firmware_volume);
    let disks = snapshot.disks.iter().filter(|disk| Some(disk.volume) != firmware);
    v1::VmSnapshot {
        id: snapshot.id.0,
        name: snapshot.name.clone(),
        vm: state.vms.get(&snapshot.vm).map(|vm| vm.name.clone()).unwrap_or_default(),
        created_ms: snapshot.created_ms,
        state: if snapshot.is_ready() { "ready" } else { "taking" }.to_owned(),
        disks: disks.filter_map(|disk| disk.snapshot).map(|part| state.snapshot_name(part)).collect(),
        frozen: snapshot.guest == GuestFiles::Frozen,
        not_frozen,
        delete_ms: snapshot.delete_ms,
        description: snapshot.description.clone(),
        memory: snapshot.memory.is_some(),
    }
}

/// Lists the snapshots of one VM, or of all VMs.
pub fn list(state: &PoolState, vm: Option<VmId>) -> Vec<v1::VmSnapshot> {
    let is_meant = |snapshot: &&pool_state::state::VmSnapshot| vm.is_none_or(|vm| snapshot.vm == vm);
    state
        .vm_snapshots
        .values()
        .filter(is_meant)
        .filter(|it| !it.purpose.is_held() && it.name != HIDDEN)
        .map(|snapshot| view(state, snapshot))
        .collect()
}

async fn begin(
    context: &NodeContext,
    principal: &Principal,
    meta: Option<RequestMeta>,
    command: VmCommand,
) -> Result<Task, Status> {
    let (outcome, state) = context.change(principal, meta, Command::Vm(command)).await?;
    views::task_begun(&state, outcome)
}

/// Starts a task that operates on one VM snapshot.
async fn begin_with(
    context: &NodeContext,
    principal: &Principal,
    (meta, snapshot): (Option<RequestMeta>, &str),
    command: impl FnOnce(VmSnapshotId) -> VmCommand,
) -> Result<Task, Status> {
    let before = context.read().await?;
    match views::to_work_on(&before, meta.as_ref(), before.resolve_vm_snapshot(snapshot))? {
        Ok(snapshot) => begin(context, principal, meta, command(snapshot.id)).await,
        Err(task) => Ok(task),
    }
}

/// Starts taking a VM snapshot, with or without memory.
pub async fn create(
    context: &NodeContext,
    principal: &Principal,
    request: SnapshotVmRequest,
) -> Result<Task, Status> {
    let SnapshotVmRequest { meta, vm, name, no_freeze, memory, description } = request;
    let vm = views::found(context.read().await?.resolve_vm(&vm))?.id;
    let command = VmCommand::SnapshotVm { vm, name, freeze: !no_freeze, memory, description };
    begin(context, principal, meta, command).await
}

/// How long a resume waits for snapshot operations; shorter than a client's timeout.
const SNAPSHOT_WAIT: std::time::Duration = std::time::Duration::from_secs(4);

/// Waits until no snapshot of a suspended VM is being taken or deleted, since the pool refuses to resume it meanwhile.
pub async fn wait_until_resumable(context: &NodeContext, vm: &str) {
    let is_busy = |state: &PoolState| {
        let suspended = state.resolve_vm(vm).ok().filter(|vm| vm.is_suspended());
        let mut disks = suspended.iter().flat_map(|vm| vm.running_spec().volumes());
        disks.any(|disk| state.volumes.get(&disk).is_some_and(|disk| state.work_for(disk).is_some()))
    };
    // After the timeout, the pool's rejection explains the cause.
    let _ = tokio::time::timeout(SNAPSHOT_WAIT, context.consensus.watch().wait_for(|state| !is_busy(state)))
        .await;
}

/// Reverts a VM to a snapshot.
pub async fn revert(
    context: &NodeContext,
    principal: &Principal,
    request: RevertVmRequest,
) -> Result<Task, Status> {
    let RevertVmRequest { meta, snapshot, only_common_disks } = request;
    let command = |snapshot| VmCommand::RevertVm { snapshot, only_common: only_common_disks };
    begin_with(context, principal, (meta, &snapshot), command).await
}

/// Deletes a VM snapshot and returns its last description.
pub async fn delete(
    context: &NodeContext,
    principal: &Principal,
    request: VmSnapshotChangeRequest,
) -> Result<v1::VmSnapshot, Status> {
    let VmSnapshotChangeRequest { meta, snapshot } = request;
    let before = context.read().await?;
    let found = views::to_delete(&before, meta.as_ref(), before.resolve_vm_snapshot(&snapshot))?;
    let Some(found) = found else {
        return Ok(v1::VmSnapshot { name: snapshot, ..v1::VmSnapshot::default() });
    };
    let (shown, snapshot) = (view(&before, found), found.id);
    context.change(principal, meta, Command::Vm(VmCommand::DeleteVmSnapshot { snapshot })).await?;
    Ok(shown)
}
