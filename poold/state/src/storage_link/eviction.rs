//! Decides whether a host forwards an owner's eviction of a replica. An owner can't tell its own broken link from failed replicas.
//!
//! ```text
//!  Reaching ── neither the replica's host nor enough others answer ──▶ CutOff
//!     │
//!     ├── no recent outage ──▶ Forward
//!     ├── the write minimum needs the replica ──▶ Reconnecting
//!     ▼
//!  Timing ── the replica answers promptly ──▶ Reconnecting, or else Forward
//! ```

use crate::state::PoolState;
use types::{HostId, StoreId, VolumeId};

/// Time after an outage within which owners reconnect. Meanwhile they would evict one healthy replica after another.
const RECONNECT_GRACE_MS: u64 = 5_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Forward,
    /// The eviction would gain nothing, and leave the only in-sync replica behind a broken link.
    CutOff,
    Reconnecting,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EvictionEvent {
    /// The owner has proposed the eviction. This is the first event.
    Proposed,
    Probed {
        host: HostId,
        has_answered: bool,
    },
    Timed {
        is_prompt: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EvictionCommand {
    /// Probes the block store of a host, and yields [`EvictionEvent::Probed`].
    Probe(HostId),
    /// Probes it with the timeout for a healthy store, and yields [`EvictionEvent::Timed`].
    Time(HostId),
    Decide(Verdict),
}

#[derive(Debug, Clone)]
enum Phase {
    /// The hosts whose probes are under way, and the number of further answers that writes need.
    Reaching {
        pending: Vec<HostId>,
        needed: usize,
    },
    Timing,
    Decided,
}

/// The state machine of one proposed eviction.
#[derive(Debug, Clone)]
pub struct Eviction {
    /// The host of the replica, if that is another one and the replica is up.
    victim: Option<HostId>,
    is_needed: bool,
    phase: Phase,
}

impl Eviction {
    #[must_use]
    pub fn new(state: &PoolState, me: HostId, volume: VolumeId, store: StoreId) -> Self {
        let victim = state.store(store).filter(|it| it.is_up() && it.host.id != me).map(|it| it.host.id);
        let volume = state.volumes.get(&volume);
        // A host that has stopped renewing its lease explains the replica's silence by itself.
        let phase = match volume.zip(victim.filter(|host| state.is_responsive(*host))) {
            None => Phase::Reaching { pending: Vec::new(), needed: 0 },
            Some((volume, victim)) => {
                let others = volume.replicas.iter().filter(|other| **other != store);
                let others = others.filter_map(|other| Some(state.store(*other)?.host.id));
                let (local, mut pending): (Vec<_>, Vec<_>) = others.partition(|host| *host == me);
                pending.push(victim);
                Phase::Reaching { pending, needed: volume.min_isr().saturating_sub(local.len()) }
            }
        };
        Self { victim, is_needed: volume.is_some_and(|volume| volume.isr.len() <= volume.min_isr()), phase }
    }

    /// `since_outage_ms` is the time since the host last lacked a quorum or got the verdict [`Verdict::CutOff`], if it ever did.
    pub fn handle(&mut self, since_outage_ms: Option<u64>, event: EvictionEvent) -> Vec<EvictionCommand> {
        let command = match (&mut self.phase, event) {
            (Phase::Reaching { needed: 0, .. }, EvictionEvent::Proposed) => self.after_reach(since_outage_ms),
            (Phase::Reaching { pending, .. }, EvictionEvent::Proposed) => {
                return pending.iter().copied().map(EvictionCommand::Probe).collect();
            }
            (Phase::Reaching { pending, needed }, EvictionEvent::Probed { host, has_answered }) => {
                pending.retain(|other| *other != host);
                *needed -= usize::from(has_answered);
                if *needed == 0 || (has_answered && Some(host) == self.victim) {
                    self.after_reach(since_outage_ms)
                } else if pending.is_empty() {
                    EvictionCommand::Decide(Verdict::CutOff)
                } else {
                    return Vec::new();
                }
            }
            (Phase::Timing, EvictionEvent::Timed { is_prompt }) => {
                EvictionCommand::Decide(if is_prompt { Verdict::Reconnecting } else { Verdict::Forward })
            }
            (Phase::Reaching { .. } | Phase::Timing | Phase::Decided, _) => return Vec::new(),
        };
        self.phase = if matches!(command, EvictionCommand::Time(_)) { Phase::Timing } else { Phase::Decided };
        vec![command]
    }

    fn after_reach(&self, since_outage_ms: Option<u64>) -> EvictionCommand {
        if since_outage_ms.is_none_or(|ms| ms >= RECONNECT_GRACE_MS) {
            EvictionCommand::Decide(Verdict::Forward)
        } else if self.is_needed {
            EvictionCommand::Decide(Verdict::Reconnecting)
        } else {
            self.victim.map_or(EvictionCommand::Decide(Verdict::Forward), EvictionCommand::Time)
        }
    }
}
