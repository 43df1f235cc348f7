//! Makes writes to sled's file synchronous, so that they reach the disk in order.
//!
//! sled considers a write durable once the kernel has passed it to the disk, and then overwrites the data that it
//! replaced. A disk with a volatile cache may persist the later write and lose the earlier one in a power cut, which
//! makes the whole log unreadable. So the file is marked synchronous (`chattr +S`), and the kernel flushes the disk's
//! cache on every write.
//!
//! A file system without this attribute, such as tmpfs, is deliberately not an error; the flusher then syncs the file
//! itself.

use nix::libc::{FS_IOC_GETFLAGS, FS_IOC_SETFLAGS, c_int, ioctl};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;

/// `FS_SYNC_FL` of `linux/fs.h`.
const SYNCHRONOUS: c_int = 0x8;

/// Sets a file's `FS_SYNC_FL` flag, so that every write is durable before it returns. Returns whether the file system
/// supports the flag.
pub fn make_synchronous(file: &File) -> bool {
    let mut flags: c_int = 0;
    // SAFETY: `FS_IOC_GETFLAGS` and `FS_IOC_SETFLAGS` access exactly one int, although their request numbers declare a
    // long.
    let read = unsafe { ioctl(file.as_raw_fd(), FS_IOC_GETFLAGS, &raw mut flags) };
    if read != 0 {
        return false;
    }
    flags |= SYNCHRONOUS;
    // SAFETY: `FS_IOC_SETFLAGS` reads exactly one int, which `flags` provides.
    let set = unsafe { ioctl(file.as_raw_fd(), FS_IOC_SETFLAGS, &raw const flags) };
    if set != 0 {
        tracing::debug!(error = %io::Error::last_os_error(), "failed to enable synchronous writes; only the flusher thread \
         syncs the Raft log");
    }
    set == 0
}
