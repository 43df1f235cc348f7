//! The target side of a migration as a pure state machine.
//!
//! ```text
//! Listening ─ hello ─▶ Receiving ─ stopped ─▶ Finishing ─ pages, state and hashes in ▶ Ready ─▶ Resumed
//!     │                    │                      │                                      │  ▲ closed by the source
//!     │                    │                      │                           post-copy ▼  │ when all pages are in
//!     └────────────────────┴───────── Failed ◀────┘◀── a page can't be placed ──────── Filling
//!                                                              any of them ── discard ─▶ Discarded
//! ```
//! Invariants:
//! - The target never resumes the VM; it only reports `Ready`. The process that owns the VM resumes it after reading a
//!   committed outcome or a [handover](crate::handover).
//! - In `Ready`, losing the link does not end the migration, because the outcome may still be "committed". Only
//!   `discard` or a withdrawal does, or a post-copy page that can't be installed.
//! - `Ready` is entered only when every page of the last round is in memory, the VM state is restored and memory
//!   verification, if announced, has passed. With post-copy, all stale pages must have been discarded instead.
//! - With post-copy, a broken link pauses the vCPUs until the source reconnects, which it may do any number of times.
//!
//! Page data does not pass through this state machine: see [`crate::apply`].

mod finish;
mod handover;
mod post_copy;
#[cfg(test)]
mod tests;
mod types;

pub use types::{TargetCommand, TargetEvent, TargetFailure, TargetPhase, TargetSettings};

use crate::{
    apply::KeepHashes,
    bitmap::PageBitmap,
    machine::PageSupply,
    moment::Moment,
    proof::{MemoryHash, MemoryProof, Sample},
    source::ResumedParts,
    wire::{
        BULK_STREAMS_MAX, CONNECTIONS_MAX, FinalTransfer, Kept, Refusal, ToSource, ToTarget, WireVersion,
        batch::Round,
    },
};
use ::types::{PageIndex, Sequence, VolumeId};
use std::collections::BTreeSet;

/// State of the migration target's state machine. Each variant carries only the data that it needs.
#[derive(Debug)]
enum State {
    Listening,
    Receiving(Receiving),
    Finishing(Finishing),
    Ready(Ready),
    Filling(Filling),
    Resumed,
    Failed { failure: TargetFailure },
    Discarded,
}

/// Pre-copy rounds are arriving while the VM runs on the source.
#[derive(Debug)]
struct Receiving {
    with_proof: bool,
    received: Round,
    /// VM state that arrived before the source's `Stopped` message, which is possible because they use different
    /// streams.
    early_state: Option<Vec<u8>>,
}

/// State of a migration target that is ready to run the VM and waits for the commit or abort.
#[derive(Debug)]
struct Ready {
    memory_hash: Option<MemoryHash>,
    last_sequences: Vec<(VolumeId, Sequence)>,
    /// Post-copy progress; `None` in a pure pre-copy migration.
    fill: Option<PostCopyFill>,
}

/// Post-copy progress on the target.
#[derive(Debug, Clone)]
struct PostCopyFill {
    supply: PageSupply,
    is_filled: bool,
    /// Pages on which the VM has faulted. The set may include pages that have arrived since.
    faulted: BTreeSet<PageIndex>,
}

/// The VM runs on the target while post-copy pages are still missing.
#[derive(Debug)]
struct Filling {
    fill: PostCopyFill,
    parts: ResumedParts,
}

