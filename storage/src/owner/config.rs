//! Configuration, status and error types of a volume owner.

use crate::types::{EpochStart, VolumeView};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use types::{
    AttachmentSecret, ByteCount, CertificateFingerprint, Epoch, Incarnation, IsrVersion, Sequence,
    SnapshotId, StoreId, VolumeId,
};

/// The owner's configuration of a volume, taken from the pool state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeConfig {
    pub volume: VolumeId,
    pub size: ByteCount,
    /// The owner's epoch.
    pub epoch: Epoch,
    /// Version of the volume's in-sync set in the pool state.
    pub isr_version: IsrVersion,
    /// Attachment secret that authenticates the owner to replicas in this epoch.
    pub secret: AttachmentSecret,
    /// Endpoints of all replicas of the volume.
    pub replicas: Vec<ReplicaEndpoint>,
    /// The volume's known epochs and where each starts in the write sequence, in ascending order.
    pub epoch_history: Vec<EpochStart>,
    /// Minimum size of the in-sync set; writes stall below it.
    pub min_isr: u32,
}

/// The state with which another process continues an owner's epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Continuation {
    /// The last write, which all members of the in-sync set have.
    pub last: Sequence,
    pub size: ByteCount,
    pub view: VolumeView,
}

impl Continuation {
    /// Brings the successor's configuration up to date. Returns `None` if it is for another epoch, or lacks a member.
    #[must_use]
    pub fn apply_to(&self, mut config: VolumeConfig) -> Option<VolumeConfig> {
        let view = &self.view;
        if config.isr_version < view.isr_version {
            config.isr_version = view.isr_version;
            config.replicas.iter_mut().for_each(|replica| replica.isr = None);
            for member in &view.isr {
                config.replicas.iter_mut().find(|it| it.store == member.store)?.isr =
                    Some(member.incarnation.clone());
            }
        }
        config.size = config.size.max(self.size);
        config.epoch_history.clone_from(&view.epoch_history);
        (config.epoch == view.epoch).then_some(config)
    }
}

/// Address and in-sync status of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaEndpoint {
    /// The store that holds the replica.
    pub store: StoreId,
    /// Transport and address of the replica.
    pub route: ReplicaRoute,
    /// The replica's incarnation in the in-sync set, or `None` if it is not a member.
    pub isr: Option<Incarnation>,
    /// Divides the replicas of a volume that is protected by two zones. The last member in each stays even if it is slow.
    pub in_second_zone: bool,
}

/// Transport and address by which an owner reaches a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaRoute {
    /// A replica on the owner's host, reached through a unix socket.
    Unix(PathBuf),
    /// A replica on another host, reached over QUIC. Its server must present the certificate with `fingerprint`.
    /// It has one address for each link, best first.
    Quic { addresses: Vec<SocketAddr>, fingerprint: CertificateFingerprint },
}

/// Determines the write sequence at which a new epoch starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActivationStart {
    /// The previous owner's last write is unknown, so start after the newest write of any in-sync replica.
    Recover,
    /// The previous owner handed the volume over, so writes continue after its final one, `last`.
    Handover { last: Sequence },
    /// Take the volume back after this owner has handed it over at sequence number `last`. `never` is the epoch of the
    /// intended new owner, which must not have been active and must never become so.
    Reclaim { last: Sequence, never: Epoch },
}

/// The state of a volume in its owner process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeState {
    /// The volume is open, but this owner may not read or write it yet.
    Inactive,
    /// The owner is taking over the volume, and serves no I/O yet.
    Activating,
    /// The owner serves reads and writes.
    Active,
    /// The owner serves reads; writes wait because too few replicas are in sync.
    Stalled,
    /// An owner with a newer epoch has taken over the volume.
    Fenced,
    /// The volume has been closed.
    Closed,
}

impl VolumeState {
    /// Returns the name of this volume state as shown to operators.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Inactive => "inactive",
            Self::Activating => "opening",
            Self::Active => "active",
            Self::Stalled => "stalled",
            Self::Fenced => "fenced",
            Self::Closed => "closed",
        }
    }
}

