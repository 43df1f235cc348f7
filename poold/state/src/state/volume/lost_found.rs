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
    /// Id of the volume to which the lost-found replicas belonged.
    pub volume: VolumeId,
    /// The volume's lost-found replicas, ordered by store id.
    pub copies: Vec<UnclaimedCopy>,
}

/// A lost-found replica: data in one store that belongs to no volume in the pool state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnclaimedCopy {
    /// The store that holds the unclaimed replica.
    pub store: StoreId,
    /// Name of the volume that the unclaimed replica belonged to, as its host recorded it; empty if unknown.
    pub name: String,
    /// Disk space that the unclaimed replica occupies.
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
    /// Returns the volume's lost-found replica in `store`, if there is one.
    #[must_use]
    pub fn copy(&self, store: StoreId) -> Option<&UnclaimedCopy> {
        self.copies.iter().find(|copy| copy.store == store)
    }
}