/// The migration target's state while the VM is paused on the source. Tracks which parts of the final transfer have
/// arrived.
#[derive(Debug)]
struct Finishing {
    rest: FinalTransfer,
    /// Pages that post-copy has to deliver.
    missing: PageBitmap,
    last_round: Round,
    last_sequences: Vec<(VolumeId, Sequence)>,
    with_proof: bool,
    has_pages: bool,
    /// Whether post-copy has delivered all pages already.
    is_filled: bool,
    state: StateProgress,
    theirs: Option<MemoryProof>,
    ours: Option<MemoryProof>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum StateProgress {
    Missing,
    /// The state has arrived, but a hypervisor needs the guest's memory to load it.
    AwaitingPages(Vec<u8>),
    Loading,
    Loaded,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Listening,
    Receiving,
    Finishing,
    Ready,
    Filling,
    Resumed,
    Failed,
    Discarded,
}

/// Returns whether a migration target may go from stage `from` to stage `to`. The legal transitions are defined only
/// here.
fn is_legal(from: Stage, to: Stage) -> bool {
    use Stage::*;
    match from {
        Listening => matches!(to, Receiving | Failed | Discarded),
        Receiving => matches!(to, Receiving | Finishing | Failed | Discarded),
        Finishing => matches!(to, Ready | Failed | Discarded),
        Ready => matches!(to, Resumed | Filling | Failed | Discarded),
        Filling => matches!(to, Resumed | Failed | Discarded),
        Resumed | Failed => matches!(to, Discarded),
        Discarded => false,
    }
}

impl State {
    fn stage(&self) -> Stage {
        match self {
            Self::Listening => Stage::Listening,
            Self::Receiving(_) => Stage::Receiving,
            Self::Finishing(_) => Stage::Finishing,
            Self::Ready(_) => Stage::Ready,
            Self::Filling(_) => Stage::Filling,
            Self::Resumed => Stage::Resumed,
            Self::Failed { .. } => Stage::Failed,
            Self::Discarded => Stage::Discarded,
        }
    }
}

/// State machine for the target side of one migration.
#[derive(Debug)]
pub struct Target {
    settings: TargetSettings,
    state: State,
    taking: handover::Taking,
    hypervisor: Hypervisor,
}

/// Whether the VM runs in another process, and how that gets its memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hypervisor {
    None,
    /// It loads a stream of a guest with this many pages, unless the source sends `Launch`.
    Stream {
        page_count: u64,
    },
    SharedMemory {
        stream_page_count: u64,
    },
}

impl Target {
    /// Creates a target that waits for its source to connect.
    #[must_use]
    pub fn new(settings: TargetSettings) -> Self {
        Self {
            settings,
            state: State::Listening,
            taking: handover::Taking::default(),
            hypervisor: Hypervisor::None,
        }
    }

    /// Creates the target of a hypervisor, which takes pages as `settings` describe, or else a stream.
    #[must_use]
    pub fn of_hypervisor(settings: TargetSettings, stream_page_count: u64) -> Self {
        Self { hypervisor: Hypervisor::Stream { page_count: stream_page_count }, ..Self::new(settings) }
    }

    /// Lets the source start again with a stream, if it was about to send pages or has sent some. Returns whether it may.
    pub fn start_again(&mut self) -> bool {
        let may = matches!(
            (self.hypervisor, &self.state),
            (Hypervisor::Stream { .. }, State::Listening)
                | (Hypervisor::SharedMemory { .. }, State::Receiving(_))
        );
        if may && let Hypervisor::SharedMemory { stream_page_count: page_count } = self.hypervisor {
            (self.hypervisor, self.state) = (Hypervisor::Stream { page_count }, State::Listening);
        }
        may
    }

    /// Returns the migration target's phase, a coarser view of its internal state for callers.
    #[must_use]
    pub fn phase(&self) -> TargetPhase {
        match &self.state {
            State::Listening => TargetPhase::Listening,
            State::Receiving(_) | State::Finishing(_) => TargetPhase::Receiving,
            State::Ready(Ready { memory_hash, last_sequences, .. }) => {
                TargetPhase::Ready { memory_hash: *memory_hash, last_sequences: last_sequences.clone() }
            }
            State::Filling(Filling { fill, .. }) if fill.is_filled => TargetPhase::Filled,
            State::Filling(filling) => TargetPhase::Filling { supply: filling.fill.supply },
            State::Resumed => TargetPhase::Resumed,
            State::Failed { failure } => TargetPhase::Failed { failure: failure.clone() },
            State::Discarded => TargetPhase::Discarded,
        }
    }

