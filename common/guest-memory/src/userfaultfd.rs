//! The source of userfaultfd descriptors. It is opened once, so that the process can open it before it drops privileges.
//!
//! Page faults inside KVM are kernel faults, which a userfaultfd may handle only with `CAP_SYS_PTRACE`, access to
//! `/dev/userfaultfd`, or `vm.unprivileged_userfaultfd`. The open device yields any number of descriptors. On kernels
//! without the device, one descriptor is created early, which suffices because a process receives only one migration.

use crate::descriptor::opened;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Mutex, OnceLock, PoisonError};

/// `_IO(0xAA, 0)` of linux/userfaultfd.h, which creates a userfaultfd from the device.
pub const USERFAULTFD_IOC_NEW: libc::c_ulong = 0xAA00;

/// The flags of a new userfaultfd.
pub const FLAGS: libc::c_int = libc::O_CLOEXEC | libc::O_NONBLOCK;

static SOURCE: OnceLock<UserfaultfdSource> = OnceLock::new();

/// The source of userfaultfd descriptors.
enum UserfaultfdSource {
    Device(File),
    /// Fallback if `/dev/userfaultfd` can't be opened: one userfaultfd, created before privileges were dropped. The
    /// first caller takes it.
    Early(Mutex<Option<OwnedFd>>),
}

fn source() -> &'static UserfaultfdSource {
    SOURCE.get_or_init(|| match File::options().read(true).write(true).open("/dev/userfaultfd") {
        Ok(device) => UserfaultfdSource::Device(device),
        // Fall back to the userfaultfd system call. If that fails too, the error is reported only when a
        // userfaultfd is needed.
        Err(_) => UserfaultfdSource::Early(Mutex::new(from_system_call().ok())),
    })
}

/// Opens the source now. A failure is reported on first use.
pub fn open_early() {
    source();
}

/// Returns `/dev/userfaultfd`, with which another process can create a userfaultfd for its own memory.
#[must_use]
pub fn device() -> Option<&'static File> {
    if let UserfaultfdSource::Device(device) = source() { Some(device) } else { None }
}

/// Returns a new userfaultfd.
pub(crate) fn create() -> io::Result<OwnedFd> {
    match source() {
        UserfaultfdSource::Device(device) => {
            // SAFETY: the descriptor is open and the arguments are plain integers, so no memory is accessed.
            unsafe { opened(libc::ioctl(device.as_raw_fd(), USERFAULTFD_IOC_NEW, FLAGS)) }
        }
        UserfaultfdSource::Early(early) => {
            match early.lock().unwrap_or_else(PoisonError::into_inner).take() {
                Some(early) => Ok(early),
                None => from_system_call(),
            }
        }
    }
}

fn from_system_call() -> io::Result<OwnedFd> {
    // SAFETY: the system call takes only integer flags and accesses no memory.
    unsafe { opened(libc::syscall(libc::SYS_userfaultfd, FLAGS)) }
}
