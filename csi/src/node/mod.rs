//! The CSI service `Node`.

mod disk;
mod file_system;
mod mounts;
mod system;
mod volumes;

use crate::arguments::required;
use crate::operations::{Operations, blocking};
use crate::wire::{self, Empty, Reply, node_rpc::Type, node_server::Node};
use tonic::{Request, Response};

const CAPABILITIES: [Type; 4] =
    [Type::StageUnstageVolume, Type::GetVolumeStats, Type::ExpandVolume, Type::SingleNodeMultiWriter];

pub struct NodeService {
    info: wire::NodeInfo,
    volumes: Operations,
}

impl NodeService {
    pub fn new(node_id: String, max_volumes_per_node: i64) -> Self {
        Self { info: wire::NodeInfo { node_id, max_volumes_per_node }, volumes: Operations::default() }
    }
}

#[tonic::async_trait]
impl Node for NodeService {
    async fn node_get_capabilities(&self, _: Request<Empty>) -> Reply<wire::NodeCapabilities> {
        let capability = |it: Type| wire::NodeCapability { rpc: Some(wire::NodeRpc { r#type: it.into() }) };
        Ok(Response::new(wire::NodeCapabilities { capabilities: CAPABILITIES.map(capability).into() }))
    }

    async fn node_get_info(&self, _: Request<Empty>) -> Reply<wire::NodeInfo> {
        Ok(Response::new(self.info.clone()))
    }

    async fn node_stage_volume(&self, request: Request<wire::StageRequest>) -> Reply<Empty> {
        let id = required("volume_id", &request.get_ref().volume_id)?;
        self.volumes.run("stage", id, blocking(move || volumes::stage(request.get_ref()))).await
    }

    async fn node_unstage_volume(&self, request: Request<wire::UnstageRequest>) -> Reply<Empty> {
        let id = required("volume_id", &request.get_ref().volume_id)?;
        self.volumes.run("unstage", id, blocking(move || volumes::unstage(request.get_ref()))).await
    }

    async fn node_publish_volume(&self, request: Request<wire::PublishRequest>) -> Reply<Empty> {
        let id = required("volume_id", &request.get_ref().volume_id)?;
        self.volumes.run("publish", id, blocking(move || volumes::publish(request.get_ref()))).await
    }

    async fn node_unpublish_volume(&self, request: Request<wire::UnpublishRequest>) -> Reply<Empty> {
        let id = required("volume_id", &request.get_ref().volume_id)?;
        self.volumes.run("unpublish", id, blocking(move || volumes::unpublish(request.get_ref()))).await
    }

    async fn node_expand_volume(
        &self,
        request: Request<wire::NodeExpandRequest>,
    ) -> Reply<wire::NodeExpandResponse> {
        let id = required("volume_id", &request.get_ref().volume_id)?;
        self.volumes.run("expand", id, blocking(move || volumes::expand(request.get_ref()))).await
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<wire::StatsRequest>,
    ) -> Reply<wire::StatsResponse> {
        required("volume_id", &request.get_ref().volume_id)?;
        blocking(move || volumes::stats(request.get_ref())).await.map(Response::new)
    }
}
