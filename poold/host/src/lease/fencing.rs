//! Keeps the pool's record of whether this host's guests depend on its lease up to date.

use super::held::Lease;
use crate::supervisor::{ProcessStatus, Supervisor};
use pool_state::{PoolState, command::HostCommand, state::Unfenced};
use poold_core::context::NodeContext;
use proto::NetworkId;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// Number of checks after which the log names the processes and routers that keep the host unfenced.
const PATIENT_CHECKS: u32 = 10;

/// Checks the record at each extension of the lease, until the node stops.
pub async fn run(
    context: &NodeContext,
    supervisor: &Supervisor,
    lease: &watch::Sender<Lease>,
    routers: watch::Receiver<BTreeMap<NetworkId, u64>>,
) {
    let (host, mut deadlines) = (context.host, lease.subscribe());
    let work = async {
        let mut failed_checks = 0;
        while deadlines.changed().await.is_ok() {
            let (state, deadline_ns) = (context.consensus.local(), deadlines.borrow().deadline_ns);
            if state.is_fencing_outdated(host) {
                failed_checks = 0;
                context.report(HostCommand::UpdateFencing { host }.into()).await;
            } else if let Some(&Unfenced::Ending { since }) = state.unfenced.get(&host) {
                let is_fenced = |status: &ProcessStatus| {
                    status.is_configured
                        && status.fenced_revision.is_none_or(|revision| revision >= since)
                        && status.lease_deadline_ns <= deadline_ns
                };
                let processes = supervisor.processes().into_iter();
                let vms = processes.filter(|it| !it.status.as_ref().is_some_and(is_fenced));
                let vms = vms.filter_map(|it| it.key.subject.vm());
                let vms = vms.map(|id| {
                    state.vms.get(&id).map_or_else(|| id.to_string(), |vm| format!("vm {}", vm.name))
                });
                let open = state.routers_on(host).filter(|id| routers.borrow().get(id) < Some(&since));
                let open = open.map(|id| format!("the router of network {}", state.network_name(id)));
                let unfenced: Vec<String> = vms.chain(open).collect();
                if unfenced.is_empty() {
                    context.report(HostCommand::FencingRestored { host, since }.into()).await;
                    continue;
                }
                failed_checks += 1;
                if failed_checks == PATIENT_CHECKS {
                    tracing::warn!(?unfenced, "this host's VMs are unprotected until these follow its lease");
                }
            }
        }
    };
    context.shutdown.run_until_cancelled(async { tokio::join!(work, announce(context, lease)) }).await;
}

/// Repeats the current lease whenever the setting or the record changes, so that no step waits for the next renewal.
async fn announce(context: &NodeContext, lease: &watch::Sender<Lease>) {
    let setting =
        |state: &PoolState| (state.settings.ha_disarmed, state.unfenced.get(&context.host).copied());
    let mut states = context.consensus.watch();
    let mut known = setting(&states.borrow());
    while let Ok(changed) =
        states.wait_for(|state| setting(state) != known).await.map(|state| setting(&state))
    {
        known = changed;
        lease.send_if_modified(|lease| lease.deadline_ns != 0);
    }
}
