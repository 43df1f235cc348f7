//! Keeps the pool's record of whether this host's guests depend on its lease up to date.

use super::held::Lease;
use crate::supervisor::{ProcessStatus, Supervisor};
use pool_state::PoolState;
use pool_state::lease::{FencingStep, FencingView, ProcessLease};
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
            let view = || {
                let processes = supervisor.processes().into_iter();
                let processes =
                    processes.filter_map(|it| Some((it.key.subject.vm()?, it.status.and_then(lease_of))));
                FencingView { deadline_ns, processes: processes.collect(), routers: routers.borrow().clone() }
            };
            match state.fencing_step(host, view) {
                Some(FencingStep::Report(command)) => {
                    failed_checks = 0;
                    context.report(command.into()).await;
                }
                Some(FencingStep::Wait(unfenced)) => {
                    failed_checks += 1;
                    if failed_checks == PATIENT_CHECKS {
                        tracing::warn!(
                            ?unfenced,
                            "this host's VMs are unprotected until these follow its lease"
                        );
                    }
                }
                None => {}
            }
        }
    };
    context.shutdown.run_until_cancelled(async { tokio::join!(work, announce(context, lease)) }).await;
}

fn lease_of(status: ProcessStatus) -> Option<ProcessLease> {
    let lease =
        ProcessLease { fenced_revision: status.fenced_revision, deadline_ns: status.lease_deadline_ns };
    status.is_configured.then_some(lease)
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
