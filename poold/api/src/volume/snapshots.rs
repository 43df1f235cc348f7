//! The gRPC service `SnapshotService`, and the revert and clone calls of `VolumeService`.

use crate::{rpc::pagination, views};
use pool_state::scope::HIDDEN;
use pool_state::{Command, command::VolumeCommand};
use poold_core::auth::Principal;
use poold_core::auth::require_user;
use poold_core::context::NodeContext;
use proto::SnapshotId;
use proto::v1::{
    CloneVolumeRequest, CreateSnapshotRequest, ListSnapshotsRequest, ListSnapshotsResponse, RequestMeta,
    Snapshot, SnapshotChangeRequest, SnapshotRef, Task, snapshot_service_server::SnapshotService,
};
use tonic::{Request, Response, Status};

/// gRPC service `SnapshotService`.
pub struct SnapshotApi {
    context: NodeContext,
}

impl SnapshotApi {
    pub fn new(context: NodeContext) -> Self {
        Self { context }
    }
}

async fn begin(
    context: &NodeContext,
    principal: &Principal,
    meta: Option<RequestMeta>,
    command: Command,
) -> Result<Task, Status> {
    let (outcome, state) = context.change(principal, meta, command).await?;
    views::task_begun(&state, outcome)
}

/// Starts a task that operates on one snapshot. A retry returns the original task even if that has already deleted the
/// snapshot.
pub async fn begin_with(
    context: &NodeContext,
    principal: &Principal,
    (meta, snapshot): (Option<RequestMeta>, &str),
    command: impl FnOnce(SnapshotId) -> VolumeCommand,
) -> Result<Task, Status> {
    let before = context.read().await?;
    match views::to_work_on(&before, meta.as_ref(), before.resolve_snapshot(snapshot))? {
        Ok(snapshot) => begin(context, principal, meta, Command::Volume(command(snapshot.id))).await,
        Err(task) => Ok(task),
    }
}

/// Reverts a volume to a snapshot.
pub async fn revert(
    context: &NodeContext,
    principal: &Principal,
    request: SnapshotChangeRequest,
) -> Result<Task, Status> {
    let SnapshotChangeRequest { meta, snapshot } = request;
    let command = |snapshot| VolumeCommand::RevertVolume { snapshot };
    begin_with(context, principal, (meta, &snapshot), command).await
}

/// Creates a volume as a linked clone of a snapshot.
pub async fn make_clone(
    context: &NodeContext,
    principal: &Principal,
    request: CloneVolumeRequest,
) -> Result<Task, Status> {
    let CloneVolumeRequest { meta, snapshot, name, .. } = request;
    let command = |snapshot| VolumeCommand::CloneVolume { snapshot, name };
    begin_with(context, principal, (meta, &snapshot), command).await
}

#[tonic::async_trait]
impl SnapshotService for SnapshotApi {
    async fn create(&self, request: Request<CreateSnapshotRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let CreateSnapshotRequest { meta, volume, name } = request.into_inner();
        let volume = views::found(self.context.read().await?.resolve_volume(&volume))?.id;
        let command = Command::Volume(VolumeCommand::TakeSnapshot { volume, name });
        Ok(Response::new(begin(&self.context, &principal, meta, command).await?))
    }

    async fn list(
        &self,
        request: Request<ListSnapshotsRequest>,
    ) -> Result<Response<ListSnapshotsResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let volume = match request.get_ref().volume.as_str() {
            "" => None,
            name => Some(views::found(state.resolve_volume(name))?.id),
        };
        let is_meant = |snapshot: &&pool_state::state::Snapshot| {
            volume.is_none_or(|id| snapshot.volume == id)
                && state.is_whole(snapshot)
                && snapshot.name != HIDDEN
        };
        let snapshots = state.snapshots.values().filter(is_meant);
        let page = pagination::candidates(request.get_ref(), snapshots, |snapshot| snapshot.id.0);
        let snapshots = page.map(|snapshot| views::snapshot(&state, snapshot)).collect();
        pagination::answer(
            request.get_ref(),
            ListSnapshotsResponse { revision: state.revision, snapshots, ..Default::default() },
        )
    }

    async fn show(&self, request: Request<SnapshotRef>) -> Result<Response<Snapshot>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let snapshot = views::found(state.resolve_snapshot(&request.get_ref().r#ref))?;
        Ok(Response::new(views::snapshot(&state, snapshot)))
    }

    async fn delete(&self, request: Request<SnapshotChangeRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let SnapshotChangeRequest { meta, snapshot } = request.into_inner();
        let command = |snapshot| VolumeCommand::DeleteSnapshot { snapshot };
        Ok(Response::new(begin_with(&self.context, &principal, (meta, &snapshot), command).await?))
    }
}

/// Starts a full clone of a snapshot. The task survives the failure of the client or any host.
pub async fn begin_copy(
    context: &NodeContext,
    principal: &Principal,
    request: CloneVolumeRequest,
) -> Result<Task, Status> {
    let CloneVolumeRequest { meta, snapshot, name, replicas, full: _ } = request;
    let replicas = (replicas > 0).then_some(replicas);
    let command = |snapshot| VolumeCommand::CopySnapshot { snapshot, name, replicas };
    begin_with(context, principal, (meta, &snapshot), command).await
}
