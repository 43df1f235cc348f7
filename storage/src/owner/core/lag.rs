//! Detection of a replica that alone holds up a write or flush.
//!
//! The time counts from when enough other replicas have completed it, so a guest that saturates all of them evicts none.

use super::{Owner, TICK};
use crate::owner::rules::Progress;
use std::time::Duration;
use types::StoreId;

/// Time for which a replica may hold up the others. With an election, a write then waits less than 10 s.
const LAG_MAX: Duration = Duration::from_secs(3);

/// The progress that a replica has to reach next.
#[derive(Debug, Clone, Copy, Default)]
pub struct Lag {
    goal: Progress,
    waited: Duration,
    sampled_at: Duration,
}

impl Lag {
    fn is_behind(&self, own: Progress) -> bool {
        own.written < self.goal.written || own.durable < self.goal.durable
    }
}

impl Owner {
    /// Called on every tick.
    pub(super) fn update_lag(&mut self) {
        let goals: Vec<_> = self.peers.keys().map(|store| self.progress_without(*store)).collect();
        for (peer, goal) in self.peers.values_mut().zip(goals) {
            if goal.is_some() && peer.lag.is_behind(peer.progress) {
                // The cap keeps a pause of the owner itself from counting.
                peer.lag.waited += self.now.saturating_sub(peer.lag.sampled_at).min(2 * TICK);
            } else {
                peer.lag = Lag { goal: goal.unwrap_or_default(), ..Lag::default() };
            }
            peer.lag.sampled_at = self.now;
        }
    }

    /// Returns how much of the work of `store` the write minimum of other members has completed.
    fn progress_without(&self, store: StoreId) -> Option<Progress> {
        let own = self.peers.get(&store).filter(|peer| peer.is_streaming() && !peer.full)?;
        let others = self.view()?.isr.iter().filter(|member| member.store != store);
        let others =
            others.filter_map(|member| self.peers.get(&member.store)).filter(|peer| peer.is_streaming());
        let mut all: Vec<Progress> = others.map(|peer| peer.progress).collect();
        let nth = all.len().checked_sub(self.config.min_isr.max(1) as usize)?;
        let written = all.select_nth_unstable_by_key(nth, |it| it.written).1.written;
        let durable = all.select_nth_unstable_by_key(nth, |it| it.durable).1.durable;
        Some(Progress { written, durable: durable.min(own.connection.as_ref()?.flush_asked) })
    }

    pub(super) fn is_lagging(&self, store: StoreId) -> bool {
        let lags = self
            .peers
            .get(&store)
            .is_some_and(|peer| peer.lag.waited >= LAG_MAX && peer.lag.is_behind(peer.progress));
        lags && self.progress_without(store).is_some()
    }
}
