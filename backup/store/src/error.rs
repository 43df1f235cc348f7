//! Errors of a target, and their remedies.

use backup_protocol::{Failure, FailureKind};
use std::io::{self, ErrorKind};

/// How to replace a lost or damaged `target.json`.
const REPAIR: &str = "write {\"version\":1} into target.json and run `poolctl backup target take-over`; the backups are not affected";

/// Failure to open or use a target.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    #[error(transparent)]
    Store(#[from] io::Error),
    #[error("the backup process can't enter its sandbox: {0}")]
    Sandbox(#[source] io::Error),
    #[error("{location} has no target.json")]
    Missing { location: String },
    #[error("{location} has backups, but no target.json")]
    Lost { location: String },
    #[error("{location}/target.json is damaged")]
    Damaged { location: String },
    #[error("{location} has format version {version}, which needs a newer release of poold")]
    Newer { location: String, version: u64 },
    #[error("{location} is not empty: it contains {entry:?}")]
    NotEmpty { location: String, entry: String },
    #[error("{location} is already a backup target, with another key")]
    Exists { location: String },
    #[error("wrong key for the backup target at {location}")]
    WrongKey { location: String },
    #[error("{location} holds a different target than the one that was added to the pool")]
    Replaced { location: String },
    #[error("the backup target at {location} belongs to another pool, {owner:?}")]
    NotOwner { location: String, owner: String },
    #[error("{location} is unreliable: {problem}")]
    Unreliable { location: String, problem: &'static str },
}

/// The payload of an [`io::Error`] that has a remedy.
#[derive(Debug, thiserror::Error)]
#[error("{cause}; {remedy}")]
struct Advice {
    cause: String,
    remedy: String,
}

/// Creates an error with a remedy.
pub(crate) fn advise(kind: ErrorKind, cause: impl Into<String>, remedy: impl Into<String>) -> io::Error {
    io::Error::new(kind, Advice { cause: cause.into(), remedy: remedy.into() })
}

/// Returns an error's cause, and its remedy or else `fallback`.
pub(crate) fn split(error: &io::Error, fallback: &str) -> (String, String) {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Advice>()) {
        Some(advice) => (advice.cause.clone(), advice.remedy.clone()),
        None => (error.to_string(), fallback.to_owned()),
    }
}

impl From<TargetError> for Failure {
    fn from(error: TargetError) -> Self {
        use FailureKind::{Damaged, NotOwner, Refused, Unavailable};
        let (kind, remedy) = match &error {
            TargetError::Store(error) => {
                let (cause, remedy) = split(error, "check the target's storage");
                let is_refused =
                    matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::PermissionDenied);
                return Self { kind: if is_refused { Refused } else { Unavailable }, cause, remedy };
            }
            TargetError::Sandbox(_) => (Refused, "run poold with all of root's capabilities"),
            TargetError::Missing { .. } => {
                (Unavailable, "check the location, and that its disk or share is mounted on this host")
            }
            TargetError::Lost { .. } => (Unavailable, REPAIR),
            TargetError::Damaged { .. } => (Damaged, REPAIR),
            TargetError::Newer { .. } => (Refused, "upgrade poold on this host"),
            TargetError::NotEmpty { .. } => (Refused, "use an empty folder, or an unused prefix in a bucket"),
            TargetError::Exists { .. } => {
                (Refused, "add it with its key file (--key), or use another location")
            }
            TargetError::WrongKey { .. } => {
                (Refused, "use the key file that was written when this target was created")
            }
            TargetError::Replaced { .. } => {
                (Unavailable, "mount the right disk or share, or remove the target and add it again")
            }
            TargetError::NotOwner { .. } => {
                (NotOwner, "if that pool no longer uses it, run `poolctl backup target take-over`")
            }
            TargetError::Unreliable { .. } => {
                (Unavailable, "check the server, and any cache between it and this host")
            }
        };
        Self { kind, cause: error.to_string(), remedy: remedy.to_owned() }
    }
}
