//! Guest memory files that use transparent huge pages.
//!
//! A memfd allocates its pages one at a time, which accounts for a fifth of a migration target's work. A tmpfs with
//! `huge=always` allocates up to 2 MiB per write, if huge pages are available. This module creates a private tmpfs that
//! is never attached to the mount tree and disappears with its only file. That needs a privilege which a sandboxed
//! process has dropped, so the file is created beforehand.
//!
//! Accesses through [`crate::Memory`] still allocate single pages, because it disables huge pages for its mapping. If no
//! such tmpfs can be created, guest memory uses a memfd.

use crate::descriptor::opened;
use nix::errno::Errno;
use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Mutex, OnceLock, PoisonError};

/// Commands and flags of fsconfig(2), fsopen(2) and fsmount(2), from linux/mount.h.
const FSCONFIG_SET_STRING: libc::c_uint = 1;
const FSCONFIG_CMD_CREATE: libc::c_uint = 6;
const FSOPEN_CLOEXEC: libc::c_uint = 1;
const FSMOUNT_CLOEXEC: libc::c_uint = 1;
const MOUNT_ATTR_NOEXEC: libc::c_uint = 8;

const MODE: libc::mode_t = 0o600;

/// The memory files that were created before privileges were dropped, held until the process builds its machine.
static EARLY: OnceLock<Mutex<Vec<File>>> = OnceLock::new();

/// Creates up to `count` files in advance, and returns a second descriptor of each. Call this once, before the process
/// drops its privileges.
///
/// # Errors
/// The process has too many open files.
pub fn make_early(count: usize) -> io::Result<Vec<File>> {
    let early = EARLY.get_or_init(|| Mutex::new((0..count).map_while(|_| try_make()).collect()));
    early.lock().unwrap_or_else(PoisonError::into_inner).iter().map(File::try_clone).collect()
}

/// Returns an empty memory file, or `None` if the kernel or the process's privileges don't allow one.
pub(crate) fn take() -> Option<File> {
    match EARLY.get() {
        Some(early) => early.lock().unwrap_or_else(PoisonError::into_inner).pop(),
        None => try_make(),
    }
}

fn try_make() -> Option<File> {
    make().inspect_err(|error| tracing::debug!(%error, "guest memory is filled page by page")).ok()
}

fn make() -> io::Result<File> {
    // SAFETY: the name is NUL-terminated, and the other arguments are integers.
    let context = unsafe { opened(libc::syscall(libc::SYS_fsopen, c"tmpfs".as_ptr(), FSOPEN_CLOEXEC)) }?;
    // Mount with `size=0` (unlimited), because the pool already limits how much memory guests get.
    for (key, value) in [(c"huge", c"always"), (c"size", c"0"), (c"mode", c"0700")] {
        configure(&context, FSCONFIG_SET_STRING, Some((key, value)))?;
    }
    configure(&context, FSCONFIG_CMD_CREATE, None)?;
    // SAFETY: the descriptor is valid, and the other arguments are integers.
    let mount = unsafe {
        opened(libc::syscall(libc::SYS_fsmount, context.as_raw_fd(), FSMOUNT_CLOEXEC, MOUNT_ATTR_NOEXEC))
    }?;
    let flags = libc::O_TMPFILE | libc::O_RDWR | libc::O_CLOEXEC;
    // SAFETY: the descriptor is valid, the name is NUL-terminated, and the other arguments are integers.
    unsafe { opened(libc::openat(mount.as_raw_fd(), c".".as_ptr(), flags, MODE)) }.map(File::from)
}

fn configure(context: &OwnedFd, command: libc::c_uint, option: Option<(&CStr, &CStr)>) -> io::Result<()> {
    let (key, value) = option.map_or((std::ptr::null(), std::ptr::null()), |(k, v)| (k.as_ptr(), v.as_ptr()));
    // SAFETY: the descriptor is valid. Key and value are NUL-terminated, or null where the command requires it.
    let done = unsafe { libc::syscall(libc::SYS_fsconfig, context.as_raw_fd(), command, key, value, 0) };
    Ok(Errno::result(done).map(drop)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{FileExt, MetadataExt};

    #[test]
    fn a_file_of_its_own_file_system_holds_what_is_written() {
        skip::require(skip::Need::Root);
        let file = make().unwrap();
        file.set_len(64 << 20).unwrap();
        file.write_all_at(&[7; 1 << 16], 8 << 20).unwrap();
        let mut page = [0; 4096];
        file.read_exact_at(&mut page, (8 << 20) + (15 << 12)).unwrap();
        assert_eq!(page, [7; 4096]);
        assert!(file.metadata().unwrap().blocks() * 512 <= 2 << 20, "nothing is taken far from it");
        assert_eq!(file.metadata().unwrap().nlink(), 0, "it has no name");
    }
}
