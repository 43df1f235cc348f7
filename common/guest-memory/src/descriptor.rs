//! Takes ownership of the descriptors that raw system calls return.

use nix::errno::Errno;
use std::io;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};

/// Converts the result of a system call into its new descriptor, or its error.
///
/// # Errors
/// The call failed.
///
/// # Safety
/// `returned` comes straight from a call that opens a descriptor.
pub unsafe fn opened(returned: impl Into<libc::c_long>) -> io::Result<OwnedFd> {
    let fd = RawFd::try_from(Errno::result(returned.into())?).map_err(io::Error::other)?;
    // SAFETY: the kernel has just opened this descriptor, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}
