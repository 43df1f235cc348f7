//! gRPC `LeaseService`, which passes other hosts' renewals to the leader task.

use super::LeaderHandle;
use super::leader::Grant;
use poold_core::auth::require_host;
use poold_core::clock::pool_ms;
use poold_core::context::NodeContext;
use proto::{
    HostId,
    v1::{RenewLeaseRequest, RenewLeaseResponse, lease_service_server::LeaseService},
};
use tonic::{Request, Response, Status};

/// Implementation of the gRPC `LeaseService`.
pub struct LeaseApi {
    context: NodeContext,
    leader: LeaderHandle,
}

impl LeaseApi {
    pub fn new(context: NodeContext, leader: LeaderHandle) -> Self {
        Self { context, leader }
    }
}

#[tonic::async_trait]
impl LeaseService for LeaseApi {
    async fn renew(
        &self,
        request: Request<RenewLeaseRequest>,
    ) -> Result<Response<RenewLeaseResponse>, Status> {
        let caller = require_host(&request)?;
        let host = HostId(request.get_ref().host_id);
        // A host may renew only its own lease.
        if caller != host {
            return Err(Status::permission_denied(format!("{caller} asked for the lease of {host}")));
        }
        self.leader.clocks.note(host, request.get_ref().clock_ms);
        let Grant { ttl_ms, lease_ms } = self.leader.renew(&self.context.consensus, host).await;
        let leader_id = self.context.consensus.leader().map_or(0, |leader| leader.0);
        let applied_index = self.context.consensus.complete_revision();
        Ok(Response::new(RenewLeaseResponse {
            ttl_ms,
            lease_ms,
            leader_id,
            applied_index,
            pool_ms: pool_ms(),
        }))
    }
}
