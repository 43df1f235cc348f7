//! Connects the serial console and the guest agent's port to QEMU.

use super::error::{QemuError, failed};
use super::os::{lock, nonblocking_pair, read_some, spawn_relay, wait, write_some};
use guest_io::{ConsoleRing, PortLink};
use nix::poll::PollFlags;
use std::io::{self, Write as _};
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};

/// Size of one read or write.
const CHUNK_BYTES: usize = 16 << 10;
/// Delay between two reads of console output. QEMU sends each byte alone, and would otherwise wake us for each.
const CONSOLE_DELAY: Duration = Duration::from_millis(1);

/// The guest's serial console.
pub(super) struct Serial {
    socket: UnixStream,
    console: Mutex<ConsoleRing>,
}

impl Serial {
    /// Starts copying output to `console`, and also returns QEMU's end of the connection.
    pub(super) fn start(console: ConsoleRing) -> Result<(Arc<Self>, OwnedFd), QemuError> {
        let (socket, theirs) = nonblocking_pair()?;
        let serial = Arc::new(Self { socket, console: Mutex::new(console) });
        let reader = serial.clone();
        spawn_relay("serial", move || {
            loop {
                wait(&reader.socket, PollFlags::POLLIN, None)?;
                reader.copy_output()?;
                std::thread::sleep(CONSOLE_DELAY);
            }
        })?;
        Ok((serial, theirs))
    }

    fn copy_output(&self) -> io::Result<()> {
        let (mut console, mut buffer) = (lock(&self.console), [0; CHUNK_BYTES]);
        let length = read_some(&self.socket, &mut buffer)?;
        console.write_all(&buffer[..length])
    }

    /// Copies the output that is still in the socket, and returns the console.
    pub(super) fn flush(&self) -> ConsoleRing {
        // A closed socket has no more output.
        let _ = self.copy_output();
        lock(&self.console).clone()
    }

    /// Returns the number of bytes accepted.
    pub(super) fn input(&self, bytes: &[u8]) -> usize {
        (&self.socket).write(bytes).unwrap_or(0)
    }
}

/// Starts relaying the guest agent's port, and returns QEMU's end of the connection.
pub(super) fn connect_agent(port: Arc<PortLink>) -> Result<OwnedFd, QemuError> {
    let (socket, theirs) = nonblocking_pair()?;
    let wake = EventFd::new(EFD_NONBLOCK).map_err(failed("create an eventfd"))?;
    port.connect(wake.try_clone().map_err(failed("duplicate an eventfd"))?);
    spawn_relay("agent", move || {
        let (mut to_guest, mut buffer) = (Vec::new(), [0; CHUNK_BYTES]);
        loop {
            // The read only resets the counter, and fails if that is zero.
            let _ = wake.read();
            to_guest.extend(port.next(CHUNK_BYTES - to_guest.len()));
            write_some(&socket, &mut to_guest)?;
            if port.has_capacity()
                && let length @ 1.. = read_some(&socket, &mut buffer)?
            {
                port.put(&buffer[..length]);
            }
            let mut events = PollFlags::empty();
            events.set(PollFlags::POLLIN, port.has_capacity());
            events.set(PollFlags::POLLOUT, to_guest.len() + port.waiting() > 0);
            // SAFETY: `wake` stays open during the call.
            wait(&socket, events, Some(unsafe { BorrowedFd::borrow_raw(wake.as_raw_fd()) }))?;
        }
    })?;
    Ok(theirs)
}
