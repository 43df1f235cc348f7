//! Membership of the in-sync set (ISR), and the proposals that change it.
//!
//! ```text
//!  out: unreachable too long · new incarnation · lacks writes · stuck · lagging, slow or full, if the set is large enough without it
//!  in:  resynced ──joining: required from here on──▶ proposed ──committed──▶ member
//!          └ connection lost before it was proposed: not joining   └ outcome unknown: required until it is known
//!          └ dropped from the volume, or refused again and again: not joining
//! ```
//! Only one proposal is in flight at a time, sent through any replica that responds. The pool applies it as a
//! compare-and-swap on (epoch, set version), so an unanswered attempt is known to be void once the version has
//! advanced.

use super::io::Generation;
use super::peer::{Joining, Peer, PeerState, Purpose};
use super::{Owner, State};
use crate::owner::config::ActivateError;
use crate::owner::faults::ResyncObstacle;
use crate::safety::Rule;
use crate::types::{IsrMember, ProposalError, VolumeProposal, VolumeView};
use crate::wire::{Answer, Request, RequestId};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;
use types::{Incarnation, StoreId};

/// Time after which an unreachable member is evicted from the in-sync set: longer than it takes to notice a daemon
/// restart, and short enough for a guest's disk timeout.
pub const EVICT_AFTER: Duration = Duration::from_millis(1_000);

/// Time after which a member that has pending work but makes no progress is evicted. Detects a dying disk, not a slow
/// one.
pub const STUCK_AFTER: Duration = Duration::from_secs(10);

/// Delay before resyncing a replica that was evicted while connected, since it would probably be evicted again.
const BACKOFF: Duration = Duration::from_secs(2);

/// Delay before the owner retries a proposal that the pool refused or didn't answer.
const PROPOSE_RETRY: Duration = Duration::from_millis(200);

/// How long the pool may refuse to add a replica to the in-sync set before the owner gives up. Brief refusals are
/// normal, because the replica's host may not have reported it yet.
const REFUSED_MAX: Duration = Duration::from_secs(3);

/// Response timeout for a proposal; longer than the pool's own timeout.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(6);

/// How long a volume owner's proposal may still reach the pool after the owner has stopped waiting for the response.
const PROPOSAL_LIFE: Duration = Duration::from_secs(30);

/// Initial delay before the owner re-reads the volume's state from the pool after an unanswered proposal. The delay
/// doubles with each read, until the proposal can no longer be in flight.
const SETTLE_PAUSE: Duration = Duration::from_secs(1);

/// Maximum backlog, in bytes of write cost, of a replica whose acknowledgements the owner doesn't wait for. If the
/// replica falls further behind, its resync is interrupted.
pub const LAG_BYTES_MAX: usize = 2 * crate::limits::WINDOW_BYTES;

/// A pending proposal from the owner to change the volume's record in the pool state.
#[derive(Debug)]
pub struct Proposal {
    change: VolumeProposal,
    /// The replica whose host is currently forwarding this proposal to the pool on the owner's behalf.
    via: Option<(StoreId, Generation)>,
    tried: BTreeSet<StoreId>,
    /// Whether an earlier attempt to submit this proposal got no response and may still be committed.
    is_unknown: bool,
}

/// Schedule for re-reading the volume's pool state after a proposal got no response. The proposal may have been
/// committed without the owner knowing.
#[derive(Debug, Clone, Copy)]
pub struct Unsettled {
    pause: Duration,
    /// Time at which the owner next re-reads its view of the volume from the pool.
    at: Duration,
}

impl Owner {
    /// Returns the store incarnation recorded for an in-sync or joining replica. The replica counts as complete only
    /// while its store has that incarnation.
    pub(super) fn expected_incarnation(&self, store: StoreId) -> Option<Incarnation> {
        let State::Active(active) = &self.state else { return None };
        let member = active.view.isr.iter().find(|member| member.store == store);
        let joining = || self.peers.get(&store)?.joining.as_ref().map(|joining| joining.incarnation.clone());
        member.map(|member| member.incarnation.clone()).or_else(joining)
    }

