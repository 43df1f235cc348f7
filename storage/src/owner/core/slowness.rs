//! Detection of slow members, which make progress but delay every write.
//!
//! ```text
//!  behind: ▁▁▂▂▃▃▂▂▃▄▅▆▇█ ──slow──▶ leaves the set, if that is large enough without it ──pause──▶ resynced
//!          grows while it is behind, shrinks while it is not                    60 s, then twice as long each time
//! ```
//! A member is behind while it has a long-overdue write that another member has confirmed, so a guest that saturates
//! all members doesn't make any of them slow. Brief slowdowns are tolerated, because a resync costs more than waiting.

use super::{Owner, TICK};
use std::time::Duration;
use types::StoreId;

/// A replica counts as lagging once it has taken this much longer than the others to confirm a write. The value is ten
/// times the latency of a busy disk.
const BEHIND_AFTER: Duration = Duration::from_millis(250);

/// Accumulated lag time at which a replica counts as slow. Time during which it keeps up is subtracted.
const SLOW_AFTER: Duration = Duration::from_secs(15);

/// Initial delay before a replica that was evicted as slow is resynced.
const PAUSE: Duration = Duration::from_secs(60);

/// Maximum resync delay for a slow replica, so that a replaced disk is noticed within this time.
const PAUSE_MAX: Duration = Duration::from_secs(16 * 60);

/// A replica's eviction backoff is reset after it has not lagged for this long.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(10 * 60);

/// Tracks how long one replica has lagged and how often it was evicted as slow.
#[derive(Debug, Clone, Copy, Default)]
pub struct Slowness {
    behind: Duration,
    fine: Duration,
    sampled_at: Duration,
    evictions: u32,
}

impl Slowness {
    fn sample(&mut self, now: Duration, is_behind: bool) {
        // Cap the elapsed time, so that a pause of the owner itself doesn't count as the replica's lag.
        let passed = now.saturating_sub(self.sampled_at).min(2 * TICK);
        self.sampled_at = now;
        if is_behind {
            self.behind = (self.behind + passed).min(SLOW_AFTER);
            self.fine = Duration::ZERO;
            return;
        }
        self.behind = self.behind.saturating_sub(passed);
        self.fine += passed;
        if self.fine >= BACKOFF_RESET_AFTER {
            self.evictions = 0;
        }
    }

    fn is_slow(&self) -> bool {
        self.behind >= SLOW_AFTER
    }

    /// Records that the replica is evicted from the in-sync set. If it was slow, returns how long to delay its resync.
    pub fn record_eviction(&mut self) -> Option<Duration> {
        if !self.is_slow() {
            return None;
        }
        let pause = PAUSE.saturating_mul(1 << self.evictions.min(8)).min(PAUSE_MAX);
        self.evictions += 1;
        self.behind = Duration::ZERO;
        Some(pause)
    }
}

impl Owner {
    /// Updates the lag tracking of all replicas; called on every tick.
    pub(super) fn update_slowness(&mut self) {
        self.update_lag();
        let now = self.now;
        let behind: Vec<StoreId> =
            self.peers.keys().copied().filter(|store| self.is_behind(*store)).collect();
        for (store, peer) in &mut self.peers {
            peer.slowness.sample(now, behind.contains(store));
        }
    }

    fn is_behind(&self, store: StoreId) -> bool {
        let Some(peer) = self.peers.get(&store).filter(|peer| peer.is_streaming()) else { return false };
        let oldest = peer.connection.as_ref().and_then(|connection| connection.unconfirmed.front());
        let Some(oldest) = oldest.filter(|write| self.now >= write.sent_at + BEHIND_AFTER) else {
            return false;
        };
        self.peers.values().any(|peer| peer.is_streaming() && peer.progress.written >= oldest.sequence)
    }

    /// Returns whether the replica in `store` delays every write and the in-sync set is large enough without it.
    pub(super) fn is_slow(&self, store: StoreId) -> bool {
        let members = self.view().map_or(0, |view| view.isr.len());
        let is_slow = self.peers.get(&store).is_some_and(|peer| peer.slowness.is_slow());
        is_slow && members > self.config.min_isr as usize
    }
}
