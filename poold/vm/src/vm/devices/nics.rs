//! Tap devices that this process inherits from the daemon, and announcing the VM's NICs on the network.

use crate::engine::Engine;
use std::os::fd::{FromRawFd as _, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

/// Times after link-up at which a NIC's location is announced to the network: immediately, then repeatedly in case a
/// bridge was not ready or a frame was lost.
const ANNOUNCE_AFTER_MS: [u64; 5] = [0, 50, 150, 400, 1000];

/// A `--tap` argument is not an open file descriptor.
#[derive(Debug, thiserror::Error)]
#[error("--tap {fd}: {source}; this program is started by poold")]
pub struct TapArgumentError {
    fd: RawFd,
    #[source]
    source: nix::Error,
}

/// Takes ownership of the tap descriptors inherited from the daemon.
///
/// # Errors
/// A descriptor is not open.
pub fn inherited(fds: &[RawFd]) -> Result<Vec<OwnedFd>, TapArgumentError> {
    let take = |fd: &RawFd| {
        // SAFETY: this `fcntl` call takes only integer arguments.
        let open = unsafe { libc::fcntl(*fd, libc::F_SETFD, libc::FD_CLOEXEC) };
        nix::errno::Errno::result(open).map_err(|source| TapArgumentError { fd: *fd, source })?;
        // SAFETY: the descriptor is open, and the daemon passes it once, for this process alone.
        Ok(unsafe { OwnedFd::from_raw_fd(*fd) })
    };
    fds.iter().map(take).collect()
}

/// Announces the VM's NICs on their networks, several times. Must be called within the async runtime.
pub fn announce(engine: Arc<dyn Engine>) {
    tokio::spawn(async move {
        let begun = tokio::time::Instant::now();
        for after in ANNOUNCE_AFTER_MS {
            tokio::time::sleep_until(begun + Duration::from_millis(after)).await;
            engine.announce_nics();
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_descriptor_that_is_not_open_is_refused() {
        assert!(inherited(&[1_000_000]).is_err());
    }
}
