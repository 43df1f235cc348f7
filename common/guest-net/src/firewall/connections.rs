//! The connection table. Its timeouts follow those of Linux's connection tracking.

use super::packet::{Flow, Role};
use crate::drops::Reason;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use types::traffic::TCP;

/// Maximum number of connections, which keeps a NIC's saved state below 800 KiB.
pub const CONNECTIONS_MAX: usize = 16_384;
/// A sweep that frees fewer entries is not repeated within the same second, which bounds the work for each packet.
const SWEEP_YIELD_MIN: usize = CONNECTIONS_MAX / 64;
/// Version of the saved table: this byte, then each flow and its entry in postcard, with the time that it has left.
const FORMAT: u8 = 1;

/// A saved connection table is damaged, or from a later release.
#[derive(Debug, PartialEq, Eq)]
pub struct BadState;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    Opened,
    Answered,
    Established,
    ClientClosed,
    ServerClosed,
    Closed,
}

impl Phase {
    fn timeout_s(self, protocol: u8) -> u64 {
        match (self, protocol) {
            (Self::Established, TCP) => 5 * 24 * 3600,
            (_, TCP) | (Self::Established, _) => 120,
            _ => 30,
        }
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Entry {
    phase: Phase,
    expires_s: u64,
}

#[derive(Debug, Default)]
pub struct Connections {
    /// The key is the flow from the client.
    entries: HashMap<Flow, Entry>,
    next_sweep_s: u64,
}

impl Connections {
    pub fn contains(&self, now_s: u64, flow: Flow) -> bool {
        [flow, flow.reverse()].iter().any(|key| self.entries.get(key).is_some_and(|it| now_s < it.expires_s))
    }

    pub fn count(&self, now_s: u64) -> usize {
        self.entries.values().filter(|it| now_s < it.expires_s).count()
    }

    pub fn retain(&mut self, keep: impl Fn(Flow) -> bool) {
        self.entries.retain(|flow, _| keep(*flow));
    }

    /// Records a packet, and returns whether it belongs to a tracked connection.
    pub fn update(&mut self, now_s: u64, flow: Flow, role: Role) -> bool {
        for (key, from_client) in [(flow, true), (flow.reverse(), false)] {
            let Some(entry) = self.entries.get_mut(&key).filter(|it| now_s < it.expires_s) else { continue };
            entry.phase = match (entry.phase, role, from_client) {
                (_, Role::Syn, false) => return false,
                (Phase::Closed | Phase::ClientClosed | Phase::ServerClosed, Role::Syn, true) => Phase::Opened,
                (_, Role::Reset, _)
                | (Phase::Closed, ..)
                | (Phase::ClientClosed, Role::Fin, false)
                | (Phase::ServerClosed, Role::Fin, true) => Phase::Closed,
                (_, Role::Fin, true) => Phase::ClientClosed,
                (_, Role::Fin, false) => Phase::ServerClosed,
                (Phase::Opened, Role::Segment, false)
                | (Phase::Answered, Role::Segment | Role::Request, true) => Phase::Established,
                (Phase::Opened, _, false) => Phase::Answered,
                (phase, ..) => phase,
            };
            entry.expires_s = now_s + entry.phase.timeout_s(flow.protocol);
            return true;
        }
        false
    }

    pub fn insert(&mut self, now_s: u64, flow: Flow) -> Result<(), Reason> {
        if self.entries.len() >= CONNECTIONS_MAX && now_s >= self.next_sweep_s {
            self.sweep(now_s);
        }
        if self.entries.len() >= CONNECTIONS_MAX {
            return Err(Reason::TableFull);
        }
        self.entries.insert(
            flow,
            Entry { phase: Phase::Opened, expires_s: now_s + Phase::Opened.timeout_s(flow.protocol) },
        );
        Ok(())
    }

    /// Removes the expired and closed connections, and if those are few, the older half of the half-open ones.
    fn sweep(&mut self, now_s: u64) {
        self.entries.retain(|_, it| now_s < it.expires_s && it.phase != Phase::Closed);
        if CONNECTIONS_MAX - self.entries.len() < SWEEP_YIELD_MIN {
            let half_open =
                self.entries.iter().filter(|(_, it)| matches!(it.phase, Phase::Opened | Phase::Answered));
            let mut half_open: Vec<_> = half_open
                .map(|(flow, it)| (it.expires_s.saturating_sub(it.phase.timeout_s(flow.protocol)), *flow))
                .collect();
            half_open.sort_unstable_by_key(|(used_s, _)| *used_s);
            for (_, flow) in &half_open[..half_open.len().div_ceil(2)] {
                self.entries.remove(flow);
            }
        }
        self.next_sweep_s = now_s + u64::from(CONNECTIONS_MAX - self.entries.len() < SWEEP_YIELD_MIN);
    }

    pub fn save(&self, now_s: u64) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        for (flow, entry) in self.entries.iter().filter(|(_, it)| now_s < it.expires_s) {
            postcard::to_extend(&(flow, Entry { expires_s: entry.expires_s - now_s, ..*entry }), &mut bytes)
                .expect("a vector can grow");
        }
        bytes
    }

    pub fn load(now_s: u64, saved: &[u8]) -> Result<Self, BadState> {
        let (mut table, mut rest) = (Self::default(), saved.strip_prefix(&[FORMAT]).ok_or(BadState)?);
        while !rest.is_empty() && table.entries.len() < CONNECTIONS_MAX {
            let ((flow, entry), more): ((Flow, Entry), _) =
                postcard::take_from_bytes(rest).map_err(|_| BadState)?;
            table.entries.insert(flow, Entry { expires_s: now_s.saturating_add(entry.expires_s), ..entry });
            rest = more;
        }
        if rest.is_empty() { Ok(table) } else { Err(BadState) }
    }
}
