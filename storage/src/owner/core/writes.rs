//! The owner's write path: writes, flushes, acknowledgement and drain.
//!
//! ```text
//!  write ──▶ waiting ──issued while the set is large enough and has space──▶ in flight ──all required have it──▶ done
//! ```

use super::flush_prediction::FlushPredictor;
use super::io::{CommandId, Reply};
use super::peer::Peer;
use super::{Owner, State};
use crate::hashed::{Checksums, HashedBlocks};
use crate::limits::write_cost;
use crate::owner::config::VolumeError;
use crate::owner::lineage::{OpOutcome, operate};
use crate::owner::rules::{Progress, acknowledged, can_resume};
use crate::safety::Rule;
use crate::types::{Lineage, Tail, VolumeOp, VolumeView};
use crate::wire::Request;
use bytes::Bytes;
use std::collections::VecDeque;
use std::time::Duration;
use types::{BlockIndex, Sequence, StoreId};

/// Interval for polling whether an in-sync replica with a full disk has space again.
const FULL_POLL: Duration = Duration::from_secs(1);

/// How long a write that found no disk space waits for an unreachable replica, which may have space. This covers a host
/// restart; guests tolerate such a stall much better than an I/O error.
pub const SPACE_WAIT_MAX: Duration = Duration::from_secs(30);

/// A write that is queued or waiting for its acknowledgement.
#[derive(Debug)]
pub struct Write {
    pub id: CommandId,
    pub first: BlockIndex,
    pub count: u32,
    pub kind: WriteKind,
}

/// The content of a volume write: data, zeros or a volume operation.
#[derive(Debug, Clone)]
pub enum WriteKind {
    Data(HashedBlocks),
    Zeros,
    /// A snapshot, clone or revert operation, which is ordered like a write but carries no data.
    Op(VolumeOp),
}

impl Write {
    pub fn cost(&self) -> usize {
        write_cost(self.data().map_or(0, Bytes::len))
    }

    pub fn data(&self) -> Option<&Bytes> {
        match &self.kind {
            WriteKind::Data(content) => Some(content.data()),
            WriteKind::Zeros | WriteKind::Op(_) => None,
        }
    }

    fn is_op(&self) -> bool {
        matches!(self.kind, WriteKind::Op(_))
    }

    fn refused(&self, error: VolumeError) -> Reply {
        if self.is_op() { Reply::Operated(Err(error)) } else { Reply::Done(Err(error)) }
    }

    pub fn request(&self, sequence: Sequence) -> (Request, Bytes) {
        let (first, count) = (self.first, self.count);
        match &self.kind {
            WriteKind::Data(content) => {
                let checksums = content.checksums().clone();
                (Request::Write { sequence, first, count, checksums }, content.data().clone())
            }
            WriteKind::Zeros => {
                (Request::Write { sequence, first, count, checksums: Checksums::default() }, Bytes::new())
            }
            WriteKind::Op(op) => (Request::Op { sequence, op: *op }, Bytes::new()),
        }
    }
}

/// The state of an active volume.
#[derive(Debug)]
pub struct Active {
    pub view: VolumeView,
    /// Sequence number of the first write in this owner's epoch.
    pub start: Sequence,
    pub issued: Sequence,
    pub acknowledged: Progress,
    pub in_flight: VecDeque<(Sequence, Write)>,
    pub waiting: VecDeque<Write>,
    pub flushes: VecDeque<(Sequence, CommandId)>,
    flush_predictor: FlushPredictor,
    /// Sequence number of the latest write after which the guest is predicted to flush.
    predicted_flush: Sequence,
    /// Volume operations, such as snapshots, that have been issued but are not durable yet.
    pub ops: Vec<(Tail, CommandId)>,
    /// The volume's snapshot lineage as it will be once all issued snapshot, revert and clone operations have
    /// completed.
    pub lineage: Lineage,
    pub drain: Drain,
}

/// Progress of draining a volume's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Drain {
    No,
    InProgress {
        id: CommandId,
    },
    /// The owner closes when the writes are complete. This can't be undone.
    HandingOver {
        id: CommandId,
    },
    Done,
}

/// Whether the in-sync replicas have enough disk space for writes that carry data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Space {
    Enough,
    /// An in-sync replica's disk is full, but a pending change of the in-sync set will resolve that.
    Soon,
    /// An in-sync replica's disk is full, and that replica can't be removed from the in-sync set.
    None,
}

