//! The errors of requests, and their classes and remedies for the operator.

use backup_protocol::{BackupId, Failure, FailureKind};
use std::io;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Store(io::Error),
    /// A failure that another crate has put into words.
    #[error("{}", .0.cause)]
    Reported(Failure),
    #[error("the connection to the daemon failed: {0}")]
    Daemon(#[source] io::Error),
    #[error("the request is invalid: {reason}")]
    Invalid { reason: String },
    #[error("the host may not remove backup files now")]
    NoPermit,
    #[error("the target acknowledged a change to {path}, but did not store it correctly")]
    NotStored { path: String },
    #[error("the target's listing is wrong about {path}")]
    WrongListing { path: String },
    #[error("the new backup is incomplete on the target: {0}")]
    Incomplete(#[source] Box<Error>),
    #[error("the list of backups changed during pruning")]
    BackupsChanged,
    #[error("the target does not list backup {0}, so nothing was pruned")]
    ExpectedBackup(BackupId),
    #[error("backup {0} can't be read, so nothing was pruned")]
    UnreadableBackup(BackupId),
    #[error("{source}")]
    UnreadablePacks { packs: Vec<crate::format::Id>, source: io::Error },
    #[error("{object} is missing or corrupt")]
    Damaged { object: String },
    #[error("the key file or the configuration of repository {repository} is missing or corrupt")]
    KeyLost { repository: String },
    #[error("{problem}, and the repair failed: {source}")]
    Unrepaired { problem: String, source: Box<Error> },
    #[error("backup {0} does not exist")]
    NoBackup(BackupId),
    #[error("the backup has no part {folder:?}")]
    NoPart { folder: String },
    #[error("backup {0} is pinned")]
    Pinned(BackupId),
    #[error("backup {0} was written by another program or a later release")]
    UnknownFormat(BackupId),
}

impl Error {
    pub fn damaged(object: impl Into<String>) -> Self {
        Self::Damaged { object: object.into() }
    }

    pub fn invalid(reason: impl Into<String>) -> Self {
        Self::Invalid { reason: reason.into() }
    }
}

/// Turns damage into `None`. A target that can't be reached remains an error.
pub fn unless_damaged<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Damaged { .. }) => Ok(None),
        other => other.map(Some),
    }
}

impl From<backup_store::TargetError> for Error {
    fn from(error: backup_store::TargetError) -> Self {
        Self::Reported(error.into())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        use FailureKind::{Damaged, NotFound, Refused, Unavailable};
        let (kind, remedy) = match error {
            Error::Reported(failure) => return failure,
            Error::Store(error) => return backup_store::TargetError::from(error).into(),
            Error::Daemon(_) | Error::NoPermit | Error::BackupsChanged => (Unavailable, "try again"),
            Error::NotStored { .. } | Error::WrongListing { .. } | Error::Incomplete(_) => {
                (Unavailable, "check the target's disks and logs, then try again")
            }
            Error::UnreadablePacks { .. } => {
                (Unavailable, "if the server has lost the file for good, remove it there and verify again")
            }
            Error::ExpectedBackup(_) => (Unavailable, "check that the target has all its files"),
            Error::UnreadableBackup(_) => (Damaged, "delete that backup"),
            Error::Damaged { .. } => {
                (Damaged, "run `poolctl backup verify --all` to find the affected backups")
            }
            Error::KeyLost { .. } => {
                (Damaged, "run `poolctl backup verify` to repair it, or move the repository's folder away")
            }
            Error::Unrepaired { .. } => {
                (Damaged, "check that the target is writable and not full, then verify again")
            }
            Error::NoBackup(_) | Error::NoPart { .. } => (NotFound, "see `poolctl backup list`"),
            Error::Pinned(_) => (Refused, "unpin it first"),
            Error::UnknownFormat(_) => (Refused, "restore it with restic, or upgrade this pool"),
            Error::Invalid { .. } => (Refused, "check that poold and poold-backup are of the same release"),
        };
        Self { kind, cause: error.to_string(), remedy: remedy.into() }
    }
}
