//! Creates a VM without a template.

use crate::views;
use pool_state::{
    Command, Outcome,
    command::CreateVm,
    state::{TaskKind, TaskState},
};
use poold_core::convert::metadata;
use poold_core::{auth::Principal, context::NodeContext, convert::spec, status::detailed};
use poold_host::{images::firmware, transfers::VolumeTransfers};
use proto::{
    ByteCount, TaskId,
    v1::{self, CreateVmRequest},
};
use std::time::Duration;
use tonic::{Code, Status};

/// Time for the leader to create a VM with its empty disks. It takes one entry per disk, unless the leader changes.
const PROVISIONING_TIMEOUT: Duration = Duration::from_secs(20);

/// Creates a VM and returns its description.
pub async fn create(
    transfers: &VolumeTransfers,
    principal: &Principal,
    mut request: CreateVmRequest,
) -> Result<v1::Vm, Status> {
    let context = &transfers.context;
    let state = context.read().await?;
    let notes = match views::answered(&state, request.meta.as_ref()) {
        None => {
            transfers.match_secure_boot(principal, &state, request.spec.as_mut()).await?;
            transfers.choose_machine(principal, &state, &mut request).await?
        }
        // The disk of a retried request is attached by now, so the same command can't be built again.
        Some(Outcome::Vm(vm))
            if state.vm(vm).is_ok_and(|vm| vm.name == request.name && vm.spec.pc.is_some()) =>
        {
            return Ok(views::vm(&state, views::found(state.vm(vm))?));
        }
        Some(Outcome::Task(task))
            if !request.new_disk_bytes.is_empty()
                && state.task(task).is_ok_and(|task| {
                    task.kind == TaskKind::VmCreate && task.object == format!("vm {}", request.name)
                }) =>
        {
            return provisioned(context, task, &request.name).await;
        }
        Some(_) => Vec::new(),
    };
    let spec = spec::from_create_request(&state, &request)?;
    firmware::ensure(context, principal, &spec).await?;
    let more = request.new_disk_bytes.iter().copied().map(ByteCount).collect();
    let command =
        CreateVm { name: request.name.clone(), spec }.command(ByteCount(request.disk_size_bytes), more);
    let command = Command::from(command).with_metadata(metadata::requested(request.metadata));
    match context.change(principal, request.meta, command).await? {
        (Outcome::Vm(vm), state) => {
            Ok(views::with_notes(views::vm(&state, views::found(state.vm(vm))?), notes))
        }
        (Outcome::Task(task), _) => {
            Ok(views::with_notes(provisioned(context, task, &request.name).await?, notes))
        }
        (outcome, _) => Err(views::unexpected(outcome)),
    }
}

/// Waits until a VM's provisioning task has succeeded, and returns the VM's description.
async fn provisioned(context: &NodeContext, task: TaskId, vm: &str) -> Result<v1::Vm, Status> {
    let mut states = context.consensus.watch();
    let ended = states.wait_for(|state| !state.provisionings.contains(&task));
    drop(tokio::time::timeout(PROVISIONING_TIMEOUT, ended).await);
    let state = context.consensus.local();
    let (code, cause) = match &views::found(state.task(task))?.state {
        TaskState::Done => return Ok(views::vm(&state, views::found(state.resolve_vm(vm))?)),
        TaskState::Running => (Code::DeadlineExceeded, "it is still being created"),
        TaskState::Failed { problem } => (Code::FailedPrecondition, problem.as_str()),
        TaskState::Cancelled => (Code::FailedPrecondition, "its creation was cancelled"),
    };
    Err(detailed(
        code,
        "VM_NOT_CREATED",
        &format!("vm {vm}"),
        &format!("see `poolctl task show {task}`"),
        cause,
    ))
}
