//! Delays a user's change until the hosts that are up have reported their block stores.
//!
//! After a recovery, a store is unknown until its host has reported it. Starting a VM in that window would be refused
//! for lack of a replica that actually exists, and the refusal would be recorded permanently.

use pool_state::PoolState;
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// Maximum time that a command waits for hosts to report their block stores; short enough that its client still gets a
/// timely answer.
const LIMIT: Duration = Duration::from_secs(3);

/// Waits until the hosts have reported every block store that a volume depends on, or until the timeout.
pub async fn await_store_reports(states: watch::Receiver<Arc<PoolState>>) {
    // Ignore a timeout: a host that hasn't reported its stores by then is faulty, and the caller's command is rejected
    // with that host's name.
    let _ = tokio::time::timeout(LIMIT, all_reported(states)).await;
}

async fn all_reported(mut states: watch::Receiver<Arc<PoolState>>) {
    // Ignore an error, which only means that the daemon is shutting down.
    let _ = states.wait_for(|state| !state.awaits_stores()).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::membership::tests::host;
    use pool_state::state::{HostState, IsrMember, Volume};
    use proto::{ByteCount, HostId, Incarnation, VolumeId};

    fn state(incarnation: Option<&str>) -> Arc<PoolState> {
        let known = |text: &str| Incarnation(text.to_owned());
        let mut state = PoolState::default();
        let mut only = host(1, HostState::Up);
        only.incarnation = incarnation.map(known);
        state.hosts.insert(only.id, only);
        let isr = vec![IsrMember { store: HostId(1).into(), incarnation: known("boot-1:log") }];
        let volume = Volume::unused(VolumeId(5), "data", ByteCount(1 << 20), vec![HostId(1).into()], 1, isr);
        state.volumes.insert(volume.id, volume);
        Arc::new(state)
    }

    #[tokio::test]
    async fn a_change_waits_until_a_store_that_volumes_depend_on_is_told_about() {
        let (sender, states) = watch::channel(state(None));
        let waits = tokio::spawn(all_reported(states.clone()));
        tokio::task::yield_now().await;
        assert!(!waits.is_finished());
        sender.send_replace(state(Some("boot-2:log")));
        waits.await.unwrap();
        all_reported(states).await;
    }
}
