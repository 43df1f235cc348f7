//! Settings, events, commands and errors of the [`super::Source`] state machine.

use crate::{
    bitmap::PageBitmap,
    converge::Policy,
    encode::{RoundScope, RoundTotals},
    handover::{ClosedVolumes, Handover, PauseMode},
    machine::{PausedVm, VcpuActivity},
    proof::{MemoryProof, Sample},
    stats::MigrationStats,
    stream::{FinishedStream, StreamLimits},
    wire::{Kept, ToSource, ToTarget, WireVersion, batch::Round},
};
use std::{sync::Arc, time::Duration};
use types::{MemoryPages, MigrationId, PageIndex, Sequence, VmId, VolumeId};

/// Memory verification mode: how the source checks that the target's memory equals its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Proof {
    /// Verifies a sample of pages: the hashes of the sent and the received pages must match, and the source's pages
    /// must be unchanged since they were sent. Costs almost nothing.
    #[default]
    Sampled,
    /// Hashes all guest memory again after the VM is paused, which detects any write that dirty tracking missed.
    Full,
    /// Skips the verification of the migrated memory and trusts the dirty bitmap.
    Skip,
}

/// Multiplier that spreads consecutive migration ids over the start offsets of memory verification's page sample.
const SEED_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

impl Proof {
    /// Returns the pages to verify, or `None` if verification is skipped. Each attempt uses a different sample.
    #[must_use]
    pub fn sample(self, page_count: u64, migration: MigrationId) -> Option<Sample> {
        match self {
            Self::Sampled => Some(Sample::pick(page_count, migration.0.wrapping_mul(SEED_FACTOR))),
            Self::Full => Some(Sample::ALL),
            Self::Skip => None,
        }
    }
}

/// The way in which a migration copies memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transfer {
    /// This crate reads, encodes and verifies pages: see [`crate::machine`].
    Pages,
    /// As with `Pages`, but a hypervisor in another process shares its memory, and may pause the VM by itself.
    SharedMemory,
    /// The hypervisor writes an opaque stream: see [`crate::stream`].
    Stream,
}

/// A pre-copy round that the hypervisor has finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamRound {
    pub totals: RoundTotals,
    pub dirty_pages: u64,
    /// Throttling that is in effect.
    pub throttle_percent: u8,
    /// Whether the hypervisor has paused the vCPUs.
    pub has_converged: bool,
}

/// Settings of the source state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceSettings {
    pub migration: MigrationId,
    /// VM to migrate.
    pub vm: VmId,
    /// Size of guest memory in pages.
    pub page_count: u64,
    /// Number of bulk streams, 1 to [`crate::wire::BULK_STREAMS_MAX`].
    pub streams: u8,
    /// Number of connections that carry the bulk streams, 1 to [`crate::wire::CONNECTIONS_MAX`].
    pub connections: u8,
    /// Policy for making pre-copy converge.
    pub policy: Policy,
    /// Downtime to aim for; zero selects the default.
    pub downtime_limit: Duration,
    /// Memory verification mode.
    pub proof: Proof,
    /// Rate at which this host hashes pages for memory verification, in bytes per second.
    pub hash_bytes_per_s: u64,
    /// Page size that backs guest memory, for statistics.
    pub memory_pages: MemoryPages,
    pub transfer: Transfer,
}

