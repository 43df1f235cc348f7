//! What the standard health service says: the same as `/healthz`, of the whole server and of each of its services.

use poold_api::access::services;
use poold_api::metrics::Health;
use poold_core::consensus::Consensus;
use poold_core::looks;
use std::convert::Infallible;
use std::time::Duration;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

/// Between two looks while this host does not serve, and at least otherwise. Watchers hear of a change only.
const INTERVAL: Duration = Duration::from_millis(250);

/// The longest time between two looks while it serves: it may have slept, with its clocks.
const CALM_INTERVAL: Duration = Duration::from_secs(1);

/// The name that stands for the whole server.
const WHOLE: &str = "";

/// Tells the health of this host for as long as it is polled.
pub async fn report(consensus: Consensus, reporter: HealthReporter) -> Infallible {
    let (mut states, mut raft) = (consensus.watch(), consensus.raft().server_metrics());
    let mut told = None;
    loop {
        states.mark_unchanged();
        raft.mark_unchanged();
        let status = match Health::of(&consensus) {
            Health::Serving => ServingStatus::Serving,
            Health::Failing(_) => ServingStatus::NotServing,
        };
        if told.replace(status) != Some(status) {
            for service in services().chain([WHOLE]) {
                reporter.set_service_status(service, status).await;
            }
        }
        let wait = match status {
            // Without a change it fails only by silence.
            ServingStatus::Serving => consensus.trust_left().max(INTERVAL),
            _ => INTERVAL,
        };
        tokio::select! {
            Ok(()) = states.changed() => {}
            Ok(()) = raft.changed() => {}
            () = tokio::time::sleep(wait) => {}
            () = looks::next(CALM_INTERVAL) => {}
        }
    }
}
