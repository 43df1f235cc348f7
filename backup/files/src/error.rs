//! Errors that end a request.

use backup_protocol::{Failure, FailureKind};
use bootdisk::browse::BrowseError;

/// The remedy for everything that can't be read here.
pub(crate) const ATTACH: &str =
    "restore the disk with `poolctl backup restore --disk`, and attach it to a VM";

/// A disk's read error that concerns only the range read. In a tree, it fails one entry instead of the request.
#[derive(Debug, thiserror::Error)]
#[error("its data in the backup is missing or corrupt")]
pub struct LostData;

#[derive(Debug, thiserror::Error)]
pub(crate) enum FilesError {
    #[error(transparent)]
    Browse(#[from] BrowseError),
    #[error("{object} can't be read: {cause}")]
    Unreadable { object: String, cause: String },
    #[error("{path:?} is not an absolute path")]
    Relative { path: String },
    #[error("{path:?} does not exist in the backup")]
    NoPath { path: String },
    #[error("the backup has no file system {name:?}; it has {found}")]
    NoFileSystem { name: String, found: String },
    #[error("the backup has no readable root file system; it has {found}")]
    NoRoot { found: String },
    #[error("the tree has more than {max} {what}")]
    TooLarge { what: &'static str, max: usize },
    #[error("the files can't be sent: {0}")]
    Io(#[from] std::io::Error),
}

impl From<FilesError> for Failure {
    fn from(error: FilesError) -> Self {
        use FailureKind::{NotFound, Refused, Unavailable};
        let (kind, remedy) = match error {
            FilesError::Browse(BrowseError::Disk(_)) | FilesError::Io(_) => (Unavailable, "try again".into()),
            FilesError::Browse(_) | FilesError::Unreadable { .. } => (Refused, ATTACH.into()),
            FilesError::Relative { .. } => (Refused, "begin it with a slash".into()),
            FilesError::NoPath { .. } => {
                (NotFound, "list its parent directory, or try another backup".into())
            }
            FilesError::NoFileSystem { .. } => (NotFound, "select one of these with --fs".into()),
            FilesError::NoRoot { .. } => (Refused, format!("select a file system with --fs, or {ATTACH}")),
            FilesError::TooLarge { .. } => (Refused, format!("get its directories one by one, or {ATTACH}")),
        };
        Self { kind, cause: error.to_string(), remedy }
    }
}

/// Separates a problem of one file from an error that ends the request.
pub(crate) fn or_problem<T>(result: Result<T, BrowseError>) -> Result<Result<T, String>, BrowseError> {
    match result {
        Err(BrowseError::Unreadable { cause }) => Ok(Err(cause)),
        result => result.map(Ok),
    }
}
