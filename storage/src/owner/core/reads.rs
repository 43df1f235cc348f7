//! The owner's read path: reads go to the nearest in-sync member and fail over to the others.
//!
//! A read completes only after the overlapping writes in flight are acknowledged. It may have seen their data, and a
//! write that can still be lost must never be visible.
//!
//! If every member has damage in the range, the read is repeated block by block: the damage may be in different blocks.

use super::io::{CommandId, Reply};
use super::peer::{Peer, Purpose};
use super::timeouts::request_timeout;
use super::writes::{Write, WriteKind};
use super::{Owner, State};
use crate::owner::config::VolumeError;
use crate::safety::Rule;
use crate::types::View;
use crate::wire::{Answer, Request, RequestId};
use bytes::{Bytes, BytesMut};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Sequence, StoreId};

/// Initial timeout after which a read is retried on another in-sync replica; well below a guest's disk timeout.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Delay before a read is retried on in-sync replicas that have already failed it.
const READ_RETRY: Duration = Duration::from_millis(50);

/// A volume read that the owner has not completed yet.
#[derive(Debug)]
pub struct PendingRead {
    view: View,
    first: BlockIndex,
    count: u32,
    state: ReadState,
    /// In-sync replicas that failed to serve this read.
    failed: BTreeSet<StoreId>,
    /// In-sync replicas that could not serve this read because their data is damaged.
    damaged: BTreeSet<StoreId>,
    /// Number of times this read was sent to a replica and got no response.
    unanswered: u32,
    /// The blocks read so far, if this read is being retried one block at a time.
    gathered: Option<BytesMut>,
}

impl PendingRead {
    /// Returns the first block and the block count to request from a replica next: the whole read, or one block if it
    /// is being retried block by block.
    fn next_part(&self) -> (BlockIndex, u32) {
        match &self.gathered {
            None => (self.first, self.count),
            Some(gathered) => (BlockIndex(self.first.0 + (gathered.len() / BLOCK_BYTES) as u64), 1),
        }
    }

    /// Appends a replica's response to this read, and returns the read's complete data once all of it has arrived.
    fn take(&mut self, data: Bytes) -> Option<Bytes> {
        let Some(gathered) = &mut self.gathered else { return Some(data) };
        gathered.extend_from_slice(&data);
        (gathered.len() == self.count as usize * BLOCK_BYTES).then(|| gathered.split().freeze())
    }

    /// Starts the next part of a split read, and forgets which replicas have failed so that any in-sync replica may
    /// serve it.
    fn begin_part(&mut self, now: Duration) {
        self.failed.clear();
        self.damaged.clear();
        self.state = ReadState::Idle { retry_at: now };
    }
}

#[derive(Debug)]
enum ReadState {
    /// The read is waiting to be sent to an in-sync replica.
    Idle { retry_at: Duration },
    /// The read was sent to an in-sync replica, which has not responded yet.
    Asked,
    /// The data has arrived, but may reflect unacknowledged writes. It is held back until all writes up to `upto` are
    /// acknowledged.
    Held { data: Bytes, upto: Sequence },
}

impl Owner {
    pub(super) fn read(&mut self, id: CommandId, view: View, first: BlockIndex, count: u32) {
        if let Some(error) = self.refusal().or_else(|| self.unknown_view_error(view)) {
            return self.reply(id, Reply::Read(Err(error)));
        }
        let state = ReadState::Idle { retry_at: self.now };
        let (failed, damaged) = (BTreeSet::new(), BTreeSet::new());
        let read = PendingRead { view, first, count, state, failed, damaged, unanswered: 0, gathered: None };
        self.reads.insert(id, read);
    }

    /// Returns the stores of the in-sync replicas that can serve reads, nearest first.
    pub(super) fn readable(&self) -> Vec<StoreId> {
        let State::Active(active) = &self.state else { return Vec::new() };
        let mut stores = self.nearest_first();
        stores.retain(|store| {
            active.is_member(*store) && self.peers.get(store).is_some_and(Peer::is_streaming)
        });
        stores
    }