/// Current status of a volume owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeStatus {
    /// Lifecycle state of the volume's owner.
    pub state: VolumeState,
    /// The owner's epoch. If the owner has been fenced, this is the newer epoch that fenced it.
    pub epoch: Epoch,
    /// Version of the in-sync set.
    pub isr_version: IsrVersion,
    /// Sequence of the last write sent to the replicas.
    pub issued: Sequence,
    /// Sequence number of the last write that all in-sync replicas have acknowledged.
    pub acknowledged: Sequence,
    /// Sequence of the last write known to be durable on the whole in-sync set.
    pub durable: Sequence,
    /// Number of reads that hit damaged data on a replica and were retried on another, if available.
    pub damaged_reads: u64,
    /// Number of times damaged data on a replica was replaced with intact data.
    pub repairs: u64,
    /// Whether writes that were already issued are stalled because a replica has since run out of space.
    pub lacks_space: bool,
    /// Whether the volume is inactive, and connected to all members of the in-sync set.
    pub is_standing_by: bool,
}

/// Progress of a replica's resync.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResyncStatus {
    /// The store of the replica being resynced.
    pub store: StoreId,
    /// Number of blocks copied to the replica so far.
    pub copied: u64,
    /// Number of blocks that the resync has found so far and not yet copied.
    pub left: u64,
    /// Whether `left` counts all remaining blocks. It doesn't while blocks are still being listed.
    pub counted: bool,
    /// Time since the resync started.
    pub running: Duration,
}

/// Error of an operation on a volume.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumeError {
    /// The volume has not been activated.
    #[error("the volume is not active")]
    NotActive,
    /// The volume is being drained for a handover to another owner.
    #[error("the volume is being drained")]
    Draining,
    /// An owner with a newer epoch has taken over the volume.
    #[error("the volume has a newer owner at epoch {epoch}")]
    Fenced { epoch: Epoch },
    /// The volume can't be handed over within its epoch.
    #[error("a change of the in-sync set has an unknown outcome")]
    Unsettled,
    /// A replica's disk is full.
    #[error("no space left on a replica's disk")]
    NoSpace,
    /// The requested byte range is not entirely within the volume.
    #[error("bytes {offset}+{len} are not within the volume of {size} bytes")]
    OutOfRange { offset: u64, len: u64, size: u64 },
    /// The volume has been closed.
    #[error("the volume is closed")]
    Closed,
    /// The volume has no such snapshot.
    #[error("the volume has no snapshot {snapshot}")]
    UnknownSnapshot { snapshot: SnapshotId },
    /// The volume has the maximum number of snapshots.
    #[error("the volume has {max} snapshots, which is the maximum; delete one first")]
    TooManySnapshots { max: usize },
    /// The target of a clone operation has already been written to.
    #[error("the volume has already been written to; only an empty volume can become a clone")]
    NotEmpty,
    /// The requested store holds no in-sync replica of the volume, or is unreachable.
    #[error("{store} has no in-sync replica of the volume")]
    NoReplica { store: StoreId },
    /// A replica became unreadable during a scrub.
    #[error(
        "the scrub is incomplete, because the replica on {store} can't be read; repeat it when that replica is in sync"
    )]
    ScrubIncomplete { store: StoreId },
    /// No in-sync replica has an intact copy of the block.
    #[error("block {block} is damaged on every in-sync replica")]
    Damaged { block: u64 },
}

/// Error of activating a volume, i.e. of becoming its owner.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ActivateError {
    /// An owner with a newer epoch has taken over the volume.
    #[error("the volume has a newer owner at epoch {epoch}")]
    Fenced { epoch: Epoch },
    /// The volume is already active or being activated.
    #[error("the volume is {state} at epoch {epoch}", state = state.as_str())]
    WrongState { state: VolumeState, epoch: Epoch },
    /// No member of the in-sync set can be reached.
    #[error("no in-sync replica can be reached: {cause}")]
    Unreachable { cause: String },
    /// All members of the in-sync set are reachable, but none has a complete replica, so waiting won't help.
    #[error(
        "no in-sync replica holds the volume any more: {members}; if a host's store is not mounted or was replaced, put the old one \
         back and restart poold there, else restore the volume from a backup"
    )]
    Lost { members: String },
    /// An in-sync replica ends before the last sequence number that the previous owner reported at the handover.
    #[error("{store} holds writes up to {held}, but the previous owner handed over {handed}")]
    Behind { store: StoreId, held: Sequence, handed: Sequence },
    /// The volume can't be reclaimed, because the owner it was handed to may have written to it.
    #[error("epoch {epoch} may have been active at every in-sync replica")]
    MayHaveBeenActive { epoch: Epoch },
    /// The pool rejected a change that the owner must commit in order to activate the volume.
    #[error("the pool rejected the activation: {cause}")]
    Refused { cause: String },
    /// The volume was closed during the activation.
    #[error("the volume is closed")]
    Closed,
}