    /// Returns an in-sync replica to evict because its disk is full, provided that the in-sync set is large enough
    /// without it.
    pub(super) fn full_member_to_leave(&self) -> Option<IsrMember> {
        let State::Active(active) = &self.state else { return None };
        if active.view.isr.len() <= self.config.min_isr as usize {
            return None;
        }
        let is_full = |store: &StoreId| self.peers.get(store).is_some_and(|peer| peer.full);
        let has_space = |member: &IsrMember| !is_full(&member.store) && self.is_streaming(member.store);
        let member = active.view.isr.iter().find(|member| is_full(&member.store))?;
        active.view.isr.iter().any(has_space).then(|| member.clone())
    }

    fn is_streaming(&self, store: StoreId) -> bool {
        self.peers.get(&store).is_some_and(Peer::is_streaming)
    }

    fn is_stuck(&self, store: StoreId) -> bool {
        self.peers.get(&store).is_some_and(|peer| peer.is_live() && peer.silence(self.now) >= STUCK_AFTER)
    }

    /// Restarts the timeout of the absent members when the first one is back after an outage. The others usually follow.
    pub(super) fn note_reconnection(&mut self, store: StoreId) {
        let State::Active(active) = &self.state else { return };
        let connected = active.view.isr.iter().filter(|member| self.is_streaming(member.store)).count();
        if active.is_member(store) && connected < self.config.min_isr as usize {
            self.reconnected_at = self.now;
        }
    }

    /// Returns whether a member must be evicted from the in-sync set.
    fn must_leave(&self, member: &IsrMember) -> bool {
        let Some(peer) = self.peers.get(&member.store) else { return true };
        let other_life = peer.connection.as_ref().is_some_and(|here| here.incarnation != member.incarnation);
        // An in-sync replica that has reattached but could not resume the write stream lacks acknowledged writes, so
        // evict it.
        let lacks = matches!(peer.state, PeerState::Attached(_) | PeerState::Syncing(_));
        let away = !peer.is_streaming() && self.now >= peer.away_since.max(self.reconnected_at) + EVICT_AFTER;
        other_life
            || lacks
            || away
            || self.is_stuck(member.store)
            || self.is_slow(member.store)
            || self.is_lagging(member.store) && self.is_redundant_without(member.store)
    }

    /// Returns a member to evict from the in-sync set, provided that another healthy member remains.
    fn member_to_leave(&self) -> Option<IsrMember> {
        let State::Active(active) = &self.state else { return None };
        let stays = |member: &&IsrMember| !self.must_leave(member) && self.is_streaming(member.store);
        let is_out = |member: &&IsrMember| {
            self.must_leave(member)
                && active.view.isr.iter().filter(|m| m.store != member.store).any(|m| stays(&m))
        };
        active.view.isr.iter().find(is_out).cloned().or_else(|| self.full_member_to_leave())
    }

    /// Returns a resynced replica to add to the in-sync set, and when the pool last refused it.
    fn replica_to_join(&self) -> Option<(IsrMember, Option<Duration>)> {
        let State::Active(active) = &self.state else { return None };
        let joined = self.peers.iter().filter_map(|(store, peer)| {
            let joining = peer.joining.as_ref()?;
            // Propose adding a connected replica to the in-sync set only once it has every acknowledged write. A
            // disconnected replica is proposed only to repeat an earlier proposal, whose outcome the owner must learn.
            let has_all = peer.progress.written >= active.acknowledged.written;
            let may = (peer.is_streaming() && has_all) || joining.proposed_at.is_some();
            // Rank the joining replicas by when the pool last refused to add them, so that a refused replica doesn't
            // block the others.
            let refused = joining.refused.as_ref().filter(|_| Rule::FormerReplicasStopJoining.holds());
            may.then(|| (refused.map(|refused| *refused.end()), *store, joining.incarnation.clone()))
        });
        let (refused_at, store, incarnation) = joined.min_by_key(|(refused_at, ..)| *refused_at)?;
        Some((IsrMember { store, incarnation }, refused_at))
    }

