//! Memory files backed by the host's reserved pool of huge pages.
//!
//! The kernel reserves huge pages (`vm.nr_hugepages`) and uses them for nothing else. A memory file allocates all its
//! pages at creation, so that a guest can't crash later for lack of one.

use crate::error::MemoryError;
use kvm_host::huge_memory;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::fs::File;
use std::io;
use types::ByteCount;
use types::limits::HUGE_PAGE_BYTES;

/// Creates a memory file backed by huge pages, fully allocated and zeroed.
pub(crate) fn file(size: ByteCount) -> Result<File, MemoryError> {
    let short = |source: io::Error| MemoryError::HugePages { size, free: huge_memory().free, source };
    if size.0 == 0 || !size.0.is_multiple_of(HUGE_PAGE_BYTES) {
        return Err(MemoryError::BadSize { size });
    }
    let flags = MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_HUGETLB | MFdFlags::MFD_HUGE_2MB;
    let fd = memfd_create("guest", flags).map_err(|errno| short(errno.into()))?;
    let file = File::from(fd);
    file.set_len(size.0).map_err(short)?;
    let length = i64::try_from(size.0).map_err(|error| short(io::Error::other(error)))?;
    fallocate(&file, FallocateFlags::empty(), 0, length).map_err(|errno| short(errno.into()))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_the_host_has_is_refused_with_what_it_has() {
        // Request far more huge pages than any test host reserves.
        let error = file(ByteCount(1 << 50)).unwrap_err();
        assert!(matches!(error, MemoryError::HugePages { .. }), "{error:?}");
        assert!(error.to_string().contains("nr_hugepages"), "{error}");
        assert!(matches!(file(ByteCount(4096)), Err(MemoryError::BadSize { .. })));
    }
}
