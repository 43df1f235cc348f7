//! Threads, locks and sockets, as the engine's parts use them.

use super::error::{QemuError, failed};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex, ignoring poisoning: the vCPUs must be stoppable after any panic.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), QemuError> {
    std::thread::Builder::new().name(name.to_owned()).spawn(work).map(drop).map_err(failed("start a thread"))
}

/// Starts a thread that relays data until its socket closes.
pub(super) fn spawn_relay(
    name: &'static str,
    work: impl FnOnce() -> io::Result<()> + Send + 'static,
) -> Result<(), QemuError> {
    spawn(name, move || {
        if let Err(error) = work() {
            tracing::debug!(name, %error, "a connection to QEMU has ended");
        }
    })
}

/// Returns our end of a new connection, and the end to pass on.
pub(super) fn socket_pair() -> Result<(UnixStream, OwnedFd), QemuError> {
    let (ours, theirs) = UnixStream::pair().map_err(failed("create a socket pair"))?;
    Ok((ours, theirs.into()))
}

/// Like [`socket_pair`], but our end does not block.
pub(super) fn nonblocking_pair() -> Result<(UnixStream, OwnedFd), QemuError> {
    let (ours, theirs) = socket_pair()?;
    ours.set_nonblocking(true).map_err(failed("configure a socket"))?;
    Ok((ours, theirs))
}

/// Waits until `socket` has one of `events` or `other` is readable. Fails once the socket is closed.
pub(super) fn wait(socket: &UnixStream, events: PollFlags, other: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let other = other.map_or(PollFd::new(socket.as_fd(), events), |fd| PollFd::new(fd, PollFlags::POLLIN));
    let mut fds = [PollFd::new(socket.as_fd(), events), other];
    match poll(&mut fds, PollTimeout::NONE) {
        Ok(_) if fds[0].revents().is_some_and(|events| events.contains(PollFlags::POLLHUP)) => {
            Err(ErrorKind::UnexpectedEof.into())
        }
        Ok(_) | Err(Errno::EINTR) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Reads what a non-blocking socket has, which may be nothing. Fails at the end of the stream.
pub(super) fn read_some(mut socket: &UnixStream, buffer: &mut [u8]) -> io::Result<usize> {
    match socket.read(buffer) {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
        read => read,
    }
}

/// Moves as much of `queue` into a non-blocking socket as it takes.
pub(super) fn write_some(mut socket: &UnixStream, queue: &mut Vec<u8>) -> io::Result<()> {
    if queue.is_empty() {
        return Ok(());
    }
    match socket.write(queue) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
        written => written.map(|count| drop(queue.drain(..count))),
    }
}