    /// Proposes the next change of the in-sync set, if one is due.
    pub(super) fn change_isr(&mut self) {
        let State::Active(active) = &self.state else { return };
        let (volume, epoch, isr_version) = (self.config.volume, self.config.epoch, active.view.isr_version);
        let joiner = self.replica_to_join();
        // An eviction below the write minimum gains nothing, and may be refused for a while.
        let can_shrink =
            !matches!(joiner, Some((_, None))) || active.view.isr.len() > self.config.min_isr as usize;
        if let Some(IsrMember { store, incarnation }) = self.member_to_leave().filter(|_| can_shrink) {
            if !Rule::LeavesByCommit.holds() {
                let State::Active(active) = &mut self.state else { return };
                active.view.isr.retain(|member| member.store != store);
                return;
            }
            let change = VolumeProposal::RemoveFromIsr { volume, epoch, isr_version, store, incarnation };
            return self.propose(change);
        }
        if let Some((IsrMember { store, incarnation }, _)) = joiner {
            return self.propose(VolumeProposal::AddToIsr { volume, epoch, isr_version, store, incarnation });
        }
        // Re-read the in-sync set if the pool has removed a member from it. An owner that doesn't write would not
        // notice otherwise, and its reads would keep trying the removed replica.
        let is_member = |store| self.config.replicas.iter().any(|it| it.store == store && it.isr.is_some());
        let is_outdated = self.config.isr_version > isr_version
            && !active.view.isr.iter().all(|member| is_member(member.store));
        if is_outdated || self.unsettled.is_some_and(|unsettled| unsettled.at <= self.now) {
            // Propose `RecordStart` again only to get the pool's current view of the volume in the reply. It changes
            // nothing, since the epoch's start is already recorded.
            self.propose(VolumeProposal::RecordStart { volume, epoch, start: active.start });
        }
    }

    /// Starts proposing `change` to the pool, unless another proposal is in progress or the retry delay has not
    /// elapsed.
    pub(super) fn propose(&mut self, change: VolumeProposal) {
        if self.proposal.is_some() || self.now < self.propose_from {
            return;
        }
        if let VolumeProposal::RemoveFromIsr { store, .. } = &change {
            tracing::warn!(volume = %self.config.volume, %store, "a replica is out of sync");
        }
        self.proposal = Some(Proposal { change, via: None, tried: BTreeSet::new(), is_unknown: false });
        self.advance_proposal();
    }

    /// Forwards the owner's pending proposal to the pool through the nearest attached replica that hasn't been tried
    /// yet.
    pub(super) fn advance_proposal(&mut self) {
        let Some(proposal) = self.proposal.as_ref().filter(|proposal| proposal.via.is_none()) else { return };
        if let (VolumeProposal::RemoveFromIsr { store, .. }, State::Active(_)) =
            (&proposal.change, &self.state)
            && self.member_to_leave().is_none_or(|member| member.store != *store)
        {
            // The reason for the eviction has passed since the last attempt.
            return self.end_proposal();
        }
        let can = |store: &StoreId| {
            !proposal.tried.contains(store) && self.peers.get(store).is_some_and(Peer::is_attached)
        };
        // The host of a lagging replica probably has a stalled disk or link, and would let the proposal time out.
        let next = self.nearest_first().into_iter().filter(|store| !self.is_lagging(*store)).find(can);
        let Some((store, peer)) = next.and_then(|store| self.peers.get(&store).map(|peer| (store, peer)))
        else {
            // Every attached replica has been asked to forward the proposal, so give up, even though it may have been
            // applied. The next proposal is built from the owner's state at that time.
            return self.end_proposal();
        };
        let Some(generation) = peer.generation() else { return };
        let change = proposal.change.clone();
        if let VolumeProposal::AddToIsr { store, .. } = &change
            && let Some(joining) = self.peers.get_mut(store).and_then(|peer| peer.joining.as_mut())
        {
            joining.proposed_at = Some(self.now);
        }
        if let Some(proposal) = &mut self.proposal {
            proposal.via = Some((store, generation));
            proposal.tried.insert(store);
        }
        let request = Request::Propose { id: RequestId(0), proposal: change };
        self.ask(store, Purpose::Propose, PROPOSE_TIMEOUT, request, Bytes::new());
    }