    /// Completes reads that were held back until overlapping writes were acknowledged, and sends all unsent reads to
    /// in-sync replicas.
    pub(super) fn advance_reads(&mut self) {
        let State::Active(active) = &self.state else { return };
        let acknowledged = active.acknowledged.written;
        let is_done =
            |read: &PendingRead| matches!(read.state, ReadState::Held { upto, .. } if upto <= acknowledged);
        let done = self.reads.extract_if(.., |_, read| is_done(read)).collect::<Vec<_>>();
        for (id, read) in done {
            if let ReadState::Held { data, .. } = read.state {
                self.reply(id, Reply::Read(Ok(data)));
            }
        }
        let idle = self.reads.iter().filter(|(_, read)| matches!(read.state, ReadState::Idle { .. }));
        let idle: Vec<CommandId> = idle.map(|(id, _)| *id).collect();
        if idle.is_empty() {
            return;
        }
        let mut readable = self.readable();
        readable.sort_by_key(|store| self.peers[store].connection.as_ref().is_some_and(|it| it.is_silent));
        for id in idle {
            self.ask_read(id, &readable);
        }
    }

    fn ask_read(&mut self, id: CommandId, readable: &[StoreId]) {
        let Some(read) = self.reads.get_mut(&id) else { return };
        let ReadState::Idle { retry_at } = read.state else { return };
        if !readable.is_empty() && readable.iter().all(|store| read.damaged.contains(store)) {
            if let (block, 0 | 1) = read.next_part() {
                let view = read.view;
                self.reads.remove(&id);
                self.note_failed_read(view, block);
                return self.reply(id, Reply::Read(Err(VolumeError::Damaged { block: block.0 })));
            }
            read.gathered = Some(BytesMut::new());
            read.begin_part(self.now);
        }
        if readable.iter().all(|store| read.failed.contains(store)) && retry_at <= self.now {
            read.failed.clone_from(&read.damaged);
        }
        let next = readable.iter().copied().find(|store| !read.failed.contains(store));
        let Some(store) = next else { return };
        read.state = ReadState::Asked;
        let (first, count) = read.next_part();
        let request = Request::Read { id: RequestId(0), view: read.view, first, count };
        let intact = readable.iter().filter(|store| !read.damaged.contains(store)).count();
        let timeout = request_timeout(READ_TIMEOUT, read.unanswered, intact);
        self.ask(store, Purpose::Read(id), timeout, request, Bytes::new());
    }

    pub(super) fn read_answered(&mut self, id: CommandId, store: StoreId, answer: Answer, data: Bytes) {
        let Some(read) = self.reads.get_mut(&id) else { return };
        let (first, count) = read.next_part();
        match answer {
            Answer::Data if data.len() == count as usize * BLOCK_BYTES => {
                let (damaged, whole) = (std::mem::take(&mut read.damaged), read.take(data.clone()));
                let blocks = read.first.0..read.first.0 + u64::from(read.count);
                read.begin_part(self.now);
                self.unreadable.forget(read.view, first, count);
                for store in damaged {
                    self.repair(store, first, data.clone(), None);
                }
                let Some(data) = whole else { return };
                let upto = self.in_flight_to(blocks).unwrap_or_default();
                if let Some(read) = self.reads.get_mut(&id) {
                    read.state = ReadState::Held { data, upto };
                }
            }
            Answer::Damaged => {
                read.damaged.insert(store);
                self.repairs.damaged += u64::from(read.gathered.is_none());
                self.read_failed(id, store);
            }
            answer => {
                self.unexpected(store, &answer);
                self.read_failed(id, store);
            }
        }
    }

    /// Returns the sequence of the latest write in flight that overlaps `blocks`.
    fn in_flight_to(&self, blocks: Range<u64>) -> Option<Sequence> {
        let State::Active(active) = &self.state else { return None };
        if !Rule::ReadsAwaitWrites.holds() {
            return None;
        }
        let touches = |write: &Write| {
            // Treat a snapshot, clone or revert operation as overlapping every block, because a revert can change any
            // of them.
            matches!(write.kind, WriteKind::Op(_))
                || write.first.0 < blocks.end && blocks.start < write.first.0 + u64::from(write.count)
        };
        let mut latest_first = active.in_flight.iter().rev();
        latest_first.find(|(_, write)| touches(write)).map(|(sequence, _)| *sequence)
    }

    /// Handles a read that timed out, or whose replica disconnected before answering.
    pub(super) fn read_unanswered(&mut self, id: CommandId, store: StoreId) {
        if let Some(read) = self.reads.get_mut(&id) {
            read.unanswered = read.unanswered.saturating_add(1);
        }
        self.read_failed(id, store);
    }

    /// Records that the replica in `store` failed to serve a read, and queues the read for a retry.
    fn read_failed(&mut self, id: CommandId, store: StoreId) {
        let retry_at = self.now + READ_RETRY;
        if let Some(read) = self.reads.get_mut(&id) {
            read.failed.insert(store);
            read.state = ReadState::Idle { retry_at };
        }
    }
}
