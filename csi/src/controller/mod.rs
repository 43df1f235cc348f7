//! The CSI service `Controller`.
//!
//! `GetCapacity` is deliberately absent: volumes are thin, so free space does not say whether one can be created.

mod attachments;
mod ids;
mod parameters;
mod pool;
mod provisioning;
mod snapshots;
mod volumes;

pub use pool::Pool;

use crate::arguments::required;
use crate::operations::Operations;
use crate::wire::{self, Empty, Reply, controller_rpc::Type, controller_server::Controller};
use std::time::Duration;
use tonic::{Request, Response, Result};

const CAPABILITIES: [Type; 8] = [
    Type::CreateDeleteVolume,
    Type::PublishUnpublishVolume,
    Type::ListVolumes,
    Type::CreateDeleteSnapshot,
    Type::ListSnapshots,
    Type::CloneVolume,
    Type::ExpandVolume,
    Type::SingleNodeMultiWriter,
];

pub struct ControllerService {
    pool: Pool,
    unplug_timeout: Duration,
    volumes: Operations,
    snapshots: Operations,
}

impl ControllerService {
    pub fn new(pool: Pool, unplug_timeout: Duration) -> Self {
        Self { pool, unplug_timeout, volumes: Operations::default(), snapshots: Operations::default() }
    }

    async fn id_of(&self, name: &str) -> Result<String> {
        let name = required("name", name)?;
        Ok(ids::derive(&self.pool.selector().await?, &name))
    }
}

#[tonic::async_trait]
impl Controller for ControllerService {
    async fn controller_get_capabilities(&self, _: Request<Empty>) -> Reply<wire::ControllerCapabilities> {
        let rpcs = CAPABILITIES.map(|it| Some(wire::ControllerRpc { r#type: it.into() }));
        let capabilities = rpcs.map(|rpc| wire::ControllerCapability { rpc }).into();
        Ok(Response::new(wire::ControllerCapabilities { capabilities }))
    }

    async fn create_volume(&self, request: Request<wire::CreateVolumeRequest>) -> Reply<wire::VolumeEntry> {
        let id = self.id_of(&request.get_ref().name).await?;
        let work = provisioning::create(self.pool.clone(), id.clone(), request.into_inner());
        self.volumes.run("create", id, work).await
    }

    async fn delete_volume(&self, request: Request<wire::VolumeRef>) -> Reply<Empty> {
        let id = required("volume_id", &request.get_ref().volume_id)?;
        self.volumes.run("delete", id.clone(), volumes::delete(self.pool.clone(), id)).await
    }

    async fn controller_publish_volume(&self, request: Request<wire::AttachRequest>) -> Reply<Empty> {
        let id = required("volume_id", &request.get_ref().volume_id)?;
        self.volumes.run("attach", id, attachments::attach(self.pool.clone(), request.into_inner())).await
    }

    async fn controller_unpublish_volume(&self, request: Request<wire::DetachRequest>) -> Reply<Empty> {
        let id = required("volume_id", &request.get_ref().volume_id)?;
        let work = attachments::detach(self.pool.clone(), request.into_inner(), self.unplug_timeout);
        self.volumes.run("detach", id, work).await
    }

    async fn controller_expand_volume(
        &self,
        request: Request<wire::ExpandRequest>,
    ) -> Reply<wire::ExpandResponse> {
        let id = required("volume_id", &request.get_ref().volume_id)?;
        self.volumes.run("expand", id, volumes::expand(self.pool.clone(), request.into_inner())).await
    }

    async fn validate_volume_capabilities(
        &self,
        request: Request<wire::ValidateRequest>,
    ) -> Reply<wire::ValidateResponse> {
        volumes::validate(&self.pool, request.into_inner()).await.map(Response::new)
    }

    async fn list_volumes(&self, request: Request<wire::ListVolumesRequest>) -> Reply<wire::VolumeList> {
        volumes::list(&self.pool, request.into_inner()).await.map(Response::new)
    }

    async fn create_snapshot(
        &self,
        request: Request<wire::CreateSnapshotRequest>,
    ) -> Reply<wire::SnapshotEntry> {
        let id = self.id_of(&request.get_ref().name).await?;
        let work = snapshots::create(self.pool.clone(), id.clone(), request.into_inner());
        self.snapshots.run("create snapshot", id, work).await
    }

    async fn delete_snapshot(&self, request: Request<wire::SnapshotRef>) -> Reply<Empty> {
        let id = required("snapshot_id", &request.get_ref().snapshot_id)?;
        self.snapshots.run("delete snapshot", id.clone(), snapshots::delete(self.pool.clone(), id)).await
    }

    async fn list_snapshots(
        &self,
        request: Request<wire::ListSnapshotsRequest>,
    ) -> Reply<wire::SnapshotList> {
        snapshots::list(&self.pool, request.into_inner()).await.map(Response::new)
    }
}
