//! A simulated replica host: the real engine on a simulated disk, served the same way as by `server::Connection`.

use super::disk::SimDisk;
use super::responses::ResponseKind;
use super::world::{ConnId, VOLUME, World};
use crate::replica::{
    Attached, Checkpoints, Engine, Op, OpCompletion, OpError, OpKind, Promises, Reader, WriteRefused,
};
use crate::server::work::{BlocksRead, Owner as Attachment, Work};
use crate::types::{AttachRefused, ProposalError, ReplicaHistory, VolumeProposal, VolumeView};
use crate::wire::{Answer, Request, RequestId, Response};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;
use types::limits::BLOCK_BYTES;
use types::{Epoch, Incarnation, StoreId};

/// Maximum number of operations that the engine handles in one batch.
const OPS_AT_A_TIME: u64 = 8;

/// Probability, in percent, that a simulated host under memory pressure drops its cache of block map pages before a
/// batch of operations.
const DROP_CACHE_PERCENT: u64 = 2;

/// Identifies the connection and kind of response to send when a store operation completes.
#[derive(Debug, Clone, Copy)]
pub struct Waiter {
    conn: ConnId,
    what: ResponseKind,
}

enum Job {
    Attach { conn: ConnId, id: RequestId, epoch: Epoch, blocks: u64, history: ReplicaHistory },
    Op(Op<Waiter>),
}

enum Outcome {
    Told(Waiter, OpCompletion),
    Attached { conn: ConnId, id: RequestId, epoch: Epoch, blocks: u64, result: Result<Attached, OpError> },
}

/// A completed block read, with its connection and request id.
type CompletedRead = (ConnId, RequestId, BlocksRead);

/// A simulated host with one store.
pub struct Host {
    pub disk: SimDisk,
    boot: u64,
    log_uuid: u64,
    /// The open store; `None` while the daemon is down.
    pub engine: Option<Engine<Waiter>>,
    jobs: VecDeque<Job>,
    is_scheduled: bool,
    /// Time until which the daemon is paused.
    pub stalled_until: Duration,
    /// Time until which the host's disk is slow.
    pub slow_until: Duration,
    /// The highest epoch that this host's replica has accepted from an owner; it refuses older ones.
    promised: Epoch,
    /// Number of times the daemon has been started.
    run: u64,
    /// Whether the store was undamaged when the daemon stopped, and no fault has hit it since.
    was_whole: bool,
    /// Channel of completed reads that have not been answered yet.
    completed_reads: (Sender<CompletedRead>, Receiver<CompletedRead>),
    /// Whether the completion of the next disk read is already scheduled.
    is_reading: bool,
}

impl Host {
    pub fn new(id: StoreId, seed: u64) -> Self {
        Self {
            disk: SimDisk::with_deferred_reads(seed.wrapping_add(id.0)),
            boot: 1,
            log_uuid: id.0 * 1_000,
            engine: None,
            jobs: VecDeque::new(),
            is_scheduled: false,
            stalled_until: Duration::ZERO,
            slow_until: Duration::ZERO,
            promised: Epoch(0),
            run: 0,
            was_whole: false,
            completed_reads: channel(),
            is_reading: false,
        }
    }

    pub fn is_up(&self) -> bool {
        self.engine.is_some()
    }

    pub fn incarnation(&self) -> Incarnation {
        Incarnation(format!("{}:{}", self.boot, self.log_uuid))
    }
}

impl Drop for Host {
    /// Completes all pending reads with an error, to break their reference cycle with the disk.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.disk.end_reads();
        }
    }
}

impl World {
    /// Starts the daemon, which reports its store to the pool after a delay.
    pub fn start_host(&mut self, id: StoreId) {
        let Some(store) = self.stores.get_mut(&id).filter(|store| !store.is_up()) else { return };
        let disk = store.disk.clone();
        match Engine::open(Arc::new(disk.clone()), Promises::new(disk.clone()), Checkpoints::new(disk)) {
            Ok(mut engine) => {
                // The first store keeps the older format until it restarts.
                if id != StoreId(1) || store.run > 0 {
                    engine.upgrade_format().unwrap();
                }
                let is_damaged = engine.reader().position(VOLUME).0.is_damaged();
                store.engine = Some(engine);
                // Check right away that the restart lost no data. Otherwise the healthy replicas would mask such a loss
                // until it hit all of them.
                if std::mem::take(&mut store.was_whole) && is_damaged {
                    let what = format!("at {:?}: {id} has lost something by a restart", self.now);
                    self.violation = Some(what);
                    return;
                }
            }
            Err(error) => {
                self.violation = Some(format!("{id} can't open its store: {error}"));
                return;
            }
        }
        store.run += 1;
        let incarnation = store.incarnation();
        self.trace(|| format!("{id} starts as {incarnation}"));
        let announced = if self.now.is_zero() { Duration::ZERO } else { self.random.millis(5, 400) };
        if announced.is_zero() {
            self.pool.incarnations.insert(id, incarnation);
            return;
        }
        self.after(announced, move |world| {
            if world.stores[&id].incarnation() == incarnation {
                world.pool.incarnations.insert(id, incarnation);
            }
        });
    }

