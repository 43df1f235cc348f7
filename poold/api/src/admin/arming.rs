//! Waits until the hosts follow `ha arm` or `ha disarm`, so that the caller can rely on it from the answer on.

use crate::agent::Agents;
use pool_state::{PoolState, plural::listed};
use poold_core::{consensus::Consensus, status::detailed};
use proto::HostId;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the guests of all hosts that respond follow the pool's setting.
///
/// # Errors
/// A host has not followed in time. The setting stays, and the host goes on trying.
pub(super) async fn await_hosts(consensus: &Consensus, agents: Option<&Agents>) -> Result<(), Status> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let state = consensus.local();
        let names: Vec<String> = late_hosts(&state, agents).await.map(|host| state.host_name(host)).collect();
        if names.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let setting = if state.settings.ha_disarmed { "disarmed" } else { "armed" };
            let cause = format!(
                "HA is {setting}, but not all guests of these hosts follow that yet: {}",
                listed(&names)
            );
            let remedy = "look for a hung VM process there, then repeat the command";
            return Err(detailed(Code::FailedPrecondition, "HOSTS_NOT_FOLLOWING", "pool", remedy, &cause));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn late_hosts(state: &PoolState, agents: Option<&Agents>) -> impl Iterator<Item = HostId> {
    let hosts: Vec<HostId> =
        state.members().map(|host| host.id).filter(|host| state.is_responsive(*host)).collect();
    // The record of an unfenced host precedes the word to its processes, so only that host knows when they have it.
    let facts = match agents.filter(|_| state.settings.ha_disarmed) {
        Some(agents) => agents.facts_of(hosts.clone()).await,
        None => Default::default(),
    };
    hosts.into_iter().filter(move |host| {
        state.is_fencing_outdated(*host)
            || state.lacks_fencing(*host)
            || state.unfenced.contains(host) && facts.0.get(host).is_some_and(|facts| facts.has_fenced_guests)
    })
}
