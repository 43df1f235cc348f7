//! Data types for a simulated VM process, its role in a migration, and the migration connection. Like [`crate::parts`],
//! it holds no simulation logic.

use crate::memory::{Memory, PAGES};
use bytes::Bytes;
use migrate::apply::PageApplier;
use migrate::held::TargetContents;
use migrate::proof::PageHashes;
use migrate::source::{Source, SourceEvent};
use migrate::target::{Target, TargetEvent, TargetSettings};
use migrate::wire::{Kept, batch::Round};
use migrate::{PAGE_BYTES, PageBitmap, Proof, SourcePhase, TargetPhase};
use pool_state::command::LastSequence;
use pool_state::reconcile::ObservedHandover;
use pool_state::reconcile::{ObservedMigration, VolumesDigest};
use sim_core::agenda::Ticket;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use storage::simulation::owner::CommandId;
use types::process;
use types::{Epoch, HostId, MigrationId, ProcessKey, ProcessState, SnapshotId, VmId, VolumeId};

/// Number of pages whose last sent version the source caches for delta encoding.
const VERSIONS: usize = 8;

/// A VM and the epoch of its process.
pub type Key = (VmId, Epoch);

/// Returns the key of a VM process, or `None` for a volume process, which is simulated separately.
pub fn key_of(process: ProcessKey) -> Option<Key> {
    Some((process.subject.vm()?, process.epoch))
}

/// State of a guest that is paused for a migration.
pub struct MigrationPause {
    pub since: Duration,
    /// Id of the drain command sent to each of the guest's disks.
    pub drain: CommandId,
    /// The guest's disks that have not yet completed their in-flight writes.
    pub draining: BTreeSet<VolumeId>,
    /// Sequence number of the last write to each disk that has finished draining.
    pub last: Vec<LastSequence>,
}

/// State of the source process of a migration.
pub struct Outgoing {
    pub migration: MigrationId,
    pub source: Source,
    /// Dirty pages to send in the next round.
    pub dirty: PageBitmap,
    /// The migration source's record of the pages that the target already has.
    pub sent: TargetContents,
    /// Post-copy pages that have not been sent yet.
    pub unsent: PageBitmap,
    /// Number of the last pre-copy round. Pages sent during post-copy carry this round number too.
    pub last_round: Round,
    /// Minimum number of pages that the guest dirties in each round.
    pub writes_min: u64,
    /// Sequence number of the last write to each of the guest's disks.
    pub last: Vec<LastSequence>,
    /// Whether the pool has handed the VM back to the migration source after the commit.
    pub takes_back: bool,
    /// Whether the owners of the disks were asked to hand over.
    pub is_closing: bool,
}

impl Outgoing {
    pub fn new(migration: MigrationId, source: Source, writes_min: u64) -> Self {
        let sample = Proof::Sampled.sample(PAGES, migration);
        let hashes = sample.map(|sample| PageHashes::sampled(PAGES, sample));
        let sent = TargetContents::new(hashes, VERSIONS * PAGE_BYTES);
        let (dirty, unsent, last_round) = (PageBitmap::new(PAGES), PageBitmap::new(PAGES), Round(0));
        let (last, takes_back) = (Vec::new(), false);
        Self {
            migration,
            source,
            dirty,
            sent,
            unsent,
            last_round,
            writes_min,
            last,
            takes_back,
            is_closing: false,
        }
    }
}

/// Progress of the target process of a migration.
pub enum Stage {
    Receiving,
    /// The guest runs without its disks.
    AwaitingVolumes,
    /// The target is taking over the guest's disks.
    Activating,
    Resumed,
    Failed(String),
}

/// State of the target process of a migration.
pub struct Incoming {
    pub migration: MigrationId,
    pub target: Target,
    pub applier: Option<PageApplier>,
    pub stage: Stage,
    /// Whether the guest is stalled because pages are missing and the source is unreachable.
    pub is_starved: bool,
}

/// Role of a VM process in its most recent migration.
pub enum MigrationRole {
    Source(Box<Outgoing>),
    Target(Box<Incoming>),
}

