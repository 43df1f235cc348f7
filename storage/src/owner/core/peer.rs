//! The owner's view of one replica.
//!
//! ```text
//!            attach            answered                 member that holds everything acknowledged
//!   Idle ──────────▶ Attaching ────────▶ Attached ─────────────────────────────────────▶ Streaming
//!    ▲  ◀─refused──                         │ any other replica, once there is a source       ▲
//!    │                                      └────────▶ Syncing ──── nothing is missing ───────┘
//!    └── connection lost or dropped: from any state
//! ```

use super::io::{CommandId, Generation};
use super::lag::Lag;
use super::resync::{Resync, SyncRequestKind};
use super::slowness::Slowness;
use crate::owner::faults::ResyncObstacle;
use crate::owner::rules::{AttachedState, Progress};
use crate::types::{Lineage, Tail, VolumeOp};
use crate::wire::RequestId;
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;
use types::{Incarnation, Sequence, StoreId};

/// Replication state of a replica, as tracked by the owner.
#[derive(Debug)]
pub enum PeerState {
    /// The owner has not attached to the replica, whether or not a connection to it exists.
    Idle,
    /// The owner has sent the replica an attach request and awaits the response.
    Attaching,
    /// The replica has accepted the owner's attach request, but the owner sends it no writes yet.
    Attached(AttachedState),
    /// The replica is attached and being resynced.
    Syncing(Box<Resync>),
    /// The replica has all writes so far and receives new ones as they are issued.
    Streaming,
}

/// The purpose of a pending request to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Attach this owner to the replica at the owner's epoch.
    Attach,
    /// Forward a proposal to the pool.
    Propose,
    /// Read blocks on behalf of the client command with this id.
    Read(CommandId),
    /// Run the block query of the given command.
    Query(CommandId),
    /// Repair damaged blocks. Holds the ID of the command that waits for the repair, if any.
    Repair(Option<CommandId>),
    /// Fetch the write after sequence number `after` from a replica that has it, so that `target` can catch up with the
    /// replica that has the most writes.
    FetchWrite { target: StoreId, after: Sequence },
    /// Append a write or operation, fetched from another replica, to an in-sync replica that lacks it.
    Extend { tail: Tail, op: Option<VolumeOp> },
    /// Perform one step in the resync of `target`. The request goes either to that replica or to the resync's source.
    Sync { target: StoreId, generation: Generation, ask: SyncRequestKind },
}

/// A request to a replica that is waiting for its response.
#[derive(Debug, Clone, Copy)]
pub struct PendingRequest {
    pub purpose: Purpose,
    pub deadline: Duration,
}

/// A write that has been sent to a replica.
#[derive(Debug, Clone, Copy)]
pub struct SentWrite {
    pub sequence: Sequence,
    pub cost: usize,
    pub sent_at: Duration,
}

/// State of the owner's current connection to a replica.
#[derive(Debug)]
pub struct Connection {
    pub generation: Generation,
    pub incarnation: Incarnation,
    pub pending: BTreeMap<RequestId, PendingRequest>,
    /// Writes that were sent to the replica and that the replica has not confirmed yet.
    pub unconfirmed: VecDeque<SentWrite>,
    pub unconfirmed_bytes: usize,
    /// Highest sequence that the replica has been asked to make durable.
    pub flush_asked: Sequence,
    pub flush_asked_at: Duration,
    /// Time at which the replica last made progress or was idle.
    pub progressed_at: Duration,
    /// Whether a read has timed out, and nothing has arrived since. A hung local daemon keeps its connection open.
    pub is_silent: bool,
}

/// A fully resynced replica that may enter the in-sync set at any moment. Writes wait for it as for a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joining {
    /// Incarnation of the replica's store at the time of the resync.
    pub incarnation: Incarnation,
    /// Time of the last proposal to add the replica to the in-sync set; `None` unless that proposal's outcome is still
    /// unknown.
    pub proposed_at: Option<Duration>,
    /// Times at which the pool first and most recently refused to add the replica to the in-sync set.
    pub refused: Option<RangeInclusive<Duration>>,
}

/// The state that a volume's owner keeps about one of the volume's replicas.
#[derive(Debug)]
pub struct Peer {
    pub connection: Option<Connection>,
    pub state: PeerState,
    /// The write progress that the replica has confirmed, on this or the previous connection.
    pub progress: Progress,
    pub full: bool,
    /// The replica's snapshot lineage: as reported at attachment, plus the snapshot operations it has applied since.
    pub lineage: Lineage,
    pub joining: Option<Joining>,
    /// Time at which the replica stopped receiving the owner's write stream.
    pub away_since: Duration,
    /// Earliest time for the next attachment or resync attempt.
    pub retry_at: Duration,
    pub slowness: Slowness,
    pub lag: Lag,
    /// Time at which the replica lost its connection; valid only while it has none.
    pub disconnected_at: Duration,
    /// Reason for the last failed attachment or resync; kept until a resync makes progress.
    pub obstacle: Option<ResyncObstacle>,
}

