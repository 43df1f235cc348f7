//! Rejections that concern containers and secrets.

use super::{Rejection, RejectionClass};
use serde::{Deserialize, Serialize};
use types::{ByteCount, TaskId};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ContainerRejection {
    #[error("{problem}")]
    BadSetting { problem: String },
    /// `object` is a VM or a template, such as `vm web`.
    #[error("{object} is not a container")]
    NotAContainer { object: String },
    #[error("the pool has no kernel for containers")]
    NoGuest,
    #[error("volume {volume} is the root disk of container {vm}")]
    RootDisk { vm: String, volume: String },
    #[error("container {vm} has volume {volume} mounted")]
    Mounted { vm: String, volume: String },
    #[error("an update can't replace or install the root disk of a whole system, which holds its data")]
    WholeSystem { vm: String },
    #[error("container {vm} is being updated")]
    Updating { vm: String, task: TaskId },
    #[error("container {vm} has had no update in the last 7 days")]
    NothingToUndo { vm: String },
    #[error("a disk that container {vm} had before its last update has been deleted")]
    UndoLostDisk { vm: String },
    #[error("an update has replaced the root disk of container {vm} since snapshot {snapshot}")]
    RootReplaced { vm: String, snapshot: String },
    #[error("there is no secret {secret}")]
    NoSecret { secret: String },
    #[error("secret {secret} already exists")]
    SecretExists { secret: String },
    #[error("secret {secret} is used by a container, or by a snapshot with its memory")]
    SecretInUse { secret: String },
    #[error("secret {secret} is empty or larger than {max}")]
    SecretSize { secret: String, max: ByteCount },
    #[error("a pool can have at most {count} secrets with {size} in total")]
    SecretsFull { count: u64, size: ByteCount },
    /// A report of a host or the leader has nothing to change.
    #[error("no change is due")]
    NotDue,
}

/// Rejects a container's settings with `problem` unless a condition holds.
pub fn require_setting(holds: bool, problem: impl FnOnce() -> String) -> Result<(), Rejection> {
    if holds { Ok(()) } else { Err(ContainerRejection::BadSetting { problem: problem() }.into()) }
}

impl ContainerRejection {
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::BadSetting { .. } => "BAD_CONTAINER_SETTING",
            Self::NotAContainer { .. } => "NOT_A_CONTAINER",
            Self::NoGuest => "GUEST_NOT_INSTALLED",
            Self::RootDisk { .. } => "CONTAINER_ROOT_DISK",
            Self::Mounted { .. } => "VOLUME_MOUNTED",
            Self::WholeSystem { .. } => "CONTAINER_IS_SYSTEM",
            Self::Updating { .. } => "CONTAINER_UPDATING",
            Self::NothingToUndo { .. } | Self::UndoLostDisk { .. } => "NOTHING_TO_UNDO",
            Self::RootReplaced { .. } => "CONTAINER_ROOT_REPLACED",
            Self::NoSecret { .. } => "SECRET_NOT_FOUND",
            Self::SecretExists { .. } => "NAME_TAKEN",
            Self::SecretInUse { .. } => "SECRET_IN_USE",
            Self::SecretSize { .. } => "BAD_SECRET",
            Self::SecretsFull { .. } => "SECRETS_FULL",
            Self::NotDue => "NOT_DUE",
        }
    }

    #[must_use]
    pub fn class(&self) -> RejectionClass {
        match self {
            Self::BadSetting { .. } | Self::SecretSize { .. } => RejectionClass::Invalid,
            Self::NoSecret { .. } => RejectionClass::NotFound,
            Self::SecretExists { .. } => RejectionClass::Conflict,
            _ => RejectionClass::Precondition,
        }
    }

    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::BadSetting { .. } | Self::NoGuest | Self::NotDue => "container".to_owned(),
            Self::NotAContainer { object } => object.clone(),
            Self::RootDisk { vm, .. }
            | Self::Mounted { vm, .. }
            | Self::WholeSystem { vm }
            | Self::Updating { vm, .. }
            | Self::NothingToUndo { vm }
            | Self::UndoLostDisk { vm }
            | Self::RootReplaced { vm, .. } => format!("vm {vm}"),
            Self::NoSecret { secret }
            | Self::SecretExists { secret }
            | Self::SecretInUse { secret }
            | Self::SecretSize { secret, .. } => format!("secret {secret}"),
            Self::SecretsFull { .. } => "secret".to_owned(),
        }
    }

    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::BadSetting { .. } => "correct the setting and try again".into(),
            Self::NotAContainer { .. } => "`poolctl container run NAME IMAGE` creates a container".into(),
            Self::NoGuest => {
                "install the package poold-guest on the hosts, or set `guest_dir` in poold.toml".into()
            }
            Self::RootDisk { vm, .. } => {
                format!("only `poolctl container update {vm} --image IMAGE` changes it")
            }
            Self::Mounted { vm, volume } => {
                format!(
                    "stop the container first, or run `poolctl container update {vm} --remove-volume {volume}`"
                )
            }
            Self::WholeSystem { .. } => "upgrade its packages from inside, or create a new container".into(),
            Self::Updating { task, .. } => {
                format!("wait until the update has ended; see `poolctl task show {task}`")
            }
            Self::NothingToUndo { vm } | Self::UndoLostDisk { vm } => {
                format!("name the earlier image: `poolctl container update {vm} --image IMAGE`")
            }
            Self::RootReplaced { vm, snapshot } => {
                format!(
                    "run `poolctl container update {vm} --undo` first, or `poolctl vm clone {snapshot} NAME`"
                )
            }
            Self::NoSecret { secret } => format!("create it with `poolctl secret create {secret} FILE`"),
            Self::SecretExists { .. } => "choose another name, or add --replace".into(),
            Self::SecretInUse { .. } => {
                "`poolctl secret list` names the containers; see `poolctl container update --remove-secret`"
                    .into()
            }
            Self::SecretSize { .. } => "check the file; larger data belongs on a volume".into(),
            Self::SecretsFull { .. } => "delete secrets that are no longer needed".into(),
            Self::NotDue => "no action is needed".into(),
        }
    }
}
