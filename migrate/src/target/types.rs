//! Settings, events, commands and errors of the [`super::Target`] state machine.

use crate::{
    apply::KeepHashes,
    bitmap::PageBitmap,
    machine::PageSupply,
    proof::{MemoryHash, MemoryProof},
    source::ResumedParts,
    wire::{Kept, Refusal, ToSource, ToTarget, batch::Round},
};
use types::{MigrationId, PageIndex, Sequence, VmId, VolumeId};

/// Settings of the target state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetSettings {
    /// Id of this migration attempt.
    pub migration: MigrationId,
    /// Id of the VM that the target expects to receive.
    pub vm: VmId,
    /// Size of guest memory in pages.
    pub page_count: u64,
    /// Whether the target's guest memory starts as an image retained from an earlier migration of this VM.
    pub kept: Kept,
}

/// Input event of the target state machine.
#[derive(Debug)]
pub enum TargetEvent {
    /// A control message from the source.
    Message(ToTarget),
    /// The target has opened the UDP sockets for the migration's additional connections.
    Listening {
        /// UDP port of each additional connection.
        ports: Vec<u16>,
    },
    /// The hypervisor waits for its stream.
    Launched,
    /// Every page of a round has been written to guest memory.
    RoundApplied {
        /// Number of the migration round whose pages have all been applied.
        round: Round,
    },
    /// The saved VM state has arrived completely.
    StateReceived(Vec<u8>),
    /// The vCPU and device state was restored.
    StateLoaded,
    /// The target has finished hashing the received guest memory for verification.
    MemoryHashed(MemoryProof),
    /// The target has set up post-copy paging, and can now install missing pages as they arrive.
    OnDemandBegun,
    /// The guest has faulted on a page that post-copy has not delivered yet.
    Fault {
        /// The missing page on which the VM has faulted.
        page: PageIndex,
    },
    /// The post-copy pages that are still missing; the answer to [`TargetCommand::ListMissing`].
    MissingListed(PageBitmap),
    /// Every missing post-copy page has arrived.
    Filled,
    /// The source has closed the link deliberately.
    LinkClosed {
        /// The source's reason for closing the link.
        why: String,
    },
    /// The migration target failed to apply received pages or VM state.
    Failed(TargetFailure),
    /// The link to the source has failed.
    LinkLost {
        /// Description of the link failure.
        error: String,
    },
    /// The target's VM process has resumed the guest.
    Resumed(ResumedParts),
    /// The target's VM process discards the incoming migration.
    Discard,
    /// The pool has armed the migration, and this host can run the guest now.
    HandoverPermitted,
    /// The pool wants to abort the armed migration.
    Withdraw,
}

/// Command from the target state machine to its I/O shell.
#[derive(Debug, PartialEq, Eq)]
pub enum TargetCommand {
    /// Start the hypervisor that the source has described, and receive its memory as pages.
    Launch(Vec<u8>),
    /// Start accepting the source's bulk streams and applying the guest pages that they carry.
    Receive {
        /// Number of bulk streams that the source will open.
        streams: u8,
        /// Number of connections that carry the streams, including the primary one.
        connections: u8,
        /// Which page hashes to keep for memory verification.
        hashes: KeepHashes,
    },
    /// Send a message on the control stream.
    Send(ToSource),
    /// Restore the vCPU and device state.
    LoadState(Vec<u8>),
    /// Compute the verification hash of the received memory.
    HashMemory,
    /// Start post-copy: discard the `missing` pages, and expect the source to resend them tagged with `round`.
    BeginOnDemand {
        /// Round number with which the source tags the post-copy pages.
        round: Round,
        /// Pages that are stale on the target and will arrive by post-copy.
        missing: PageBitmap,
    },
    /// Report the post-copy pages that have not arrived.
    ListMissing,
    /// Pause or resume the vCPUs, depending on whether missing pages can be delivered.
    Starve(PageSupply),
    /// Close the link to the source.
    CloseLink,
}

/// Reasons why a migration fails on the target.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TargetFailure {
    /// The connection to the source broke before the transfer was complete.
    #[error("the link to the source was lost: {error}")]
    Link {
        /// Description of the link failure.
        error: String,
    },
    /// The source aborted the migration.
    #[error("the source aborted the migration: {why}")]
    GivenUp {
        /// The reason that the source gave for aborting the migration.
        why: String,
    },
    /// The source's `Hello` does not match what the target expects.
    #[error("the source was refused: {refusal}")]
    Refused {
        /// Reason why the target refused the source.
        refusal: Refusal,
    },
    /// The source violated the protocol.
    #[error("the source sent `{message}` out of order")]
    Protocol {
        /// Name of the message that the migration source sent out of order.
        message: &'static str,
    },
    /// A page frame could not be applied.
    #[error("{error}")]
    Pages {
        /// Why the page frame could not be applied.
        error: String,
    },
    /// The target could not restore the VM's vCPU and device state.
    #[error("{error}")]
    State { error: String },
    /// Memory verification failed, which means that a dirty page was missed.
    #[error("memory differs from the source's in pages {first} to {end}; the VM was not migrated")]
    MemoryDiffers {
        /// Start of the first page group whose hash on the target differs from its hash on the source.
        first: PageIndex,
        /// End (exclusive) of the first group of pages whose hash differs from the source's.
        end: PageIndex,
    },
    /// The pool has asked the target to give the migration up.
    #[error("aborted by the pool")]
    Withdrawn,
}

/// Externally visible phase of a migration's target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TargetPhase {
    /// The target waits for the source to connect.
    Listening,
    /// The target is receiving pages.
    Receiving,
    /// The target is ready to run the VM and waits for the migration to be committed or aborted.
    Ready {
        /// Root hash of the verified memory, if it was verified.
        memory_hash: Option<MemoryHash>,
        /// Last write sequence number that the source issued, for each volume.
        last_sequences: Vec<(VolumeId, Sequence)>,
    },
    /// Post-copy: the VM runs on the target while some of its pages are still on the source.
    Filling {
        /// Whether the source can currently deliver the missing pages.
        supply: PageSupply,
    },
    /// The VM runs on the target with all of its memory, but the source may not know this yet.
    Filled,
    /// The VM runs on the target and the migration is complete.
    Resumed,
    /// The migration failed on the target.
    Failed { failure: TargetFailure },
    /// The target's VM process has discarded the incoming migration.
    Discarded,
}

impl TargetPhase {
    /// Returns the phase's name in `pool.v1.MigrationState`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Listening => "listening",
            Self::Receiving => "receiving",
            Self::Ready { .. } => "ready",
            Self::Filling { supply: PageSupply::Flows } => "filling",
            Self::Filling { supply: PageSupply::Broken } => "starved",
            Self::Filled | Self::Resumed => "resumed",
            Self::Failed { .. } | Self::Discarded => "failed",
        }
    }

    /// Returns whether the migration has ended.
    #[must_use]
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Resumed | Self::Failed { .. } | Self::Discarded)
    }
}
