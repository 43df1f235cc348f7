//! gRPC `LeaseService`, which passes other hosts' renewals to the leader task.

use super::LeaderHandle;
use pool_state::lease::GuestRenewal;
use poold_core::auth::require_host;
use poold_core::clock::pool_ms;
use poold_core::context::NodeContext;
use proto::{Epoch, VolumeId, v1::RenewGuestRequest};
use proto::{
    HostId,
    v1::{RenewLeaseRequest, RenewLeaseResponse, lease_service_server::LeaseService},
};
use storage::LeaseGrant;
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
        // Such a daemon can't read the snapshot that has replaced the log, so it would look up, but never act.
        if self.context.consensus.unfiltered().is_too_old(host, request.get_ref().feature_level) {
            return Err(Status::failed_precondition(format!(
                "{host} is too old for the pool: install a newer poold"
            )));
        }
        self.leader.clocks.note(host, request.get_ref().clock_ms);
        let LeaseGrant { ttl_ms, lease_ms } = self.leader.renew(&self.context.consensus, host).await;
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

    async fn renew_guest(
        &self,
        request: Request<RenewGuestRequest>,
    ) -> Result<Response<RenewLeaseResponse>, Status> {
        require_host(&request)?;
        let RenewGuestRequest { volume_id, volume_epoch, process_epoch } = request.into_inner();
        let renewal = GuestRenewal {
            volume: VolumeId(volume_id),
            volume_epoch: Epoch(volume_epoch),
            process_epoch: Epoch(process_epoch),
        };
        let LeaseGrant { ttl_ms, lease_ms } = self.leader.renew_guest(renewal).await;
        Ok(Response::new(RenewLeaseResponse { ttl_ms, lease_ms, ..Default::default() }))
    }
}
