//! The volume owner as a pure state machine, without I/O, clocks or tasks.
//!
//! ```text
//!  commands, frames, connections, ticks ──handle(now, inputs)──▶ Owner ──Vec<Output>──▶ frames, replies, connections to keep
//!
//!  Inactive ──activate──▶ Activating ──▶ Active (Stalled while the set is too small)      Fenced, Closed: terminal
//!                 ▲            │
//!                 └──failed────┘
//! ```
//! The state machine is level-triggered: it applies each input and then does everything that the current state calls
//! for, so nothing depends on having seen a particular event. Modules:
//! - [`peer`]: the state of one replica. [`attach`]: connections, attachments and request timeouts.
//! - [`activation`]: taking over a volume. [`writes`]: writes, flushes, acknowledgement and drain.
//! - [`reads`]: reads. [`members`]: membership of the in-sync set, and proposals to change it.
//! - [`flush_prediction`]: predicting the next flush. [`slowness`]: detecting members that delay all writes.
//! - [`slow_members`]: their eviction and probation. [`handover`]: passing the volume on within its epoch.
//! - [`resync`], [`syncing`], [`copy_queue`]: resync of a replica.
//! - [`snapshots`]: snapshot operations, block queries and repairs.
//! - [`timeouts`]: timeouts of reads and queries. [`unreadable`]: blocks that are damaged on all replicas.
//!
//! Invariants: a write is acknowledged once every member of the in-sync set, and every replica that may have become
//! one, has reported it written; a flush once they have all reported it durable. Acknowledgements are in order. A
//! replica leaves the set only through a committed Raft entry. Fencing is permanent. Memory is bounded by the write
//! window, the maximum lag of a replica, two pages of block lists per resync, and the reads in progress.

mod activation;
mod attach;
mod copy_queue;
mod flush_prediction;
mod handover;
mod io;
mod lag;
mod members;
mod peer;
mod reads;
mod resync;
mod slow_members;
mod slowness;
mod snapshots;
mod status;
mod syncing;
#[cfg(test)]
mod tests;
mod timeouts;
mod unreadable;
pub(crate) mod writes;

pub use io::{BlockQuery, Command, CommandId, Generation, Input, Output, QueryResult, Reply};

use super::config::{ActivateError, ReplicaRoute, VolumeConfig, VolumeError};
use super::rules::Progress;
use crate::types::VolumeView;
use crate::wire::{Answer, Request, RequestId};
use activation::Activation;
use bytes::Bytes;
use members::{Proposal, Unsettled};
use peer::{Peer, PendingRequest, Purpose};
use reads::PendingRead;
use snapshots::{PendingQuery, RepairCounts};
use std::collections::BTreeMap;
use std::time::Duration;
use types::{Epoch, Sequence, StoreId};
use unreadable::Unreadable;
use writes::{Active, WriteKind};

/// Interval at which the owner must receive [`Input::Tick`].
pub const TICK: Duration = Duration::from_millis(100);

/// State machine of the owner of one volume.
#[derive(Debug)]
pub struct Owner {
    config: VolumeConfig,
    state: State,
    peers: BTreeMap<StoreId, Peer>,
    reads: BTreeMap<CommandId, PendingRead>,
    queries: BTreeMap<CommandId, PendingQuery>,
    repairs: RepairCounts,
    unreadable: Unreadable,
    proposal: Option<Proposal>,
    /// Earliest time at which the owner may send its next proposal to the pool.
    propose_from: Duration,
    /// The last time at which a member attached while too few were connected to write.
    reconnected_at: Duration,
    unsettled: Option<Unsettled>,
    next_request: u64,
    /// The sequence of the last issued write, and how far writes are acknowledged. Kept for status reports after the
    /// owner is fenced or closed.
    reached: (Sequence, Progress),
    now: Duration,
    out: Vec<Output>,
}

#[derive(Debug)]
enum State {
    Inactive,
    Activating(Box<Activation>),
    Active(Box<Active>),
    Fenced(Epoch),
    Closed,
}

