//! The description of a backup. These types are stored on the target, so their fields are never renamed or removed.

use serde::{Deserialize, Serialize};
use types::backup::BackupContent;

/// Size of a piece, which is one file in a backup. Only a part's last piece may be shorter.
pub const PIECE_BYTES: u64 = 4 << 20;
/// Prefix of the folders of a guest's disks, which continue with the disk's number.
pub const DISK_PREFIX: &str = "disk-";

/// What a backup contains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    pub content: BackupContent,
    /// Name of the VM, volume or pool.
    pub name: String,
    /// Unix time of the snapshot that was backed up.
    pub created_ms: u64,
    /// Orders the backups of a repository, whatever the clocks said.
    pub sequence: u64,
    /// The plan whose retention applies; empty for a manual backup.
    pub plan: String,
    /// Why the guest's file systems were not frozen; `None` if they were.
    pub not_frozen: Option<String>,
    pub parts: Vec<Part>,
}

/// A disk or another sequence of bytes, stored as a folder of pieces. Absent pieces are zeros.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// `disk-N`, `firmware-volume`, `image-HASH` or `state`.
    pub folder: String,
    /// Name of the volume or image.
    pub name: String,
    pub size_bytes: u64,
    /// Identifies a volume across renames and restores: the path of its own repository. Empty in backups of 0.3.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub identity: String,
}

/// A pool, as the owner of a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub id: String,
    pub name: String,
}

impl Part {
    /// Returns the byte range of a piece.
    #[must_use]
    pub fn piece(&self, index: u32) -> std::ops::Range<u64> {
        let start = u64::from(index) * PIECE_BYTES;
        start.min(self.size_bytes)..(start + PIECE_BYTES).min(self.size_bytes)
    }
}
