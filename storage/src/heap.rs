//! Heap allocator tuning for processes on the data path.
//!
//! Every incoming packet gets a buffer of up to 64 KiB, tens of thousands of times per second. By default the allocator
//! returns free memory at the top of the heap to the kernel and then requests it again, which costs a page fault and
//! page clearing for every 4 KiB.

use libc::c_int;

/// Bytes of free memory that a malloc arena keeps instead of returning them to the kernel (`M_TRIM_THRESHOLD`). Equal
/// to the data in flight on one connection.
const TRIM_THRESHOLD_BYTES: c_int = 16 << 20;

/// Allocations of at least this size get their own mapping, which is unmapped when they are freed. The library that
/// stores the Raft log allocates 45 statistics buffers of this size and barely touches them. Fresh mappings are already
/// zero, whereas reused heap memory would have to be cleared in full.
const MMAP_THRESHOLD_BYTES: c_int = 512 << 10;

/// Configures malloc to keep freed memory for reuse instead of returning it to the kernel. Must be called before any
/// thread is spawned.
pub fn tune_allocator() {
    // SAFETY: the arguments are plain integers, and no other thread is allocating.
    let kept = unsafe {
        libc::mallopt(libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES)
            & libc::mallopt(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)
    };
    if kept == 0 {
        tracing::debug!("mallopt failed; the allocator keeps its default thresholds");
    }
}
