//! Drives the resync of every attached replica that is not in the in-sync set.

use super::attach::{ANSWER_TIMEOUT, RETRY};
use super::io::Generation;
use super::peer::{Peer, PeerState, Purpose};
use super::resync::{Recipient, RescueOutcome, Resync, Sources, SyncRequest, SyncRequestKind};
use super::{Owner, State};
use crate::owner::faults::ResyncObstacle;
use crate::owner::lineage::plan;
use crate::owner::rules::common_prefix;
use crate::safety::Rule;
use crate::types::Tail;
use crate::wire::Answer;
use bytes::Bytes;
use std::time::Duration;
use types::{Sequence, StoreId};

/// Delay before the owner reattaches to a replica whose disk was full, to check whether it has space again.
const FULL_RETRY: Duration = Duration::from_secs(2);

impl Owner {
    /// Starts a resync for every attached replica that is not in the in-sync set.
    pub(super) fn begin_resyncs(&mut self) {
        let State::Active(active) = &self.state else { return };
        let (history, now) = (active.view.epoch_history.clone(), self.now);
        let is_member = |store: StoreId| active.is_member(store);
        let mut full = Vec::new();
        for (&store, peer) in &mut self.peers {
            let PeerState::Attached(standing) = peer.state else { continue };
            if is_member(store) || peer.joining.is_some() || peer.retry_at > now {
                continue;
            }
            if peer.full {
                full.push(store);
                continue;
            }
            // A store may initialise a clone's new replica from the origin volume on the strength of the pool state
            // alone. Keep that data only if the in-sync replicas confirm that the volume is a clone; otherwise resync
            // in full.
            let is_assumed = standing.incomplete && standing.tail.sequence == Sequence(1);
            let is_unconfirmed =
                is_assumed && peer.lineage.cloned_at.is_some() && active.lineage.cloned_at.is_none();
            let cut = common_prefix(standing.tail, &history).filter(|_| !is_unconfirmed).unwrap_or_default();
            let plan = plan(cut, &peer.lineage, &active.lineage);
            let mut resync = Resync::new(self.config.volume, cut, plan, now);
            if standing.incomplete && !is_unconfirmed {
                resync.locate(standing.tail.sequence);
            }
            peer.transition(PeerState::Syncing(Box::new(resync)));
        }
        for store in full {
            self.drop_connection(store);
            if let Some(peer) = self.peers.get_mut(&store) {
                peer.retry_at = now + FULL_RETRY;
                peer.obstacle = Some(ResyncObstacle::NoSpace);
            }
        }
    }

    pub(super) fn advance_resyncs(&mut self) {
        let State::Active(active) = &self.state else { return };
        let issued = Tail { epoch: self.config.epoch, sequence: active.issued };
        let is_syncing = |peer: &Peer| matches!(peer.state, PeerState::Syncing(_));
        let targets: Vec<StoreId> =
            self.peers.iter().filter(|(_, peer)| is_syncing(peer)).map(|(store, _)| *store).collect();
        for target in targets {
            if self.choose_source(target).is_err() {
                tracing::warn!(%target, volume = %self.config.volume, "no in-sync replica is usable as a resync source");
                self.give_up(target, ResyncObstacle::NoSource);
                continue;
            }
            while let Some((generation, request)) = self.next_request(target, issued) {
                self.send_sync(target, generation, request);
            }
        }
    }

    fn syncing(&mut self, target: StoreId) -> Option<(Generation, &mut Resync)> {
        let peer = self.peers.get_mut(&target)?;
        let generation = peer.generation()?;
        let PeerState::Syncing(resync) = &mut peer.state else { return None };
        Some((generation, resync))
    }

    fn next_request(&mut self, target: StoreId, issued: Tail) -> Option<(Generation, SyncRequest)> {
        if self.is_on_probation(target) {
            return None;
        }
        let (generation, resync) = self.syncing(target)?;
        if let Some(begin) = resync.begin(issued) {
            // Track the replica's progress from here on: the resync's begin request precedes the live writes on the
            // same stream.
            if let Some(peer) = self.peers.get_mut(&target) {
                peer.progress = Self::initial_progress(issued.sequence);
            }
            return Some((generation, begin));
        }
        Some((generation, resync.next_bookmark(issued).or_else(|| resync.next_request())?))
    }

