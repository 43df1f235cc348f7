//! Settings, events, commands and errors of the [`super::Source`] state machine.

use crate::{
    bitmap::PageBitmap,
    converge::Policy,
    encode::{RoundScope, RoundTotals},
    machine::{PausedVm, VcpuActivity},
    proof::{MemoryProof, Sample},
    stats::MigrationStats,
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
    /// Hashes all memory again after the pause, which detects every lost dirty bit.
    Full,
    /// Skips verification and trusts the dirty bitmap.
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

/// Settings of the source state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceSettings {
    /// Id of this migration attempt.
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
    /// Hashing speed of this host in bytes per second.
    pub hash_bytes_per_s: u64,
    /// Page size that backs guest memory, for statistics.
    pub memory_pages: MemoryPages,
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
    /// Dirty tracking is on: every write now sets a dirty bit.
    TrackingStarted,
    /// All page batches of the current pre-copy round have been passed to the connection.
    RoundSent(RoundTotals),
    /// The dirty bitmap was fetched.
    DirtyFetched {
        /// Number of dirty pages.
        pages: u64,
        /// Cumulative activity counters of each vCPU.
        vcpus: Vec<VcpuActivity>,
    },
    /// The vCPUs have stopped and the devices are drained.
    Paused(PausedVm),
    /// Answer to [`SourceCommand::ListMissing`].
    MissingListed(PageBitmap),
    /// The vCPU and device state was saved.
    StateSaved {
        /// Size of the saved state in bytes.
        bytes: u64,
    },
    /// The source's memory was hashed for verification.
    MemoryHashed(MemoryProof),
    /// A page changed after it was sent without being marked dirty.
    WriteLost {
        /// The first page found to have changed without being marked dirty.
        page: PageIndex,
    },
    /// A VM operation failed, for example pausing. A failure to resume is reported as `ResumeFailed` instead.
    VmFailed {
        /// Error message of the failed VM operation.
        error: String,
    },
    /// The VM is running on the source again.
    VmResumed,
    /// The VM could not be resumed on the source.
    ResumeFailed { error: String },
    /// Dirty tracking was stopped, or stopping it failed.
    TrackingStopped,
    /// Progress counters from the I/O shell.
    Progress {
        /// Bytes sent on the network so far.
        link_bytes: u64,
        /// Number of pages still to send in the current pre-copy round.
        pages_remaining: u64,
        /// CPU time of the migration engine on the source.
        cpu: Duration,
    },
    /// The daemon is about to propose the commit.
    CommitProposed,
    /// The pool has committed or aborted the migration.
    Outcome(Outcome),
    /// The operator has cancelled the migration.
    Cancel,
    /// The pool has returned the VM to the source, its volumes are re-attached, and it never ran on the target.
    Reclaimed,
    /// Timer event on which deadlines are checked.
    Tick,
}

/// Command from the source state machine to its I/O shell.
#[derive(Debug, PartialEq, Eq)]
pub enum SourceCommand {
    /// Connect to the target.
    Connect,
    /// Send a message on the control stream.
    Send(ToTarget),
    /// Open the bulk streams, with one additional connection per port, and read the target's index if it has one.
    OpenBulk {
        /// The target's UDP ports for the additional connections.
        ports: Vec<u16>,
        /// Whether the target has a retained image and sends its index.
        kept: Kept,
    },
    /// Start dirty page tracking.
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
        /// Pages that the target is missing.
        missing: Arc<PageBitmap>,
    },
    /// Send a faulted post-copy page ahead of all others.
    SendUrgent {
        /// Page that the target has requested.
        page: PageIndex,
    },
    /// Fetch the dirty bitmap for the next round.
    FetchDirty,
    /// Throttle each vCPU by the given percentage; vCPUs without an entry run at full speed.
    Throttle(Vec<u8>),
    /// Stop the vCPUs and drain the devices.
    Pause,
    /// Save the vCPU and device state in the format of this wire version.
    SaveState(WireVersion),
    /// Send the saved VM state to the target.
    SendState,
    /// Hash the source's memory in the given verification mode.
    HashMemory(Proof),
    /// Immediately cancel any pre-copy round or memory hashing in progress.
    CancelWork,
    /// Resume the VM on the source.
    Resume,
    /// Stop dirty tracking, after all work that still uses it.
    StopTracking,
    /// Close the link to the target.
    CloseLink {
        /// Reason for closing the link. It is sent to the target, where the operator may see it first.
        why: String,
    },
    /// Accepts or refuses the commit proposal announced by [`SourceEvent::CommitProposed`].
    AnswerCommitProposed(Result<(), CommitRefused>),
    /// Accepts or rejects the migration outcome delivered by [`SourceEvent::Outcome`].
    AnswerOutcome(Result<(), OutcomeConflict>),
    /// Answer to [`SourceEvent::Cancel`].
    AnswerCancel(Result<(), CancelRefused>),
    /// Answer to [`SourceEvent::Reclaimed`].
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

