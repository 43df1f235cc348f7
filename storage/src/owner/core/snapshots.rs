//! The owner's handling of snapshot operations, block queries and repairs.

use super::io::{BlockQuery, CommandId, QueryResult, Reply};
use super::peer::{Peer, PeerState, Purpose};
use super::timeouts::request_timeout;
use super::writes::WriteKind;
use super::{Owner, State};
use crate::limits::is_list_of_blocks;
use crate::owner::config::VolumeError;
use crate::types::{View, VolumeOp};
use crate::wire::{Answer, Request, RequestId};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;
use types::{BlockIndex, Sequence, StoreId};

/// Initial timeout after which a block query is retried on another in-sync replica. It allows for reading map pages or
/// blocks from disk.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Counters of detected damage and of completed repairs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RepairCounts {
    pub damaged: u64,
    pub repaired: u64,
}

/// A query about a volume's blocks that is waiting for a replica's answer.
#[derive(Debug)]
pub struct PendingQuery {
    look: BlockQuery,
    is_asked: bool,
    /// In-sync replicas on which the query failed. A replica that merely timed out is retried once the others have been
    /// tried.
    failed: BTreeSet<StoreId>,
    /// Number of times this block query was sent to a replica without getting a response.
    unanswered: u32,
}

impl Owner {
    /// Queues a snapshot, clone or revert operation after all earlier writes.
    pub(super) fn operate(&mut self, id: CommandId, op: VolumeOp) {
        self.write(id, BlockIndex(0), 0, WriteKind::Op(op));
    }

    /// Returns an error if `view` is a snapshot that the volume doesn't have.
    pub(super) fn unknown_view_error(&self, view: View) -> Option<VolumeError> {
        let (State::Active(active), View::Snapshot(snapshot)) = (&self.state, view) else { return None };
        let is_known = active.lineage.snapshots.iter().any(|info| info.snapshot == snapshot);
        (!is_known).then_some(VolumeError::UnknownSnapshot { snapshot })
    }

    /// Interrupts all running resyncs before a snapshot operation, which an incomplete replica must not apply. They
    /// resume with a plan that includes it.
    pub(super) fn restart_resyncs(&mut self) {
        let is_syncing = |store: &StoreId| matches!(self.peers[store].state, PeerState::Syncing(_));
        let syncing: Vec<StoreId> = self.peers.keys().copied().filter(is_syncing).collect();
        syncing.into_iter().for_each(|store| self.drop_connection(store));
    }

    pub(super) fn query(&mut self, id: CommandId, look: BlockQuery) {
        let (view, since) = match look {
            BlockQuery::Allocated { view, .. } | BlockQuery::Verify { view, .. } => (view, None),
            BlockQuery::Changed { view, since, .. } => (view, Some(View::Snapshot(since))),
            BlockQuery::Lineage => (View::Live, None),
        };
        let unknown = || self.unknown_view_error(view).or_else(|| self.unknown_view_error(since?));
        if let Some(error) = self.refusal().or_else(unknown) {
            return self.reply(id, Reply::Queried(Err(error)));
        }
        if let (BlockQuery::Lineage, State::Active(active)) = (look, &self.state) {
            let lineage = active.lineage.clone();
            let members = active.view.isr.iter().map(|member| member.store).collect();
            return self.reply(id, Reply::Queried(Ok(QueryResult::Lineage { lineage, members })));
        }
        self.queries
            .insert(id, PendingQuery { look, is_asked: false, failed: BTreeSet::new(), unanswered: 0 });
    }

    /// Sends each pending block query that has no request in flight to a readable replica.
    pub(super) fn advance_queries(&mut self) {
        let idle = self.queries.iter().filter(|(_, look)| !look.is_asked).map(|(id, _)| *id);
        let idle: Vec<CommandId> = idle.collect();
        if idle.is_empty() {
            return;
        }
        let readable = self.readable();
        for id in idle {
            let Some(pending) = self.queries.get_mut(&id) else { continue };
            let wanted = if let BlockQuery::Verify { store, .. } = pending.look { Some(store) } else { None };
            let mut may = readable.iter().filter(|store| wanted.is_none_or(|wanted| wanted == **store));
            let mut able = may.clone().filter(|store| !pending.failed.contains(store));
            let members = able.clone().count();
            let next = able.nth(pending.unanswered as usize % members.max(1)).copied();
            let Some((request, from)) = request_of(pending.look) else { continue };
            let Some(store) = next else {
                let error = match wanted {
                    Some(store) if may.next().is_none() => VolumeError::NoReplica { store },
                    // No replica is readable now; keep the query pending until one is.
                    None if readable.is_empty() => continue,
                    _ => VolumeError::Damaged { block: from.0 },
                };
                self.queries.remove(&id);
                self.reply(id, Reply::Queried(Err(error)));
                continue;
            };
            pending.is_asked = true;
            let timeout = request_timeout(QUERY_TIMEOUT, pending.unanswered, members);
            self.ask(store, Purpose::Query(id), timeout, request, Bytes::new());
        }
    }

