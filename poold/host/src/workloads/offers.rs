//! Offers to take over the guests of armed migrations, for as long as this host is healthy.
//!
//! A handover can't be undone. Without a recent offer the source waits for the commit instead, so that a hung target
//! costs the guest a pause but no reboot. Safety does not depend on the offers' timing.

use super::{attach::attachments, execute::Executor};
use futures::future::join_all;
use pool_state::{
    PoolState,
    state::{Handover, Migration},
    workload::DesiredRunState,
};
use proto::{Subject, v1::OfferHandoverRequest};
use std::{sync::Arc, time::Duration};

/// Interval between offers. The source trusts each one for a second.
const INTERVAL: Duration = Duration::from_millis(100);

/// Time after which a pending write to the Raft log counts as a stalled disk, rather than a slow one.
const LOG_STALL_MAX: Duration = Duration::from_millis(1_500);

impl Executor {
    /// Repeats the offers until the node stops.
    pub(super) async fn offer_handovers(self: Arc<Self>) {
        let mut states = self.context.consensus.watch();
        let is_incoming =
            |it: &&Migration| it.target == self.context.host && it.handover == Some(Handover::Armed);
        let repeat = async {
            while states.wait_for(|state| state.running_migrations().any(|it| is_incoming(&it))).await.is_ok()
            {
                let state = self.context.consensus.local();
                let mut offers = Vec::new();
                for migration in state.running_migrations().filter(is_incoming) {
                    offers.push(self.offer_handover(&state, migration));
                }
                tokio::join!(join_all(offers), tokio::time::sleep(INTERVAL));
            }
        };
        self.context.shutdown.run_until_cancelled(repeat).await;
    }

    pub(super) async fn offer_handover(&self, state: &PoolState, migration: &Migration) {
        let is_healthy = self.context.consensus.log_stall() < LOG_STALL_MAX
            && self.lease.remaining() >= Duration::from_millis(state.settings.timing.lease_ttl_ms / 2);
        let workload = state
            .workload(Subject::Vm(migration.vm))
            .filter(|_| is_healthy && state.allows_handover(migration));
        let Some((workload, machine)) = workload.zip(self.supervisor.machine(migration.target_key())) else {
            return;
        };
        let request = OfferHandoverRequest {
            migration_id: migration.id.0,
            volumes: attachments(state, &workload.volumes(), self.context.host),
            paused: workload.wanted == DesiredRunState::Paused,
        };
        // The timeout keeps a hung process from delaying the offers of other migrations.
        if let Ok(Err(error)) = tokio::time::timeout(INTERVAL, machine.offer_handover(request)).await {
            tracing::debug!(migration = %migration.id, %error, "can't offer a handover");
        }
    }
}