/// Durations of the target's steps after the commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ResumedParts {
    /// Time taken to activate the volumes.
    pub activate: Duration,
    /// Time taken to start the vCPUs.
    pub resume: Duration,
}

/// Reasons why the commit must not be proposed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommitRefused {
    /// The source has aborted; the VM runs there again or is about to.
    #[error("the source has aborted: {cause}; start another migration")]
    Aborted { cause: AbortCause },
    /// The target has not yet confirmed pages, VM state and memory verification.
    #[error("the source is still {phase}; wait until it is paused")]
    NotReady {
        /// Name of the source's current phase.
        phase: &'static str,
    },
}

/// Reasons why it is too late to cancel a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CancelRefused {
    /// The migration's commit has been proposed and may already be in the Raft log.
    #[error("the commit has been proposed; only its outcome decides now")]
    CommitProposed,
    /// The migration is committed and the VM belongs to the target.
    #[error("already committed")]
    Committed,
}

/// Reasons why the source must not take the VM back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReclaimRefused {
    /// The VM has run on the target, so the source's memory is out of date.
    #[error("the target has reported that the VM runs there")]
    HasRun,
    /// The migration was never committed.
    #[error("the source is {phase}: there is no committed migration to roll back")]
    NotCommitted {
        /// Name of the source's current phase.
        phase: &'static str,
    },
}

/// The pool's decision contradicts what the source has done. If the VM runs on the source, the caller must stop it.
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
        /// Description of the link failure.
        error: String,
    },
    /// The target did not complete the connection and greeting in time.
    #[error("the target did not answer within {} s", .waited.as_secs())]
    ConnectTimeout {
        /// Time for which the source waited for the target.
        waited: Duration,
    },
    /// The target has stopped accepting pages.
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
        /// Name of the unexpected message.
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
        "the guest dirties memory too fast: {} ms for the last pages, limit {} ms; allow more downtime or use must-finish",
        .predicted.as_millis(), .limit.as_millis()
    )]
    NotConverging {
        /// Predicted transfer time of the remaining dirty pages.
        predicted: Duration,
        /// Downtime limit in force at the abort, including any increases during the migration.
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
    /// The VM is being paused and its last state transferred, or is resuming after an abort.
    Stopping,
    /// The target is ready, so the commit may be proposed.
    Paused {
        /// Last write sequence number of each volume.
        last_sequences: Vec<(VolumeId, Sequence)>,
    },
    /// The commit has been proposed; the source waits for the outcome.
    CommitProposed {
        /// Last write sequence number of each volume.
        last_sequences: Vec<(VolumeId, Sequence)>,
    },
    /// The VM belongs to the target, which has not yet reported that it runs or, with post-copy, that it has all pages.
    Committed,
    /// The migration has finished; the source's copy of the VM stays paused.
    Done {
        /// Whether the target reported that it has resumed the VM; the migration's statistics are complete only then.
        resumed: bool,
    },
    /// The migration was aborted and the VM runs on the source as before.
    Aborted {
        /// Cause of the abort.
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
    /// Current phase of the source.
    pub phase: SourcePhase,
    /// Statistics of the migration so far.
    pub stats: MigrationStats,
}
