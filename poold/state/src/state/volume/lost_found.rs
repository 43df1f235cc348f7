//! Lost-found data: replicas in block stores that no volume claims, because an older pool state was recovered or the
//! disk came from another host.
//!
//! ```text
//!  Found ─▶ kept ── shortly before it expires ─▶ announced ── expired ─▶ being deleted ── freed ─▶ Gone
//!             ├── an operator deletes it ───────────────────────────────────────────────▶┘
//!             └── an operator restores it ─▶ a volume
//! ```

use crate::form::is_default;
use serde::{Deserialize, Serialize};
use types::{ByteCount, StoreId, VolumeId};

/// The lost-found replicas of one volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnclaimedData {
    /// The id of the volume that the data belonged to.
    pub volume: VolumeId,
    /// The unclaimed replicas, ordered by store.
    pub copies: Vec<UnclaimedCopy>,
}

/// An unclaimed replica in one store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnclaimedCopy {
    /// The store that holds the unclaimed replica.
    pub store: StoreId,
    /// The former volume's name as recorded by the host; empty if unknown.
    pub name: String,
    /// Disk space that the data uses.
    pub used: ByteCount,
    /// Unix time at which the host reported the lost-found data.
    pub since_ms: u64,
    /// Unix time at which the upcoming deletion was announced.
    #[serde(default, skip_serializing_if = "is_default")]
    pub announced_ms: Option<u64>,
    /// Whether the lost-found data is marked for deletion.
    #[serde(default, skip_serializing_if = "is_default")]
    pub leaves: bool,
}

impl UnclaimedData {
    /// Returns the unclaimed replica in the given store.
    #[must_use]
    pub fn copy(&self, store: StoreId) -> Option<&UnclaimedCopy> {
        self.copies.iter().find(|copy| copy.store == store)
    }
}
