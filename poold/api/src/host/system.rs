//! The gRPC service `HostSystemService`: a host's operating system and log. Calls for another host are forwarded to it.
//!
//! Names are resolved in the local state, because these calls are needed most when quorum is lost.

use crate::{diagnostics, views};
use poold_core::{auth::require_user, context::NodeContext, hardware, status::detailed};
use poold_host::network::host_interfaces;
use proto::HostId;
use proto::v1::{
    HostLog, HostRef, HostSystem, host_system_service_client::HostSystemServiceClient,
    host_system_service_server::HostSystemService,
};
use std::time::Duration;
use tonic::{Code, Request, Response, Status, transport::Channel};

/// Timeout of a forwarded call; shorter than a client's timeout.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(4);

/// gRPC service `HostSystemService`.
pub struct HostSystemApi {
    context: NodeContext,
}

impl HostSystemApi {
    pub fn new(context: NodeContext) -> Self {
        Self { context }
    }

    /// Returns the ID and name of the requested host.
    fn host(&self, request: &Request<HostRef>) -> Result<(HostId, String), Status> {
        require_user(request)?;
        let state = self.context.consensus.local();
        views::found(state.resolve_host(&request.get_ref().r#ref)).map(|host| (host.id, host.name.clone()))
    }

    /// Makes a call on another host. Its failure is not `Unavailable`, which would make the client try every host.
    async fn forward<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        (host, name): (HostId, String),
        call: impl FnOnce(HostSystemServiceClient<Channel>, HostRef) -> F,
    ) -> Result<Response<T>, Status> {
        let failed = |reason: &str, cause: &str, remedy: &str| {
            detailed(Code::FailedPrecondition, reason, &format!("host {name}"), remedy, cause)
        };
        let unreachable = |cause: &str| {
            let remedy = "check that the host is up, and see `journalctl -u poold` there";
            failed("HOST_UNREACHABLE", &format!("it can't be queried: {cause}"), remedy)
        };
        let client = self.context.clients.system(host).map_err(|error| unreachable(&error.to_string()))?;
        match tokio::time::timeout(FORWARD_TIMEOUT, call(client, HostRef { r#ref: name.clone() })).await {
            Ok(Ok(response)) => Ok(Response::new(response.into_inner())),
            Ok(Err(status)) => Err(unreachable(status.message())),
            Err(_) => Err(unreachable("the call timed out")),
        }
    }
}

#[tonic::async_trait]
impl HostSystemService for HostSystemApi {
    async fn show(&self, request: Request<HostRef>) -> Result<Response<HostSystem>, Status> {
        let (id, name) = self.host(&request)?;
        if id != self.context.host {
            return self.forward((id, name), |mut client, host| async move { client.show(host).await }).await;
        }
        let interfaces = host_interfaces(&self.context).await;
        Ok(Response::new(HostSystem {
            host: name,
            cpu_model: hardware::cpu_model(),
            os: hardware::os_name(),
            kernel: hardware::kernel(),
            uptime_s: hardware::uptime_s(),
            interfaces: interfaces.map_err(|error| Status::internal(error.to_string()))?,
        }))
    }

    async fn log(&self, request: Request<HostRef>) -> Result<Response<HostLog>, Status> {
        let (id, name) = self.host(&request)?;
        if id != self.context.host {
            return self.forward((id, name), |mut client, host| async move { client.log(host).await }).await;
        }
        let data_dir = self.context.data_dir.clone();
        let text = tokio::task::spawn_blocking(move || diagnostics::daemon_log(&data_dir)).await;
        Ok(Response::new(HostLog { text: text.map_err(|error| Status::internal(error.to_string()))? }))
    }
}
