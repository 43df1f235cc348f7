//! Host resources that a machine needs: `/dev/kvm`, userfaultfd and a memory file. They are opened once per process, so
//! that the process can open them before it drops privileges.
//!
//! Page faults inside KVM are kernel faults, which a userfaultfd may handle only with `CAP_SYS_PTRACE`, access to
//! `/dev/userfaultfd`, or `vm.unprivileged_userfaultfd`. The open device yields any number of descriptors. On kernels
//! without the device, one descriptor is created early, which suffices because a process receives only one migration.

use kvm_ioctls::Kvm;
use nix::errno::Errno;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::{Mutex, OnceLock, PoisonError};

/// `_IO(0xAA, 0)` of linux/userfaultfd.h, which creates a userfaultfd from the device.
const USERFAULTFD_IOC_NEW: libc::c_ulong = 0xAA00;

const FLAGS: libc::c_int = libc::O_CLOEXEC | libc::O_NONBLOCK;

static ACCESS: OnceLock<Access> = OnceLock::new();

struct Access {
    kvm: Result<Kvm, kvm_ioctls::Error>,
    faults: UserfaultfdSource,
}

/// The source of userfaultfd descriptors.
enum UserfaultfdSource {
    Device(File),
    /// Fallback if `/dev/userfaultfd` can't be opened: one userfaultfd, created before privileges were dropped. The
    /// first caller takes it.
    Early(Mutex<Option<OwnedFd>>),
}

impl Access {
    fn open() -> Self {
        let faults = match File::options().read(true).write(true).open("/dev/userfaultfd") {
            Ok(device) => UserfaultfdSource::Device(device),
            // Fall back to the userfaultfd system call. If that fails too, the error is reported only when a
            // userfaultfd is needed.
            Err(_) => UserfaultfdSource::Early(Mutex::new(from_system_call().ok())),
        };
        Self { kvm: Kvm::new(), faults }
    }
}

/// Opens KVM and the other privileged host resources before the process drops privileges. A failure is reported later,
/// on first use of the resource.
pub fn open_early() {
    ACCESS.get_or_init(Access::open);
    crate::memory_file::make_early();
}

/// Returns the process's handle of `/dev/kvm`.
pub(crate) fn kvm() -> Result<&'static Kvm, kvm_ioctls::Error> {
    ACCESS.get_or_init(Access::open).kvm.as_ref().map_err(|error| *error)
}

/// Returns a new userfaultfd.
pub(crate) fn userfaultfd() -> io::Result<OwnedFd> {
    match &ACCESS.get_or_init(Access::open).faults {
        UserfaultfdSource::Device(device) => {
            // SAFETY: the descriptor is open and the arguments are plain integers, so no memory is accessed.
            owned(unsafe { libc::ioctl(device.as_raw_fd(), USERFAULTFD_IOC_NEW, FLAGS) })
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
    let fd = unsafe { libc::syscall(libc::SYS_userfaultfd, FLAGS) };
    owned(RawFd::try_from(fd).map_err(io::Error::other)?)
}

/// Takes ownership of a descriptor that a system call has just returned, or converts its error.
fn owned(returned: libc::c_int) -> io::Result<OwnedFd> {
    let fd = Errno::result(returned)?;
    // SAFETY: the kernel has just opened this descriptor, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}