impl Active {
    pub fn new(view: VolumeView, last: Sequence, lineage: Lineage) -> Self {
        // An owner that continues an epoch starts in its middle.
        let recorded = view.epoch_history.iter().find(|it| it.epoch == view.epoch).and_then(|it| it.start);
        Self {
            view,
            start: recorded.unwrap_or(last.next()),
            issued: last,
            acknowledged: Owner::initial_progress(last),
            in_flight: VecDeque::new(),
            waiting: VecDeque::new(),
            flushes: VecDeque::new(),
            flush_predictor: FlushPredictor::default(),
            predicted_flush: Sequence(0),
            ops: Vec::new(),
            lineage,
            drain: Drain::No,
        }
    }

    pub fn is_member(&self, store: StoreId) -> bool {
        self.view.isr.iter().any(|member| member.store == store)
    }

    /// Returns an error reply for every pending write, flush, operation and drain.
    pub fn into_replies(self, error: &VolumeError) -> impl Iterator<Item = (CommandId, Reply)> {
        let writes = self.in_flight.into_iter().map(|(_, write)| write).chain(self.waiting);
        let writes: Vec<(CommandId, Reply)> =
            writes.map(|write| (write.id, write.refused(error.clone()))).collect();
        let flushes = self.flushes.into_iter().map(|(_, id)| id);
        let drain = match self.drain {
            Drain::InProgress { id } => Some((id, Reply::Drained(Err(error.clone())))),
            Drain::HandingOver { id } => Some((id, Reply::HandedOver(Err(error.clone())))),
            Drain::No | Drain::Done => None,
        };
        let (end, op) = (error.clone(), error.clone());
        writes
            .into_iter()
            .chain(flushes.map(move |id| (id, Reply::Done(Err(end.clone())))))
            .chain(self.ops.into_iter().map(move |(_, id)| (id, Reply::Operated(Err(op.clone())))))
            .chain(drain)
    }
}

impl Owner {
    pub(super) fn write(&mut self, id: CommandId, first: BlockIndex, count: u32, kind: WriteKind) {
        let refusal = self.refusal();
        let write = Write { id, first, count, kind };
        let State::Active(active) = &mut self.state else {
            let reply = write.refused(refusal.unwrap_or(VolumeError::NotActive));
            return self.reply(id, reply);
        };
        if active.drain == Drain::No {
            active.waiting.push_back(write);
        } else {
            self.reply(id, write.refused(VolumeError::Draining));
        }
    }

    pub(super) fn flush(&mut self, id: CommandId) {
        let refusal = self.refusal();
        let State::Active(active) = &mut self.state else {
            return self.reply(id, Reply::Done(Err(refusal.unwrap_or(VolumeError::NotActive))));
        };
        // The flush covers only writes already sent to the replicas. Writes still in the queue are unacknowledged, so
        // the flush need not wait for them.
        active.flushes.push_back((active.issued, id));
        active.flush_predictor.flushed();
    }

    pub(super) fn drain(&mut self, id: CommandId) {
        let refusal = self.refusal();
        let State::Active(active) = &mut self.state else {
            return self.reply(id, Reply::Drained(Err(refusal.unwrap_or(VolumeError::NotActive))));
        };
        if let Drain::HandingOver { .. } = active.drain {
            return self.reply(id, Reply::Drained(Err(VolumeError::Draining)));
        }
        let before = std::mem::replace(&mut active.drain, Drain::InProgress { id });
        if let Drain::InProgress { id } = before {
            self.reply(id, Reply::Drained(Err(VolumeError::Draining)));
        }
    }

    pub(super) fn resume(&mut self) {
        let State::Active(active) = &mut self.state else { return };
        if let Drain::HandingOver { .. } = active.drain {
            return;
        }
        let before = std::mem::replace(&mut active.drain, Drain::No);
        if let Drain::InProgress { id } = before {
            self.reply(id, Reply::Drained(Err(VolumeError::Draining)));
        }
    }

