//! When a leader sends heartbeats.
//!
//! openraft's timer has a rhythm of its own, and each of its heartbeats would wake all hosts for nothing else. So it is off, and this task
//! sends them when the hosts [look](crate::looks) for work anyway.

use super::PoolRaft;
use super::election::loyalty;
use openraft::ServerState;
use pool_state::Timing;
use std::time::Duration;

/// Heartbeats that are sent at least while a voter keeps to a silent leader: one that is lost deposes nobody.
const BEATS_PER_LOYALTY: u32 = 3;

/// Between two heartbeats: twice the time that one may take.
#[must_use]
pub fn interval(timing: &Timing) -> Duration {
    (Duration::from_millis(timing.heartbeat_ms) * 2).min(loyalty(timing) / BEATS_PER_LOYALTY)
}

/// Sends them while this host leads, until Raft stops. `pause` waits for an interval at most.
pub async fn run<P: Future>(raft: PoolRaft, timing: Timing, pause: impl Fn(Duration) -> P) {
    let mut role = raft.server_metrics();
    // A new leader makes itself known by its first entry.
    while role.wait_for(|role| role.state == ServerState::Leader).await.is_ok() {
        pause(interval(&timing)).await;
        // One that was deposed meanwhile sends nothing.
        if raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_fall_together_with_renewals_and_three_fit_into_a_voters_patience() {
        for timing in [Timing::default(), Timing::fast()] {
            assert_eq!(interval(&timing), Duration::from_millis(timing.lease_renew_ms));
        }
        let tight =
            Timing { heartbeat_ms: 300, election_min_ms: 600, election_max_ms: 660, ..Timing::default() };
        assert_eq!(interval(&tight), Duration::from_millis(420));
    }
}
