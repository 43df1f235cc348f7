//! Commands for backup targets, plans and jobs.

use super::vms::ImportedDisk;
use crate::state::{
    BackupSource, BackupWork, JobAttempt, LibtpmsRelease, PlanCopy, RepositoryKey, Retention, Schedule,
    SeedText, Selection, TemplateSource, VmSpec, VolumeIdentity,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{
    BackupPlanId, BackupTargetId, HostId, TaskId, VmId, VolumeId,
    backup::{BackupContent, BackupId, Location, S3Credentials, SecretText},
    pc::DiskModel,
};

/// A request of a user, a step of the leader or a report of a host concerning backups.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum BackupCommand {
    /// Adds a target.
    AddTarget(Box<NewTarget>),
    /// Changes the settings that are not `None`.
    SetTarget { target: BackupTargetId, bytes_per_s_max: Option<u64>, credentials: Option<S3Credentials> },
    /// Cancels a target's jobs and forgets it.
    RemoveTarget { target: BackupTargetId },
    /// Records that `target.json` names this pool now.
    TakeOverTarget {
        target: BackupTargetId,
        #[serde(default, skip_serializing_if = "crate::form::is_default")]
        claim: Option<u64>,
    },
    /// Reports whether a host reaches a target.
    ReportReach { target: BackupTargetId, host: HostId, problem: Option<String> },
    /// Reports that another pool owns a target, which ends the jobs that write.
    ReportForeignOwner { target: BackupTargetId, owner: String },
    /// Reports some of a target's repositories.
    ReportRepositories { target: BackupTargetId, found: Vec<FoundRepository> },
    /// Starts a backup. Returns `Outcome::Task`. The first backup of the pool state enables the daily ones.
    Run { source: BackupSource, target: BackupTargetId, read_all: bool, freeze: bool },
    /// Starts any other work. Returns `Outcome::Task`.
    StartJob { repository: RepositoryKey, work: BackupWork },
    /// Performs a job's next step, if one is due.
    StepJob { task: TaskId },
    /// Releases a repository's base or starts its next automatic job, if that is due.
    Maintain { repository: RepositoryKey },
    /// Stops or deletes a VM that its job no longer needs.
    DiscardVm { vm: VmId },
    /// Reports a complete backup. Unless backups are missing, the attempt continues by deleting the `expired` ones.
    Saved {
        attempt: JobAttempt,
        backup: BackupId,
        /// All backups in the repository.
        listed: Vec<BackupId>,
        expired: Vec<BackupId>,
        stored_bytes: u64,
        unlisted_changes: u64,
    },
    /// Reports that backups were deleted. `last_ms` is the time of the newest remaining one, or 0.
    Deleted { attempt: JobAttempt, last_ms: u64 },
    /// Reports a completed prune.
    Pruned { attempt: JobAttempt, stored_bytes: u64 },
    /// Reports a completed verification. `problem` is empty if it found nothing wrong.
    Verified {
        attempt: JobAttempt,
        listed: Vec<BackupId>,
        damaged: Vec<BackupId>,
        problem: String,
        stored_bytes: u64,
    },
    /// Reports that the VM of a test restore has booted.
    Tested { attempt: JobAttempt },
    /// Completes the imports of a restore and creates its VM, if it has one.
    Restored {
        attempt: JobAttempt,
        disks: Vec<ImportedDisk>,
        vm: Option<Box<RestoredVm>>,
        #[serde(default, skip_serializing_if = "crate::form::is_default")]
        details: Box<RestoreDetails>,
    },
    /// Reports a failed attempt, and whether another one may succeed.
    Failed { attempt: JobAttempt, problem: String, retry: bool },
    /// Creates a plan.
    CreatePlan { name: String, settings: Box<PlanSettings> },
    /// Replaces a plan's settings.
    SetPlan { plan: BackupPlanId, settings: Box<PlanSettings> },
    /// Deletes a plan, but not its backups or snapshots.
    DeletePlan { plan: BackupPlanId },
    /// Moves a plan's next run from `from_ms` to `next_ms`. With a `label`, a run begins now.
    AdvancePlan { plan: BackupPlanId, from_ms: u64, next_ms: u64, label: Option<String> },
    /// Starts the task for the next source of a plan's run, if that is due.
    StepPlan { plan: BackupPlanId },
    /// Runs a plan for one source outside its schedule. Returns `Outcome::Task`.
    RunPlan { plan: BackupPlanId, source: BackupSource, label: String },
    /// Gives a target another location, which has the same `target.json`.
    MoveTarget { target: BackupTargetId, location: Location },
    /// Reports the volumes in a repository's backups, including one that is about to be stored.
    ReportVolumes { repository: RepositoryKey, volumes: Option<BTreeSet<String>> },
    /// Reports that all backups up to the source's `from_ms` are copied. The attempt continues like one that has `Saved`.
    Copied {
        attempt: JobAttempt,
        listed: Vec<BackupId>,
        expired: Vec<BackupId>,
        stored_bytes: u64,
        last_ms: u64,
        from_ms: u64,
    },
}

/// Content of [`BackupCommand::AddTarget`]; see [`BackupTarget`](crate::state::BackupTarget).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTarget {
    pub name: String,
    pub location: Location,
    pub key: SecretText,
    pub uuid: String,
    pub foreign_owner: Option<String>,
    pub bytes_per_s_max: u64,
    pub hosts: BTreeMap<HostId, Option<String>>,
}

/// A repository that a scan of its target found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundRepository {
    pub path: String,
    pub content: BackupContent,
    pub name: String,
    pub backups: Vec<BackupId>,
    pub last_ms: u64,
    pub stored_bytes: u64,
}

/// The VM in a backup, with the networks and images of this pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredVm {
    /// The settings, without disks and firmware volume.
    pub spec: VmSpec,
    pub disk_models: Vec<DiskModel>,
    pub firmware: Option<ImportedDisk>,
    pub seed_texts: Vec<SeedText>,
    /// The newest libtpms that may have written the TPM's state.
    pub libtpms: Option<LibtpmsRelease>,
    /// A container's restored volumes that hold only zeros.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub empty_volumes: Vec<VolumeId>,
    /// The rule sets that applied to the VM. Below level 8, only those that it named.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rule_sets: Vec<crate::state::RuleSet>,
    /// Further rule sets that those name as peers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peer_sets: Vec<crate::state::RuleSet>,
    /// Whether the backup is another pool's, so that the names of its rule sets may mean others here.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub is_foreign: bool,
}

/// The settings of a [`BackupPlan`](crate::state::BackupPlan). They hold no instant, so that a retry is the same command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanSettings {
    pub target: Option<BackupTargetId>,
    pub selection: Selection,
    pub schedule: Schedule,
    pub timezone: String,
    pub keep: Retention,
    pub test_days: u32,
    pub paused: bool,
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub copy: Option<PlanCopy>,
}

/// The fields that feature level 7 adds to a restore's report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreDetails {
    pub volumes: Vec<(VolumeId, VolumeIdentity)>,
    /// Whether the backup is only crash-consistent.
    pub unclean: bool,
    /// The plan that took a backup of release 0.3, whose plans forgot their deleted members.
    pub plan: Option<BackupPlanId>,
    pub template: Option<SavedTemplate>,
    pub notes: Vec<String>,
}

/// The metadata of a template version in a backup. This is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedTemplate {
    pub number: u32,
    pub user: String,
    pub source: Option<Box<TemplateSource>>,
}