    /// Ends a proposal that was refused or whose outcome is unknown.
    fn end_proposal(&mut self) {
        self.propose_from = self.now + PROPOSE_RETRY;
        let is_unknown = self.proposal.take().is_some_and(|proposal| proposal.is_unknown);
        if is_unknown {
            self.unsettled = Some(Unsettled { pause: SETTLE_PAUSE, at: self.now + SETTLE_PAUSE });
        }
    }

    /// Schedules the next read of the volume's pool state with twice the delay. Stops polling once the delay exceeds
    /// the time within which an unanswered proposal can still commit.
    fn view_was_read(&mut self) {
        let Some(Unsettled { pause, .. }) = self.unsettled else { return };
        let pause = pause * 2;
        self.unsettled = (pause <= PROPOSAL_LIFE).then_some(Unsettled { pause, at: self.now + pause });
    }

    /// Marks the outcome of the owner's proposal as unknown, after the replica that forwarded it to the pool
    /// disconnected or timed out.
    pub(super) fn proposal_unanswered(&mut self) {
        if let Some(proposal) = &mut self.proposal {
            proposal.via = None;
            proposal.is_unknown = true;
        }
    }

    pub(super) fn proposed(&mut self, answer: Answer) {
        let Some(proposal) = &self.proposal else { return };
        let is_start = matches!(proposal.change, VolumeProposal::RecordStart { .. });
        let result = match answer {
            Answer::Proposed(result) => result,
            other => Err(ProposalError::Unavailable { cause: format!("{other:?}") }),
        };
        match result {
            // Both a success and a conflict settle the proposal: the in-sync set's version has advanced, so no earlier
            // attempt can still be applied.
            Ok(view) | Err(ProposalError::Conflict { view }) => {
                self.proposal = None;
                self.adopt(view);
                if is_start {
                    self.view_was_read();
                    self.start_recorded();
                }
            }
            Err(ProposalError::Fenced { current }) => self.fence(current),
            Err(ProposalError::Refused { cause }) => self.refused(cause),
            Err(ProposalError::Unavailable { .. }) => self.proposal_unanswered(),
        }
    }

    fn refused(&mut self, cause: String) {
        tracing::warn!(cause, volume = %self.config.volume, "the pool rejected a proposal for the volume");
        let Some(proposal) = &self.proposal else { return };
        let (change, is_unknown) = (proposal.change.clone(), proposal.is_unknown);
        self.end_proposal();
        if let State::Activating(_) = self.state {
            return self.fail_activation(ActivateError::Refused { cause });
        }
        let VolumeProposal::AddToIsr { store, .. } = change else { return };
        let now = self.now;
        let Some(peer) = self.peers.get_mut(&store) else { return };
        let Some(joining) = &mut peer.joining else { return };
        let since = joining.refused.as_ref().map_or(now, |refused| *refused.start());
        joining.refused = Some(since..=now);
        peer.obstacle = Some(ResyncObstacle::Refused);
        // An earlier proposal to add this replica to the in-sync set may still commit until `PROPOSAL_LIFE` has passed.
        let is_void = joining.proposed_at.is_none_or(|at| now >= at + PROPOSAL_LIFE);
        if !is_unknown || is_void {
            joining.proposed_at = None;
            let is_final = now >= since + REFUSED_MAX && self.unsettled.is_none();
            if !peer.is_streaming() || (is_final && Rule::FormerReplicasStopJoining.holds()) {
                peer.joining = None;
            }
        }
    }

