//! Backup targets: folders and buckets outside the pool.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{
    BackupTargetId, HostId,
    backup::{Location, SecretText},
};

/// A place that stores repositories.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTarget {
    /// Log index of the entry that added the target.
    pub id: BackupTargetId,
    pub name: String,
    pub location: Location,
    /// The password of all its repositories.
    pub key: SecretText,
    /// The ID in `target.json`.
    pub uuid: String,
    /// Name of the other pool that owns the target, which is then read-only.
    pub foreign_owner: Option<String>,
    /// The upload rate that all runs share; 0 means unlimited.
    pub bytes_per_s_max: u64,
    /// For each host that has tried the target, why it can't reach it.
    pub hosts: BTreeMap<HostId, Option<String>>,
    pub created_ms: u64,
    /// Whether this pool owned the target until `foreign_owner` took it over.
    pub was_taken: bool,
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub claim: Option<TargetClaim>,
}

/// Stands for the owner of a target in a pool that was recovered from a backup, whose original may still be running.
pub const ORIGINAL_POOL: &str = "(the original of this recovered pool)";

/// A take-over. A pool and its recovered copies have the same ID, but never the same revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetClaim {
    /// Part of the owner's ID in `target.json`.
    pub revision: u64,
    pub taken_ms: u64,
}
