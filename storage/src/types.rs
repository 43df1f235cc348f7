//! Types that owners, replicas and the pool exchange about a volume.

use serde::{Deserialize, Serialize};
use std::future::Future;
use std::pin::Pin;
use types::{
    AttachmentSecret, ByteCount, Epoch, Incarnation, IsrVersion, Sequence, SnapshotId, StoreId, VolumeId,
};

/// A boxed future, for methods of traits that are used as trait objects.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A member of a volume's in-sync set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsrMember {
    /// The store that holds the replica.
    pub store: StoreId,
    /// The incarnation that the store had when its replica was known to be in sync.
    pub incarnation: Incarnation,
}

/// The sequence number at which a volume epoch's writes begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochStart {
    pub epoch: Epoch,
    /// Sequence number of the epoch's first write. `None` until the epoch's owner has activated the volume, and for an
    /// epoch without writes.
    pub start: Option<Sequence>,
}

/// The committed pool state of a volume: its epochs and in-sync set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeView {
    /// Current epoch of the volume.
    pub epoch: Epoch,
    /// Version of the in-sync set.
    pub isr_version: IsrVersion,
    /// Members of the in-sync set.
    pub isr: Vec<IsrMember>,
    /// Known epochs of the volume, in ascending order.
    pub epoch_history: Vec<EpochStart>,
}

/// A change of a volume's state that its owner proposes to the pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeProposal {
    /// Records the first write sequence of an epoch.
    RecordStart { volume: VolumeId, epoch: Epoch, start: Sequence },
    /// Removes an out-of-sync member from the in-sync set.
    RemoveFromIsr {
        volume: VolumeId,
        epoch: Epoch,
        isr_version: IsrVersion,
        store: StoreId,
        incarnation: Incarnation,
    },
    /// Adds a resynced replica to the in-sync set.
    AddToIsr {
        volume: VolumeId,
        epoch: Epoch,
        isr_version: IsrVersion,
        store: StoreId,
        incarnation: Incarnation,
    },
}

impl VolumeProposal {
    /// Returns the volume that this proposal changes, and the epoch of the owner that proposed it.
    #[must_use]
    pub fn of(&self) -> (VolumeId, Epoch) {
        match self {
            Self::RecordStart { volume, epoch, .. }
            | Self::RemoveFromIsr { volume, epoch, .. }
            | Self::AddToIsr { volume, epoch, .. } => (*volume, *epoch),
        }
    }
}

/// Error for a proposal that was not committed or whose outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ProposalError {
    /// An owner with a newer epoch has taken over the volume.
    #[error("the volume has a newer owner at epoch {current}")]
    Fenced { current: Epoch },
    /// The in-sync set has changed since the version that the proposal was based on.
    #[error("the in-sync set has changed; it is at version {} now", view.isr_version)]
    Conflict { view: VolumeView },
    /// The pool has rejected the owner's proposal, so it was certainly not committed.
    #[error("refused: {cause}")]
    Refused { cause: String },
    /// The pool did not respond; the proposal may or may not have been committed.
    #[error("the pool did not respond: {cause}")]
    Unavailable { cause: String },
}

/// A replica's history according to the pool state. The store uses it to tell whether it should hold data for the
/// replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaHistory {
    /// The replica may be empty: it is new or out of sync, or no owner has activated the volume yet.
    Blank,
    /// The replica is in sync and an owner has activated the volume, so the store must have at least a promised epoch
    /// for it. If the store has nothing, its disk was replaced, wiped or not mounted.
    Opened,
    /// No in-sync replica was left, and an operator chose to recover from this one as a complete replica. Its store
    /// refuses to serve it if any part is missing.
    Chosen,
    /// An operator chose to recover from this replica although its resync was unfinished, and accepted the data loss.
    /// The replica is served with whatever blocks it has.
    ChosenIncomplete,
    /// The replica belongs to a linked clone whose data another replica already holds. If this replica is empty, it can
    /// start from the blocks of a related volume. Requires feature level 6, because the store may write records that
    /// older releases don't know.
    LinkedClone(RelatedVolumes),
}

/// The volumes in a store with which a new replica of a linked clone can share blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RelatedVolumes {
    /// The snapshot that the clone was made from, unless it was deleted.
    pub origin: Option<Origin>,
    /// Another volume that shares the clone's ancestry and has an in-sync replica in this store.
    pub relative: Option<Relative>,
    /// Whether the clone's origin, or an older volume with the same ancestry, is still being copied to this store. If
    /// so, delaying the clone's resync lets it share that volume's blocks.
    pub is_awaited: bool,
}

/// The snapshot that a linked clone was made from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin {
    /// The volume that the snapshot belongs to.
    pub volume: VolumeId,
    pub snapshot: SnapshotId,
    /// Position in the origin volume's write order at which the cloned snapshot was taken.
    pub at: Tail,
    /// The epoch that the clone had when it was created, if its epoch history still goes back that far.
    pub cloned_in: Option<Epoch>,
    /// The oldest epoch in the clone's epoch history in the pool state.
    pub oldest_epoch: Epoch,
}

/// A volume that probably has many blocks in common with a linked clone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Relative {
    pub volume: VolumeId,
    /// The newest snapshot of `volume` that the pool has recorded as taken. Newer ones are unsafe to build on, because
    /// a resync may still discard them.
    pub newest_snapshot: Option<SnapshotId>,
}

