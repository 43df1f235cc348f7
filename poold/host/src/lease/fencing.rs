//! Keeps the pool's record of whether this host's guests depend on its lease up to date.

use super::held::Lease;
use crate::supervisor::{ProcessStatus, Supervisor};
use pool_state::{command::HostCommand, state::Unfenced};
use poold_core::context::NodeContext;
use proto::NetworkId;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// Checks the record at each extension of the lease, until the node stops.
pub async fn run(
    context: &NodeContext,
    supervisor: &Supervisor,
    mut deadlines: watch::Receiver<Lease>,
    routers: watch::Receiver<BTreeMap<NetworkId, u64>>,
) {
    let host = context.host;
    let work = async {
        while deadlines.changed().await.is_ok() {
            let (state, deadline_ns) = (context.consensus.local(), deadlines.borrow().deadline_ns);
            if state.is_fencing_outdated(host) {
                context.report(HostCommand::UpdateFencing { host }.into()).await;
            } else if let Some(&Unfenced::Ending { since }) = state.unfenced.get(&host) {
                let is_fenced = |status: ProcessStatus| {
                    status.is_configured
                        && status.fenced_revision.is_none_or(|revision| revision >= since)
                        && status.lease_deadline_ns <= deadline_ns
                };
                let mut vms = supervisor.processes().into_iter().filter(|it| it.key.subject.vm().is_some());
                let are_routers_fenced =
                    state.routers_on(host).all(|id| routers.borrow().get(&id) >= Some(&since));
                if are_routers_fenced && vms.all(|process| process.status.is_some_and(is_fenced)) {
                    context.report(HostCommand::FencingRestored { host, since }.into()).await;
                }
            }
        }
    };
    context.shutdown.run_until_cancelled(work).await;
}
