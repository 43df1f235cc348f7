//! Activation of a volume: the new owner waits for the in-sync members, brings them to the same tail, and records the
//! start of its epoch in the pool.
//!
//! ```text
//!  Gathering ──all attached, or timeout: missing members leave the set─▶ Extending ──▶ Recording ──▶ active
//!      ▲                                                                    │
//!      └──────────────── a member is lost ──────────────────────────────────┘
//! ```
//! The longest tail is copied to the other members write by write, in order. Each member therefore always holds a
//! prefix, and the process can be interrupted and restarted. A handover skips extending and recording, because the pool
//! already knows the start.

use super::attach::ANSWER_TIMEOUT;
use super::io::{CommandId, Generation, Reply};
use super::peer::{Peer, PeerState, Purpose};
use super::writes::{Active, Drain};
use super::{Owner, State};
use crate::hashed::HashedBlocks;
use crate::owner::config::{ActivateError, ActivationStart, VolumeConfig, VolumeError, VolumeState};
use crate::owner::lineage::operate;
use crate::owner::rules::{AttachedState, Candidate, Recovery, plan_recovery};
use crate::safety::Rule;
use crate::types::{IsrMember, Lineage, Tail, VolumeOp, VolumeProposal, VolumeView};
use crate::wire::{Answer, Request, RequestId};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Epoch, Sequence, StoreId};

/// How long a volume's activation waits for in-sync replicas that haven't attached. A dead host adds this delay to the
/// recovery of its VMs.
pub const WAIT_FOR_ALL: Duration = Duration::from_millis(1_500);

/// The same for a reclaim that has its proof and the write minimum. The guest has been paused for seconds, and the missing
/// replica is probably that of the failed target.
const WAIT_FOR_ALL_ON_RECLAIM: Duration = Duration::from_millis(300);

/// Time limit for activating a volume. At least one in-sync replica must attach and the pool must commit the
/// activation, which may take several leader elections.
pub const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of catch-up writes in flight to one in-sync replica during activation. Pipelining them hides the
/// round-trip time.
const EXTENSIONS_IN_FLIGHT: u64 = 16;

/// State of an owner's activation of a volume, while it is in progress.
#[derive(Debug)]
pub struct Activation {
    id: CommandId,
    pub(super) view: VolumeView,
    start: ActivationStart,
    begun: Duration,
    deadline: Duration,
    phase: Phase,
    /// Replicas that proved unusable during activation and must be removed from the in-sync set.
    unusable: BTreeSet<StoreId>,
    /// Whether some in-sync replica never promised the epoch of an aborted handover, which proves that no owner was
    /// active at that epoch. Used when the previous owner takes the volume back.
    was_never_active: bool,
    /// Snapshot lineage of the in-sync replica with the most writes, which all others share once they have caught up.
    lineage: Lineage,
}

#[derive(Debug)]
enum Phase {
    /// Waiting for the in-sync replicas to accept this owner's attachment; those that don't are removed from the
    /// in-sync set.
    Gathering,
    /// Copying writes from the most advanced in-sync replica to those that are behind it.
    Extending { source: (StoreId, Generation), longest: Tail, behind: BTreeMap<StoreId, Extension> },
    /// Waiting for the pool to record the sequence at which the owner's epoch starts.
    Recording { last: Sequence },
}

/// Progress of copying missing writes to a lagging in-sync replica during activation.
#[derive(Debug)]
struct Extension {
    generation: Generation,
    /// Sequence number of the last write requested from the source, the in-sync replica with the most writes.
    fetched: Sequence,
    /// Writes fetched for a lagging replica that can't be sent to it yet, because an earlier write has not arrived.
    waiting: BTreeMap<Sequence, (Tail, Request, Bytes)>,
    sent: Sequence,
    held: Sequence,
}

impl Activation {
    pub fn id(&self) -> CommandId {
        self.id
    }

    pub fn view(&self) -> &VolumeView {
        &self.view
    }
}

