//! The replica server's interface to the pool: attachment checks and proposals.

use super::handover::Handovers;
use crate::health::storage_link::Probes;
use pool_state::{PoolState, storage_link::Verdict};
use poold_core::consensus::{ProposeError, ProposeMeta, ReadError};
use poold_core::context::NodeContext;
use poold_core::sync::lock;
use proto::v1::RenewGuestRequest;
use proto::v1::lease_service_client::LeaseServiceClient;
use proto::{Epoch, StoreId, VolumeId};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use storage::LeaseGrant;
use storage::{
    AttachRefused, Attachment, Authority, BoxFuture, ProposalError, ResyncTerms, VolumeProposal, VolumeView,
};
use store_adapter::attachments::{Terms, accepted, attachment, refused};
use tokio::runtime::Handle;

/// Timeout for the leader's answer to a guest's renewal. The process asks again meanwhile.
const RENEW_TIMEOUT: Duration = Duration::from_secs(2);

/// Implements a replica server's [`Authority`] on top of the replicated pool state.
#[derive(Clone)]
pub struct PoolAuthority {
    context: NodeContext,
    store: StoreId,
    handovers: Handovers,
    /// The last time at which this host reached too few replicas to evict one.
    cut_off_at: Arc<Mutex<Option<Instant>>>,
    /// The daemon's runtime. Connections to other hosts are tied to the runtime that opens them, and a store's runtime
    /// may end before the daemon's.
    runtime: Handle,
    /// The runtime for guest leases.
    control: Handle,
}

impl PoolAuthority {
    /// Creates the object through which one of this host's stores authorizes owners against the pool state. Must be
    /// called on the daemon's runtime.
    pub fn new(context: NodeContext, store: StoreId, handovers: Handovers) -> Self {
        let (runtime, control) = (Handle::current(), poold_core::control::runtime());
        Self { context, store, handovers, cut_off_at: Arc::default(), runtime, control }
    }

    async fn attach(&self, volume: VolumeId, epoch: Epoch) -> Result<Attachment, AttachRefused> {
        let local = self.context.consensus.local();
        if local.volumes.get(&volume).is_some_and(|volume| volume.epoch >= epoch) {
            return self.admit(&local, volume, epoch);
        }
        // The attaching owner's epoch is not yet in this host's pool state, so fetch the current state with a
        // linearizable read.
        let consensus = self.context.consensus.clone();
        let unavailable = |cause: String| AttachRefused::Unavailable { cause };
        let read = self.runtime.spawn(async move { consensus.read_linearizable().await }).await;
        let state = read.map_err(|error| unavailable(error.to_string()))?;
        let state = state.map_err(|error| unavailable(error.to_string()))?;
        self.admit(&state, volume, epoch)
    }

    fn admit(&self, state: &PoolState, volume: VolumeId, epoch: Epoch) -> Result<Attachment, AttachRefused> {
        let attachment = attachment(state, self.store, volume, epoch)?;
        if !self.handovers.admit(state, volume) {
            return Err(AttachRefused::Unavailable { cause: "the VM is returning to its source".to_owned() });
        }
        Ok(attachment)
    }

    /// Returns the reason why an owner's eviction of `store` is not forwarded now, if there is one.
    async fn eviction_obstacle(
        &self,
        state: &PoolState,
        volume: VolumeId,
        store: StoreId,
    ) -> Option<&'static str> {
        let since_outage = || {
            let since_cut = lock(&self.cut_off_at).map(|at| at.elapsed());
            since_cut.into_iter().chain(self.context.consensus.since_outage()).min()
        };
        match Probes::new(state, self.context.host).judge(volume, store, since_outage).await {
            Verdict::Forward => None,
            Verdict::Reconnecting => Some("the replicas are reconnecting after an outage"),
            Verdict::CutOff => {
                *lock(&self.cut_off_at) = Some(Instant::now());
                Some("this host reaches too few replicas to evict one")
            }
        }
    }

    async fn decide(&self, proposal: VolumeProposal) -> Result<VolumeView, ProposalError> {
        let state = self.context.consensus.local();
        // An outdated proposal goes to the pool, whose answer brings the owner up to date.
        if let VolumeProposal::RemoveFromIsr { volume, epoch, isr_version, store, .. } = proposal
            && state.volumes.get(&volume).is_some_and(|it| it.epoch <= epoch && it.isr_version <= isr_version)
            && let Some(cause) = self.eviction_obstacle(&state, volume, store).await
        {
            return Err(ProposalError::Unavailable { cause: cause.to_owned() });
        }
        let Terms { volume, epoch, isr_version, command } = Terms::of(proposal);
        let meta = ProposeMeta { request_id: None, principal: self.context.host.to_string() };
        let unavailable = |cause: String| ProposalError::Unavailable { cause };
        match self.context.consensus.propose(command, meta).await {
            Ok((index, _)) => {
                let state =
                    self.context.applied(index).await.map_err(|error| unavailable(error.to_string()))?;
                accepted(&state, volume, epoch)
            }
            Err(ProposeError::Rejected(rejection)) => {
                let state = self.context.consensus.read_linearizable().await;
                let state = state.map_err(|error: ReadError| unavailable(error.to_string()))?;
                Err(refused(&state, volume, epoch, isr_version, &rejection))
            }
            Err(error @ ProposeError::Invalid { .. }) => {
                Err(ProposalError::Refused { cause: error.to_string() })
            }
            Err(error @ (ProposeError::NoQuorum | ProposeError::Unknown | ProposeError::Stopped { .. })) => {
                Err(unavailable(error.to_string()))
            }
        }
    }
}

impl Authority for PoolAuthority {
    fn attachment(&self, volume: VolumeId, epoch: Epoch) -> BoxFuture<'_, Result<Attachment, AttachRefused>> {
        Box::pin(self.attach(volume, epoch))
    }

    fn renew_lease(
        &self,
        volume: VolumeId,
        epoch: Epoch,
        process: Epoch,
    ) -> BoxFuture<'_, Option<LeaseGrant>> {
        let request =
            RenewGuestRequest { volume_id: volume.0, volume_epoch: epoch.0, process_epoch: process.0 };
        let consensus = self.context.consensus.clone();
        let renewed = self.control.spawn(async move {
            let (clients, leader) = (consensus.clients(), consensus.leader()?);
            let call = |channel| async move { LeaseServiceClient::new(channel).renew_guest(request).await };
            let answer = tokio::time::timeout(RENEW_TIMEOUT, clients.on_any_link(leader, "", call))
                .await
                .ok()?
                .ok()?
                .into_inner();
            (answer.ttl_ms > 0).then_some(LeaseGrant { ttl_ms: answer.ttl_ms, lease_ms: answer.lease_ms })
        });
        Box::pin(async { renewed.await.ok()? })
    }

    fn resync_terms(&self, volume: VolumeId) -> ResyncTerms {
        let state = self.context.consensus.local();
        let rank = state.volumes.get(&volume).map_or(usize::MAX, |volume| state.resync_rank(volume));
        ResyncTerms { rank, bytes_per_s: state.settings.resync_bytes_per_s }
    }

    fn propose(&self, proposal: VolumeProposal) -> BoxFuture<'_, Result<VolumeView, ProposalError>> {
        let authority = self.clone();
        let decided = self.runtime.spawn(async move { authority.decide(proposal).await });
        Box::pin(async {
            decided.await.unwrap_or_else(|error| Err(ProposalError::Unavailable { cause: error.to_string() }))
        })
    }
}
