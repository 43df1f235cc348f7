//! Rejections concerning backups.

use super::RejectionClass;
use serde::{Deserialize, Serialize};
use types::TaskId;

/// The reason why a backup command is refused. `object` has a kind and a name, such as `vm web`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum BackupRejection {
    #[error("this location is already backup target {target}")]
    TargetKnown { target: String },
    #[error("backup target {target} is read-only, since it belongs to pool {owner}")]
    ReadOnly { target: String, owner: String },
    #[error("no host that is up reaches backup target {target}{cause}")]
    Unreachable { target: String, cause: String },
    #[error("{object} is used by backup plan {plan}")]
    UsedByPlan { object: String, plan: String },
    #[error("{object} already has backups on {max} targets, which is the limit")]
    TooManyTargets { object: String, max: u64 },
    #[error("{object} already has {max} backups on this target, which is the limit")]
    TooManyBackups { object: String, max: u64 },
    #[error("{max} backup tasks are already queued or running")]
    QueueFull { max: u64 },
    #[error("{object} is busy with {task}")]
    Busy { object: String, task: TaskId },
    #[error("snapshot {snapshot} is held only for incremental backups")]
    HeldSnapshot { snapshot: String },
    #[error("vm `{vm}` already exists")]
    VmExists { vm: String },
    #[error("a snapshot of the suspended vm {vm} is being taken or deleted")]
    SnapshotInProgress { vm: String },
    #[error("{object}: {rule}")]
    Invalid { object: String, rule: String },
    #[error("this attempt of {task} has ended")]
    AttemptEnded { task: TaskId },
    #[error("no backup step is due")]
    NotDue,
}

impl BackupRejection {
    /// Returns the stable upper-case reason code.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::TargetKnown { .. } => "BACKUP_TARGET_KNOWN",
            Self::ReadOnly { .. } => "BACKUP_TARGET_READ_ONLY",
            Self::Unreachable { .. } => "BACKUP_TARGET_UNREACHABLE",
            Self::UsedByPlan { .. } => "USED_BY_BACKUP_PLAN",
            Self::TooManyTargets { .. } => "TOO_MANY_BACKUP_TARGETS",
            Self::TooManyBackups { .. } => "TOO_MANY_BACKUPS",
            Self::QueueFull { .. } => "BACKUP_QUEUE_FULL",
            Self::Busy { .. } => "BACKUP_BUSY",
            Self::HeldSnapshot { .. } => "SNAPSHOT_OF_BACKUP",
            Self::Invalid { .. } => "BAD_BACKUP_SETTING",
            Self::AttemptEnded { .. } => "BACKUP_ATTEMPT_ENDED",
            Self::VmExists { .. } => "NAME_TAKEN",
            Self::SnapshotInProgress { .. } => "SNAPSHOT_IN_PROGRESS",
            Self::NotDue => "BACKUP_STEP_NOT_DUE",
        }
    }

    /// Returns the class of the rejection.
    #[must_use]
    pub fn class(&self) -> RejectionClass {
        match self {
            Self::Invalid { .. } => RejectionClass::Invalid,
            Self::AttemptEnded { .. } | Self::NotDue => RejectionClass::Conflict,
            _ => RejectionClass::Precondition,
        }
    }

    /// Returns the kind and name of the object that the rejection is about.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::TargetKnown { target }
            | Self::ReadOnly { target, .. }
            | Self::Unreachable { target, .. } => {
                format!("backup target {target}")
            }
            Self::UsedByPlan { object, .. }
            | Self::TooManyTargets { object, .. }
            | Self::TooManyBackups { object, .. }
            | Self::Busy { object, .. }
            | Self::Invalid { object, .. } => object.clone(),
            Self::HeldSnapshot { snapshot } => format!("snapshot {snapshot}"),
            Self::VmExists { vm } | Self::SnapshotInProgress { vm } => format!("vm {vm}"),
            Self::AttemptEnded { task } => format!("task {task}"),
            Self::QueueFull { .. } | Self::NotDue => "pool".to_owned(),
        }
    }

    /// Returns advice on how to resolve the rejection.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::TargetKnown { target } => {
                format!("use it, or first run `poolctl backup target remove {target}`")
            }
            Self::ReadOnly { target, .. } => {
                format!("if that pool no longer needs it, run `poolctl backup target take-over {target}`")
            }
            Self::Unreachable { target, .. } => {
                format!("remove the cause, then run `poolctl backup target check {target}`")
            }
            Self::UsedByPlan { plan, .. } => {
                format!("change the plan, or run `poolctl backup plan delete {plan}`")
            }
            Self::TooManyTargets { .. } => {
                "delete its backups on another target, or remove that target".into()
            }
            Self::TooManyBackups { .. } => {
                "delete some with `poolctl backup delete`, and shorten the retention".into()
            }
            Self::QueueFull { .. } => "wait for some of them; see `poolctl task list`".into(),
            Self::Busy { task, .. } => format!("wait for the task, or run `poolctl task cancel {task}`"),
            Self::HeldSnapshot { .. } => "use `poolctl backup restore`".into(),
            Self::VmExists { .. } => {
                "choose another name with `--name`, or take its place with `--replace`".into()
            }
            Self::SnapshotInProgress { .. } => "try again in a few seconds".into(),
            Self::Invalid { .. } => "see `poolctl backup --help`".into(),
            Self::AttemptEnded { .. } | Self::NotDue => "no action is needed".into(),
        }
    }
}