    /// Chooses the replica from which `target` is resynced, keeping the current source while it is usable. Fails if all
    /// eligible sources have failed.
    fn choose_source(&mut self, target: StoreId) -> Result<(), ()> {
        let Some((_, resync)) = self.syncing(target) else { return Ok(()) };
        let Some(upto) = resync.needs_source() else { return Ok(()) };
        let current = resync.source();
        let eligible = self.eligible_sources(target, upto);
        let are_all = self.view().is_some_and(|view| view.isr.len() == eligible.len());
        let Some((_, resync)) = self.syncing(target) else { return Ok(()) };
        let usable: Vec<_> = eligible.iter().copied().filter(|(store, _)| resync.may_use(*store)).collect();
        let next = current.filter(|current| usable.contains(current)).or(usable.first().copied());
        resync.set_source(next);
        resync.set_rescue_sources(Sources { usable, are_all });
        if next.is_none() && !eligible.is_empty() { Err(()) } else { Ok(()) }
    }

    /// Returns the possible resync sources for `target`: connected in-sync replicas that hold all writes up to `upto`.
    fn eligible_sources(&self, target: StoreId, upto: Sequence) -> Vec<(StoreId, Generation)> {
        let State::Active(active) = &self.state else { return Vec::new() };
        let eligible = self.peers.iter().filter(|(store, peer)| {
            let holds_all = peer.progress.written >= upto || !Rule::SourceHoldsAll.holds();
            **store != target && active.is_member(**store) && peer.is_streaming() && holds_all
        });
        eligible.filter_map(|(store, peer)| Some((*store, peer.generation()?))).collect()
    }

    fn send_sync(&mut self, target: StoreId, generation: Generation, sync: SyncRequest) {
        let SyncRequest { recipient: whom, ask, request, data } = sync;
        let store = match whom {
            Recipient::Target => target,
            Recipient::Source(store, _) => store,
        };
        let purpose = Purpose::Sync { target, generation, ask };
        self.ask(store, purpose, ANSWER_TIMEOUT, request, data);
    }

    pub(super) fn sync_answered(
        &mut self,
        target: StoreId,
        of: Generation,
        ask: SyncRequestKind,
        from: Option<(StoreId, Generation)>,
        answer: Answer,
        data: Bytes,
    ) {
        let volume = self.config.volume;
        if let (Answer::Bookmark(Some(bookmark)), State::Active(active)) = (&answer, &self.state)
            && let Some(peer) = self.peers.get_mut(&target).filter(|peer| peer.generation() == Some(of))
            && let PeerState::Syncing(resync) = &mut peer.state
        {
            resync.resume(*bookmark, &active.view.epoch_history, &peer.lineage, &active.lineage);
        }
        let Some((generation, resync)) = self.syncing(target).filter(|(here, _)| *here == of) else { return };
        if ask == SyncRequestKind::Complete && matches!(answer, Answer::Done) {
            tracing::info!(store = %target, %volume, blocks = resync.copied(), "replica resynced");
            return self.join(target);
        }
        let is_copy = matches!(
            ask,
            SyncRequestKind::Copy(_) | SyncRequestKind::CopyDamaged(_) | SyncRequestKind::Freeze
        );
        let advances = is_copy && matches!(answer, Answer::Done);
        let follows = resync.answered(ask, from, answer, data);
        match resync.take_finding() {
            Some(RescueOutcome::Unreadable { view, block }) => self.note_unreadable(view, block),
            Some(RescueOutcome::Intact { block, data, damaged_at }) => {
                damaged_at.into_iter().for_each(|store| self.repair(store, block, data.clone(), None));
            }
            None => {}
        }
        if let Some(peer) = self.peers.get_mut(&target).filter(|_| advances) {
            peer.obstacle = None;
        }
        match follows {
            Ok(Some(follows)) => self.send_sync(target, generation, follows),
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%error, store = %target, %volume, "resync failed; it will be retried");
                self.give_up(target, error.obstacle);
            }
        }
    }

    fn give_up(&mut self, target: StoreId, obstacle: ResyncObstacle) {
        self.drop_connection(target);
        if let Some(peer) = self.peers.get_mut(&target) {
            peer.retry_at = self.now + RETRY;
            peer.obstacle = Some(obstacle);
        }
    }
}
