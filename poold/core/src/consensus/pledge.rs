//! Lets an election finish that coincides with the return of the old leader, as after a switch reboot.
//!
//! A heartbeat between a voter's pre-vote and its vote makes it refuse the candidate, whose higher term then deposes the
//! leader. The next election has to wait for the leader stickiness. A voter therefore delays the old leader's requests
//! after it has granted a pre-vote. The old leader likewise delays its own. To Raft, that is only a slower network.

use super::{Runtime, now};
use crate::sync::lock;
use openraft::{AsyncRuntime as _, Vote};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The voter's vote at its last granted pre-vote, and the time until which it expects the candidate. Clones share it.
#[derive(Clone, Default)]
pub struct Pledge(Arc<Mutex<(Vote<u64>, Duration)>>);

impl Pledge {
    pub fn give(&self, vote: Vote<u64>, time: Duration) {
        *lock(&self.0) = (vote, now() + time);
    }

    /// Waits until a request of the leader with this vote may pass.
    pub async fn admit(&self, leader: Vote<u64>) {
        let (vote, until) = *lock(&self.0);
        if leader <= vote && now() < until {
            Runtime::sleep(until.saturating_sub(now())).await;
        }
    }
}