    /// Handles an event and returns commands, which must be executed in order. The target has no timeouts; the owning
    /// process ends it.
    pub fn handle(&mut self, now: Moment, event: TargetEvent) -> Vec<TargetCommand> {
        match event {
            TargetEvent::Message(message) => self.on_message(message),
            TargetEvent::Listening { ports } => {
                self.on_listening(ports).into_iter().chain(self.offer(now)).collect()
            }
            TargetEvent::HandoverPermitted => {
                self.taking.permitted_at = Some(now);
                self.offer(now)
            }
            TargetEvent::Withdraw => {
                self.taking.is_withdrawn = true;
                self.refuse_if_withdrawn()
            }
            TargetEvent::Launched => vec![TargetCommand::Send(ToSource::Launched)],
            TargetEvent::RoundApplied { round } => self.on_round_applied(round),
            TargetEvent::StateReceived(bytes) => self.on_state_received(bytes),
            TargetEvent::StateLoaded => self.on_state_loaded(),
            TargetEvent::MemoryHashed(proof) => self.on_memory_hashed(proof),
            TargetEvent::Failed(failure) => self.fail(failure),
            TargetEvent::OnDemandBegun => self.on_demand_begun(),
            TargetEvent::Fault { page } => self.on_fault(page),
            TargetEvent::MissingListed(missing) => self.on_missing_listed(&missing),
            TargetEvent::Filled => self.on_filled(),
            TargetEvent::LinkLost { error } => {
                self.on_link_lost(error).into_iter().chain(self.note_link_end()).collect()
            }
            TargetEvent::LinkClosed { why } => {
                self.on_link_closed(why).into_iter().chain(self.note_link_end()).collect()
            }
            TargetEvent::Resumed(parts) => self.on_resumed(parts),
            TargetEvent::Discard => {
                if !matches!(self.state, State::Discarded) {
                    self.enter(State::Discarded);
                }
                vec![TargetCommand::CloseLink]
            }
        }
    }

    /// Moves the migration target's state machine to `state`.
    ///
    /// # Panics
    /// The transition is illegal, which is a bug in this module.
    fn enter(&mut self, state: State) {
        let (from, to) = (self.state.stage(), state.stage());
        assert!(is_legal(from, to), "target: illegal transition from {from:?} to {to:?}");
        self.state = state;
    }

    /// Fails the migration on the target. Does nothing if the migration has ended, or if the target has all memory and
    /// only waits for the commit or abort.
    fn fail(&mut self, failure: TargetFailure) -> Vec<TargetCommand> {
        match self.state {
            State::Listening
            | State::Receiving(_)
            | State::Finishing(_)
            | State::Filling(_)
            | State::Ready(Ready { fill: Some(_), .. }) => {
                let reason = failure.to_string();
                self.enter(State::Failed { failure });
                vec![TargetCommand::Send(ToSource::Failed { reason })]
            }
            State::Ready(_) | State::Resumed | State::Failed { .. } | State::Discarded => Vec::new(),
        }
    }

    /// Handles a message that is unexpected in the current state by failing the migration. Ignores the message instead
    /// if the VM may already be running on this target.
    fn out_of_turn(&mut self, message: &'static str) -> Vec<TargetCommand> {
        if matches!(self.state, State::Ready(_) | State::Filling(_)) {
            return Vec::new();
        }
        self.fail(TargetFailure::Protocol { message })
    }