    /// Resumes streaming to in-sync members after a brief disconnection, resending the writes that they missed.
    pub(super) fn resume_members(&mut self) {
        let State::Active(active) = &self.state else { return };
        let resumes = |(store, peer): (&StoreId, &Peer)| {
            let super::peer::PeerState::Attached(standing) = peer.state else { return None };
            let expected = self.expected_incarnation(*store)?;
            let is_same = peer.connection.as_ref()?.incarnation == expected;
            let (epoch, acknowledged) = (active.view.epoch, active.acknowledged.written);
            let can = is_same && can_resume(standing, epoch, acknowledged, active.issued);
            can.then_some((*store, standing.tail.sequence))
        };
        let resumed: Vec<(StoreId, Sequence)> = self.peers.iter().filter_map(resumes).collect();
        for (store, held) in resumed {
            if let Some(peer) = self.peers.get_mut(&store) {
                peer.transition(super::peer::PeerState::Streaming);
                peer.progress = Progress { written: held, durable: Sequence(0) };
            }
            let State::Active(active) = &self.state else { return };
            let missing = active.in_flight.iter().filter(|(sequence, _)| *sequence > held);
            let missing: Vec<_> = missing
                .map(|(sequence, write)| (*sequence, write.cost(), write.request(*sequence)))
                .collect();
            for (sequence, cost, (request, data)) in missing {
                self.send_write(store, sequence, cost, request, data);
            }
        }
    }

    fn send_write(&mut self, store: StoreId, sequence: Sequence, cost: usize, request: Request, data: Bytes) {
        let now = self.now;
        if let Some(connection) = self.peers.get_mut(&store).and_then(|peer| peer.connection.as_mut()) {
            connection.sent_write(sequence, cost, now);
            self.send(store, request, data);
        }
    }

    /// Issues queued writes as long as the in-sync set is large enough and has space.
    pub(super) fn issue(&mut self) {
        let space = self.space();
        let live: Vec<StoreId> =
            self.peers.iter().filter(|(_, peer)| peer.is_live()).map(|(store, _)| *store).collect();
        loop {
            let min_isr = self.config.min_isr as usize;
            let State::Active(active) = &mut self.state else { return };
            if active.view.isr.len() < min_isr {
                return;
            }
            let takes_space = active.waiting.front().is_some_and(|write| write.data().is_some());
            if takes_space && space == Space::Soon {
                return;
            }
            let Some(write) = active.waiting.pop_front() else { return };
            if takes_space && space == Space::None {
                self.reply(write.id, Reply::Done(Err(VolumeError::NoSpace)));
                continue;
            }
            if let WriteKind::Op(op) = &write.kind {
                let at = Tail { epoch: active.view.epoch, sequence: active.issued.next() };
                match operate(&mut active.lineage, op, at) {
                    Ok(OpOutcome::New) => {}
                    Ok(OpOutcome::AlreadyApplied { at }) => {
                        active.ops.push((at, write.id));
                        continue;
                    }
                    Err(error) => {
                        self.reply(write.id, Reply::Operated(Err(error)));
                        continue;
                    }
                }
            }
            let is_op = write.is_op();
            active.issued = active.issued.next();
            let sequence = active.issued;
            if active.flush_predictor.wrote() {
                active.predicted_flush = sequence;
            }
            let (cost, (request, data)) = (write.cost(), write.request(sequence));
            active.in_flight.push_back((sequence, write));
            if is_op {
                self.restart_resyncs();
            }
            for &store in &live {
                self.send_write(store, sequence, cost, request.clone(), data.clone());
            }
        }
    }

    /// Returns whether issued writes are blocked by a full disk. Unlike queued writes, they already have a sequence and
    /// can't be failed.
    pub(super) fn lacks_space(&self) -> bool {
        let State::Active(active) = &self.state else { return false };
        let waits = active.in_flight.iter().any(|(_, write)| write.data().is_some());
        waits && self.space() == Space::None
    }

    fn space(&self) -> Space {
        let State::Active(active) = &self.state else { return Space::Enough };
        let is_full = |store: StoreId| self.peers.get(&store).is_some_and(|peer| peer.full);
        if !active.view.isr.iter().any(|member| is_full(member.store)) {
            return Space::Enough;
        }
        let comes = |(store, peer): (&StoreId, &Peer)| {
            let is_back_soon = self.now < peer.away_since + SPACE_WAIT_MAX;
            let is_there = peer.is_live() || peer.joining.is_some() || is_back_soon;
            !active.is_member(*store) && !peer.full && is_there
        };
        let helps = self.full_member_to_leave().is_some() || self.peers.iter().any(comes);
        if helps { Space::Soon } else { Space::None }
    }