    pub(super) fn query_answered(&mut self, id: CommandId, store: StoreId, answer: Answer) {
        let Some(look) = self.queries.get(&id).map(|pending| pending.look) else { return };
        let Some(looked) = answer_to(look, &answer) else {
            self.unexpected(store, &answer);
            return self.query_failed(id, store);
        };
        if let QueryResult::Verified { damaged, .. } = &looked {
            self.repairs.damaged += damaged.len() as u64;
        }
        if self.queries.remove(&id).is_some() {
            self.reply(id, Reply::Queried(Ok(looked)));
        }
    }

    /// Schedules a retry of a block query that timed out, or whose replica disconnected before answering.
    pub(super) fn query_unanswered(&mut self, id: CommandId) {
        if let Some(look) = self.queries.get_mut(&id) {
            look.unanswered = look.unanswered.saturating_add(1);
            look.is_asked = false;
        }
    }

    fn query_failed(&mut self, id: CommandId, store: StoreId) {
        if let Some(look) = self.queries.get_mut(&id) {
            look.failed.insert(store);
            look.is_asked = false;
        }
    }

    /// Sends intact data from another replica to repair damaged blocks. The replica accepts only data that matches its
    /// stored checksums.
    pub(super) fn repair(
        &mut self,
        store: StoreId,
        first: BlockIndex,
        data: Bytes,
        waiter: Option<CommandId>,
    ) {
        let is_streaming = self.peers.get(&store).is_some_and(Peer::is_streaming);
        if !is_streaming {
            return self.repair_failed(store, waiter);
        }
        let request = Request::Repair { id: RequestId(0), first };
        self.ask(store, Purpose::Repair(waiter), QUERY_TIMEOUT, request, data);
    }

    pub(super) fn repair_failed(&mut self, store: StoreId, waiter: Option<CommandId>) {
        if let Some(id) = waiter {
            self.reply(id, Reply::Done(Err(VolumeError::NoReplica { store })));
        }
    }

    pub(super) fn repaired(&mut self, store: StoreId, waiter: Option<CommandId>, answer: &Answer) {
        if !matches!(answer, Answer::Done) {
            self.unexpected(store, answer);
            return self.repair_failed(store, waiter);
        }
        self.repairs.repaired += 1;
        tracing::warn!(%store, volume = %self.config.volume, "repaired damaged data on a replica");
        if let Some(id) = waiter {
            self.reply(id, Reply::Done(Ok(())));
        }
    }
}

/// Validates a replica's response to a block query and converts it to a result. The response must advance past the
/// query's start, or the caller would request further pages forever.
pub(super) fn answer_to(look: BlockQuery, answer: &Answer) -> Option<QueryResult> {
    match (look, answer) {
        (
            BlockQuery::Allocated { from, .. } | BlockQuery::Changed { from, .. },
            Answer::Blocks { blocks, full },
        ) => {
            let (blocks, full) = (blocks.clone(), *full);
            is_list_of_blocks(from, &blocks).then_some(QueryResult::Blocks { blocks, full })
        }
        (BlockQuery::Verify { from, .. }, Answer::Verified { checked, damaged, next }) => {
            let (checked, damaged, next) = (*checked, damaged.clone(), *next);
            let gets_on = next.is_none_or(|next| from < next && is_list_of_blocks(from, &[next]));
            (gets_on && is_list_of_blocks(from, &damaged)).then_some(QueryResult::Verified {
                checked,
                damaged,
                next,
            })
        }
        _ => None,
    }
}

/// Returns the request to send to a replica for a block query, and the block at which it starts. Returns `None` for a
/// query that the owner answers itself.
fn request_of(look: BlockQuery) -> Option<(Request, BlockIndex)> {
    let id = RequestId(0);
    Some(match look {
        BlockQuery::Allocated { view, from, end } => (Request::Allocated { id, view, from, end }, from),
        BlockQuery::Changed { view, since, from } => {
            let (after, upto) = (Sequence(0), Sequence::MAX);
            (Request::Changed { id, view, since: Some(since), after, upto, from }, from)
        }
        BlockQuery::Verify { view, from, .. } => (Request::Verify { id, view, from }, from),
        BlockQuery::Lineage => return None,
    })
}