    fn on_message(&mut self, message: ToTarget) -> Vec<TargetCommand> {
        match message {
            ToTarget::Hello { version, migration, vm, page_count, streams, connections, proof } => {
                if let (Hypervisor::Stream { page_count }, State::Listening) = (self.hypervisor, &self.state)
                {
                    (self.settings.page_count, self.settings.kept) = (page_count, Kept::Nothing);
                }
                let settings = &self.settings;
                let refusal = if WireVersion::of_number(version).is_none() {
                    Some(Refusal::Version { version: WireVersion::NEWEST.number() })
                } else if migration != settings.migration || vm != settings.vm {
                    Some(Refusal::OtherMigration { migration: settings.migration, vm: settings.vm })
                } else if page_count != settings.page_count {
                    Some(Refusal::PageCount { page_count: settings.page_count })
                } else if connections == 0
                    || connections > CONNECTIONS_MAX
                    || streams < connections
                    || streams > BULK_STREAMS_MAX
                {
                    Some(Refusal::Streams { streams, connections })
                } else {
                    None
                };
                self.on_hello(streams, connections, proof, refusal)
            }
            ToTarget::Stopped { last_round, last_sequences, rest } => {
                self.on_stopped(last_round, last_sequences, rest)
            }
            ToTarget::Launch(description) => match (self.hypervisor, &self.state) {
                (Hypervisor::Stream { page_count }, State::Listening) => {
                    self.hypervisor = Hypervisor::SharedMemory { stream_page_count: page_count };
                    vec![TargetCommand::Launch(description)]
                }
                _ => self.out_of_turn("launch"),
            },
            ToTarget::Missing(pages) => self.on_missing(&pages),
            ToTarget::Rejoin { migration, vm } => self.on_rejoin(migration, vm),
            ToTarget::Release => self.on_release(),
            ToTarget::Volumes(volumes) => self.on_volumes(volumes),
            ToTarget::Proof(proof) => self.on_proof(proof),
        }
    }

    fn on_hello(
        &mut self,
        streams: u8,
        connections: u8,
        proof: Option<Sample>,
        refusal: Option<Refusal>,
    ) -> Vec<TargetCommand> {
        if !matches!(self.state, State::Listening) {
            return self.out_of_turn("hello");
        }
        if let Some(refusal) = refusal {
            self.enter(State::Failed { failure: TargetFailure::Refused { refusal: refusal.clone() } });
            return vec![TargetCommand::Send(ToSource::Refused(refusal))];
        }
        let with_proof = proof.is_some();
        self.enter(State::Receiving(Receiving { with_proof, received: Round(0), early_state: None }));
        let hashes = proof.map_or(KeepHashes::No, KeepHashes::Of);
        vec![TargetCommand::Receive { streams, connections, hashes }]
    }

    fn on_listening(&mut self, ports: Vec<u16>) -> Vec<TargetCommand> {
        match self.state {
            State::Receiving(_) => {
                let kept = self.settings.kept;
                vec![TargetCommand::Send(ToSource::Welcome { ports, kept })]
            }
            _ => Vec::new(),
        }
    }

    fn on_stopped(
        &mut self,
        last_round: Round,
        last_sequences: Vec<(VolumeId, Sequence)>,
        rest: FinalTransfer,
    ) -> Vec<TargetCommand> {
        let State::Receiving(receiving) = &mut self.state else { return self.out_of_turn("stopped") };
        let (with_proof, received) = (receiving.with_proof, receiving.received);
        let early_state = receiving.early_state.take();
        self.enter(State::Finishing(Finishing {
            rest,
            missing: PageBitmap::new(self.settings.page_count),
            last_round,
            last_sequences,
            with_proof,
            has_pages: false,
            is_filled: false,
            state: StateProgress::Missing,
            theirs: None,
            ours: None,
        }));
        let mut commands = early_state.map(|bytes| self.on_state_received(bytes)).unwrap_or_default();
        if received == last_round {
            commands.extend(self.on_last_pages());
        }
        commands
    }

    fn on_round_applied(&mut self, round: Round) -> Vec<TargetCommand> {
        let mut commands = vec![TargetCommand::Send(ToSource::RoundReceived { round })];
        match &mut self.state {
            State::Receiving(receiving) => receiving.received = round,
            State::Finishing(finishing)
                if round == finishing.last_round && finishing.rest == FinalTransfer::Now =>
            {
                commands.extend(self.on_last_pages())
            }
            State::Finishing(_) => return self.out_of_turn("another round"),
            _ => return Vec::new(),
        }
        commands
    }

    fn on_last_pages(&mut self) -> Vec<TargetCommand> {
        let State::Finishing(finishing) = &mut self.state else { return Vec::new() };
        finishing.has_pages = true;
        let hash = finishing.with_proof.then_some(TargetCommand::HashMemory);
        let load = finishing.load_waiting_state();
        load.into_iter().chain(hash).chain(self.check_ready()).collect()
    }
}