impl MigrationRole {
    pub fn target(migration: MigrationId, vm: VmId) -> Self {
        let settings = TargetSettings { migration, vm, page_count: PAGES, kept: Kept::Nothing };
        let target = Target::new(settings);
        let (applier, stage, is_starved) = (None, Stage::Receiving, false);
        Self::Target(Box::new(Incoming { migration, target, applier, stage, is_starved }))
    }

    pub fn migration(&self) -> MigrationId {
        match self {
            Self::Source(part) => part.migration,
            Self::Target(part) => part.migration,
        }
    }

    pub fn handover(&self) -> Option<ObservedHandover> {
        let handover = match self {
            Self::Source(part) => part.source.progress().handover?,
            Self::Target(part) => part.target.handover()?.clone(),
        };
        let last = handover
            .volumes
            .last_sequences
            .iter()
            .map(|&(volume, sequence)| LastSequence { volume, sequence });
        Some(ObservedHandover { phase: handover.phase, last_sequences: last.collect() })
    }

    /// Returns the migration status that the process reports to its daemon.
    pub fn observed(&self) -> ObservedMigration {
        match self {
            Self::Source(part) => {
                let phase = part.source.phase();
                let error = match &phase {
                    SourcePhase::Aborted { cause } | SourcePhase::Lost { cause, .. } => cause.to_string(),
                    _ => String::new(),
                };
                ObservedMigration::Source {
                    migration: part.migration,
                    phase: process::SourcePhase::of_word(phase.name()),
                    error,
                    last_sequences: part.last.clone(),
                    record: None,
                }
            }
            Self::Target(part) => {
                let phase = part.target.phase();
                let (word, error) = match (&part.stage, &phase) {
                    (Stage::Failed(error), _) => ("failed", error.clone()),
                    (_, TargetPhase::Failed { failure }) => ("failed", failure.to_string()),
                    (Stage::AwaitingVolumes, _) => ("ready", String::new()),
                    (Stage::Activating, _) => ("activating", String::new()),
                    (Stage::Receiving | Stage::Resumed, phase) => (phase.name(), String::new()),
                };
                let phase = process::TargetPhase::of_word(word);
                ObservedMigration::Target { migration: part.migration, phase, error }
            }
        }
    }
}

/// A simulated VM process.
pub struct Machine {
    pub host: HostId,
    pub disks: Vec<VolumeId>,
    /// The VM's disks whose volumes the process has not finished opening.
    pub closed: BTreeSet<VolumeId>,
    /// State of the process; `None` if it has exited and only its directory is left.
    pub state: Option<ProcessState>,
    /// Error message of the simulated VM process, if it has failed.
    pub error: String,
    pub memory: Arc<Memory>,
    pub part: Option<MigrationRole>,
    pub volumes: Option<VolumesDigest>,
    pub held: Option<MigrationPause>,
    /// Snapshots that the VM process is taking of all its disks at one instant, each with the id of its volume command.
    pub snapshot_commands: BTreeMap<SnapshotId, CommandId>,
    /// Time at which the VM's lease expires, in nanoseconds.
    pub deadline_ns: u64,
}

impl Machine {
    pub fn new(host: HostId, disks: Vec<VolumeId>, state: ProcessState, deadline_ns: u64) -> Self {
        Self {
            host,
            disks,
            closed: BTreeSet::new(),
            state: Some(state),
            error: String::new(),
            memory: Arc::new(Memory::blank()),
            part: None,
            volumes: None,
            held: None,
            snapshot_commands: BTreeMap::new(),
            deadline_ns,
        }
    }

    /// Returns whether the guest is executing: started, not paused, and within its lease.
    pub fn runs(&self, now_ns: u64) -> bool {
        self.state == Some(ProcessState::Running) && !self.is_paused() && now_ns < self.deadline_ns
    }

    /// Returns whether the guest is executing after a handover, while its disk requests wait.
    pub fn runs_without_disks(&self, now_ns: u64) -> bool {
        self.state == Some(ProcessState::Incoming)
            && now_ns < self.deadline_ns
            && self.part.as_ref().and_then(MigrationRole::handover).is_some()
    }

    /// Returns whether the guest is paused for a migration or stalled on missing pages.
    fn is_paused(&self) -> bool {
        self.held.is_some() || self.is_starved()
    }

    /// Returns whether the guest is stalled on post-copy pages that can't currently be fetched.
    pub fn is_starved(&self) -> bool {
        matches!(&self.part, Some(MigrationRole::Target(part)) if part.is_starved)
    }