    /// Updates the owner with the volume's epoch and in-sync set as committed by the pool. A newer epoch fences this
    /// owner.
    fn adopt(&mut self, view: VolumeView) {
        if view.epoch > self.config.epoch {
            return self.fence(view.epoch);
        }
        let volume = self.config.volume;
        match &mut self.state {
            State::Activating(activation) if view.isr_version >= activation.view.isr_version => {
                activation.view = view;
            }
            State::Active(active) if view.isr_version >= active.view.isr_version => {
                let has_moved = view.isr_version > active.view.isr_version;
                active.view = view;
                if !has_moved {
                    return;
                }
                let (version, members) = (active.view.isr_version, active.view.isr.len());
                tracing::info!(%volume, %version, members, "in-sync set");
                for (store, peer) in &mut self.peers {
                    let is_member = active.view.isr.iter().any(|member| member.store == *store);
                    match &mut peer.joining {
                        Some(_) if is_member => (peer.joining, peer.obstacle) = (None, None),
                        // Propose this joining replica again. Its earlier proposal was based on an older version of the
                        // in-sync set, so it can never be committed.
                        Some(joining) if matches!(peer.state, PeerState::Streaming) => {
                            joining.proposed_at = None
                        }
                        _ => peer.joining = None,
                    }
                }
            }
            _ => {}
        }
    }

    /// Marks a resynced replica as joining: writes wait for it from now on, and it will be proposed as a member.
    pub(super) fn join(&mut self, store: StoreId) {
        let Some(peer) = self.peers.get_mut(&store) else { return };
        let Some(connection) = &peer.connection else { return };
        let incarnation = connection.incarnation.clone();
        peer.joining = Some(Joining { incarnation, proposed_at: None, refused: None });
        peer.transition(PeerState::Streaming);
    }

    /// Drops the connections of evicted, stuck or badly lagging replicas, so that they restart with a new attachment.
    pub(super) fn drop_strays(&mut self) {
        let State::Active(_) = &self.state else { return };
        let stores: Vec<StoreId> = self.peers.keys().copied().collect();
        for store in stores {
            let Some(peer) = self.peers.get(&store) else { continue };
            let lag = peer.connection.as_ref().map_or(0, |connection| connection.unconfirmed_bytes);
            let is_needed = self.is_required(store) || peer.joining.is_some();
            // A replica that was evicted while connected must be resynced before it can rejoin.
            let is_stray = peer.is_streaming() && !is_needed;
            let is_hopeless = peer.is_live()
                && !is_needed
                && (lag > LAG_BYTES_MAX || self.is_stuck(store) || self.is_slow(store));
            // Writes wait for a joining replica, which is not proposed, and so never evicted, until it has caught up.
            let is_unproposed = peer.joining.as_ref().is_some_and(|it| it.proposed_at.is_none());
            let is_lagging = self.is_lagging(store) && self.is_redundant_without(store);
            let is_hopeless = is_hopeless || (is_unproposed && is_lagging);
            if !is_stray && !is_hopeless {
                continue;
            }
            self.drop_connection(store);
            if let Some(peer) = self.peers.get_mut(&store) {
                peer.retry_at = self.now + BACKOFF;
                if peer.slowness.record_eviction(self.now, is_lagging) || is_hopeless {
                    peer.obstacle = Some(ResyncObstacle::TooSlow);
                }
            }
        }
        self.forget_former_replicas();
    }

    /// Disconnects the replicas that are neither in the volume's configuration nor in its in-sync set any more.
    fn forget_former_replicas(&mut self) {
        // Dropping a replica raises the in-sync set's version, which voids every earlier proposal to add that replica.
        let is_void = |store: &StoreId| {
            let is_joining = self.peers[store].joining.as_ref().is_some_and(|it| it.proposed_at.is_none());
            is_joining && self.unsettled.is_none() && Rule::FormerReplicasStopJoining.holds()
        };
        let is_former = |store: &StoreId| {
            !self.config.replicas.iter().any(|replica| replica.store == *store)
                && (!self.is_required(*store) || is_void(store))
        };
        let former: Vec<StoreId> = self.peers.keys().copied().filter(is_former).collect();
        for store in former {
            self.connection_lost(store);
            self.peers.remove(&store);
            self.out.push(super::Output::Disconnect { store });
        }
    }
}
