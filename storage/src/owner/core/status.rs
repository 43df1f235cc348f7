//! Builds a volume owner's status reports: its state, resync progress and faults.

use super::peer::{Peer, PeerState};
use super::{Owner, State};
use crate::owner::config::{ResyncStatus, VolumeState, VolumeStatus};
use crate::owner::faults::{ResyncObstacle, StalledResync, VolumeFaults};
use crate::owner::rules::Progress;
use std::time::Duration;

/// Time without a connection after which a replica is reported as unreachable rather than reconnecting.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(1);

impl Owner {
    /// Returns the current status of the owner.
    #[must_use]
    pub fn status(&self) -> VolumeStatus {
        let state = match &self.state {
            State::Inactive => VolumeState::Inactive,
            State::Activating(_) => VolumeState::Activating,
            State::Active(active) if active.view.isr.len() < self.config.min_isr as usize => {
                VolumeState::Stalled
            }
            State::Active(_) => VolumeState::Active,
            State::Fenced(_) => VolumeState::Fenced,
            State::Closed => VolumeState::Closed,
        };
        let epoch = if let State::Fenced(epoch) = self.state { epoch } else { self.config.epoch };
        let (issued, acknowledged) = self.reached;
        let isr_version = self.view().map_or(self.config.isr_version, |view| view.isr_version);
        let Progress { written, durable } = acknowledged;
        let (damaged_reads, repairs) = (self.repairs.damaged, self.repairs.repaired);
        VolumeStatus {
            state,
            epoch,
            isr_version,
            issued,
            acknowledged: written,
            durable,
            damaged_reads,
            repairs,
            lacks_space: self.lacks_space(),
            is_standing_by: state == VolumeState::Inactive
                && self.config.replicas.iter().all(|it| {
                    it.isr.is_none() || self.peers.get(&it.store).and_then(Peer::generation).is_some()
                }),
        }
    }
}

impl Owner {
    /// Returns the progress of all running resyncs.
    #[must_use]
    pub fn resyncs(&self) -> Vec<ResyncStatus> {
        let resync = |(store, peer): (&types::StoreId, &Peer)| match &peer.state {
            PeerState::Syncing(resync) => Some(resync.status(*store, self.now)),
            PeerState::Idle | PeerState::Attaching | PeerState::Attached(_) | PeerState::Streaming => None,
        };
        self.peers.iter().filter_map(resync).collect()
    }

    /// Returns the unreadable blocks, the replicas whose resync is stalled, and the slow members.
    #[must_use]
    pub fn faults(&self) -> VolumeFaults {
        let State::Active(active) = &self.state else { return VolumeFaults::default() };
        let stalled = self.peers.iter().filter_map(|(&store, peer)| {
            let slow = peer.slowness.is_slow.then_some(ResyncObstacle::TooSlow);
            Some(StalledResync {
                store,
                obstacle: if active.is_member(store) { slow } else { self.obstacle(peer) }?,
            })
        });
        VolumeFaults { unreadable: self.unreadable.summary(), stalled: stalled.collect() }
    }

    fn obstacle(&self, peer: &Peer) -> Option<ResyncObstacle> {
        if peer.connection.is_none() && self.now >= peer.disconnected_at + UNREACHABLE_AFTER {
            return Some(ResyncObstacle::Unreachable);
        }
        match &peer.state {
            PeerState::Syncing(resync) => resync.obstacle().or(peer.obstacle),
            PeerState::Idle | PeerState::Attaching | PeerState::Attached(_) | PeerState::Streaming => {
                peer.obstacle
            }
        }
    }
}

/// Accessors for simulations and tests.
#[cfg(any(test, feature = "simulation"))]
impl Owner {
    /// Returns the writes that are issued but not yet acknowledged.
    pub fn in_flight(&self) -> impl Iterator<Item = (types::Sequence, &super::writes::Write)> {
        let active = if let State::Active(active) = &self.state { Some(active) } else { None };
        active
            .into_iter()
            .flat_map(|active| active.in_flight.iter().map(|(sequence, write)| (*sequence, write)))
    }

    /// Returns the number of bytes that the queued and in-flight writes count against the write window.
    pub fn held_bytes(&self) -> usize {
        let State::Active(active) = &self.state else { return 0 };
        let in_flight = active.in_flight.iter().map(|(_, write)| write);
        in_flight.chain(&active.waiting).map(super::writes::Write::cost).sum()
    }

    /// Returns the number of requests to replicas that await a response.
    pub fn pending_requests(&self) -> usize {
        let connections = self.peers.values().filter_map(|peer| peer.connection.as_ref());
        connections.map(|connection| connection.pending.len()).sum()
    }

    /// Formats the state of the owner and its peers for diagnostics.
    pub fn describe(&self) -> String {
        let mut text = format!("{:?}", self.status());
        for (store, peer) in &self.peers {
            let part = match &peer.state {
                super::peer::PeerState::Syncing(_) => "Syncing".to_owned(),
                part => format!("{part:?}"),
            };
            let (progress, full, joining) = (peer.progress, peer.full, &peer.joining);
            text += &format!("; {store}: {part}, {progress:?}, full {full}, {joining:?}");
        }
        text
    }

    /// Returns the size of the in-sync set in the owner's view.
    pub fn members(&self) -> usize {
        self.view().map_or(0, |view| view.isr.len())
    }
}
