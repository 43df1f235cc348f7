//! Passes an open tap to a running process over a Unix socket, since gRPC can't carry file descriptors.

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use proto::MacAddress;
use std::io::{self, IoSlice, Read as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

/// Timeout for a VM process to acknowledge the tap of a hot-plugged NIC.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a NIC's tap to the process that listens on `socket`. Blocks until the process acknowledges it.
///
/// # Errors
/// Fails if the process has exited.
pub fn hand_over(socket: &Path, nic: MacAddress, tap: &OwnedFd) -> io::Result<()> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    let descriptors = [tap.as_raw_fd()];
    let rights = [ControlMessage::ScmRights(&descriptors)];
    sendmsg::<()>(stream.as_raw_fd(), &[IoSlice::new(&nic.0)], &rights, MsgFlags::empty(), None)?;
    stream.read_exact(&mut [0])
}
