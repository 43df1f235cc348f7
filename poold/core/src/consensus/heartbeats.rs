//! Schedules the leader's Raft heartbeats.
//!
//! openraft's heartbeat timer runs on its own schedule, which would cause extra wakeups on all hosts. It is disabled,
//! and this task sends heartbeats at the moments when the hosts [poll](crate::polling) for work anyway.

use super::PoolRaft;
use super::election::stickiness;
use openraft::ServerState;
use pool_state::Timing;
use std::time::Duration;

/// Minimum number of Raft heartbeats within the period in which a follower refuses other candidates (leader
/// stickiness), so that one lost heartbeat causes no election.
const BEATS_PER_STICKINESS: u32 = 3;

/// Returns the interval between heartbeats: twice the heartbeat timeout, capped by the leader stickiness.
#[must_use]
pub fn interval(timing: &Timing) -> Duration {
    (Duration::from_millis(timing.heartbeat_ms) * 2).min(stickiness(timing) / BEATS_PER_STICKINESS)
}

/// Sends heartbeats while this host is leader, until Raft stops. `pause` must wait no longer than the interval passed
/// to it.
pub async fn run<P: Future>(raft: PoolRaft, timing: Timing, pause: impl Fn(Duration) -> P) {
    let mut role = raft.server_metrics();
    // Pause before the first heartbeat too: a new leader has already announced itself with its first log entry.
    while role.wait_for(|role| role.state == ServerState::Leader).await.is_ok() {
        pause(interval(&timing)).await;
        // Leadership may have been lost during the pause, but needs no recheck: openraft sends heartbeats only as
        // leader.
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
