//! Reads the pool state for display: the current state if a quorum answers quickly, or else the stale local state and
//! its age. Also determines whether this host has quorum.

use super::Consensus;
use super::contact::note;
use crate::clock::{boottime, pool_ms};
use pool_state::PoolState;
use proto::HostId;
use std::sync::{Arc, atomic::Ordering::Relaxed};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long a read that is only displayed to a user waits for the Raft leader before it falls back to this host's local
/// state.
pub(super) const FRESH_TIMEOUT: Duration = Duration::from_millis(750);

/// Used instead of `FRESH_TIMEOUT` just after the daemon starts. It is longer than an election, but shorter than the
/// client's timeout.
const FIRST_TIMEOUT: Duration = Duration::from_secs(4);

/// Number of times per `silence_max` period that a host checks for a quorum while it has no other contact with the
/// leader.
const PROBES_PER_SILENCE: u32 = 4;

/// A period in which a host reached no quorum.
#[derive(Debug, Clone, Copy)]
pub struct Gap {
    pub began_ago: Duration,
    /// Zero while the period lasts.
    pub ended_ago: Duration,
    /// Whether the period began with the daemon's start.
    pub is_since_start: bool,
}

impl Consensus {
    /// Returns a linearizable state if one is available quickly, and the local state otherwise. The age of a stale
    /// state reaches the client through [`with_age`](super::with_age).
    pub async fn fresh(&self) -> Arc<PoolState> {
        let is_new = self.contact.last().is_none() && self.silence() < self.contact.silence_max;
        let limit = if is_new { FIRST_TIMEOUT } else { FRESH_TIMEOUT };
        match tokio::time::timeout(limit, self.read_linearizable()).await {
            Ok(Ok(state)) => state,
            Ok(Err(_)) | Err(_) => {
                let state = self.local();
                note(self.age_of(&state));
                state
            }
        }
    }

    /// Returns an upper bound on how stale the local pool state is. Until this host has first reached a quorum, the
    /// bound is the age of the state's newest event.
    fn age_of(&self, state: &PoolState) -> Duration {
        let last_event_ms = || state.events.iter().next_back().map_or(0, |event| event.time_ms);
        match self.contact.last() {
            Some(last) => boottime().saturating_sub(last),
            None => Duration::from_millis(pool_ms().saturating_sub(last_event_ms())),
        }
    }

    /// Returns the time since this host last reached a quorum, or since it started.
    #[must_use]
    pub fn silence(&self) -> Duration {
        boottime().saturating_sub(self.contact.last().unwrap_or(self.contact.started))
    }

    /// Returns whether this host reached a quorum within the lease time, which is long enough to tolerate an election.
    #[must_use]
    pub fn is_in_contact(&self) -> bool {
        self.contact.last().is_some() && self.silence() < self.contact.silence_max
    }

    /// Returns how long ago this host last lacked a quorum for longer than an election takes.
    #[must_use]
    pub fn since_outage(&self) -> Option<Duration> {
        let gap = self.last_gap();
        let length = gap.began_ago.saturating_sub(gap.ended_ago);
        (length >= self.contact.silence_max).then_some(gap.ended_ago)
    }

    /// Returns this host's latest long period without a quorum, or else the one after its start.
    #[must_use]
    pub fn last_gap(&self) -> Gap {
        let (now, contact) = (boottime(), &self.contact);
        let open = || contact.last().unwrap_or(contact.started)..now;
        let gap = contact.outage().filter(|_| self.is_in_contact()).unwrap_or_else(open);
        let (began_ago, ended_ago) = (now.saturating_sub(gap.start), now.saturating_sub(gap.end));
        Gap { began_ago, ended_ago, is_since_start: gap.start == contact.started }
    }

    /// Returns how many entries this host had yet to apply at its last lease renewal.
    #[must_use]
    pub fn lag_entries(&self) -> u64 {
        self.contact.lag_entries.load(Relaxed)
    }

    /// Returns how much longer this host will count as having quorum if it gets no further answers.
    #[must_use]
    pub fn trust_left(&self) -> Duration {
        self.contact.silence_max.saturating_sub(self.silence())
    }

    /// Returns the leader, if a quorum is known to follow it. A partitioned leader would otherwise consider itself
    /// leader forever.
    #[must_use]
    pub fn confirmed_leader(&self) -> Option<HostId> {
        self.leader().filter(|_| self.is_in_contact())
    }

    /// Treats a lease grant as proof of contact with a quorum at time `followed`, when a quorum still followed the
    /// leader. Does so only if this host has caught up with the leader's applied index `applied` (0 if not reported).
    pub fn note_lease(&self, followed: Duration, applied: u64) {
        self.contact.lag_entries.store(applied.saturating_sub(self.local().revision), Relaxed);
        if applied != 0 && self.local().revision >= applied {
            self.contact.record(followed);
        }
    }

    /// Returns the revision of the last Raft entry that this leader has applied. Returns 0 if this host is not the
    /// leader or may not yet have applied all entries of earlier terms.
    #[must_use]
    pub fn complete_revision(&self) -> u64 {
        if self.is_leader() { self.local().revision } else { 0 }
    }

    /// On a leader that has applied its whole log, records the time of the followers' latest quorum acknowledgement as
    /// this host's last contact with a quorum.
    fn note_followers(&self) {
        let Some(age) = self.quorum_ack_age() else { return };
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow();
        if metrics.last_applied.map(|id| id.index) == metrics.last_log_index {
            self.contact.record(boottime().saturating_sub(age));
        }
    }

    /// Keeps this host's time of last contact with a quorum up to date, by issuing a linearizable read whenever no
    /// other traffic has refreshed it recently.
    pub(super) async fn keep_contact(self, stop: CancellationToken) {
        let interval = self.contact.silence_max / PROBES_PER_SILENCE;
        loop {
            self.note_followers();
            let is_young = self.contact.last().is_some() && self.silence() < interval;
            let pause = if is_young { interval.saturating_sub(self.silence()) } else { interval };
            if !is_young {
                tokio::select! {
                    () = stop.cancelled() => return,
                    // Probe the quorum with a linearizable read. The result is not needed: a successful read itself
                    // updates the time of the last quorum contact.
                    _ = self.read_linearizable() => {}
                }
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(pause) => {}
            }
        }
    }
}
