//! The operations that a replica performs, and their completions.

use super::state::{Session, WriteRefused};
use crate::hashed::HashedBlocks;
use crate::map::BlockVersion;
use crate::types::{AttachRefused, Bookmark, Lineage, Tail, VolumeOp};
use crate::wire::AWAITS_ORIGIN;
use bytes::Bytes;
use types::{BlockIndex, Epoch, Sequence, SnapshotId, VolumeId};

/// A replica's write progress, as reported to the volume's owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Watermark {
    /// Sequence number of the last write that is in the log, and so survives a crash of the store's process.
    pub written: Sequence,
    /// The last write that is synced and survives a power loss.
    pub durable: Sequence,
    /// Whether the replica's disk is too full for new writes.
    pub full: bool,
    /// The reason why the replica refuses all further writes from this owner's session; `None` while it accepts them.
    pub refused: Option<Refused>,
}

/// The reason why a replica refuses writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// The owner is fenced: a newer epoch has been promised.
    Fenced { promised: Epoch },
    /// The owner's stream of writes to this replica was interrupted, so the owner must attach again.
    Broken,
}

impl Watermark {
    /// Merges a later watermark into this one. The written and durable positions never decrease, and an earlier refusal
    /// is kept.
    pub fn advance(&mut self, later: Self) {
        self.written = self.written.max(later.written);
        self.durable = self.durable.max(later.durable);
        self.full = later.full;
        self.refused = self.refused.or(later.refused);
    }

    /// Converts the watermark to the result of a single write, for callers that wait for each write individually.
    ///
    /// # Errors
    /// Fails if the replica refused the write.
    pub fn into_result(self) -> Result<(), OpError> {
        match self.refused {
            None => Ok(()),
            Some(Refused::Fenced { promised }) => Err(WriteRefused::Fenced { promised }.into()),
            Some(Refused::Broken) if self.full => Err(OpError::NoSpace),
            Some(Refused::Broken) => Err(WriteRefused::Superseded.into()),
        }
    }
}

/// The reason why an operation on a replica failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum OpError {
    /// The replica refused the operation: the owner is fenced or superseded, or its writes are out of order.
    #[error(transparent)]
    Refused(#[from] WriteRefused),
    /// The block store's disk is full.
    #[error("the disk is full")]
    NoSpace,
    /// The block store has failed.
    #[error("the store has failed: {cause}")]
    Failed { cause: String },
    /// The new replica of a linked clone is waiting for its origin and accepts no owner yet.
    #[error("{AWAITS_ORIGIN}")]
    AwaitsOrigin,
}

impl From<OpError> for AttachRefused {
    fn from(error: OpError) -> Self {
        match error {
            OpError::Refused(WriteRefused::Fenced { promised }) => Self::StaleEpoch { current: promised },
            OpError::AwaitsOrigin => Self::Unavailable { cause: error.to_string() },
            error => Self::Store { cause: error.to_string() },
        }
    }
}

/// An owner's operation on a volume. `T` identifies the waiter.
#[derive(Debug, Clone)]
pub struct Op<T> {
    pub volume: VolumeId,
    /// The session in which the volume's owner issued this operation.
    pub session: Session,
    pub kind: OpKind,
    /// Token that identifies the caller to notify when this operation completes.
    pub waiter: T,
}

/// The kind and arguments of an operation on a replica.
#[derive(Debug, Clone)]
pub enum OpKind {
    /// The next write in the volume's write order, at position `tail`. Writes zeros if `content` is `None`. Completes
    /// with `Mark`.
    Write { tail: Tail, first: BlockIndex, count: u32, content: Option<HashedBlocks> },
    /// A snapshot, revert or clone operation, ordered with the writes. Completes with the `Mark` variant of
    /// `OpCompletion` once it is durable.
    Op { tail: Tail, op: VolumeOp },
    /// Makes all earlier writes durable. Completes with `Mark`.
    Flush,
    /// Replaces blocks that are corrupt on this replica with intact content. Completes with `Done`.
    Repair { first: BlockIndex, data: Bytes },
    /// Stores up to `FETCH_BLOCKS_MAX` blocks copied from another replica, each only if it is newer than the local
    /// version. Completes with `Done`.
    Copy { runs: Vec<CopiedRun> },
    /// Stores the version and checksum of a block that no replica can read. Completes with `Done`.
    CopyDamaged { block: BlockIndex, version: BlockVersion, checksum: u64 },
    /// Durably invalidates all of the replica's writes after position `cut`. Completes with `Done`.
    Truncate { cut: Tail },
    /// Invalidates all writes since snapshot `parent`, and starts a new top layer on that snapshot. Completes with
    /// `Done`.
    Rebase { parent: Option<SnapshotId>, begun: Sequence },
    /// Durably turns the data that a resync has copied so far into snapshot `snapshot`. Completes with `Done`.
    Freeze { snapshot: SnapshotId, tail: Tail },
    /// Removes a snapshot that the other replicas don't have. Completes with `Done`.
    Forget { snapshot: SnapshotId },
    /// Sets the position after which the replica accepts live writes during a resync. Completes with `Done`.
    Begin { last: Tail },
    /// Marks the replica as complete up to `tail`. Completes with `Done` once that is durable.
    Complete { tail: Tail },
    /// Records the progress of a resync, if the replica has the live writes up to `written`. Completes with `Done`.
    Bookmark { bookmark: Bookmark, written: Sequence },
    /// Durably invalidates what an interrupted resync has stored of the writes after `upto`. Completes with `Done`.
    Resume { upto: Tail },
}

impl OpKind {
    /// Returns the size of the blocks that the operation carries.
    pub(super) fn data_bytes(&self) -> usize {
        let bytes =
            |content: &Option<HashedBlocks>| content.as_ref().map_or(0, |content| content.data().len());
        match self {
            Self::Write { content, .. } => bytes(content),
            Self::Copy { runs } => runs.iter().map(|run| bytes(&run.content)).sum(),
            Self::Repair { data, .. } => data.len(),
            _ => 0,
        }
    }
}

/// A run of consecutive blocks with the same version, copied from another replica. If `content` is `None`, the blocks
/// are zeros.
#[derive(Debug, Clone)]
pub struct CopiedRun {
    pub first: BlockIndex,
    pub count: u32,
    pub version: BlockVersion,
    pub content: Option<HashedBlocks>,
}

/// The result of a store operation, as delivered to its waiter.
#[derive(Debug)]
pub enum OpCompletion {
    /// The replica's written and durable positions.
    Mark(Watermark),
    /// The result of an operation that is not part of the volume's ordered write stream, such as a resync step.
    Done(Result<(), OpError>),
}

/// The replica's reply to a successful attach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attached {
    /// The session identifier that the volume's owner must pass with each operation.
    pub session: Session,
    /// The write position up to which the replica holds all writes.
    pub tail: Tail,
    /// Whether a resync of the replica has started but not completed.
    pub incomplete: bool,
    /// The disk is too full for new writes.
    pub full: bool,
    /// The highest epoch that the replica had promised before this attach request.
    pub before: Epoch,
    /// The replica's snapshots and their ancestry when the owner attached.
    pub lineage: Lineage,
}

/// A block that was read, with its version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadBlock {
    /// The block's version; zero if it was never written.
    pub version: BlockVersion,
    /// The block's content; `None` if the block is all zeros.
    pub data: Option<Bytes>,
}
