//! The gRPC service `VolumeService`: creates, resizes, imports, exports, scrubs and deletes replicated volumes.

use super::trash;
use crate::agent::{Agents, Facts};
use crate::{
    rpc::pagination,
    views::{self, progress},
    volume::{nbd, snapshots},
};
use pool_state::scope::HIDDEN;
use poold_core::auth::require_user;
use poold_core::clock::pool_ms;
use poold_core::context::NodeContext;
use poold_core::convert::metadata;
use poold_host::supervisor::Supervisor;

use pool_state::{
    Command, Outcome, PoolState,
    command::{SetVolume, VolumeCommand},
    state::{Host, Volume as StoredVolume},
};
use poold_host::transfers::{Imported, PartStream, VolumeTransfers};
use proto::{
    ByteCount, HostId,
    v1::{
        self, CloneVolumeRequest, CreateVolumeRequest, DeleteVolumeRequest, ExportVolumeRequest,
        ImportVolumePart, ListTrashRequest, ListTrashResponse, ListVolumesRequest, ListVolumesResponse,
        MoveReplicaRequest, ResizeVolumeRequest, ScrubVolumeRequest, ServeNbdRequest, SetVolumeRequest,
        SnapshotChangeRequest, Task, TrashedVolume, UntrashVolumeRequest, Volume, VolumeChangeRequest,
        VolumeRef, volume_service_server::VolumeService,
    },
};
use std::sync::Arc;
use tonic::{Request, Response, Status, Streaming};

/// gRPC service `VolumeService`.
pub struct VolumeApi {
    context: NodeContext,
    copies: VolumeTransfers,
    agents: Agents,
}

impl VolumeApi {
    pub fn new(context: NodeContext, supervisor: Supervisor, agents: Agents) -> Self {
        Self { copies: VolumeTransfers { context: context.clone(), supervisor }, context, agents }
    }

    /// Collects facts from the hosts that own or store these volumes.
    async fn facts(&self, state: &PoolState, volumes: impl Iterator<Item = &StoredVolume>) -> Facts {
        let owner = |volume: &StoredVolume| volume.owner.map(|owner| owner.host);
        let replicas = |volume: &StoredVolume| {
            volume.replicas.iter().map(|store| state.host_of_store(*store)).collect::<Vec<_>>()
        };
        let hosts = volumes.flat_map(|volume| replicas(volume).into_iter().chain(owner(volume)));
        let is_up = |host: &HostId| state.hosts.get(host).is_some_and(Host::is_up);
        self.agents.facts_of(hosts.filter(is_up).collect::<Vec<_>>()).await
    }
}

/// Builds the API response for the volume that an applied command returned as its outcome.
fn changed((outcome, state): (Outcome, Arc<PoolState>)) -> Result<Response<Volume>, Status> {
    let Outcome::Volume(volume) = outcome else { return Err(views::unexpected(outcome)) };
    Ok(Response::new(views::volume(&state, views::found(state.volume(volume))?)))
}

#[tonic::async_trait]
impl VolumeService for VolumeApi {
    type ExportStream = PartStream;

    async fn import(
        &self,
        request: Request<Streaming<ImportVolumePart>>,
    ) -> Result<Response<Volume>, Status> {
        let principal = require_user(&request)?;
        let Imported { outcome, state, boot, .. } =
            self.copies.import(&principal, request.into_inner()).await?;
        let mut volume = changed((outcome, state))?;
        volume.get_mut().boot = boot;
        Ok(volume)
    }

    async fn export(&self, request: Request<ExportVolumeRequest>) -> Result<Response<PartStream>, Status> {
        let principal = require_user(&request)?;
        Ok(Response::new(self.copies.export(&principal, request.into_inner()).await?))
    }

    async fn create(&self, request: Request<CreateVolumeRequest>) -> Result<Response<Volume>, Status> {
        let principal = require_user(&request)?;
        let CreateVolumeRequest { meta, name, size_bytes, replicas, metadata } = request.into_inner();
        let replicas = (replicas > 0).then_some(replicas);
        let command =
            Command::Volume(VolumeCommand::CreateVolume { name, size: ByteCount(size_bytes), replicas })
                .with_metadata(metadata::requested(metadata));
        changed(self.context.change(&principal, meta, command).await?)
    }