/// Input event of the source state machine.
#[derive(Debug)]
pub enum SourceEvent {
    /// The link to the target is up, with this negotiated wire version.
    Connected(WireVersion),
    /// All QUIC streams for bulk page data are open.
    BulkOpened,
    /// The link to the target could not be established or has failed.
    LinkLost {
        /// Description of the link failure, for the operator.
        error: String,
    },
    /// A control message from the target.
    Message(ToSource),
    /// The answer to [`SourceCommand::Describe`].
    Described(Vec<u8>),
    /// Dirty tracking is on: every write now sets a dirty bit.
    TrackingStarted,
    /// All page batches of the current pre-copy round have been passed to the connection.
    RoundSent(RoundTotals),
    /// The bitmap of dirty guest pages has been fetched from the VM.
    DirtyFetched {
        /// Number of dirty pages.
        pages: u64,
        /// Cumulative activity counters of each vCPU.
        vcpus: Vec<VcpuActivity>,
    },
    /// Replaces `DirtyFetched` if the hypervisor has paused the vCPUs by itself.
    PausedUnasked {
        /// Number of dirty pages.
        pages: u64,
    },
    /// The vCPUs have stopped and the devices are drained.
    Paused(PausedVm),
    /// The hypervisor has finished a pre-copy round of its stream.
    StreamRound(StreamRound),
    /// The hypervisor has completed its stream; with [`Transfer::Stream`], the answer to [`SourceCommand::Pause`].
    StreamFinished(FinishedStream),
    /// The pages that post-copy still has to send; the answer to [`SourceCommand::ListMissing`].
    MissingListed(PageBitmap),
    /// The vCPU and device state was saved.
    StateSaved {
        /// Size of the saved vCPU and device state in bytes.
        bytes: u64,
    },
    /// The source VM's memory has been hashed for verification.
    MemoryHashed(MemoryProof),
    /// A page that was already sent has changed, but the dirty log doesn't show the write.
    WriteLost {
        /// The first page found to have changed without being marked dirty.
        page: PageIndex,
    },
    /// A VM operation failed, for example pausing. A failure to resume is reported as `ResumeFailed` instead.
    VmFailed {
        /// Error message of the failed VM operation.
        error: String,
    },
    /// The paused VM has been resumed on the source host.
    VmResumed,
    /// The VM could not be resumed on the source.
    ResumeFailed { error: String },
    /// The attempt to stop dirty page tracking has finished, whether or not it succeeded.
    TrackingStopped,
    /// Updated progress counters from the tasks that perform the migration's I/O.
    Progress {
        /// Bytes sent on the network so far.
        link_bytes: u64,
        /// Number of pages still to send in the current pre-copy round.
        pages_remaining: u64,
        /// CPU time of the migration engine on the source.
        cpu: Duration,
    },
    /// The daemon is about to propose the migration's commit to the pool.
    CommitProposed,
    /// The pool has committed or aborted the migration.
    Outcome(Outcome),
    /// The operator has cancelled the migration.
    Cancel,
    /// The pool has returned the VM to the source, which has re-attached the VM's volumes. The VM never ran on the
    /// target.
    Reclaimed,
    /// The volumes of a released guest are closed; `None` if the target can't continue them.
    VolumesClosed(Option<ClosedVolumes>),
    /// Timer event on which deadlines are checked.
    Tick,
}

/// Command from the source state machine to its I/O shell.
#[derive(Debug, PartialEq, Eq)]
pub enum SourceCommand {
    /// Connect to the target.
    Connect,
    /// Send a message to the migration target on the control stream.
    Send(ToTarget),
    /// Open the streams that carry guest pages, with an additional connection to each of `ports`. Also read the index
    /// of the target's retained memory image, if it has one.
    OpenBulk {
        /// The target's UDP ports for the additional connections.
        ports: Vec<u16>,
        /// Whether the target kept a memory image from the VM's earlier stay, and will send that image's page hash
        /// index.
        kept: Kept,
    },
    /// Describe the VM, so that the target can launch its hypervisor.
    Describe,
    /// Start dirty page tracking. With [`Transfer::Stream`], send the layout, which the target answers with `Launched`.
    StartTracking,
    /// Send one round of guest pages. For [`RoundScope::Last`], fetch the dirty bitmap first.
    SendRound {
        /// Number of the pre-copy round to send.
        round: Round,
        /// The pages to send in this round.
        scope: RoundScope,
    },
    /// Fetch the dirty bitmap as the set of pages that post-copy must deliver.
    ListMissing,
    /// Send each missing post-copy page once in the background, giving priority to requested pages.
    Serve {
        /// Round number with which the post-copy pages are tagged.
        round: Round,
        /// The pages that the migration target has not received yet.
        missing: Arc<PageBitmap>,
    },
    /// Send a faulted post-copy page ahead of all others.
    SendUrgent {
        /// Guest page that the target has requested because the guest faulted on it.
        page: PageIndex,
    },
    /// Fetch the dirty bitmap for the next round.
    FetchDirty,
    /// Throttle each vCPU by the given percentage; vCPUs without an entry run at full speed.
    Throttle(Vec<u8>),
    /// Start the hypervisor's stream, or let it continue for another round, within these limits.
    LimitStream(StreamLimits),
    /// Stop the vCPUs and drain the devices.
    Pause(PauseMode),
    /// Save the vCPU and device state.
    SaveState,
    /// Send the saved VM state to the target.
    SendState,
    /// Hash the guest's memory on the source for memory verification, in the given mode.
    HashMemory(Proof),
    /// Immediately cancel the pre-copy round or the hashing of guest memory, if either is in progress.
    CancelWork,
    /// Resume the VM on the source.
    Resume,
    /// Stop dirty page tracking, once all queued work that still needs it has finished.
    StopTracking,
    /// Close the link to the target.
    CloseLink {
        /// Reason for closing the migration link. It is sent to the target, whose error the operator may see before the
        /// source's.
        why: String,
    },
    /// Accepts or refuses the commit proposal announced by [`SourceEvent::CommitProposed`].
    AnswerCommitProposed(Result<(), CommitRefused>),
    /// Accepts or rejects the migration outcome delivered by [`SourceEvent::Outcome`].
    AnswerOutcome(Result<(), OutcomeConflict>),
    /// Accepts or refuses the cancellation requested by [`SourceEvent::Cancel`].
    AnswerCancel(Result<(), CancelRefused>),
    /// Accepts or refuses the source's reclaim of the VM, in answer to [`SourceEvent::Reclaimed`].
    AnswerReclaimed(Result<(), ReclaimRefused>),
}