    /// Kills a store's daemon. Connected volume owners notice after a delay.
    pub fn stop_host(&mut self, id: StoreId) {
        self.trace(|| format!("{id} stops"));
        let Some(store) = self.stores.get_mut(&id) else { return };
        if let Some(engine) = store.engine.take() {
            // Record whether the replica is undamaged, for the check at restart. Disable that check after the fault
            // phase, when disks are damaged on purpose.
            store.was_whole = !self.is_calm && !engine.reader().position(VOLUME).0.is_damaged();
        }
        store.jobs.clear();
        store.disk.end_reads();
        store.completed_reads = channel();
        let conns: Vec<ConnId> =
            self.conns.iter().filter(|(_, conn)| conn.store == id).map(|(conn, _)| *conn).collect();
        for conn in conns {
            self.close_server(conn);
            let notice = if self.random.percent(60) {
                self.random.micros(100, 5_000)
            } else {
                self.random.millis(200, 2_000)
            };
            self.after(notice, move |world| world.close_client(conn));
        }
    }

    /// Cuts the host's power: its owners die too, and only synced data is certain to survive.
    pub fn cut_power(&mut self, id: StoreId) {
        self.stop_host(id);
        self.kill_processes_of(id);
        let Some(store) = self.stores.get_mut(&id) else { return };
        store.boot += 1;
        store.was_whole = false;
        store.disk.cut_power(&mut self.random);
    }

    /// Replaces the host's disk with an empty one.
    pub fn wipe(&mut self, id: StoreId) {
        self.cut_power(id);
        let uuid = self.fresh_id();
        let Some(store) = self.stores.get_mut(&id) else { return };
        store.disk = SimDisk::with_deferred_reads(uuid);
        store.log_uuid = 10_000 + uuid;
        store.promised = Epoch(0);
    }

    /// Handles a frame that has arrived at a replica.
    pub fn serve(&mut self, id: ConnId, request: Request, data: Bytes) {
        let Some(conn) = self.conns.get(&id) else { return };
        let store = conn.store;
        let Some(owner) = conn.attachment else {
            let Request::Attach { id: request, epoch, .. } = request else {
                self.violation = Some(format!("an owner sends {request:?} before it has attached"));
                return;
            };
            return self.attach(id, store, request, epoch);
        };
        match owner.plan(request, data) {
            Err(error) => self.violation = Some(format!("an owner breaks the protocol: {error}")),
            Ok(Work::Stream(kind)) => {
                self.submit(store, owner, kind, Waiter { conn: id, what: ResponseKind::Mark })
            }
            Ok(Work::Op { id: request, kind }) => {
                self.submit(store, owner, kind, Waiter { conn: id, what: ResponseKind::Answer(request) });
            }
            Ok(Work::ReadBlocks { id: request, view, blocks, detail }) => {
                self.read_concurrently(store, move |world, reader| {
                    let tell = world.stores[&store].completed_reads.0.clone();
                    owner.read_async(reader, view, (blocks, detail), move |read| {
                        tell.send((id, request, read)).unwrap();
                    });
                });
            }
            Ok(Work::Read { id: request, reading }) => {
                self.read_concurrently(store, move |world, reader| {
                    let (answer, data) = owner.read(reader, reading);
                    world.answer(id, request, answer, data);
                });
            }
            Ok(Work::Propose { id: request, proposal }) => self.propose(id, request, proposal),
        }
    }

    fn attach(&mut self, conn: ConnId, store: StoreId, id: RequestId, epoch: Epoch) {
        // Simulate a host whose view of the pool state lags by up to 3 s.
        let lag = if self.is_calm { Duration::ZERO } else { self.random.millis(0, 3_000) };
        let answer = match self.pool.attachment(store, epoch, self.now.saturating_sub(lag)) {
            Ok(attachment) => {
                let (blocks, history) = (attachment.size.0 / BLOCK_BYTES as u64, attachment.history);
                return self.enqueue(store, Job::Attach { conn, id, epoch, blocks, history });
            }
            Err(refused) => Answer::AttachRefused(refused),
        };
        self.answer(conn, id, answer, Bytes::new());
    }

