//! Repositories: what the pool knows about the backups of one source on one target.

use crate::form::is_default;
use crate::{plural::counted, state::task::BackupTask};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use types::labels::Labels;
use types::{
    BackupTargetId, SnapshotId, TemplateId, VmId, VolumeId,
    backup::{BackupContent, BackupId},
};

/// Identifies a repository.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RepositoryKey {
    pub target: BackupTargetId,
    /// Path within the target.
    pub path: String,
}

/// An object that can be backed up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum BackupSource {
    Vm(VmId),
    Volume(VolumeId),
    Pool,
    Template(TemplateId),
}

/// A repository and the results of its last jobs. Times are Unix times, and 0 stands for never.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRepository {
    pub key: RepositoryKey,
    pub content: BackupContent,
    /// The source's latest name.
    pub name: String,
    /// `None` if the source was deleted or belongs to another pool.
    pub source: Option<BackupSource>,
    /// The backups that the target must list, including the missing ones.
    pub backups: Vec<BackupId>,
    pub missing: Vec<BackupId>,
    pub damaged: Vec<BackupId>,
    /// Time of the newest backup's snapshot.
    pub last_ms: u64,
    pub stored_bytes: u64,
    pub verified_ms: u64,
    pub tested_ms: u64,
    pub base: Option<BackupBase>,
    /// Time of the last run that read all data.
    pub read_all_ms: u64,
    /// Number of pieces that this run found changed although change tracking did not list them.
    pub unlisted_changes: u64,
    /// The slice that the next partial verification reads.
    pub next_slice: u32,
    /// The problem of each kind of task whose last run failed.
    pub failures: Vec<(BackupTask, String)>,
    pub upkeep: UpkeepTimes,
    /// The labels that the source had when it was deleted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub last_labels: Option<Labels>,
    /// The names and identities of the volumes in all its backups; `None` if only the target knows them.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub volumes: Option<BTreeSet<String>>,
    /// The `changed_index` of the plan that took the last planned backup.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub planned_by: u64,
}

/// The times from which the intervals of a repository's automatic jobs count. 0 makes a job due.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpkeepTimes {
    pub save_ms: u64,
    pub verify_ms: u64,
    pub prune_ms: u64,
    pub test_ms: u64,
}

/// A backup whose snapshots still exist, so that the next run reads only the changes since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupBase {
    pub backup: BackupId,
    /// All disks of the backup in order, then the firmware volume.
    pub disks: Vec<BackedUpDisk>,
    /// Unix time at which the backup was completed.
    pub saved_ms: u64,
}

/// A volume and the snapshot that a backup reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackedUpDisk {
    pub volume: VolumeId,
    pub snapshot: SnapshotId,
}

impl BackupRepository {
    pub(crate) fn new(key: RepositoryKey, content: BackupContent, name: String, now_ms: u64) -> Self {
        Self {
            key,
            content,
            name,
            source: None,
            backups: Vec::new(),
            missing: Vec::new(),
            damaged: Vec::new(),
            last_ms: 0,
            stored_bytes: 0,
            verified_ms: 0,
            tested_ms: 0,
            base: None,
            read_all_ms: 0,
            unlisted_changes: 0,
            next_slice: 0,
            failures: Vec::new(),
            upkeep: UpkeepTimes { save_ms: now_ms, verify_ms: now_ms, prune_ms: now_ms, test_ms: 0 },
            last_labels: None,
            volumes: None,
            planned_by: 0,
        }
    }

    /// Returns the source's kind and name, such as `vm web`.
    #[must_use]
    pub fn object(&self) -> String {
        format!("{} {}", self.content.as_str(), self.name)
    }

    /// Describes the most important failure that no success has followed.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let (kind, problem) = self.failures.iter().min()?;
        Some(format!("the last {} failed: {problem}", kind.noun()))
    }

    /// Describes the known damage.
    #[must_use]
    pub fn damage(&self) -> Option<String> {
        let list = |ids: &[BackupId], what: &str| {
            let first = ids.first()?;
            Some(match ids.len() {
                1 => format!("backup {first} is {what}"),
                count => format!("{count} backups are {what}, such as {first}"),
            })
        };
        let unlisted = (self.unlisted_changes > 0).then(|| {
            let pieces = counted(self.unlisted_changes, "changed piece");
            format!("a full read found {pieces} that earlier incremental backups may lack")
        });
        let parts =
            [list(&self.damaged, "damaged"), list(&self.missing, "missing from the target"), unlisted];
        parts.into_iter().flatten().reduce(|all, next| format!("{all}; {next}"))
    }

    /// Returns whether the repository has neither a source nor a backup.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.source.is_none() && self.last_ms == 0 && self.backups.is_empty()
    }
}

impl BackupSource {
    #[must_use]
    pub fn content(self) -> BackupContent {
        match self {
            Self::Vm(_) => BackupContent::Vm,
            Self::Volume(_) => BackupContent::Volume,
            Self::Pool => BackupContent::Pool,
            Self::Template(_) => BackupContent::Template,
        }
    }
}

impl fmt::Display for BackupSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vm(id) => id.fmt(f),
            Self::Volume(id) => id.fmt(f),
            Self::Template(id) => id.fmt(f),
            Self::Pool => f.write_str("pool"),
        }
    }
}

impl fmt::Display for RepositoryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.target, self.path)
    }
}