impl Owner {
    pub(super) fn activate(&mut self, id: CommandId, config: VolumeConfig, start: ActivationStart) {
        let epoch = self.config.epoch;
        let reclaims = matches!(start, ActivationStart::Reclaim { .. }) && config.epoch > epoch;
        let refused = match &self.state {
            State::Inactive => None,
            // A migration source may reclaim the volume in two cases: it has kept the volume drained since the
            // handover, or it was fenced by an epoch no higher than its own new one (the target's epoch or the new
            // epoch itself).
            State::Active(active) if reclaims && active.drain == Drain::Done => None,
            State::Fenced(of) if reclaims && *of <= config.epoch => None,
            State::Fenced(epoch) => Some(ActivateError::Fenced { epoch: *epoch }),
            State::Activating(_) => Some(ActivateError::WrongState { state: VolumeState::Activating, epoch }),
            State::Active(_) => Some(ActivateError::WrongState { state: VolumeState::Active, epoch }),
            State::Closed => Some(ActivateError::Closed),
        };
        if let Some(error) = refused {
            return self.reply(id, Reply::Activated(Err(error)));
        }
        if matches!(self.state, State::Active(_)) {
            self.end(State::Inactive, &VolumeError::Draining, &ActivateError::Closed);
        }
        // Drop replica attachments left from an earlier activation attempt, which may have used another epoch.
        for store in self.peers.keys().copied().collect::<Vec<_>>() {
            if self.peers.get(&store).is_some_and(|peer| !matches!(peer.state, PeerState::Idle)) {
                self.drop_connection(store);
            }
        }
        self.take_config(config);
        let isr = self.config.replicas.iter();
        let isr =
            isr.filter_map(|r| Some(IsrMember { store: r.store, incarnation: r.isr.clone()? })).collect();
        let view = VolumeView {
            epoch: self.config.epoch,
            isr_version: self.config.isr_version,
            isr,
            epoch_history: self.config.epoch_history.clone(),
        };
        self.state = State::Activating(Box::new(Activation {
            id,
            view,
            start,
            begun: self.now,
            deadline: self.now + ACTIVATION_TIMEOUT,
            phase: Phase::Gathering,
            unusable: BTreeSet::new(),
            was_never_active: false,
            lineage: Lineage::default(),
        }));
    }

    /// Notes the epoch that a replica had promised before this owner attached, as evidence for a reclaim. An epoch
    /// becomes active only once every in-sync replica has promised it. So one in-sync replica that skipped the epoch
    /// proves that it was never active.
    pub(super) fn note_promise(&mut self, store: StoreId, before: Epoch) {
        let Some(peer) = self.peers.get(&store) else { return };
        let State::Activating(activation) = &mut self.state else { return };
        let ActivationStart::Reclaim { never, .. } = activation.start else { return };
        let is_member = activation.view.isr.iter().any(|member| {
            let here = peer.connection.as_ref();
            member.store == store && here.is_some_and(|here| here.incarnation == member.incarnation)
        });
        activation.was_never_active |= is_member && before < never;
    }

    pub(super) fn prolong_activation(&mut self) {
        if let State::Activating(activation) = &mut self.state {
            activation.deadline = self.now + ACTIVATION_TIMEOUT;
        }
    }

    pub(super) fn fail_activation(&mut self, error: ActivateError) {
        if let State::Activating(activation) = &self.state {
            let id = activation.id;
            self.state = State::Inactive;
            self.proposal = None;
            self.reply(id, Reply::Activated(Err(error)));
        }
    }

    pub(super) fn advance_activation(&mut self) {
        let State::Activating(activation) = &self.state else { return };
        if self.now >= activation.deadline {
            let cause = self.why_not_active();
            return self.fail_activation(ActivateError::Unreachable { cause });
        }
        if let Phase::Extending { .. } = activation.phase {
            self.extend();
        }
        if let State::Activating(activation) = &self.state {
            match activation.phase {
                Phase::Gathering => self.gather(),
                Phase::Extending { .. } => {}
                Phase::Recording { last } => {
                    let (volume, epoch) = (self.config.volume, self.config.epoch);
                    self.propose(VolumeProposal::RecordStart { volume, epoch, start: last.next() });
                }
            }
        }
    }

