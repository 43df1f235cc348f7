//! Detection of slow members, which make progress but delay every write.
//!
//! ```text
//!  behind: ▁▁▂▂▃▃▂▂▃▄▅▆▇█ ──slow──▶ leaves the set, if that is large enough without it ──pause──▶ resynced ──▶ probation
//!          grows while it is behind, shrinks while it is not                    60 s, then twice as long each time
//! ```
//! A member is behind while it has a long-overdue write that another member has confirmed, and during each *stall*: a
//! silence many times as long as those of its peers. So a guest that saturates all members doesn't make any of them slow.
//! Brief slowdowns are tolerated, because a resync costs more than waiting.
//!
//! On probation, a replica receives the writes, but none waits for it. It joins only if it keeps up. Neither the pause nor
//! the probation applies while the set is too small without the replica.

use super::peer::{Peer, PeerState};
use super::{Owner, TICK};
use std::time::Duration;
use types::StoreId;

/// A replica counts as lagging once it has taken this much longer than the others to confirm a write. The value is ten
/// times the latency of a busy disk.
const BEHIND_AFTER: Duration = Duration::from_millis(250);

/// Shortest stall. A saturated link of 1 Gbit/s carries a whole batch in half this time.
const STALL_MIN: Duration = Duration::from_millis(70);

/// A stall lasts at least this many times as long as the silences of the peers.
const STALL_FACTOR: u32 = 4;

/// Length of a probation, and the accumulated lag time at which it fails.
const PROBATION: Duration = Duration::from_secs(5);
const PROBATION_LAG_MAX: Duration = Duration::from_secs(1);

impl Owner {
    /// Updates the lag tracking of all replicas; called on every tick.
    pub(super) fn update_slowness(&mut self) {
        self.update_lag();
        let states: Vec<_> = self
            .peers
            .iter()
            .map(|(store, peer)| (self.is_on_probation(*store), self.is_overdue(peer)))
            .collect();
        for (peer, (is_on_probation, is_overdue)) in self.peers.values_mut().zip(states) {
            // Cap the elapsed time, so that a pause of the owner itself doesn't count as the replica's lag.
            let passed = self.now.saturating_sub(peer.slowness.sampled_at).min(2 * TICK);
            peer.slowness.sampled_at = self.now;
            if is_on_probation || peer.is_streaming() {
                peer.slowness.sample(passed, is_overdue);
                peer.slowness.is_slow |= is_on_probation && peer.slowness.behind >= PROBATION_LAG_MAX;
            }
        }
    }

    fn is_overdue(&self, peer: &Peer) -> bool {
        let oldest = peer.connection.as_ref().and_then(|connection| connection.unconfirmed.front());
        let Some(oldest) = oldest.filter(|write| self.now >= write.sent_at + BEHIND_AFTER) else {
            return false;
        };
        self.peers.values().any(|peer| peer.is_streaming() && peer.progress.written >= oldest.sequence)
    }

    /// Records how long a replica that has just made progress had work and was silent.
    pub(super) fn record_silence(&mut self, store: StoreId, silence: Duration) {
        let others = || self.peers.iter().filter(|(other, peer)| **other != store && peer.is_streaming());
        let is_stall = silence >= STALL_MIN && {
            let prompt = others().filter(|(_, peer)| {
                peer.slowness.silence.max(peer.silence(self.now)) * STALL_FACTOR <= silence
            });
            prompt.count() >= others().count().min(self.config.min_isr as usize).max(1)
        };
        let Some(Peer { slowness, .. }) = self.peers.get_mut(&store) else { return };
        slowness.silence = silence.max(slowness.silence * 7 / 8);
        if is_stall {
            // The rest of a longer stall counts as overdue.
            slowness.stalled = (slowness.stalled + silence).min(2 * BEHIND_AFTER);
        }
    }

    /// Returns whether the replica in `store` delays every write and the in-sync set is large enough without it.
    pub(super) fn is_slow(&self, store: StoreId) -> bool {
        self.peers.get(&store).is_some_and(|peer| peer.slowness.is_slow) && self.can_spare(store)
    }

    /// Returns whether the resync of a replica that was evicted as slow has to wait.
    pub(super) fn is_paused(&self, store: StoreId) -> bool {
        self.peers.get(&store).is_some_and(|peer| self.now < peer.slowness.paused_until)
            && self.can_spare(store)
    }

    pub(super) fn is_on_probation(&self, store: StoreId) -> bool {
        let Some(Peer { state: PeerState::Syncing(resync), slowness, .. }) = self.peers.get(&store) else {
            return false;
        };
        resync.is_copied() && slowness.evictions > 0 && slowness.fine < PROBATION && self.can_spare(store)
    }

    fn can_spare(&self, store: StoreId) -> bool {
        let zone = |store| self.config.replicas.iter().any(|it| it.store == store && it.in_second_zone);
        self.is_redundant_without(store) && self.other_members(store).any(|other| zone(other) == zone(store))
    }

    /// Returns whether the other members meet the write minimum, and are more than a single copy. Waiting for a slow replica
    /// is better than risking acknowledged writes on one disk.
    pub(super) fn is_redundant_without(&self, store: StoreId) -> bool {
        self.other_members(store).count() >= self.config.min_isr.max(2) as usize
    }

    fn other_members(&self, store: StoreId) -> impl Iterator<Item = StoreId> {
        let members = self.view().into_iter().flat_map(|view| &view.isr);
        members.map(|member| member.store).filter(move |other| *other != store)
    }
}
