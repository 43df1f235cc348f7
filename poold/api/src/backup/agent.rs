//! The gRPC service `BackupAgentService`: makes another host's request to a target.

use futures::{StreamExt as _, stream::BoxStream};
use poold_core::auth::require_host;
use poold_host::backup::Targets;
use proto::v1::{BackupAgentEvent, BackupAgentRequest, backup_agent_service_server::BackupAgentService};
use tonic::{Request, Response, Status};

/// gRPC service `BackupAgentService`.
pub struct BackupAgentApi(pub Targets);

#[tonic::async_trait]
impl BackupAgentService for BackupAgentApi {
    type CallStream = BoxStream<'static, Result<BackupAgentEvent, Status>>;

    async fn call(&self, request: Request<BackupAgentRequest>) -> Result<Response<Self::CallStream>, Status> {
        require_host(&request)?;
        let malformed = |error: serde_json::Error| Status::invalid_argument(error.to_string());
        let target = serde_json::from_slice(&request.get_ref().target).map_err(malformed)?;
        let request = serde_json::from_slice(&request.get_ref().request).map_err(malformed)?;
        let events = self.0.events(self.0.context.host, &target, &request).await?.map(move |frame| {
            let (event, data) = frame?;
            Ok(BackupAgentEvent { event: serde_json::to_vec(&event).map_err(malformed)?, data })
        });
        Ok(Response::new(events.boxed()))
    }
}