    fn why_not_active(&self) -> String {
        let State::Activating(activation) = &self.state else { return String::new() };
        let what = match activation.phase {
            Phase::Gathering => "waiting for in-sync replicas",
            Phase::Extending { .. } => "copying the latest writes to replicas that lack them",
            Phase::Recording { .. } => "waiting for the pool",
        };
        format!("{what}; in-sync set: {}", self.describe_members(&activation.view.isr))
    }

    /// Describes the state of each in-sync member, for the error message of a failed activation.
    fn describe_members(&self, isr: &[IsrMember]) -> String {
        let describe = |member: &IsrMember| {
            let peer = self.peers.get(&member.store);
            let how = match peer.and_then(|peer| Some((peer.connection.as_ref()?, &peer.state))) {
                None => "can't be reached".to_owned(),
                Some((_, PeerState::Attached(AttachedState { tail, incomplete: true }))) => {
                    match tail.sequence {
                        Sequence(0) => "has no data of the volume".to_owned(),
                        held => format!("lacks the writes after {held}"),
                    }
                }
                Some((here, _)) if here.incarnation != member.incarnation => {
                    "has lost power since it was in sync, or its store was replaced".to_owned()
                }
                Some((_, PeerState::Attached(_) | PeerState::Syncing(_) | PeerState::Streaming)) => {
                    "is ready".to_owned()
                }
                Some((_, PeerState::Idle | PeerState::Attaching)) => {
                    "has not accepted the attachment".to_owned()
                }
            };
            format!("{} {how}", member.store)
        };
        isr.iter().map(describe).collect::<Vec<_>>().join(", ")
    }

    /// Fails the volume's activation if every in-sync replica reports that its data is incomplete. The replicas'
    /// incarnations are not compared.
    fn refuse_if_lost(&mut self) {
        let State::Activating(activation) = &self.state else { return };
        let isr = &activation.view.isr;
        let lacks = |member: &IsrMember| {
            let part = self.peers.get(&member.store).map(|peer| &peer.state);
            matches!(part, Some(PeerState::Attached(AttachedState { incomplete: true, .. })))
        };
        if !isr.is_empty() && isr.iter().all(lacks) {
            let members = self.describe_members(isr);
            self.fail_activation(ActivateError::Lost { members });
        }
    }

    /// Returns the replicas from which the owner can activate the volume: those that are attached, complete and usable.
    fn candidates(&self, activation: &Activation) -> Vec<Candidate> {
        let candidate = |(store, peer): (&StoreId, &Peer)| match (&peer.state, &peer.connection) {
            (PeerState::Attached(standing), Some(connection))
                if !standing.incomplete && !activation.unusable.contains(store) =>
            {
                let incarnation = connection.incarnation.clone();
                Some(Candidate { store: *store, incarnation, tail: standing.tail })
            }
            _ => None,
        };
        self.peers.iter().filter_map(candidate).collect()
    }

    fn gather(&mut self) {
        let State::Activating(activation) = &self.state else { return };
        // Wait until the catch-up writes sent by an earlier recovery plan have been answered. Until then, a replica may
        // have more writes than it last reported.
        if self.peers.values().any(Peer::is_being_extended) {
            return;
        }
        let Some(recovery) = plan_recovery(&activation.view.isr, &self.candidates(activation)) else {
            return self.refuse_if_lost();
        };
        let attached = activation.view.isr.len() - recovery.missing.len();
        let can_resume = activation.was_never_active && attached >= self.config.min_isr as usize;
        let wait = if can_resume { WAIT_FOR_ALL_ON_RECLAIM } else { WAIT_FOR_ALL };
        let has_waited = self.now >= activation.begun + wait;
        if let Some(IsrMember { store, incarnation }) = recovery.missing.first().cloned()
            && Rule::MissingAreRemoved.holds()
        {
            if has_waited || activation.unusable.contains(&store) {
                let (volume, epoch) = (self.config.volume, self.config.epoch);
                let isr_version = activation.view.isr_version;
                let change = VolumeProposal::RemoveFromIsr { volume, epoch, isr_version, store, incarnation };
                self.propose(change);
            }
            return;
        }
        if !has_waited && !recovery.missing.is_empty() {
            return;
        }
        let start = activation.start;
        let was_never_active = activation.was_never_active;
        let lineage = self.peers.get(&recovery.source).map(|peer| peer.lineage.clone());
        if let State::Activating(activation) = &mut self.state {
            activation.lineage = lineage.unwrap_or_default();
        }
        match start {
            ActivationStart::Recover => {}
            ActivationStart::Handover { last } => return self.take_over(&recovery, last),
            ActivationStart::Reclaim { never, .. } if !was_never_active => {
                return self.fail_activation(ActivateError::MayHaveBeenActive { epoch: never });
            }
            ActivationStart::Reclaim { last, .. } => return self.take_over(&recovery, last),
        }
        let last = recovery.longest.sequence;
        let phase = if recovery.behind.is_empty() || !Rule::TailIsExtended.holds() {
            Phase::Recording { last }
        } else {
            let Some(phase) = self.extending(&recovery) else { return };
            phase
        };
        self.set_phase(phase);
        self.advance_activation();
    }

