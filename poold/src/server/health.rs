//! Feeds the standard gRPC health service with the same status as `/healthz`, for the whole server and for each
//! service.

use poold_api::access::services;
use poold_api::metrics::Health;
use poold_core::consensus::Consensus;
use poold_core::polling;
use std::convert::Infallible;
use std::time::Duration;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

/// Interval between polls of this host's health while it is not serving, and the minimum interval while it is. gRPC
/// health watchers are notified only of changes.
const INTERVAL: Duration = Duration::from_millis(250);

/// Maximum interval between health checks while this host is serving. It is bounded because the machine may be
/// suspended, which also stops its timers.
const SERVING_INTERVAL: Duration = Duration::from_secs(1);

/// The empty service name, which in the gRPC health protocol stands for the whole server.
const WHOLE: &str = "";

/// Keeps the health status up to date for as long as the future is polled.
pub async fn report(consensus: Consensus, reporter: HealthReporter) -> Infallible {
    let (mut states, mut raft) = (consensus.watch(), consensus.raft().server_metrics());
    let mut published = None;
    loop {
        states.mark_unchanged();
        raft.mark_unchanged();
        let status = match Health::of(&consensus) {
            Health::Serving => ServingStatus::Serving,
            Health::Failing(_) => ServingStatus::NotServing,
        };
        if published.replace(status) != Some(status) {
            for service in services().chain([WHOLE]) {
                reporter.set_service_status(service, status).await;
            }
        }
        let wait = match status {
            // While serving, sleep until the last contact with the quorum expires. Nothing else can make the host
            // unhealthy without a change of the pool or Raft state.
            ServingStatus::Serving => consensus.trust_left().max(INTERVAL),
            _ => INTERVAL,
        };
        tokio::select! {
            Ok(()) = states.changed() => {}
            Ok(()) = raft.changed() => {}
            () = tokio::time::sleep(wait) => {}
            () = polling::next(SERVING_INTERVAL) => {}
        }
    }
}
