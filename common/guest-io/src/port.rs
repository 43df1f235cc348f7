//! The host end of the guest agent's port, with bounded buffers in both directions.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use vmm_sys_util::eventfd::EventFd;

/// Maximum number of bytes queued for the guest: several times the longest request, which is a user's SSH keys.
const TO_GUEST_BYTES_MAX: usize = 1 << 20;

/// Backpressure threshold: with this many unread bytes from the guest, the device stops reading its queue.
const FROM_GUEST_BYTES_MAX: usize = 256 << 10;

/// Error for a full host-to-guest buffer: the guest is not reading its input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the guest is not reading its input")]
pub struct PortFull;

/// Callback for each change of a `PortLink`. It must not block.
type Listener = Box<dyn Fn() + Send + Sync>;

/// The host end of a byte stream to a program in the guest.
#[derive(Default)]
pub struct PortLink {
    streams: Mutex<Streams>,
    listener: OnceLock<Listener>,
    /// Eventfd that wakes the device's worker thread.
    wake: OnceLock<EventFd>,
}

#[derive(Default)]
struct Streams {
    is_open: bool,
    openings: u64,
    to_guest: VecDeque<u8>,
    from_guest: Vec<u8>,
}

impl PortLink {
    /// Creates the host end of a guest agent port that the guest has not opened yet.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Registers a callback for when the guest writes data, or opens or closes the port. Only the first registration
    /// takes effect.
    pub fn listen(&self, listener: impl Fn() + Send + Sync + 'static) {
        // Ignore the error of a second listener registration, which would be a programming error.
        let _ = self.listener.set(Box::new(listener));
    }

    /// Returns the number of the current session, counting the guest's opens of the port from 1, or `None` if the port
    /// is closed. Data from another session belongs to another stream.
    #[must_use]
    pub fn session(&self) -> Option<u64> {
        let streams = self.streams();
        streams.is_open.then_some(streams.openings)
    }

    /// Removes and returns the bytes that the guest has written to the port so far.
    #[must_use]
    pub fn receive(&self) -> Vec<u8> {
        let taken = std::mem::take(&mut self.streams().from_guest);
        if taken.len() >= FROM_GUEST_BYTES_MAX {
            self.wake();
        }
        taken
    }

    /// Queues bytes for the guest, either all or none. Bytes sent to a closed port are dropped.
    ///
    /// # Errors
    /// The bytes don't fit in the buffer.
    pub fn send(&self, bytes: &[u8]) -> Result<(), PortFull> {
        let mut streams = self.streams();
        if !streams.is_open {
            return Ok(());
        }
        if streams.to_guest.len() + bytes.len() > TO_GUEST_BYTES_MAX {
            return Err(PortFull);
        }
        streams.to_guest.extend(bytes);
        drop(streams);
        self.wake();
        Ok(())
    }

    /// Registers the eventfd that wakes the device's worker thread.
    pub fn connect(&self, wake: EventFd) {
        // `set` fails only if an eventfd is already registered, which can't happen: the link's only device connects
        // once.
        let _ = self.wake.set(wake);
    }

    /// Records that the guest has opened or closed the port, and clears both buffers.
    pub fn set_open(&self, is_open: bool) {
        let mut streams = self.streams();
        if !is_open && !streams.is_open {
            return;
        }
        let openings = streams.openings + u64::from(is_open);
        *streams = Streams { is_open, openings, ..Streams::default() };
        drop(streams);
        self.notify();
    }

    /// Returns whether the link accepts more data from the guest. It accepts none while the port is closed, because a
    /// guest program's data can arrive before the control message that opens the port.
    pub fn has_capacity(&self) -> bool {
        let streams = self.streams();
        streams.is_open && streams.from_guest.len() < FROM_GUEST_BYTES_MAX
    }

    /// Appends data that the guest has written, and notifies the listener.
    pub fn put(&self, bytes: &[u8]) {
        self.streams().from_guest.extend(bytes);
        self.notify();
    }

    /// Returns the number of bytes queued for the guest.
    pub fn waiting(&self) -> usize {
        self.streams().to_guest.len()
    }

    /// Takes up to `max` of the bytes queued for the guest.
    pub fn next(&self, max: usize) -> Vec<u8> {
        let mut streams = self.streams();
        let count = streams.to_guest.len().min(max);
        streams.to_guest.drain(..count).collect()
    }

    fn streams(&self) -> MutexGuard<'_, Streams> {
        // Ignore lock poisoning: each update is a single operation, so the state stays consistent after a panic.
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn notify(&self) {
        if let Some(listener) = self.listener.get() {
            listener();
        }
    }

    fn wake(&self) {
        if let Some(Err(error)) = self.wake.get().map(|wake| wake.write(1)) {
            // The write fails only if the eventfd counter is saturated, in which case the worker is already awake.
            tracing::debug!(%error, "failed to wake the port worker");
        }
    }
}
