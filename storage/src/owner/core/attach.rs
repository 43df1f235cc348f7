//! The owner's handling of replica connections, attachments, responses and request timeouts.

use super::io::Generation;
use super::peer::{Peer, PeerState, Purpose};
use super::{Owner, State};
use crate::owner::faults::ResyncObstacle;
use crate::owner::rules::AttachedState;
use crate::types::{AttachRefused, Tail};
use crate::wire::{AWAITS_ORIGIN, Answer, Request, RequestId, Response};
use bytes::Bytes;
use std::time::Duration;
use types::{Incarnation, Sequence, StoreId};

/// Delay before a failed attachment or resync is retried.
pub const RETRY: Duration = Duration::from_millis(500);

/// Response timeout after which a replica is reconnected. Must cover the slowest responses, which wait for the disk.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

impl Owner {
    pub(super) fn connected(&mut self, store: StoreId, generation: Generation, incarnation: Incarnation) {
        self.connection_lost(store);
        if let Some(peer) = self.peers.get_mut(&store) {
            peer.connect(generation, incarnation, self.now);
        }
    }

    /// Handles the loss of the connection to a store, if there was one.
    pub(super) fn connection_lost(&mut self, store: StoreId) {
        let Some(peer) = self.peers.get_mut(&store) else { return };
        let purposes = peer.disconnect(self.now);
        // Cancel the replica's join of the in-sync set if that was not proposed yet, because the replica will now miss
        // writes. The pool doesn't know of the join, so writes need not wait for this replica.
        if peer.joining.as_ref().is_some_and(|joining| joining.proposed_at.is_none()) {
            peer.joining = None;
        }
        for purpose in purposes {
            self.request_lost(store, purpose);
        }
    }

    /// Closes the current connection to a store; its link will reconnect.
    pub(super) fn drop_connection(&mut self, store: StoreId) {
        if let Some(generation) = self.peers.get(&store).and_then(Peer::generation) {
            self.out.push(super::Output::Drop { store, generation });
            self.connection_lost(store);
        }
    }

    /// Handles a request to a replica that will never be answered.
    fn request_lost(&mut self, store: StoreId, purpose: Purpose) {
        match purpose {
            Purpose::Propose => self.proposal_unanswered(),
            Purpose::Read(id) => self.read_unanswered(id, store),
            Purpose::Query(id) => self.query_unanswered(id),
            // Mark the repair as failed. The other kinds of request, below, need no handling: their senders watch the
            // connection state.
            Purpose::Repair(id) => self.repair_failed(store, id),
            Purpose::Attach | Purpose::FetchWrite { .. } | Purpose::Extend { .. } | Purpose::Sync { .. } => {}
        }
    }

    pub(super) fn received(
        &mut self,
        store: StoreId,
        generation: Generation,
        response: Response,
        data: Bytes,
    ) {
        if let Some(connection) = self.peers.get_mut(&store).and_then(|peer| peer.connection.as_mut()) {
            connection.is_silent = false;
        }
        match response {
            Response::Answer { id, answer } => {
                let connection = self.peers.get_mut(&store).and_then(|peer| peer.connection.as_mut());
                let ask = connection.and_then(|connection| connection.pending.remove(&id));
                if let Some(ask) = ask {
                    self.answered(store, generation, ask.purpose, answer, data);
                }
            }
            Response::Watermark { written, durable, full } => {
                self.watermark_received(store, written, durable, full)
            }
            Response::Fenced { promised } if promised > self.config.epoch => self.fence(promised),
            Response::Fenced { .. } | Response::Broken | Response::Welcome { .. } => {
                self.drop_connection(store);
            }
        }
    }

    fn answered(
        &mut self,
        store: StoreId,
        generation: Generation,
        purpose: Purpose,
        answer: Answer,
        data: Bytes,
    ) {
        if let Answer::Fenced { promised } = answer
            && promised > self.config.epoch
        {
            return self.fence(promised);
        }
        if let Answer::Broken = answer {
            self.drop_connection(store);
            return self.request_lost(store, purpose);
        }
        match purpose {
            Purpose::Attach => self.attached(store, answer),
            Purpose::Propose => self.proposed(answer),
            Purpose::Read(id) => self.read_answered(id, store, answer, data),
            Purpose::Query(id) => self.query_answered(id, store, answer),
            Purpose::Repair(id) => self.repaired(store, id, &answer),
            Purpose::FetchWrite { target, after } => self.write_fetched(store, target, after, answer, data),
            Purpose::Extend { tail, op } => self.extended(store, tail, op, &answer),
            Purpose::Sync { target, generation: of, ask } => {
                let from = (target != store).then_some((store, generation));
                self.sync_answered(target, of, ask, from, answer, data);
            }
        }
    }

