//! Resource limits of the VM process.

use super::ConfineError;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Maximum number of open files: eventfds of devices and vCPUs, one connection per replica of each disk, and headroom.
const FILES_MAX: u64 = 4096;

/// Thread limit (`RLIMIT_NPROC`) for the Unix user that a VM runs as. It covers 64 vCPUs, the device threads and the
/// runtime's 512 blocking threads, twice over, since a VM can have processes of two epochs.
const THREADS_MAX: u64 = 2048;

/// Lowers the resource limits. Inherited hard limits that are already lower are kept.
pub(super) fn set() -> Result<(), ConfineError> {
    // Core dumps are disabled because they would contain guest memory and volume secrets.
    let limits = [
        (Resource::RLIMIT_CORE, "core dumps", 0),
        (Resource::RLIMIT_NOFILE, "open files", FILES_MAX),
        (Resource::RLIMIT_NPROC, "threads", THREADS_MAX),
    ];
    for (resource, what, max) in limits {
        getrlimit(resource)
            .and_then(|(_, hard)| setrlimit(resource, max.min(hard), max.min(hard)))
            .map_err(|errno| ConfineError::Limit { what, source: errno.into() })?;
    }
    Ok(())
}