    fn take_over(&mut self, recovery: &Recovery, last: Sequence) {
        let longest = (recovery.source, recovery.longest);
        let mut all = recovery.behind.iter().copied().chain([longest]);
        match all.find(|(_, tail)| tail.sequence != last) {
            Some((store, tail)) => {
                self.fail_activation(ActivateError::Behind { store, held: tail.sequence, handed: last })
            }
            None => self.become_active(last),
        }
    }

    fn set_phase(&mut self, phase: Phase) {
        if let State::Activating(activation) = &mut self.state {
            activation.phase = phase;
        }
    }

    fn extending(&self, recovery: &Recovery) -> Option<Phase> {
        let generation = |store: StoreId| self.peers.get(&store).and_then(Peer::generation);
        let behind = recovery.behind.iter().map(|(store, tail)| {
            let (generation, held) = (generation(*store)?, tail.sequence);
            let waiting = BTreeMap::new();
            Some((*store, Extension { generation, fetched: held, waiting, sent: held, held }))
        });
        Some(Phase::Extending {
            source: (recovery.source, generation(recovery.source)?),
            longest: recovery.longest,
            behind: behind.collect::<Option<_>>()?,
        })
    }

    /// Fetches the next writes that lagging members lack from the member with the longest log. Goes back to the
    /// `Gathering` phase if one of these members disconnects.
    fn extend(&mut self) {
        let State::Activating(activation) = &mut self.state else { return };
        let Phase::Extending { source, longest, behind } = &mut activation.phase else { return };
        let (source, longest) = (*source, *longest);
        let is_there = |store: StoreId, generation: Generation| {
            let peer = self.peers.get(&store);
            peer.is_some_and(|peer| {
                peer.generation() == Some(generation) && matches!(peer.state, PeerState::Attached(_))
            })
        };
        let all_there = is_there(source.0, source.1)
            && behind.iter().all(|(store, extension)| is_there(*store, extension.generation));
        if !all_there || activation.unusable.contains(&source.0) {
            return self.set_phase(Phase::Gathering);
        }
        if behind.values().all(|extension| extension.held == longest.sequence) {
            self.set_phase(Phase::Recording { last: longest.sequence });
            return;
        }
        let mut wanted = Vec::new();
        for (target, extension) in behind {
            let limit = longest.sequence.0.min(extension.held.0 + EXTENSIONS_IN_FLIGHT);
            while extension.fetched.0 < limit {
                wanted.push((*target, extension.fetched));
                extension.fetched = extension.fetched.next();
            }
        }
        for (target, after) in wanted {
            let purpose = Purpose::FetchWrite { target, after };
            let request = Request::NextWrite { id: RequestId(0), after };
            self.ask(source.0, purpose, ANSWER_TIMEOUT, request, Bytes::new());
        }
    }

