//! Simulated replica servers without a network: each request is answered before the next one is processed.

use super::lab::Lab;
use crate::owner::core::{Generation, Input};
use crate::replica::{Attached, Engine, Op, OpCompletion, OpError, OpKind, Watermark};
use crate::server::work::{Owner as Attachment, Work};
use crate::simulation::responses::ResponseKind;
use crate::types::ReplicaHistory;
use crate::wire::{Answer, Request, Response};
use bytes::Bytes;
use types::limits::BLOCK_BYTES;
use types::{Epoch, StoreId, VolumeId};

/// The map page cache is dropped before one in this many reads, to force reading the pages from disk.
const CACHE_DROP_INTERVAL: u64 = 4;

/// The connection to notify when a store operation completes, and the kind of response to send.
#[derive(Debug, Clone, Copy)]
pub(super) struct Waiter {
    pub conn: Generation,
    pub what: ResponseKind,
}

/// An owner's connection to a replica server.
pub(super) struct Conn {
    pub volume: VolumeId,
    pub store: StoreId,
    pub attachment: Option<Attachment>,
    pub mark: Watermark,
}

impl Lab {
    fn tell(&mut self, conn: Generation, response: Response, data: Bytes) {
        let Some(Conn { volume, store, .. }) = self.conns.get(&conn) else { return };
        let (volume, store) = (*volume, *store);
        self.queue.push_back((volume, Input::Received { store, generation: conn, response, data }));
    }

    /// Handles a request that has arrived at a replica server.
    pub(super) fn serve(&mut self, generation: Generation, request: Request, data: Bytes) {
        let Some(conn) = self.conns.get(&generation) else { return };
        let Some(owner) = conn.attachment else {
            let Request::Attach { id, epoch, .. } = request else { panic!("{request:?}") };
            let answer = self.attach(generation, epoch);
            return self.tell(generation, Response::Answer { id, answer }, Bytes::new());
        };
        let (volume, store) = (conn.volume, conn.store);
        let answered = match owner.plan(request, data).unwrap() {
            Work::Stream(kind) => {
                return self.operate_at(
                    store,
                    owner,
                    kind,
                    Waiter { conn: generation, what: ResponseKind::Mark },
                );
            }
            Work::Op { id, kind } => {
                return self.operate_at(
                    store,
                    owner,
                    kind,
                    Waiter { conn: generation, what: ResponseKind::Answer(id) },
                );
            }
            Work::ReadBlocks { id, view, blocks, detail } => {
                let (tell, completion) = std::sync::mpsc::channel();
                let forgets = !self.has_damage && id.0.is_multiple_of(CACHE_DROP_INTERVAL);
                let reader = self.engine(store).reader();
                if forgets {
                    reader.forget_map_pages();
                }
                owner.read_async(reader, view, (blocks, detail), move |read| {
                    tell.send(read.answer()).unwrap();
                });
                (id, self.stores[&store].disk.wait_for(&completion))
            }
            Work::Read { id, reading } => (id, owner.read(self.engine(store).reader(), reading)),
            Work::Propose { id, proposal } => {
                let result = self.volumes.get_mut(&volume).unwrap().pool.propose(&proposal);
                (id, (Answer::Proposed(result), Bytes::new()))
            }
        };
        let (id, (answer, data)) = answered;
        self.tell(generation, Response::Answer { id, answer }, data);
    }

    fn engine(&mut self, store: StoreId) -> &mut Engine<Waiter> {
        self.stores.get_mut(&store).unwrap().engine.as_mut().expect("without a daemon there is no connection")
    }

    fn attach(&mut self, generation: Generation, epoch: Epoch) -> Answer {
        let (volume, store) = (self.conns[&generation].volume, self.conns[&generation].store);
        let attachment = match self.volumes[&volume].pool.attachment(store, epoch, self.now) {
            Err(refused) => return Answer::AttachRefused(refused),
            Ok(attachment) => attachment,
        };
        let history = self.kin(volume, store).map_or(attachment.history, ReplicaHistory::LinkedClone);
        let history = if self.is_first_release { ReplicaHistory::Blank } else { history };
        let mut completion = Vec::new();
        let attached = self
            .engine(store)
            .attach(volume, epoch, history, &mut |waiter, what| completion.push((waiter, what)));
        self.deliver_completions(completion);
        match attached.unwrap() {
            Ok(Attached { session, tail, incomplete, full, before, lineage }) => {
                let blocks = attachment.size.0 / BLOCK_BYTES as u64;
                let owner = Attachment { volume, session, blocks };
                self.conns.get_mut(&generation).unwrap().attachment = Some(owner);
                Answer::Attached { tail, incomplete, full, before, lineage }
            }
            Err(error @ (OpError::Refused(_) | OpError::AwaitsOrigin)) => Answer::AttachRefused(error.into()),
            Err(error) => panic!("{error}"),
        }
    }

    fn operate_at(&mut self, store: StoreId, owner: Attachment, kind: OpKind, waiter: Waiter) {
        let mut completion = Vec::new();
        let tell = &mut |waiter: Waiter, what: OpCompletion| completion.push((waiter, what));
        let engine = self.engine(store);
        engine.gather(Op { volume: owner.volume, session: owner.session, kind, waiter }, tell).unwrap();
        engine.commit(tell).unwrap();
        self.deliver_completions(completion);
    }

    fn deliver_completions(&mut self, completion: Vec<(Waiter, OpCompletion)>) {
        for (waiter, completion) in completion {
            let Some(conn) = self.conns.get_mut(&waiter.conn) else { continue };
            let response = waiter.what.response(completion, &mut conn.mark);
            self.tell(waiter.conn, response.expect("a stream operation was answered"), Bytes::new());
        }
    }
}