    async fn list(
        &self,
        request: Request<ListVolumesRequest>,
    ) -> Result<Response<ListVolumesResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        // Query all hosts, since any of them may store data that belongs to no volume.
        let up = state.members().filter(|host| host.is_up()).map(|host| host.id);
        let facts = self.agents.facts_of(up).await;
        let view = |volume| progress::volume(&state, volume, &facts);
        let selector = metadata::selector(&request.get_ref().selector)?;
        let named = state.listed_volumes_named(&request.get_ref().names).into_iter();
        let selected = named.filter(|it| it.name != HIDDEN && selector.matches(&it.metadata.labels));
        let page = pagination::candidates(request.get_ref(), selected, |volume| volume.id.0);
        let volumes = page.map(view).collect();
        let unclaimed = if poold_core::scope::current().is_empty() {
            progress::unclaimed(&state, &facts)
        } else {
            Vec::new()
        };
        pagination::answer(
            request.get_ref(),
            ListVolumesResponse { revision: state.revision, volumes, unclaimed, ..Default::default() },
        )
    }

    async fn show(&self, request: Request<VolumeRef>) -> Result<Response<Volume>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let volume = views::found(state.resolve_volume(&request.get_ref().r#ref))?;
        let held = poold_host::backup::held_bytes(&self.copies, &state, volume.id);
        let (facts, backup_held_bytes) = tokio::join!(self.facts(&state, std::iter::once(volume)), held);
        Ok(Response::new(Volume { backup_held_bytes, ..progress::volume(&state, volume, &facts) }))
    }

    async fn delete(&self, request: Request<DeleteVolumeRequest>) -> Result<Response<Volume>, Status> {
        trash::delete(&self.context, request, |volume| VolumeCommand::DeleteVolume { volume })
            .await
            .map(Response::new)
    }

    async fn trash(&self, request: Request<DeleteVolumeRequest>) -> Result<Response<Volume>, Status> {
        trash::delete(&self.context, request, |volume| VolumeCommand::TrashVolume { volume })
            .await
            .map(Response::new)
    }

    async fn list_trash(
        &self,
        request: Request<ListTrashRequest>,
    ) -> Result<Response<ListTrashResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        pagination::answer(
            request.get_ref(),
            ListTrashResponse {
                revision: state.revision,
                volumes: trash::list(&state),
                ..Default::default()
            },
        )
    }

    async fn untrash(&self, request: Request<UntrashVolumeRequest>) -> Result<Response<Volume>, Status> {
        trash::restore(&self.context, request).await.map(Response::new)
    }

    async fn purge(&self, request: Request<DeleteVolumeRequest>) -> Result<Response<TrashedVolume>, Status> {
        trash::purge(&self.context, request).await.map(Response::new)
    }

    async fn resize(&self, request: Request<ResizeVolumeRequest>) -> Result<Response<Volume>, Status> {
        let principal = require_user(&request)?;
        let ResizeVolumeRequest { meta, volume, size_bytes } = request.into_inner();
        let volume = views::found(self.context.read().await?.resolve_volume(&volume))?.id;
        let command = Command::Volume(VolumeCommand::ResizeVolume { volume, size: ByteCount(size_bytes) });
        changed(self.context.change(&principal, meta, command).await?)
    }

    async fn raise_replicas(
        &self,
        request: Request<v1::RaiseReplicasRequest>,
    ) -> Result<Response<ListVolumesResponse>, Status> {
        let principal = require_user(&request)?;
        let before = self.context.read().await?;
        let meta = request.into_inner().meta;
        let (_, state) = self.context.change(&principal, meta, VolumeCommand::RaiseReplicas.into()).await?;
        let volumes = before.volumes_below_default().filter_map(|volume| state.volumes.get(&volume.id));
        let volumes = volumes.map(|volume| views::volume(&state, volume)).collect();
        Ok(Response::new(ListVolumesResponse { revision: state.revision, volumes, ..Default::default() }))
    }

    async fn set(&self, request: Request<SetVolumeRequest>) -> Result<Response<Volume>, Status> {
        let principal = require_user(&request)?;
        let request = request.into_inner();
        let before = self.context.read().await?;
        let resolved = before.resolve_volume(&request.volume);
        let volume = match views::to_change(&before, request.meta.as_ref(), resolved, Some)? {
            Ok(volume) => volume,
            Err(outcome) => return changed((outcome, before.clone())),
        };
        let SetVolumeRequest { meta, name, replicas, operations_per_s_max, bytes_per_s_max, .. } = request;
        let set = SetVolume {
            volume: volume.id,
            name,
            replicas,
            operations_per_s: operations_per_s_max,
            bytes_per_s: bytes_per_s_max,
        };
        changed(self.context.change(&principal, meta, VolumeCommand::SetVolume(set).into()).await?)
    }

    async fn explain(&self, request: Request<VolumeRef>) -> Result<Response<v1::VolumeExplanation>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let volume = views::found(state.resolve_volume(&request.get_ref().r#ref))?;
        let facts = self.facts(&state, std::iter::once(volume)).await;
        Ok(Response::new(progress::explanation(&state, volume, &facts, pool_ms())))
    }

    async fn revert(&self, request: Request<SnapshotChangeRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        Ok(Response::new(snapshots::revert(&self.context, &principal, request.into_inner()).await?))
    }

    async fn clone_snapshot(&self, request: Request<CloneVolumeRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let request = request.into_inner();
        let task = if request.full {
            snapshots::begin_copy(&self.context, &principal, request).await?
        } else {
            snapshots::make_clone(&self.context, &principal, request).await?
        };
        Ok(Response::new(task))
    }

    async fn scrub(&self, request: Request<ScrubVolumeRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let ScrubVolumeRequest { meta, volume, replica, bytes_per_s_max } = request.into_inner();
        let before = self.context.read().await?;
        let volume = views::found(before.resolve_volume(&volume))?.id;
        let replica = match replica.as_str() {
            "" => None,
            host => Some(views::found(before.resolve_host(host))?.id),
        };
        let bytes_per_s = (bytes_per_s_max > 0).then_some(bytes_per_s_max);
        let command = Command::Volume(VolumeCommand::ScrubVolume { volume, replica, bytes_per_s });
        let (outcome, state) = self.context.change(&principal, meta, command).await?;
        Ok(Response::new(views::task_begun(&state, outcome)?))
    }

    async fn move_replica(&self, request: Request<MoveReplicaRequest>) -> Result<Response<Task>, Status> {
        let (principal, request) = (require_user(&request)?, request.into_inner());
        let command = super::moves::command(&*self.context.read().await?, &request)?;
        let (outcome, state) = self.context.change(&principal, request.meta, command).await?;
        Ok(Response::new(views::task_begun(&state, outcome)?))
    }

    async fn serve_nbd(&self, request: Request<ServeNbdRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        Ok(Response::new(nbd::serve(&self.context, &principal, request.into_inner()).await?))
    }

    async fn stop_nbd(&self, request: Request<VolumeChangeRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        Ok(Response::new(nbd::stop(&self.context, &principal, request.into_inner()).await?))
    }
}