    fn submit(&mut self, store: StoreId, owner: Attachment, kind: OpKind, waiter: Waiter) {
        let op = Op { volume: VOLUME, session: owner.session, kind, waiter };
        self.enqueue(store, Job::Op(op));
    }

    fn enqueue(&mut self, id: StoreId, job: Job) {
        let Some(store) = self.stores.get_mut(&id).filter(|store| store.is_up()) else { return };
        store.jobs.push_back(job);
        self.schedule_engine(id);
    }

    /// Runs one batch of queued jobs, as the store's thread would.
    fn run_engine(&mut self, id: StoreId) {
        let most = 1 + self.random.below(OPS_AT_A_TIME);
        let forgets = self.is_short_of_memory && !self.is_calm && self.random.percent(DROP_CACHE_PERCENT);
        let Some(store) = self.stores.get_mut(&id) else { return };
        store.is_scheduled = false;
        let Some(engine) = &mut store.engine else { return };
        let outcomes = RefCell::new(Vec::new());
        let tell = &mut |waiter, completion| outcomes.borrow_mut().push(Outcome::Told(waiter, completion));
        let mut result = Ok(());
        if forgets {
            // Empty the map cache. Checkpoint first, because only map pages that are on disk can be dropped.
            result = engine.checkpoint();
            engine.reader().forget_map_pages();
            self.stats.add("maps dropped from memory");
        }
        for job in store.jobs.drain(..store.jobs.len().min(most as usize)) {
            result = result.and_then(|()| match job {
                Job::Op(op) => engine.gather(op, tell),
                Job::Attach { conn, id, epoch, blocks, history } => {
                    let result = engine.attach(VOLUME, epoch, history, tell)?;
                    outcomes.borrow_mut().push(Outcome::Attached { conn, id, epoch, blocks, result });
                    Ok(())
                }
            });
        }
        if let Err(error) = result.and_then(|()| engine.commit(tell)) {
            self.violation = Some(format!("{id}'s engine has failed: {error}"));
            return;
        }
        if !store.jobs.is_empty() {
            self.schedule_engine(id);
        }
        for outcome in outcomes.into_inner() {
            match outcome {
                Outcome::Told(waiter, completion) => self.tell(id, waiter, completion),
                Outcome::Attached { conn, id: request, epoch, blocks, result } => {
                    let answer = self.attached(id, conn, epoch, blocks, result);
                    self.answer(conn, request, answer, Bytes::new());
                }
            }
        }
        // Process the asynchronous reads that completed while the engine was writing.
        self.advance_reads(id);
    }

    fn schedule_engine(&mut self, id: StoreId) {
        let is_slow = self.stores.get(&id).is_some_and(|store| store.slow_until > self.now);
        let work = if is_slow { self.random.millis(5, 150) } else { self.random.micros(20, 300) };
        let Some(store) = self.stores.get_mut(&id) else { return };
        if std::mem::replace(&mut store.is_scheduled, true) {
            return;
        }
        let wait = store.stalled_until.saturating_sub(self.now) + work;
        self.after(wait, move |world| world.run_engine(id));
    }

    fn attached(
        &mut self,
        store: StoreId,
        conn: ConnId,
        epoch: Epoch,
        blocks: u64,
        result: Result<Attached, OpError>,
    ) -> Answer {
        match result {
            Ok(Attached { session, tail, incomplete, full, before, lineage }) => {
                let promised = self.stores[&store].promised;
                if epoch < promised {
                    let what = format!("{store} promises epoch {epoch} after {promised}");
                    self.check(Err(what));
                }
                if let Some(store) = self.stores.get_mut(&store) {
                    store.promised = store.promised.max(epoch);
                }
                if let Some(conn) = self.conns.get_mut(&conn) {
                    conn.attachment = Some(Attachment { volume: VOLUME, session, blocks });
                }
                if incomplete {
                    self.stats.add("attached while incomplete");
                }
                Answer::Attached { tail, incomplete, full, before, lineage }
            }
            Err(OpError::Refused(WriteRefused::Fenced { promised })) => {
                Answer::AttachRefused(AttachRefused::StaleEpoch { current: promised })
            }
            Err(error) => Answer::AttachRefused(AttachRefused::Store { cause: error.to_string() }),
        }
    }