    /// Returns whether a write must reach the replica on `store` before it is acknowledged.
    pub(super) fn is_required(&self, store: StoreId) -> bool {
        let State::Active(active) = &self.state else { return false };
        let is_joining = self.peers.get(&store).is_some_and(|peer| peer.joining.is_some());
        active.is_member(store) || (is_joining && Rule::JoiningCounts.holds())
    }

    pub(super) fn acknowledge(&mut self) {
        let State::Active(active) = &self.state else { return };
        // While the in-sync set is too small, acknowledge nothing, not even writes already in flight: a single host
        // failure could lose them.
        if active.view.isr.len() < self.config.min_isr as usize {
            return;
        }
        let members = active.view.isr.iter().map(|member| member.store);
        let joining =
            self.peers.keys().copied().filter(|store| !active.is_member(*store) && self.is_required(*store));
        let progress = |store| self.peers.get(&store).map(|peer| peer.progress).unwrap_or_default();
        let least = acknowledged(members.chain(joining).map(progress));
        let State::Active(active) = &mut self.state else { return };
        active.acknowledged.written = active.acknowledged.written.max(least.written);
        active.acknowledged.durable = active.acknowledged.durable.max(least.durable);
        let Progress { written, durable } = active.acknowledged;
        let flushed = if Rule::FlushIsDurable.holds() { durable } else { written };
        let kept = if Rule::SnapshotIsDurable.holds() { durable } else { written };
        let epoch = active.view.epoch;
        let mut done = Vec::new();
        while let Some((sequence, write)) =
            active.in_flight.pop_front_if(|(sequence, _)| *sequence <= written)
        {
            self.unreadable.forget_replaced(&write);
            if write.is_op() {
                active.ops.push((Tail { epoch, sequence }, write.id));
            } else {
                done.push(write.id);
            }
        }
        while let Some((_, id)) = active.flushes.pop_front_if(|(upto, _)| *upto <= flushed) {
            done.push(id);
        }
        let ops: Vec<(Tail, CommandId)> =
            active.ops.extract_if(.., |(tail, _)| tail.sequence <= kept).collect();
        for id in done {
            self.reply(id, Reply::Done(Ok(())));
        }
        for (tail, id) in ops {
            self.reply(id, Reply::Operated(Ok(tail)));
        }
    }

    /// Asks the replicas to flush writes that must become durable: those needed by a pending or predicted flush, by a
    /// volume operation, or by a drain of the volume's I/O. Also polls full replicas for free space.
    pub(super) fn flush_peers(&mut self) {
        let State::Active(active) = &self.state else { return };
        let is_idle = active.in_flight.is_empty() && active.waiting.is_empty();
        let drain = (matches!(active.drain, Drain::InProgress { .. } | Drain::Done) && is_idle)
            .then_some(active.issued);
        let ops = active.ops.iter().map(|(tail, _)| tail.sequence);
        let flushes = active.flushes.iter().map(|(upto, _)| *upto).chain([active.predicted_flush]);
        let wanted = flushes.chain(ops).chain(drain).max();
        let stores: Vec<StoreId> =
            self.peers.keys().copied().filter(|store| self.is_required(*store)).collect();
        for store in stores {
            let Some(peer) = self.peers.get_mut(&store).filter(|peer| peer.is_streaming()) else { continue };
            let durable = peer.progress.durable;
            let is_full = peer.full;
            let Some(connection) = &mut peer.connection else { continue };
            let is_new = wanted.is_some_and(|wanted| wanted > durable && wanted > connection.flush_asked);
            let polls = is_full && self.now >= connection.flush_asked_at + FULL_POLL;
            if !is_new && !polls {
                continue;
            }
            if connection.unconfirmed.is_empty() {
                connection.progressed_at = self.now;
            }
            connection.flush_asked = connection.flush_asked.max(wanted.unwrap_or_default());
            connection.flush_asked_at = self.now;
            self.send(store, Request::Flush, Bytes::new());
        }
    }

    pub(super) fn finish_drain(&mut self) {
        let State::Active(active) = &mut self.state else { return };
        let Drain::InProgress { id } = active.drain else { return };
        let is_idle = active.in_flight.is_empty() && active.waiting.is_empty() && active.flushes.is_empty();
        if is_idle && active.ops.is_empty() && active.acknowledged.durable >= active.issued {
            active.drain = Drain::Done;
            let last = active.issued;
            self.reply(id, Reply::Drained(Ok(last)));
        }
    }
}