impl Owner {
    /// Creates an inactive owner. Its replicas are connected when it handles its first input.
    #[must_use]
    pub fn new(config: VolumeConfig) -> Self {
        Self {
            config: VolumeConfig { replicas: Vec::new(), ..config },
            state: State::Inactive,
            peers: BTreeMap::new(),
            reads: BTreeMap::new(),
            queries: BTreeMap::new(),
            repairs: RepairCounts::default(),
            unreadable: Unreadable::default(),
            proposal: None,
            propose_from: Duration::ZERO,
            reconnected_at: Duration::ZERO,
            unsettled: None,
            next_request: 0,
            reached: (Sequence(0), Progress::default()),
            now: Duration::ZERO,
            out: Vec::new(),
        }
    }

    /// Applies a batch of inputs, then advances the state machine once. `now` is the time since the owner was created.
    /// The outputs must be executed in order.
    pub fn handle(&mut self, now: Duration, inputs: impl IntoIterator<Item = Input>) -> Vec<Output> {
        self.now = self.now.max(now);
        inputs.into_iter().for_each(|input| self.apply(input));
        self.advance();
        if let State::Active(active) = &self.state {
            self.reached = (active.issued, active.acknowledged);
        }
        std::mem::take(&mut self.out)
    }

    fn apply(&mut self, input: Input) {
        match input {
            Input::Command { id, command } => self.command(id, command),
            Input::Connected { store, generation, incarnation } => {
                self.connected(store, generation, incarnation);
            }
            Input::Disconnected { store, generation } => {
                if self.is_current(store, generation) {
                    self.connection_lost(store);
                }
            }
            Input::Received { store, generation, response, data } => {
                if self.is_current(store, generation) {
                    self.received(store, generation, response, data);
                }
            }
            Input::Tick => {
                self.expire_requests();
                self.update_slowness();
            }
        }
    }

    fn command(&mut self, id: CommandId, command: Command) {
        match command {
            Command::Activate { config, start } => self.activate(id, config, start),
            Command::ProlongActivation => self.prolong_activation(),
            Command::Update { config } => {
                let is_over = matches!(self.state, State::Fenced(_) | State::Closed);
                // Ignore a configuration update that is meant for another epoch's owner, or that arrives after fencing
                // or closing.
                if config.epoch == self.config.epoch && !is_over {
                    self.take_config(config);
                }
            }
            Command::Read { view, first, count } => self.read(id, view, first, count),
            Command::Write { first, count, content } => {
                self.write(id, first, count, content.map_or(WriteKind::Zeros, WriteKind::Data));
            }
            Command::Op { op } => self.operate(id, op),
            Command::Query { look } => self.query(id, look),
            Command::Repair { store, first, data } => self.repair(store, first, data, Some(id)),
            Command::Flush => self.flush(id),
            Command::Drain => self.drain(id),
            Command::HandOver => self.hand_over(id),
            Command::Resume => self.resume(),
            Command::Close => {
                self.end(State::Closed, &VolumeError::Closed, &ActivateError::Closed);
            }
        }
    }

    fn take_config(&mut self, config: VolumeConfig) {
        for replica in &config.replicas {
            let known = self
                .config
                .replicas
                .iter()
                .any(|old| old.store == replica.store && old.route == replica.route);
            // Skip only unchanged replicas that still have a peer: a fenced owner that reclaims its volume has dropped
            // all its peers and must reconnect them.
            if known && self.peers.contains_key(&replica.store) {
                continue;
            }
            self.connection_lost(replica.store);
            self.peers.entry(replica.store).or_insert_with(|| Peer::new(self.now));
            self.out.push(Output::Connect { store: replica.store, route: replica.route.clone() });
        }
        self.config = config;
    }

    /// Advances all of the owner's pending work: attachments, activation, writes, flushes, resyncs and reads.
    fn advance(&mut self) {
        self.attach_peers();
        self.advance_activation();
        self.resume_members();
        self.issue();
        self.acknowledge();
        self.flush_peers();
        self.finish_drain();
        self.finish_handover();
        self.begin_resyncs();
        self.advance_resyncs();
        self.drop_strays();
        self.change_isr();
        self.advance_proposal();
        self.advance_reads();
        self.advance_unreadable();
        self.advance_queries();
    }

    fn is_current(&self, store: StoreId, generation: Generation) -> bool {
        self.peers.get(&store).and_then(Peer::generation) == Some(generation)
    }

