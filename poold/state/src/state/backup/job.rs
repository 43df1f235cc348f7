//! Backup jobs: the work on a repository behind a running task.
//!
//! ```text
//!  queued ─▶ snapshot (only to save) ─▶ assigned to a host ─▶ reported ─▶ (none)
//!     ▲             │ failed                   │ failed, or the host is lost or drained
//!     └── pause ────┴──────────────────────────┘
//! ```
//! Each assignment is a new attempt, and only the reports of the current attempt are accepted.

use super::repository::{BackedUpDisk, RepositoryKey};
use crate::{
    spec::VmSpec,
    state::{metadata::Metadata, task::BackupTask},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{BackupPlanId, HostId, MacAddress, TaskId, VmId, VolumeId, backup::BackupId};

/// A job, which exists as long as its task runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupJob {
    pub task: TaskId,
    pub repository: RepositoryKey,
    pub work: BackupWork,
    pub origin: JobOrigin,
    /// Number of assignments so far.
    pub attempt: u32,
    /// The host that may run the current attempt.
    pub host: Option<HostId>,
    /// The task that is taking the job's snapshot.
    pub snapshot_task: Option<TaskId>,
    pub capture: Option<Capture>,
    /// The VM of a test restore.
    pub test_vm: Option<VmId>,
    pub replacement: Option<Replacement>,
    pub failure: Option<JobFailure>,
    /// Whether the pool, and not a user, has decided to read all data. The repository is then not read.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub trusts_target: bool,
}

/// What a job does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupWork {
    /// Takes a backup, and applies the retention of `plan`.
    Save { plan: Option<BackupPlanId>, read_all: bool, freeze: bool },
    /// Deletes backups, but not their data.
    Delete { backups: Vec<BackupId> },
    /// Frees the data of deleted backups.
    Prune,
    /// Reads one of `slices` parts of the data. The pool chooses `slice`, counting from 0.
    Verify { slice: u32, slices: u32 },
    /// Creates a VM or volume from a backup.
    Restore { backup: BackupId, options: Box<RestoreOptions> },
    /// Boots a backup, by default the newest.
    Test { backup: Option<BackupId> },
    /// Accepts the loss of backups that the target does not list. No file is removed.
    Forget { backups: Vec<BackupId> },
    /// Copies a plan's backups from another repository, and applies the copies' retention.
    Copy { plan: BackupPlanId, from: RepositoryKey },
}

/// What started a job, which determines its priority and how long it is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum JobOrigin {
    User,
    Schedule,
    Upkeep,
}

/// The choices of a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreOptions {
    /// Name of the new VM or volume.
    pub name: String,
    /// The folder of the one disk to restore as a volume.
    pub folder: Option<String>,
    /// The VM whose place the restored VM takes.
    pub replace: Option<VmId>,
    /// Maps the names of the backup's networks to those of the pool.
    pub networks: BTreeMap<String, String>,
    pub replicas: Option<u32>,
    /// Whether the result is the object that was backed up, and not a copy under another name.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub is_original: bool,
    /// The volume whose place a single restored disk takes.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub replace_volume: Option<VolumeId>,
    /// Whether a replaced object is deleted if the pool has lost all its data.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub discard_lost: bool,
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub skip_damaged: bool,
    /// Whether the backup is another pool's. Set from level 8 on.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub is_foreign: bool,
}

/// A source at one instant. It is kept between attempts, so that an absent target doesn't freeze the guest repeatedly.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capture {
    pub created_ms: u64,
    /// The disks in order, then the firmware volume.
    pub disks: Vec<BackedUpDisk>,
    /// A VM's settings, with exactly these disks.
    pub spec: Option<Box<VmSpec>>,
    /// Why the guest's file systems were not frozen.
    pub not_frozen: Option<String>,
}

/// A restored VM that takes another VM's place as soon as that has stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    pub old: VmId,
    pub new: VmId,
    pub name: String,
    /// The address that each NIC has in the backup.
    pub macs: Vec<Option<MacAddress>>,
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub volumes: Vec<(VolumeId, VolumeIdentity)>,
}

/// The identity and metadata of a volume in a backup. This is a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeIdentity {
    pub name: String,
    pub serial: String,
    /// The path of the volume's own repository, which stays the same across renames and restores.
    pub path: String,
    /// `None` in a VM's backup of release 0.3.
    pub metadata: Option<Metadata>,
    /// Whether the volume was created with its VM.
    pub is_own: bool,
    /// The replica count, if a user chose it.
    pub replicas: Option<u32>,
}

/// A job's last failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobFailure {
    /// Number of failures so far.
    pub count: u32,
    pub problem: String,
    /// The hosts on which attempts have failed, the latest last.
    pub hosts: Vec<HostId>,
    /// Unix time of the failure.
    pub at_ms: u64,
    pub pause_ms: u64,
    /// Number of pauses for which a restore has waited for its target since.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub waits: u32,
}

/// Identifies one assignment of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct JobAttempt {
    pub task: TaskId,
    pub number: u32,
}

impl BackupJob {
    /// Returns the latest attempt.
    #[must_use]
    pub fn current(&self) -> JobAttempt {
        JobAttempt { task: self.task, number: self.attempt }
    }

    /// Returns whether the job pauses after a failure. A clock that jumps back ends the pause.
    pub(crate) fn is_paused(&self, now_ms: u64) -> bool {
        self.failure.as_ref().is_some_and(|failure| now_ms.abs_diff(failure.at_ms) < failure.pause_ms)
    }

    /// Returns whether a host or a snapshot is working for the job.
    pub(crate) fn is_working(&self) -> bool {
        self.host.is_some() || self.snapshot_task.is_some()
    }

    /// Returns the plan whose backup the job takes.
    pub(crate) fn plan(&self) -> Option<BackupPlanId> {
        if let BackupWork::Save { plan, .. } = self.work { plan } else { None }
    }

    /// Returns the VM that the job has created and still needs.
    pub(crate) fn temporary_vm(&self) -> Option<VmId> {
        self.test_vm.or(self.replacement.as_ref().map(|replacement| replacement.new))
    }

    /// Returns whether the job reads a backup, or is queued to, so that it must not be deleted.
    #[must_use]
    pub fn needs(&self, repository: &RepositoryKey, id: BackupId) -> bool {
        match &self.work {
            BackupWork::Restore { backup, .. } | BackupWork::Test { backup: Some(backup) } => {
                self.repository == *repository && *backup == id && self.temporary_vm().is_none()
            }
            _ => self.host.is_some() && self.copies_from(repository),
        }
    }

    pub(crate) fn copies_from(&self, repository: &RepositoryKey) -> bool {
        matches!(&self.work, BackupWork::Copy { from, .. } if from == repository)
    }
}

impl BackupWork {
    #[must_use]
    pub fn kind(&self) -> BackupTask {
        match self {
            Self::Save { .. } => BackupTask::Run,
            Self::Delete { .. } | Self::Forget { .. } => BackupTask::Delete,
            Self::Copy { .. } => BackupTask::Copy,
            Self::Prune => BackupTask::Prune,
            Self::Verify { .. } => BackupTask::Verify,
            Self::Restore { .. } => BackupTask::Restore,
            Self::Test { .. } => BackupTask::Test,
        }
    }

    /// Returns whether only the target's owner may do the work.
    #[must_use]
    pub fn writes(&self) -> bool {
        !matches!(self, Self::Verify { .. } | Self::Restore { .. } | Self::Test { .. })
    }
}
