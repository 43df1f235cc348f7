//! Passes file descriptors over unix sockets.

use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};

/// Maximum number of descriptors in one message: enough for a VM with all its devices.
pub const FDS_MAX: usize = 64;

/// Sends all of `bytes`, with `fds` attached to the first byte.
///
/// # Errors
/// The peer has closed the socket, or the send timeout has passed.
pub fn send(socket: impl AsFd, mut bytes: &[u8], fds: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut fds: Vec<RawFd> = fds.iter().map(AsRawFd::as_raw_fd).collect();
    let socket = socket.as_fd().as_raw_fd();
    while !bytes.is_empty() {
        let rights = (!fds.is_empty()).then(|| ControlMessage::ScmRights(&fds));
        match sendmsg::<()>(socket, &[IoSlice::new(bytes)], rights.as_slice(), MsgFlags::MSG_NOSIGNAL, None) {
            Err(Errno::EINTR) => continue,
            sent => bytes = &bytes[sent?..],
        }
        fds.clear();
    }
    Ok(())
}

/// Receives once, and returns the number of bytes with the attached descriptors.
///
/// # Errors
/// The peer has closed the socket or sent too many descriptors, or the receive timeout has passed.
pub fn receive(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let socket = socket.as_fd().as_raw_fd();
    let mut space = nix::cmsg_space!([RawFd; FDS_MAX]);
    loop {
        let mut parts = [IoSliceMut::new(buffer)];
        let message = match recvmsg::<()>(socket, &mut parts, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC) {
            Err(Errno::EINTR) => continue,
            message => message?,
        };
        let mut fds = Vec::new();
        for part in message.cmsgs()? {
            if let ControlMessageOwned::ScmRights(received) = part {
                // SAFETY: the kernel has just created these descriptors, and nothing else owns them.
                fds.extend(received.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
            }
        }
        if message.bytes == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        return Ok((message.bytes, fds));
    }
}