/// Whether the pool committed or aborted a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The migration was committed, and the VM now belongs to the target.
    Committed,
    /// The migration was aborted, and the VM stays on the source.
    Aborted,
}

/// Durations of the migration target's steps between the commit and the resumption of the VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ResumedParts {
    /// Time that the target took to activate the VM's volumes.
    pub activate: Duration,
    /// Time taken to start the vCPUs.
    pub resume: Duration,
}

/// Reasons why a migration's source refuses to let the commit be proposed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommitRefused {
    /// The source has aborted; the VM runs there again or is about to.
    #[error("the source has aborted: {cause}; start another migration")]
    Aborted { cause: AbortCause },
    /// The commit is premature: the target has not yet confirmed that it has the pages and VM state and has verified
    /// its memory.
    #[error("the source is still {phase}; wait until it is paused")]
    NotReady {
        /// Name of the source's current phase.
        phase: &'static str,
    },
}

/// Reasons why it is too late to cancel a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CancelRefused {
    /// The Raft command that commits the migration has been proposed and may already be in the log.
    #[error("the commit has been proposed; only its outcome decides now")]
    CommitProposed,
    /// The migration is committed and the VM belongs to the target.
    #[error("already committed")]
    Committed,
}

/// Reasons why a migration's source must not take the VM back after the commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReclaimRefused {
    /// The VM has run on the target, so the source's memory is out of date.
    #[error("the target has reported that the VM runs there")]
    HasRun,
    /// The migration was never committed, so there is nothing to roll back.
    #[error("the source is {phase}: there is no committed migration to roll back")]
    NotCommitted {
        /// Name of the migration source's current phase.
        phase: &'static str,
    },
}

/// Error for a migration outcome that contradicts the source's phase. If the VM runs on the source, the caller must
/// stop it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "outcome {outcome:?} contradicts the source, which is {phase}; its daemon sent the steps out of order"
)]
pub struct OutcomeConflict {
    /// The migration outcome that the pool reported.
    pub outcome: Outcome,
    /// Name of the migration source's current phase.
    pub phase: &'static str,
}