    /// Sends an operation's result to the volume's owner. Also checks that the replica didn't accept the operation from
    /// an epoch older than the one it has promised.
    fn tell(&mut self, store: StoreId, waiter: Waiter, completion: OpCompletion) {
        let promised = self.stores[&store].promised;
        let Some(conn) = self.conns.get_mut(&waiter.conn) else { return };
        let epoch = conn.attachment.map_or(promised, |attachment| attachment.session.epoch);
        let is_taken = match &completion {
            OpCompletion::Mark(mark) => mark.refused.is_none(),
            OpCompletion::Done(result) => result.is_ok(),
        };
        let response = waiter.what.response(completion, &mut conn.mark);
        if is_taken && epoch < promised {
            self.check(Err(format!(
                "{store} has taken an operation of {epoch} after it promised {promised}"
            )));
        }
        self.check(response.as_ref().map(drop).ok_or_else(|| "a stream operation was answered".to_owned()));
        self.send_to_client(waiter.conn, response.unwrap_or(Response::Broken), Bytes::new());
    }

    fn answer(&mut self, conn: ConnId, id: RequestId, answer: Answer, data: Bytes) {
        self.send_to_client(conn, Response::Answer { id, answer }, data);
    }

    /// Runs a read after a random delay, unordered with respect to the write stream.
    fn read_concurrently(&mut self, id: StoreId, read: impl FnOnce(&mut Self, &Reader) + 'static) {
        let run = self.stores[&id].run;
        let wait = self.stores[&id].stalled_until.saturating_sub(self.now);
        let work = self.random.micros(20, 1_000);
        self.after(wait + work, move |world| {
            let store = &world.stores[&id];
            let engine = store.engine.as_ref().filter(|_| store.run == run);
            let Some(reader) = engine.map(|engine| engine.reader().clone()) else { return };
            read(world, &reader);
            world.advance_reads(id);
        });
    }

    /// Answers completed reads, and schedules the completion of the next pending read.
    fn advance_reads(&mut self, id: StoreId) {
        let Some(store) = self.stores.get_mut(&id) else { return };
        let completion: Vec<CompletedRead> = store.completed_reads.1.try_iter().collect();
        let is_next = store.disk.is_reading() && !std::mem::replace(&mut store.is_reading, true);
        for (conn, request, read) in completion {
            let (answer, data) = read.answer();
            self.answer(conn, request, answer, data);
        }
        if is_next {
            let soon = self.random.micros(5, 200);
            self.after(soon, move |world| {
                let Some(store) = world.stores.get_mut(&id) else { return };
                store.is_reading = false;
                store.disk.complete_any_read();
                world.advance_reads(id);
            });
        }
    }

    /// Forwards a proposal to the pool. The proposal or its response may be lost or delayed.
    fn propose(&mut self, conn: ConnId, id: RequestId, proposal: VolumeProposal) {
        let is_slow = !self.is_calm && self.random.percent(10);
        let there = if is_slow { self.random.millis(500, 8_000) } else { self.random.millis(1, 10) };
        let is_lost = !self.is_calm && self.random.percent(10);
        if is_lost || is_slow {
            let given_up = self.random.millis(300, 4_500);
            self.after(given_up, move |world| {
                let cause = "no answer".to_owned();
                let answer = Answer::Proposed(Err(ProposalError::Unavailable { cause }));
                world.answer(conn, id, answer, Bytes::new());
            });
        }
        if is_lost && self.random.percent(50) {
            return;
        }
        self.after(there, move |world| {
            let result = world.commit(&proposal);
            if is_lost || is_slow {
                return world.stats.add("proposal applied without an answer");
            }
            let back = world.random.millis(1, 10);
            world.after(back, move |world| world.answer(conn, id, Answer::Proposed(result), Bytes::new()));
        });
    }

    fn commit(&mut self, proposal: &VolumeProposal) -> Result<VolumeView, ProposalError> {
        let result = self.pool.propose(proposal);
        self.trace(|| format!("pool: {proposal:?} -> {result:?}"));
        match (&result, proposal) {
            (Ok(_), VolumeProposal::RecordStart { epoch, start, .. }) => {
                let started = self.oracle.started(*epoch, *start);
                self.check(started);
            }
            (Ok(_), VolumeProposal::RemoveFromIsr { .. }) => {
                self.stats.add("left the set");
                self.worst_moment(5);
            }
            (Ok(_), VolumeProposal::AddToIsr { .. }) => {
                self.stats.add("entered the set");
                self.worst_moment(20);
            }
            (Err(_), _) => self.stats.add("proposal refused"),
        }
        result
    }
}
