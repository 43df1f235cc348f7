//! Tracks hosts that have stopped renewing their leases across leader changes, so that an election does not restart the
//! failure detection timer.
//!
//! ```text
//!  leader    silent for 3 renewals ─▶ HostSilent ──▶ state ──▶ heard again ─▶ HostResponded ─▶ leases again
//!  any host                                          └─▶ since when, by its own clock
//!  next leader                                              └─▶ counts on from there
//! ```
//! Invariant: once a leader proposes `HostSilent`, no leader grants that host a lease until `HostResponded` is applied. The
//! host's last lease therefore predates the proposal, and any host that sees the record can derive, on its own clock, a
//! time after which no lease was granted.

use crate::state::Silence;
use std::collections::BTreeMap;
use types::HostId;

/// The hosts that have stopped renewing their leases, as far as this host knows.
#[derive(Debug, Clone, Default)]
pub(super) struct Silences {
    /// Whether the pool's feature level supports recording unresponsive hosts in the pool state.
    is_enabled: bool,
    noted: BTreeMap<HostId, RecordedSilence>,
    /// Unresponsive hosts that this host, as leader, has proposed to record but that the pool state doesn't show yet.
    /// The value is the time since which the host has been unresponsive.
    proposed: BTreeMap<HostId, u64>,
}

#[derive(Debug, Clone, Copy)]
struct RecordedSilence {
    entry: u64,
    /// Start of the period in which the unresponsive host has certainly received no lease.
    since_ms: u64,
}

impl Silences {
    /// Updates this table from the pool state's records of hosts that have stopped renewing their lease.
    pub(super) fn observe(&mut self, now_ms: u64, state: &[(HostId, Silence)]) {
        self.is_enabled = true;
        let known = std::mem::take(&mut self.noted);
        for (host, silence) in state {
            let known = known.get(host).filter(|known| known.entry == silence.noted_at).copied();
            let since_ms = now_ms.saturating_sub(silence.silent_ms);
            self.noted.insert(*host, known.unwrap_or(RecordedSilence { entry: silence.noted_at, since_ms }));
            self.proposed.remove(host);
        }
    }

    /// Returns whether a host must be denied a lease.
    pub(super) fn denies_lease(&self, host: HostId) -> bool {
        self.noted.contains_key(&host) || self.proposed.contains_key(&host)
    }

    /// Returns whether the pool state records that a host has stopped renewing its lease.
    pub(super) fn is_recorded(&self, host: HostId) -> bool {
        self.noted.contains_key(&host)
    }

    /// Returns whether any host is recorded as having stopped renewing its lease, or such a record has been proposed.
    pub(super) fn are_any(&self) -> bool {
        !self.noted.is_empty() || !self.proposed.is_empty()
    }

    /// Returns the time since which a host is recorded as not renewing its lease, if it is.
    pub(super) fn since_ms(&self, host: HostId) -> Option<u64> {
        self.noted.get(&host).map(|noted| noted.since_ms)
    }

    /// Returns how long a host has missed its lease renewals, or `None` if there is no outage left to record in the
    /// pool state.
    pub(super) fn unrecorded(
        &mut self,
        now_ms: u64,
        host: HostId,
        suspected_since_ms: Option<u64>,
    ) -> Option<u64> {
        if !self.is_enabled || self.is_recorded(host) {
            return None;
        }
        if let Some(since_ms) = suspected_since_ms {
            self.proposed.entry(host).or_insert(since_ms);
        }
        self.proposed.get(&host).map(|since_ms| now_ms.saturating_sub(*since_ms))
    }

    /// Shifts the start of each host's unresponsive period forward, so that time in which the leader itself was stalled
    /// doesn't count against the hosts.
    pub(super) fn shift(&mut self, later: impl Fn(u64) -> u64) {
        self.noted.values_mut().for_each(|noted| noted.since_ms = later(noted.since_ms));
        self.proposed.values_mut().for_each(|since_ms| *since_ms = later(*since_ms));
    }

    /// Forgets this leader's proposals to record a host as silent (missing its lease renewals), except for hosts that
    /// satisfy `keep`.
    pub(super) fn retain(&mut self, keep: impl Fn(HostId) -> bool) {
        self.proposed.retain(|host, _| keep(*host));
    }
}
