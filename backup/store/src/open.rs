//! Opens a target's storage.

use crate::error::TargetError;
use crate::folder::Folder;
use crate::s3::{Bucket, Endpoint};
use crate::sandbox;
use crate::store::Store;
use backup_protocol::Location;
use std::sync::Arc;

/// Whether [`open`] confines the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sandbox {
    /// Gives up root, and limits the process to the target for good. The process must have only one thread.
    Enter,
    /// Leaves the process as it is.
    None,
}

/// Opens the storage at a location, which need not be a target yet.
///
/// # Errors
/// The location is invalid or absent, or the sandbox can't be entered.
pub fn open(location: &Location, sandbox: Sandbox) -> Result<Arc<dyn Store>, TargetError> {
    match location {
        Location::Folder { path } => {
            let folder = Folder::open(path)?;
            if sandbox == Sandbox::Enter {
                sandbox::enter_folder(&folder)?;
            }
            Ok(Arc::new(folder))
        }
        Location::S3 { url, credentials } => {
            let endpoint = Endpoint::new(url, credentials)?;
            if sandbox == Sandbox::Enter {
                sandbox::enter_network(endpoint.route.port())?;
            }
            Ok(Arc::new(Bucket::new(endpoint)?))
        }
    }
}