/// Reasons why a source aborts a migration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AbortCause {
    /// The operator cancelled the migration.
    #[error("cancelled")]
    Cancelled,
    /// The pool aborted the migration.
    #[error("aborted by the pool")]
    OutcomeAborted,
    /// The migration was committed, but the target died before the VM ran there.
    #[error("the target died before the VM ran there, and the pool returned the VM to the source")]
    Reclaimed,
    /// The link to the target could not be established or has failed.
    #[error("no link to the target: {error}")]
    Link {
        /// Description of the error on the connection to the migration target.
        error: String,
    },
    /// The migration target did not accept the connection and answer the initial handshake in time.
    #[error("the target did not answer within {} s", .waited.as_secs())]
    ConnectTimeout {
        /// Time that the source waited for the target to complete the handshake.
        waited: Duration,
    },
    /// The memory transfer has stalled, because the migration target accepts no more pages.
    #[error("the memory transfer has made no progress for {} s", .waited.as_secs())]
    Stalled {
        /// Time for which the memory transfer made no progress.
        waited: Duration,
    },
    /// The target reported a failure or refused the migration.
    #[error("the target failed: {reason}")]
    Target {
        /// The failure reason that the migration target reported.
        reason: String,
    },
    /// The target violated the protocol.
    #[error("the target sent `{message}` out of order")]
    Protocol {
        /// Name of the protocol message that the target sent out of order.
        message: &'static str,
    },
    /// An operation on the source VM failed.
    #[error("{error}")]
    Vm {
        /// Error message of the failed VM operation.
        error: String,
    },
    /// Dirty tracking missed a write, so the target's memory would have been wrong.
    #[error("a write to page {page} left no dirty bit; the VM was not migrated")]
    WriteLost {
        /// The guest page that was written without being marked dirty.
        page: PageIndex,
    },
    /// The guest dirties memory faster than the link can transfer it.
    #[error(
        "the guest dirties memory too fast: expected downtime {} ms, limit {} ms; allow more downtime or use must-finish",
        .predicted.as_millis(), .limit.as_millis()
    )]
    NotConverging {
        /// Predicted total downtime, which exceeds the limit.
        predicted: Duration,
        /// Downtime limit that applied when the migration was aborted, including any increases made while it ran.
        limit: Duration,
    },
    /// The migration's commit was not proposed in time after the VM was paused.
    #[error("the commit was not proposed within {} ms of the pause", .deadline.as_millis())]
    DowntimeDeadline {
        /// Time allowed between pausing the VM and proposing the commit.
        deadline: Duration,
    },
}

/// Externally visible phase of a migration's source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SourcePhase {
    /// The source is connecting; no page has been sent yet.
    Connecting,
    /// Pre-copy: memory is transferred while the VM runs.
    Copying,
    /// The VM is being paused and its remaining pages and state are being sent, or it is resuming after an abort.
    Stopping,
    /// The target is ready, so the commit may be proposed.
    Paused {
        /// Last write sequence number of each volume.
        last_sequences: Vec<(VolumeId, Sequence)>,
    },
    /// The migration's commit has been proposed to the pool, and the source is waiting for the pool's decision.
    CommitProposed {
        /// Last write sequence number of each volume.
        last_sequences: Vec<(VolumeId, Sequence)>,
    },
    /// The migration is committed, so the target owns the VM. The target has not yet reported that the VM runs or, with
    /// post-copy, that all pages have arrived.
    Committed,
    /// The migration has finished; the source's copy of the VM stays paused.
    Done {
        /// Whether the target reported that it has resumed the VM; the migration's statistics are complete only then.
        resumed: bool,
    },
    /// The migration was aborted and the VM runs on the source as before.
    Aborted {
        /// Why the migration was aborted.
        cause: AbortCause,
    },
    /// The migration was aborted, but the VM could not be resumed on the source.
    Lost {
        /// Reason why the migration was aborted.
        cause: AbortCause,
        /// Error from the attempt to resume the VM.
        error: String,
    },
}

impl SourcePhase {
    /// Returns the phase's name in `pool.v1.MigrationState`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Connecting | Self::Copying | Self::Stopping => "copying",
            Self::Paused { .. } => "paused",
            Self::CommitProposed { .. } => "commit-proposed",
            Self::Committed => "committed",
            Self::Done { .. } => "done",
            Self::Aborted { .. } => "aborted",
            Self::Lost { .. } => "lost",
        }
    }

    /// Returns whether the migration has ended.
    #[must_use]
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Done { .. } | Self::Aborted { .. } | Self::Lost { .. })
    }
}

/// Phase and statistics of an outgoing migration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceProgress {
    /// Current phase of the migration on the source side.
    pub phase: SourcePhase,
    /// Statistics of the migration so far.
    pub stats: MigrationStats,
    /// Set once the guest is released. The caller must then close its volumes.
    pub handover: Option<Handover>,
}