    /// Handles a write that activation fetched from the most up-to-date replica, and forwards it, in sequence order, to
    /// the lagging replica `target`.
    pub(super) fn write_fetched(
        &mut self,
        store: StoreId,
        target: StoreId,
        after: Sequence,
        answer: Answer,
        data: Bytes,
    ) {
        let State::Activating(activation) = &mut self.state else { return };
        let Phase::Extending { source, behind, .. } = &mut activation.phase else { return };
        let Some(extension) = behind.get_mut(&target).filter(|_| source.0 == store) else { return };
        let blocks = self.config.size.0.div_ceil(BLOCK_BYTES as u64);
        let is_write = |first: BlockIndex, count: u32, zero: bool| {
            let bytes = if zero { 0 } else { count as usize * BLOCK_BYTES };
            first.0 + u64::from(count) <= blocks && data.len() == bytes
        };
        let (tail, request, data) = match answer {
            Answer::Write { tail, first, count, zero }
                if tail.sequence == after.next() && is_write(first, count, zero) =>
            {
                let (data, checksums) = HashedBlocks::on_the_wire(self.config.volume, first, zero, data);
                (tail, Request::Extend { id: RequestId(0), tail, first, count, checksums }, data)
            }
            Answer::Op { tail, op } if tail.sequence == after.next() => {
                (tail, Request::ExtendOp { id: RequestId(0), tail, op }, Bytes::new())
            }
            answer => {
                // The catch-up source didn't supply the write, so drop the lagging replica from the in-sync set. If the
                // source reports damage, drop the source instead: writes that only it holds were never acknowledged.
                let unusable = if matches!(answer, Answer::Damaged) { store } else { target };
                activation.unusable.insert(unusable);
                activation.phase = Phase::Gathering;
                return;
            }
        };
        if tail.sequence <= extension.sent {
            return;
        }
        extension.waiting.insert(after.next(), (tail, request, data));
        let mut ready = Vec::new();
        while let Some(write) = extension.waiting.remove(&extension.sent.next()) {
            extension.sent = extension.sent.next();
            ready.push(write);
        }
        for (tail, request, data) in ready {
            let op = if let Request::ExtendOp { op, .. } = request { Some(op) } else { None };
            self.ask(target, Purpose::Extend { tail, op }, ANSWER_TIMEOUT, request, data);
        }
    }

    /// Handles a replica's response to a write or operation that was sent to catch it up during activation.
    pub(super) fn extended(&mut self, store: StoreId, tail: Tail, op: Option<VolumeOp>, answer: &Answer) {
        if !matches!(answer, Answer::Done) {
            self.unexpected(store, answer);
            return self.drop_connection(store);
        }
        let Some(peer) = self.peers.get_mut(&store) else { return };
        if let Some(op) = op
            && let Err(error) = operate(&mut peer.lineage, &op, tail)
        {
            tracing::warn!(%error, %store, volume = %self.config.volume, "an in-sync replica applied an invalid snapshot operation");
            return self.drop_connection(store);
        }
        let Some(peer) = self.peers.get_mut(&store) else { return };
        if let PeerState::Attached(standing) = peer.state {
            let tail = standing.tail.max(tail);
            peer.transition(PeerState::Attached(AttachedState { tail, ..standing }));
        }
        if let State::Activating(activation) = &mut self.state
            && let Phase::Extending { behind, .. } = &mut activation.phase
            && let Some(extension) = behind.get_mut(&store)
        {
            extension.held = extension.held.max(tail.sequence);
        }
    }

    /// Completes the activation after the pool has committed the start of the epoch.
    pub(super) fn start_recorded(&mut self) {
        if let State::Activating(activation) = &self.state
            && let Phase::Recording { last } = activation.phase
        {
            self.become_active(last);
        }
    }

    fn become_active(&mut self, last: Sequence) {
        let State::Activating(activation) = std::mem::replace(&mut self.state, State::Inactive) else {
            return;
        };
        let lineage = activation.lineage;
        for (store, peer) in &mut self.peers {
            peer.away_since = self.now;
            peer.joining = None;
            peer.progress = Self::initial_progress(last);
            let member = activation.view.isr.iter().find(|member| member.store == *store);
            let is_same = member.is_some_and(|member| {
                peer.connection.as_ref().is_some_and(|here| here.incarnation == member.incarnation)
            });
            if let PeerState::Attached(standing) = peer.state
                && is_same
                && !standing.incomplete
                && (standing.tail.sequence == last || !Rule::TailIsExtended.holds())
            {
                peer.transition(PeerState::Streaming);
            }
        }
        self.reply(activation.id, Reply::Activated(Ok(last)));
        self.state = State::Active(Box::new(Active::new(activation.view, last, lineage)));
    }
}