    pub fn seen_state(&self, now_ns: u64) -> Option<ProcessState> {
        match self.state {
            Some(ProcessState::Running) if now_ns >= self.deadline_ns => Some(ProcessState::Fenced),
            Some(ProcessState::Running) if self.is_paused() => Some(ProcessState::Paused),
            state => state,
        }
    }

    /// Marks all disks of the VM as being opened.
    pub fn start_opening_disks(&mut self) {
        self.closed = self.disks.iter().copied().collect();
    }

    /// Returns the state of the outgoing migration `id`, or `None` if this process is not its source.
    pub fn outgoing(&mut self, id: MigrationId) -> Option<&mut Outgoing> {
        match &mut self.part {
            Some(MigrationRole::Source(part)) if part.migration == id => Some(part.as_mut()),
            _ => None,
        }
    }

    /// Returns the state of incoming migration `id`, if this process is that migration's target.
    pub fn incoming(&mut self, id: MigrationId) -> Option<&mut Incoming> {
        match &mut self.part {
            Some(MigrationRole::Target(part)) if part.migration == id => Some(part.as_mut()),
            _ => None,
        }
    }

    /// Returns the incoming migration while its post-copy phase is in progress.
    pub fn filled_by(&self) -> Option<MigrationId> {
        match &self.part {
            Some(MigrationRole::Target(part)) => {
                matches!(part.target.phase(), TargetPhase::Filling { .. }).then_some(part.migration)
            }
            Some(MigrationRole::Source(_)) | None => None,
        }
    }

    /// Returns the time at which the migration source needs its next tick.
    pub fn next_deadline(&self) -> Option<(Duration, MigrationId)> {
        match &self.part {
            Some(MigrationRole::Source(part)) => Some((part.source.next_deadline()?.0, part.migration)),
            _ => None,
        }
    }

    /// Returns whether the VM can start a migration: no outgoing migration or incoming post-copy is in progress.
    pub fn may_migrate(&self) -> bool {
        match &self.part {
            Some(MigrationRole::Source(part)) => matches!(part.source.phase(), SourcePhase::Aborted { .. }),
            Some(MigrationRole::Target(_)) | None => self.filled_by().is_none(),
        }
    }

    pub fn fail(&mut self, problem: &str) {
        problem.clone_into(&mut self.error);
        self.state = Some(ProcessState::Failed);
        self.closed.clear();
        if let Some(MigrationRole::Target(part)) = &mut self.part {
            part.stage = Stage::Failed(problem.to_owned());
        }
    }

    /// Marks the VM process as dead.
    pub fn die(&mut self) {
        (self.state, self.part, self.held) = (None, None, None);
        self.closed.clear();
    }
}

/// A stream of a migration connection. Messages are ordered only within a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stream {
    ToTarget,
    ToSource,
    Pages(u8),
    State,
}

/// The connection between the source and target processes of a migration.
pub struct Link {
    pub source: Key,
    pub target: Key,
    pub is_up: bool,
    /// Arrival time of the last message on each stream, which later messages on that stream must not overtake.
    pub arrivals: BTreeMap<Stream, Duration>,
    /// The guest's memory on the migration source.
    pub memory: Arc<Memory>,
    /// The scheduled simulation event that will tell the migration target that its connection to the source is lost.
    pub notice: Option<Ticket>,
}

/// A scheduled event of a migration.
pub enum Event {
    AtSource(SourceEvent),
    AtTarget(TargetEvent),
    /// A control message from the source arrives at the target.
    ToTarget(Vec<u8>),
    /// A control message from the target arrives at the source.
    ToSource(Vec<u8>),
    Pages {
        stream: u8,
        batch: Bytes,
    },
    State(Vec<u8>),
    /// The source pushes the next post-copy page in the background.
    Push,
}

/// The component that fails during a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    /// The migration connection breaks.
    Link,
    /// The source host loses power.
    Source,
    /// The migration's target host loses power.
    Target,
    /// The target process dies after the commit, before the guest resumes.
    Arrival,
    /// The source host loses power after the migration's commit, before the guest resumes on the target.
    Departure,
    /// The source host loses power during post-copy, while the guest runs on the target.
    Pages,
}
