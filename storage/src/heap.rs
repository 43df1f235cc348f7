//! Heap allocator tuning for processes on the data path.
//!
//! Every incoming packet gets a buffer of up to 64 KiB, tens of thousands of times per second. By default the allocator
//! returns free memory at the top of the heap to the kernel and then requests it again, which costs a page fault and
//! page clearing for every 4 KiB.

use libc::c_int;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Bytes of free memory that a malloc arena keeps instead of returning them to the kernel (`M_TRIM_THRESHOLD`). Equal
/// to the data in flight on one connection.
const TRIM_THRESHOLD_BYTES: c_int = 16 << 20;

/// Allocations of at least this size get their own mapping, which is unmapped when they are freed. The library that
/// stores the Raft log allocates 45 statistics buffers of this size and barely touches them. Fresh mappings are already
/// zero, whereas reused heap memory would have to be cleared in full.
const MMAP_THRESHOLD_BYTES: c_int = 512 << 10;

/// The thresholds during a [`BulkTransfer`]. They cover a message buffer that has doubled, and all queued messages.
const BULK_TRIM_THRESHOLD_BYTES: c_int = 64 << 20;
const BULK_MMAP_THRESHOLD_BYTES: c_int = 4 << 20;

/// A trim holds the locks of the arenas, and the released pages must be faulted in again, so it is kept rare.
pub const TRIM_INTERVAL: Duration = Duration::from_secs(30);

static BULK_TRANSFERS: Mutex<usize> = Mutex::new(0);

/// Makes malloc reuse the buffers of 1 MiB messages, instead of calling mmap for each one. The memory is returned
/// when the process's last transfer is dropped.
pub struct BulkTransfer(());

impl BulkTransfer {
    #[must_use]
    pub fn begin() -> Self {
        let mut count = BULK_TRANSFERS.lock().unwrap_or_else(PoisonError::into_inner);
        *count += 1;
        set_thresholds(BULK_TRIM_THRESHOLD_BYTES, BULK_MMAP_THRESHOLD_BYTES);
        Self(())
    }
}

impl Drop for BulkTransfer {
    fn drop(&mut self) {
        let mut count = BULK_TRANSFERS.lock().unwrap_or_else(PoisonError::into_inner);
        *count -= 1;
        if *count == 0 {
            tune_allocator();
            trim();
        }
    }
}

/// Returns free memory to the kernel at intervals. By itself, malloc releases only the top of an arena, so one small
/// allocation above the buffers of a resync keeps them all resident, in every arena that has served one.
pub async fn trim_periodically(interval: Duration, shutdown: CancellationToken) {
    while shutdown.run_until_cancelled(tokio::time::sleep(interval)).await.is_some() {
        tokio::task::spawn_blocking(trim).await.ok();
    }
}

fn trim() {
    // SAFETY: the call only releases free memory, under the allocator's locks.
    unsafe { libc::malloc_trim(0) };
}

/// Configures malloc to keep freed memory for reuse instead of returning it to the kernel. Must be called before the
/// Raft log is opened.
pub fn tune_allocator() {
    set_thresholds(TRIM_THRESHOLD_BYTES, MMAP_THRESHOLD_BYTES);
}

fn set_thresholds(trim_bytes: c_int, mmap_bytes: c_int) {
    // SAFETY: the arguments are plain integers. By default, glibc itself changes both values while other threads allocate.
    let kept = unsafe {
        libc::mallopt(libc::M_TRIM_THRESHOLD, trim_bytes) & libc::mallopt(libc::M_MMAP_THRESHOLD, mmap_bytes)
    };
    if kept == 0 {
        tracing::debug!("mallopt failed; the allocator keeps its default thresholds");
    }
}