    /// Returns the volume's epoch and in-sync set as committed by the pool; `None` unless the owner is activating or
    /// active.
    fn view(&self) -> Option<&VolumeView> {
        match &self.state {
            State::Activating(activation) => Some(activation.view()),
            State::Active(active) => Some(&active.view),
            State::Inactive | State::Fenced(_) | State::Closed => None,
        }
    }

    fn is_local(&self, store: StoreId) -> bool {
        let of = |replica: &&super::config::ReplicaEndpoint| replica.store == store;
        self.config.replicas.iter().find(of).is_some_and(|r| matches!(r.route, ReplicaRoute::Unix(_)))
    }

    /// Returns the stores of all the volume's replicas, those on the owner's host first.
    fn nearest_first(&self) -> Vec<StoreId> {
        let mut stores: Vec<StoreId> = self.peers.keys().copied().collect();
        stores.sort_by_key(|store| !self.is_local(*store));
        stores
    }

    /// Sends a request that gets no individual response.
    fn send(&mut self, store: StoreId, request: Request, data: Bytes) {
        if let Some(generation) = self.peers.get(&store).and_then(Peer::generation) {
            self.out.push(Output::Send { store, generation, request, data });
        }
    }

    /// Sends a request to the replica on `store` under a new id, and tracks it until it is answered or times out.
    fn ask(&mut self, store: StoreId, purpose: Purpose, timeout: Duration, request: Request, data: Bytes) {
        let id = RequestId(self.next_request);
        let deadline = self.now + timeout;
        let Some(connection) = self.peers.get_mut(&store).and_then(|peer| peer.connection.as_mut()) else {
            return;
        };
        self.next_request += 1;
        connection.pending.insert(id, PendingRequest { purpose, deadline });
        let generation = connection.generation;
        self.out.push(Output::Send { store, generation, request: request.with_id(id), data });
    }

    fn reply(&mut self, id: CommandId, reply: Reply) {
        self.out.push(Output::Reply { id, reply });
    }

    /// Fences this owner if `epoch` is newer than its own.
    fn fence(&mut self, epoch: Epoch) {
        if epoch <= self.config.epoch || matches!(self.state, State::Fenced(_) | State::Closed) {
            return;
        }
        tracing::warn!(
            volume = %self.config.volume, %epoch, ours = %self.config.epoch,
            "fenced: the volume has a newer owner"
        );
        self.end(State::Fenced(epoch), &VolumeError::Fenced { epoch }, &ActivateError::Fenced { epoch });
    }

    /// Moves the owner to its final `state`, disconnects all replicas and fails all pending commands.
    fn end(&mut self, state: State, error: &VolumeError, activate: &ActivateError) {
        match std::mem::replace(&mut self.state, state) {
            State::Activating(activation) => {
                self.reply(activation.id(), Reply::Activated(Err(activate.clone())));
            }
            State::Active(active) => {
                for (id, reply) in active.into_replies(error) {
                    self.reply(id, reply);
                }
            }
            State::Inactive | State::Fenced(_) | State::Closed => {}
        }
        for id in std::mem::take(&mut self.reads).into_keys() {
            self.reply(id, Reply::Read(Err(error.clone())));
        }
        for id in std::mem::take(&mut self.queries).into_keys() {
            self.reply(id, Reply::Queried(Err(error.clone())));
        }
        self.proposal = None;
        for store in std::mem::take(&mut self.peers).into_keys() {
            self.out.push(Output::Disconnect { store });
        }
    }

    /// Returns the error with which the owner refuses commands in its current state, or `None` if it is active.
    fn refusal(&self) -> Option<VolumeError> {
        match &self.state {
            State::Active(_) => None,
            State::Inactive | State::Activating(_) => Some(VolumeError::NotActive),
            State::Fenced(epoch) => Some(VolumeError::Fenced { epoch: *epoch }),
            State::Closed => Some(VolumeError::Closed),
        }
    }

    /// Returns the initial progress of a replica that holds all writes up to `last`, none of them known to be durable.
    fn initial_progress(last: Sequence) -> Progress {
        Progress { written: last, durable: Sequence(0) }
    }

    /// Logs an unexpected response from a replica.
    fn unexpected(&self, store: StoreId, answer: &Answer) {
        tracing::warn!(%store, volume = %self.config.volume, ?answer, "unexpected response from a replica");
    }
}