/// The pool's authorization for an owner to attach to a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachment {
    /// The volume's current epoch, for which this attachment is valid.
    pub epoch: Epoch,
    /// The attachment secret that the volume's owner must present to the replica in this epoch.
    pub secret: AttachmentSecret,
    pub size: ByteCount,
    /// The data that the pool expects the replica to hold.
    pub history: ReplicaHistory,
    /// Whether each block is read at most once, like the memory of a suspended VM, so that the page cache should be
    /// bypassed.
    pub is_read_once: bool,
}

/// Reason why an owner's attach request was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum AttachRefused {
    /// The pool has no such volume.
    #[error("the pool has no such volume")]
    UnknownVolume,
    /// This host holds no replica of the volume.
    #[error("this host holds no replica of the volume")]
    NotAReplica,
    /// A newer owner exists, or this replica has promised a newer epoch.
    #[error("the volume is at epoch {current}")]
    StaleEpoch { current: Epoch },
    /// The owner's secret doesn't match the secret of this epoch.
    #[error("the attachment secret is wrong")]
    WrongSecret,
    /// The pool's state can't be read.
    #[error("the pool did not respond: {cause}")]
    Unavailable { cause: String },
    /// The replica's block store has failed.
    #[error("the store failed: {cause}")]
    Store { cause: String },
}

/// A replica server's interface to the pool: authorizes attachments and commits proposals.
pub trait Authority: Send + Sync + 'static {
    /// Checks whether an owner at `epoch` may attach. If that epoch is newer than the local pool state, waits for the
    /// state to catch up.
    fn attachment(&self, volume: VolumeId, epoch: Epoch) -> BoxFuture<'_, Result<Attachment, AttachRefused>>;

    /// Submits a proposal to the pool, and returns the committed view of the volume.
    fn propose(&self, proposal: VolumeProposal) -> BoxFuture<'_, Result<VolumeView, ProposalError>>;

    /// Returns the terms for a resync of the volume to this store. By default it is not held back.
    fn resync_terms(&self, _: VolumeId) -> ResyncTerms {
        ResyncTerms::default()
    }

    /// Asks the pool for a lease on behalf of an attached owner, which is the VM process of epoch `_process`.
    fn renew_lease(&self, _: VolumeId, _: Epoch, _process: Epoch) -> BoxFuture<'_, Option<LeaseGrant>> {
        Box::pin(async { None })
    }
}

/// The urgency and the rate limit of a resync.
#[derive(Debug, Clone, Copy, Default)]
pub struct ResyncTerms {
    /// Lower ranks go first. Rank 0 is never delayed.
    pub rank: usize,
    /// Limit for all resyncs to the store; 0 for none.
    pub bytes_per_s: u64,
}

/// A position in a volume's write order, typically the last write that a replica holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Tail {
    /// Epoch of the owner that issued the write at this position.
    pub epoch: Epoch,
    /// The write's sequence number in the volume's write order.
    pub sequence: Sequence,
}

/// A snapshot, revert or clone operation. It is ordered with the owner's writes but carries no data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeOp {
    /// Takes a snapshot with the given id, which contains all earlier writes.
    Snapshot { snapshot: SnapshotId },
    /// Deletes a snapshot.
    DeleteSnapshot { snapshot: SnapshotId },
    /// Reverts the volume to a snapshot.
    Revert { snapshot: SnapshotId },
    /// Initializes a new volume as a linked clone of `snapshot`, which was taken at position `at` in the write order of
    /// volume `origin`. Must be the new volume's first operation.
    Clone { origin: VolumeId, snapshot: SnapshotId, at: Tail },
}

/// Selects the live contents of a volume or one of its snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum View {
    /// The current contents of the volume.
    Live,
    /// The contents of the volume at the time this snapshot was taken.
    Snapshot(SnapshotId),
}

/// Metadata of a snapshot on a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotInfo {
    pub snapshot: SnapshotId,
    /// Position in the write order at which the snapshot was taken. Snapshots with the same id but different positions
    /// count as different.
    pub tail: Tail,
    /// The snapshot on which this one is based; `None` for a root of the volume's snapshot tree.
    pub parent: Option<SnapshotId>,
    /// Sequence number after which the snapshot's own writes begin: the parent snapshot's position, or that of a later
    /// revert.
    pub begun: Sequence,
}

/// The snapshot tree of a volume, and the position of its live data in that tree.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Lineage {
    /// The volume's snapshots in creation order.
    pub snapshots: Vec<SnapshotInfo>,
    /// The snapshot on which the volume's current data is based, if any.
    pub parent: Option<SnapshotId>,
    /// Sequence number after which the writes in the volume's top layer begin: the sequence of its parent snapshot, or
    /// of a later revert.
    pub begun: Sequence,
    /// Position of the operation that made the volume a clone, if it is one.
    pub cloned_at: Option<Tail>,
}

/// The progress of an unfinished resync pass: each block before `cursor` has its content as of `upto`, a later version,
/// or is void.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark {
    pub cursor: types::BlockIndex,
    pub upto: Tail,
}

/// The pool's permission for an owner's VM to run without its daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseGrant {
    /// The granted time, counted from when the owner asked.
    pub ttl_ms: u64,
    /// Length of a whole lease.
    pub lease_ms: u64,
}
