//! Errors of booting from a disk.

use super::ReadError;
use std::time::Duration;

/// The reason why no bootable kernel could be loaded from a disk.
#[derive(Debug, thiserror::Error)]
pub enum DiskBootError {
    /// The VM has neither kernel nor disk.
    #[error(
        "the VM has neither a kernel nor a disk to boot from; attach one with --disk or name an image with --kernel"
    )]
    NoDisk,
    /// The disk's storage backend failed a read.
    #[error("{len} bytes at byte {offset} of the disk can't be read")]
    Read {
        offset: u64,
        len: usize,
        #[source]
        source: ReadError,
    },
    /// The disk's storage backend did not complete a read in time.
    #[error(
        "{len} bytes at byte {offset} of the disk were not read within {limit:?}; see `poolctl volume health`"
    )]
    ReadTimeout { offset: u64, len: usize, limit: Duration },
    /// An on-disk structure points outside its disk or volume.
    #[error("{what} refers to bytes {offset}+{len}, outside of its {size} bytes")]
    OutOfBounds { what: &'static str, offset: u64, len: u64, size: u64 },
    /// The search for a kernel has read more of the disk than any real kernel, initrd and boot menu would require.
    #[error(
        "more than {max} bytes were read in search of a kernel: the disk's structures are damaged or hostile"
    )]
    TooManyBytesRead { max: u64 },
    /// A boot menu script does not terminate.
    #[error("the boot menu {path} of {place} does not terminate; name a kernel with --kernel")]
    EndlessMenu { place: String, path: String },
    /// The search for a kernel exceeded its limit of disk reads, which indicates a cycle in the on-disk structures.
    #[error("the disk was read {max} times in search of a kernel: its structures are damaged or hostile")]
    TooManyReads { max: u32 },
    /// The partition table is inconsistent.
    #[error("the disk's {kind} partition table is unusable: {cause}; name a kernel with --kernel")]
    Partitions { kind: &'static str, cause: String },
    /// No readable file system contains a kernel.
    #[error("the disk has no kernel that can be read ({}); choose a kernel image in the VM's settings (`--kernel`)", .looked.join(", "))]
    NoKernel { looked: Vec<String> },
    /// A file that the boot menu names is missing or damaged.
    #[error("{path} of {place} can't be read: {cause}")]
    File { place: String, path: String, cause: String },
    /// A file exceeds the size limit for its kind.
    #[error("{path} of {place} has {bytes} bytes, more than {max}")]
    TooLarge { place: String, path: String, bytes: u64, max: u64 },
    /// The root file system can't be determined.
    #[error(
        "{kernel} of {place} is a kernel, but its root file system is not specified; add it to the kernel command \
         line in the VM's settings (`--cmdline root=…`)"
    )]
    NoRoot { place: String, kernel: String },
    /// A packaged kernel lacks the initrd that it needs to mount the root file system.
    #[error(
        "{kernel} of {place} is a kernel, but its initrd is neither beside it nor in a /boot; choose both images in the VM's settings (`--kernel … --initrd …`)"
    )]
    NoInitrd { place: String, kernel: String },
    /// The in-memory copy of a kernel or initrd can't be created.
    #[error("{path} can't be copied into memory")]
    Memory {
        path: String,
        #[source]
        source: std::io::Error,
    },
}