    fn watermark_received(&mut self, store: StoreId, written: Sequence, durable: Sequence, full: bool) {
        // Clamp the replica's reported watermarks to the last issued write. A higher value would make future writes
        // count as stored as soon as they are issued.
        let issued = if let State::Active(active) = &self.state { active.issued } else { Sequence(0) };
        let (written, durable) = (written.min(issued), durable.min(issued));
        let Some(peer) = self.peers.get_mut(&store) else { return };
        peer.full = full;
        if !peer.is_live() {
            return;
        }
        let silence = peer.silence(self.now);
        let moved = written > peer.progress.written || durable > peer.progress.durable;
        peer.progress.written = peer.progress.written.max(written);
        peer.progress.durable = peer.progress.durable.max(durable);
        if let Some(connection) = &mut peer.connection {
            connection.confirmed(written);
            if moved {
                connection.progressed_at = self.now;
                self.record_silence(store, silence);
            }
        }
    }

    /// Sends an attach request to every replica that is connected but not attached. Does nothing unless the owner is
    /// activating or active.
    pub(super) fn attach_peers(&mut self) {
        if !matches!(self.state, State::Activating(_) | State::Active(_)) {
            return;
        }
        let is_due = |peer: &Peer| {
            matches!(peer.state, PeerState::Idle) && peer.connection.is_some() && peer.retry_at <= self.now
        };
        let due: Vec<StoreId> = self
            .peers
            .iter()
            .filter(|(store, peer)| is_due(peer) && !self.is_paused(**store))
            .map(|(store, _)| *store)
            .collect();
        for store in due {
            let request = Request::Attach {
                id: RequestId(0),
                volume: self.config.volume,
                epoch: self.config.epoch,
                secret: self.config.secret.clone(),
            };
            self.ask(store, Purpose::Attach, ANSWER_TIMEOUT, request, Bytes::new());
            if let Some(peer) = self.peers.get_mut(&store) {
                peer.transition(PeerState::Attaching);
            }
        }
    }

    fn attached(&mut self, store: StoreId, answer: Answer) {
        let (retry_at, epoch) = (self.now + RETRY, self.config.epoch);
        // Sanity-check the last write that the replica reports: its epoch can't exceed this owner's, and its sequence
        // number must leave space for further writes.
        let is_possible = |tail: Tail| tail.epoch <= epoch && tail.sequence < Sequence::MAX;
        let Some(peer) = self.peers.get_mut(&store) else { return };
        match answer {
            Answer::Attached { tail, incomplete, full, before, lineage } if is_possible(tail) => {
                peer.full = full;
                peer.lineage = lineage;
                peer.obstacle.take_if(|obstacle| *obstacle == ResyncObstacle::AwaitsOrigin);
                peer.transition(PeerState::Attached(AttachedState { tail, incomplete }));
                self.note_promise(store, before);
                self.note_reconnection(store);
            }
            Answer::AttachRefused(AttachRefused::StaleEpoch { current }) if current > self.config.epoch => {
                self.fence(current);
            }
            answer => {
                let obstacle = match &answer {
                    Answer::AttachRefused(AttachRefused::Unavailable { cause }) if cause == AWAITS_ORIGIN => {
                        ResyncObstacle::AwaitsOrigin
                    }
                    Answer::AttachRefused(AttachRefused::Store { cause }) => {
                        ResyncObstacle::of_failure(cause)
                    }
                    _ => ResyncObstacle::Refused,
                };
                let is_new = peer.obstacle.replace(obstacle) != Some(obstacle);
                if is_new || obstacle != ResyncObstacle::AwaitsOrigin {
                    tracing::warn!(%store, volume = %self.config.volume, ?answer, "failed to attach to a replica");
                }
                peer.transition(PeerState::Idle);
                peer.retry_at = retry_at;
            }
        }
    }

    /// Fails the requests whose deadline has passed.
    pub(super) fn expire_requests(&mut self) {
        let mut expired = Vec::new();
        for (store, peer) in &mut self.peers {
            let Some(connection) = &mut peer.connection else { continue };
            let late = connection.pending.extract_if(.., |_, ask| ask.deadline <= self.now);
            for (_, ask) in late {
                connection.is_silent |= matches!(ask.purpose, Purpose::Read(_));
                expired.push((*store, ask.purpose));
            }
        }
        for (store, purpose) in expired {
            match purpose {
                Purpose::Propose | Purpose::Read(_) | Purpose::Query(_) | Purpose::Repair(_) => {
                    self.request_lost(store, purpose);
                }
                _ => self.drop_connection(store),
            }
        }
    }
}
