//! Traits for a VM whose hypervisor copies its own memory and device state, as an opaque stream.
//!
//! ```text
//! hypervisor ─▶ socket ─▶ bandwidth limit ⋯ QUIC ⋯▶ socket ─▶ hypervisor
//! ```
//! The state machines, the convergence policy and the commit are the same as for [`crate::machine`]. Post-copy, memory
//! verification and retained memory need access to pages, so a stream serves only where those can't be sent.

use crate::{
    handover::PauseMode,
    machine::{PausedVm, VmError},
};
use std::{os::unix::net::UnixStream, time::Duration};
use types::MemoryPages;

/// Limits within which the hypervisor tries to converge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamLimits {
    /// The hypervisor pauses the vCPUs once it can send the remaining pages within this time.
    pub downtime: Duration,
    /// Share of time to take from the vCPUs, 0 to 99; `None` if this migration never throttles.
    pub throttle_percent: Option<u8>,
}

/// Cumulative progress of a stream. The hypervisor reports it, so it is untrusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StreamProgress {
    /// Number of finished passes over the dirty pages.
    pub rounds: u64,
    pub bytes: u64,
    pub data_pages: u64,
    pub zero_pages: u64,
    pub pages_remaining: u64,
    /// Throttling that is in effect.
    pub throttle_percent: u8,
    /// Whether the hypervisor has paused the vCPUs and waits for [`StreamSource::finish`].
    pub has_converged: bool,
}

/// Result of completing a stream.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FinishedStream {
    pub paused: PausedVm,
    /// Time between the pause and the drain, in which the hypervisor wrote the rest of the stream.
    pub last_pages: Duration,
    pub progress: StreamProgress,
}

/// The source of a streamed migration. Methods may block, and are called one at a time, except for `interrupt`.
pub trait StreamSource: Send + Sync + 'static {
    /// Returns the size of guest memory in pages.
    fn page_count(&self) -> u64;

    /// Returns the page size that backs guest memory, for statistics only.
    fn memory_pages(&self) -> MemoryPages;

    /// Describes the devices with which the target must launch its hypervisor. Called before `start`.
    ///
    /// # Errors
    /// The VM can't migrate now.
    fn layout(&self) -> Result<Vec<u8>, VmError>;

    /// Lets the VM prepare for a short pause. Called before `start`, and repeatedly during pre-copy.
    ///
    /// # Errors
    /// The preparation can't begin.
    fn expect_pause(&self, _pages_remaining: u64) -> Result<(), VmError> {
        Ok(())
    }

    /// Starts pre-copy and returns the socket that yields the stream.
    ///
    /// # Errors
    /// The hypervisor refuses to migrate.
    fn start(&self, limits: StreamLimits) -> Result<UnixStream, VmError>;

    /// Returns the progress when a round ends or pre-copy converges, or else after `timeout`.
    ///
    /// # Errors
    /// The stream has failed.
    fn progress(&self, timeout: Duration) -> Result<StreamProgress, VmError>;

    /// Changes the limits during pre-copy.
    ///
    /// # Errors
    /// The hypervisor rejects the limits.
    fn set_limits(&self, limits: StreamLimits) -> Result<(), VmError>;

    /// Pauses the VM even if pre-copy has not converged, and completes the stream.
    ///
    /// # Errors
    /// A step failed or was interrupted. `resume` must still work.
    fn finish(&self, mode: PauseMode) -> Result<FinishedStream, VmError>;

    /// Serialises the state that lives outside the hypervisor. Called after `finish`.
    fn save_state(&self) -> Vec<u8>;

    /// Makes a current or later `finish` fail soon. Does not block.
    fn interrupt(&self);

    /// Ends the stream at any step, even before `start`, and lets the VM run as before.
    ///
    /// # Errors
    /// The VM could not be resumed.
    fn resume(&self) -> Result<(), VmError>;
}

/// The target of a streamed migration. It stays paused throughout. Methods may block.
pub trait StreamTarget: Send + Sync + 'static {
    /// Returns the size of guest memory in pages.
    fn page_count(&self) -> u64;

    /// Launches the hypervisor with the source's layout, and returns the socket from which it loads the stream.
    ///
    /// # Errors
    /// The hypervisor does not accept a stream.
    fn launch(&self, layout: &[u8]) -> Result<UnixStream, VmError>;

    /// Waits for a bounded time until the hypervisor has loaded the stream. Called once the stream has ended, or the
    /// hypervisor has closed the socket.
    ///
    /// # Errors
    /// The stream is incomplete, damaged or for a different machine.
    fn wait_loaded(&self) -> Result<(), VmError>;

    /// Restores the output of [`StreamSource::save_state`], possibly while the stream is still being loaded.
    ///
    /// # Errors
    /// The bytes are not a valid state for this VM.
    fn load_state(&self, state: &[u8]) -> Result<(), VmError>;
}

/// Registers a stream's socket with the current runtime.
///
/// # Errors
/// The kernel rejected the request.
pub fn into_async(socket: UnixStream) -> std::io::Result<tokio::net::UnixStream> {
    socket.set_nonblocking(true)?;
    tokio::net::UnixStream::from_std(socket)
}