impl Peer {
    pub fn new(now: Duration) -> Self {
        Self {
            connection: None,
            state: PeerState::Idle,
            progress: Progress::default(),
            full: false,
            lineage: Lineage::default(),
            joining: None,
            away_since: now,
            retry_at: now,
            lag: Lag::default(),
            slowness: Slowness::default(),
            disconnected_at: now,
            obstacle: None,
        }
    }

    pub fn generation(&self) -> Option<Generation> {
        self.connection.as_ref().map(|connection| connection.generation)
    }

    pub fn is_streaming(&self) -> bool {
        matches!(self.state, PeerState::Streaming)
    }

    /// Returns how long the replica has had work without making progress.
    pub fn silence(&self, now: Duration) -> Duration {
        let has_work =
            |it: &&Connection| !it.unconfirmed.is_empty() || self.progress.durable < it.flush_asked;
        self.connection
            .as_ref()
            .filter(has_work)
            .map_or(Duration::ZERO, |it| now.saturating_sub(it.progressed_at))
    }

    /// Returns whether live writes are sent to the replica.
    pub fn is_live(&self) -> bool {
        match &self.state {
            PeerState::Streaming => true,
            PeerState::Syncing(resync) => resync.is_live(),
            PeerState::Idle | PeerState::Attaching | PeerState::Attached(_) => false,
        }
    }

    /// Returns whether the replica is attached and accepts requests.
    pub fn is_attached(&self) -> bool {
        matches!(self.state, PeerState::Attached(_) | PeerState::Syncing(_) | PeerState::Streaming)
    }

    /// Returns whether writes that were sent to bring this replica up to the longest tail are still unanswered.
    pub fn is_being_extended(&self) -> bool {
        let mut asks = self.connection.iter().flat_map(|connection| connection.pending.values());
        asks.any(|ask| matches!(ask.purpose, Purpose::Extend { .. }))
    }

    /// Transitions the replica to another state.
    ///
    /// # Panics
    /// Panics if the state diagram of this module doesn't allow the transition.
    pub fn transition(&mut self, next: PeerState) {
        let is_legal = match (&self.state, &next) {
            (_, PeerState::Idle)
            | (PeerState::Idle, PeerState::Attaching)
            | (PeerState::Attaching | PeerState::Attached(_), PeerState::Attached(_))
            | (PeerState::Attached(_), PeerState::Syncing(_) | PeerState::Streaming)
            | (PeerState::Syncing(_), PeerState::Streaming) => true,
            (PeerState::Idle | PeerState::Streaming | PeerState::Syncing(_), PeerState::Attached(_))
            | (_, PeerState::Attaching | PeerState::Syncing(_))
            | (PeerState::Idle | PeerState::Attaching | PeerState::Streaming, PeerState::Streaming) => false,
        };
        assert!(is_legal, "illegal peer transition from {:?} to {next:?}", self.state);
        if let PeerState::Streaming = next {
            self.obstacle = None;
        }
        self.state = next;
    }

    /// Replaces the replica's connection with a new one.
    pub fn connect(&mut self, generation: Generation, incarnation: Incarnation, now: Duration) {
        self.connection = Some(Connection {
            generation,
            incarnation,
            pending: BTreeMap::new(),
            unconfirmed: VecDeque::new(),
            unconfirmed_bytes: 0,
            flush_asked: Sequence(0),
            flush_asked_at: now,
            progressed_at: now,
            is_silent: false,
        });
    }

    /// Marks the replica as disconnected, and returns the `Purpose` of each request that it left unanswered.
    pub fn disconnect(&mut self, now: Duration) -> Vec<Purpose> {
        if self.is_streaming() {
            self.away_since = now;
        }
        if self.connection.is_some() {
            self.disconnected_at = now;
        }
        self.transition(PeerState::Idle);
        let asks = self.connection.take().map(|connection| connection.pending).unwrap_or_default();
        asks.into_values().map(|ask| ask.purpose).collect()
    }
}

impl Connection {
    /// Records a sent write as awaiting the replica's confirmation.
    pub fn sent_write(&mut self, sequence: Sequence, cost: usize, now: Duration) {
        if self.unconfirmed.is_empty() {
            self.progressed_at = now;
        }
        self.unconfirmed.push_back(SentWrite { sequence, cost, sent_at: now });
        self.unconfirmed_bytes += cost;
    }

    /// Removes the writes that the replica has confirmed, up to sequence `written`, from the unconfirmed queue.
    pub fn confirmed(&mut self, written: Sequence) {
        while let Some(write) = self.unconfirmed.pop_front_if(|write| write.sequence <= written) {
            self.unconfirmed_bytes -= write.cost;
        }
    }
}
