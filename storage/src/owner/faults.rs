//! Faults that an owner reports: unreadable blocks and stalled resyncs.

use crate::replica::OpError;
use std::fmt;
use types::StoreId;

/// A volume's unreadable blocks and stalled resyncs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VolumeFaults {
    /// Blocks that no in-sync replica can read.
    pub unreadable: UnreadableBlocks,
    /// Replicas whose resync is stalled, and slow members that the in-sync set can't spare.
    pub stalled: Vec<StalledResync>,
}

/// Blocks that reads, scrubs and resyncs of this owner have found unreadable on every in-sync replica.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct UnreadableBlocks {
    /// Rises whenever the list of these blocks changes or must be checked again. It tells apart two lists with the same
    /// summary.
    pub revision: u64,
    /// Number of unreadable blocks in the live volume.
    pub count: u64,
    /// Number of unreadable blocks in snapshots, counted once per snapshot in which they were found.
    pub in_snapshots: u64,
    /// Whether there were too many unreadable blocks to track, so that `count` and `in_snapshots` are only lower
    /// bounds.
    pub is_partial: bool,
    /// Byte offsets of the first few unreadable blocks of the live volume, in ascending order.
    pub offsets: Vec<u64>,
}

/// A replica whose resync does not advance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StalledResync {
    /// The store that holds the stalled replica.
    pub store: StoreId,
    /// The reason why the resync is stalled.
    pub obstacle: ResyncObstacle,
}

/// The reason why a replica's resync is stalled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResyncObstacle {
    /// There is no connection to the replica's store.
    Unreachable,
    /// The store refuses the owner's attachment, or the pool refuses the replica as a member.
    Refused,
    /// The disk that holds the resyncing replica is full.
    NoSpace,
    /// The resync has no source, because no in-sync replica can be read.
    NoSource,
    /// The replica belongs to a linked clone, and its resync waits until the clone's origin has been copied to the same
    /// disk.
    AwaitsOrigin,
    /// The replica can't keep up with the live writes.
    TooSlow,
    /// The replica failed a step of the resync.
    Failed,
}

impl ResyncObstacle {
    /// Classifies a store's failure by its message, which is all that the protocol carries.
    pub(super) fn of_failure(cause: &str) -> Self {
        if cause == OpError::NoSpace.to_string() { Self::NoSpace } else { Self::Failed }
    }
}

impl fmt::Display for ResyncObstacle {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(match self {
            Self::Unreachable => "its store can't be reached",
            Self::Refused => "its store or the pool refuses it",
            Self::NoSpace => "its disk has no space",
            Self::NoSource => "no in-sync replica can be read",
            Self::AwaitsOrigin => "it waits until its origin has been copied to the same disk",
            Self::TooSlow => "its disk or network is too slow for the volume's writes",
            Self::Failed => "its store failed a step of the resync",
        })
    }
}
