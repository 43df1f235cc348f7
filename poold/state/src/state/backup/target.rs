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
}
