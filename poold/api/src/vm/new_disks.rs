//! Creates the empty disks of a `SetVmRequest`.
//!
//! An entry creates only one volume, so each disk takes an entry of its own after the other settings. That entry also
//! attaches the disk, so no volume is ever orphaned. Its request ID is derived from the client's, so a retry adds only
//! the missing disks.

use crate::views;
use pool_state::{Command, PoolState, Rejection, command::VmCommand};
use poold_core::status::{detail, detailed};
use poold_core::{auth::Principal, clock::pool_ms, context::NodeContext};
use proto::v1::{RequestMeta, SetVmRequest};
use proto::{ByteCount, VmId};
use std::sync::Arc;
use tonic::{Code, Status};

fn commands(vm: VmId, request: &SetVmRequest) -> impl Iterator<Item = Command> {
    request.new_disk_bytes.iter().map(move |size| VmCommand::AddVmDisk { vm, size: ByteCount(*size) }.into())
}

/// Dry-runs `set` and the new disks, so that a request that can't be completed changes nothing.
pub fn check(state: &PoolState, set: &Command, request: &SetVmRequest) -> Result<(), Status> {
    if request.new_disk_bytes.is_empty() {
        return Ok(());
    }
    let vm = views::found(state.resolve_vm(&request.vm))?.id;
    let mut draft = state.clone();
    for command in std::iter::once(set.clone()).chain(commands(vm, request)) {
        (draft, _) = views::found(draft.rehearse(command, pool_ms()))?;
    }
    Ok(())
}

/// Adds the new disks to a VM that has the request's other settings in `state`. Returns the state with the disks.
pub async fn add(
    context: &NodeContext,
    principal: &Principal,
    (vm, mut state): (VmId, Arc<PoolState>),
    request: &SetVmRequest,
) -> Result<Arc<PoolState>, Status> {
    let request_id = request.meta.as_ref().map_or("", |meta| &meta.request_id);
    let is_named =
        [&request.vm, &request.name].iter().any(|name| state.resolve_vm(name).is_ok_and(|it| it.id == vm));
    for (added, command) in commands(vm, request).enumerate() {
        let derived = blake3::hash(format!("{request_id} disk {added}").as_bytes());
        let meta = (!request_id.is_empty()).then(|| RequestMeta { request_id: derived.to_string() });
        // The VM of a retry comes from the recorded outcome, which may be that of another request with this ID.
        if !is_named && views::answered(&state, meta.as_ref()).is_none() {
            return views::found(Err(Rejection::RequestIdReused {
                request_id: pool_state::state::request::client_id(request_id).to_owned(),
            }));
        }
        (_, state) = context
            .change(principal, meta, command)
            .await
            .map_err(|status| incomplete(status, added, request))?;
    }
    Ok(state)
}

/// Explains a rejection that a concurrent change has caused after the dry run. Errors that a retry may resolve are
/// returned unchanged.
fn incomplete(status: Status, added: usize, request: &SetVmRequest) -> Status {
    if !matches!(status.code(), Code::FailedPrecondition | Code::InvalidArgument | Code::NotFound) {
        return status;
    }
    let (detail, wanted) = (detail(&status), request.new_disk_bytes.len());
    let cause =
        format!("{} (new disks added: {added} of {wanted}; other settings applied)", status.message());
    detailed(Code::Aborted, &detail.reason, &format!("vm {}", request.vm), &detail.remedy, &cause)
}
