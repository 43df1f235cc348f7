//! Traits that a VM implements to be the source or the target of a live migration.
//!
//! The traits treat guest memory as one dense array of 4 KiB pages; the layout in guest-physical slots is up to the
//! implementor. Pages are copied out and in, never borrowed, because the guest writes to them concurrently.
//!
//! The implementor must report as dirty every page that the host drops (balloon, discard), because the kernel does not,
//! unless it [says that it can't](SourceVm::drops_free_pages).

use crate::{bitmap::PageBitmap, handover::PauseMode};
use bytes::Bytes;
use std::{future::Future, ops::Range, time::Duration};
use types::{MemoryPages, MigrationId, PageIndex, Sequence, VolumeId};

/// Size of a guest page in bytes.
pub const PAGE_BYTES: usize = types::limits::BLOCK_BYTES;

/// Error of an operation on the migrating VM.
#[derive(Debug, thiserror::Error)]
#[error("the VM failed to {action}: {cause}")]
pub struct VmError {
    /// The operation that failed, worded to follow "the VM failed to", e.g. "save its state".
    pub action: &'static str,
    /// Underlying error reported by the VM.
    #[source]
    pub cause: Box<dyn std::error::Error + Send + Sync>,
}

impl VmError {
    /// Creates an error for the failed `action`.
    pub fn new(action: &'static str, cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self { action, cause: cause.into() }
    }
}

/// Result of pausing the vCPUs and draining the devices.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PausedVm {
    /// Last write sequence number that the source issued, for each volume of the VM.
    pub last_sequences: Vec<(VolumeId, Sequence)>,
    /// Time taken to stop all vCPUs.
    pub pause: Duration,
    /// Time taken after the vCPUs stopped until all devices were idle and all volumes flushed.
    pub drain: Duration,
}

/// Cumulative activity counters of a vCPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct VcpuActivity {
    /// Page faults of the vCPU, including the write-protection faults of dirty tracking.
    pub faults: u64,
    /// CPU time that the vCPU has consumed.
    pub cpu: Duration,
}

/// Point in time since which the dirty bitmap records guest writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrackedSince {
    /// Dirty tracking has only just started, so earlier guest writes are not recorded.
    Now,
    /// Dirty tracking began when the given migration brought the VM to this host, before the VM ran here. No dirty bit
    /// has been cleared since.
    Arrival(MigrationId),
}

/// The VM on the source of a migration. Synchronous methods are called from blocking threads, one at a time, except
/// `read_pages` and `resident` (from several threads at once) and `resume` (possibly while another call is being
/// abandoned).
pub trait SourceVm: Send + Sync + 'static {
    /// Returns the size of guest memory in pages, which never changes.
    fn page_count(&self) -> u64;

    /// Returns the page size that backs guest memory, for statistics only. The engine always counts 4 KiB pages.
    fn memory_pages(&self) -> MemoryPages {
        MemoryPages::Small
    }

    /// Returns the parts of `range` that are backed by host memory, ascending and disjoint. All other pages read as
    /// zero.
    ///
    /// # Errors
    /// The memory object can't be examined.
    fn resident(&self, range: Range<PageIndex>) -> Result<Vec<Range<PageIndex>>, VmError>;

    /// Returns the first resident page of `range`. Called in the pause, so its time must not depend on the memory size.
    ///
    /// # Errors
    /// The memory object can't be examined.
    fn first_resident(&self, range: Range<PageIndex>) -> Result<Option<PageIndex>, VmError> {
        Ok(self.resident(range)?.first().map(|run| run.start))
    }

    /// Copies whole pages into `out`, whose length is a multiple of the page size. A page that the guest writes
    /// concurrently may be torn, but is then dirty.
    ///
    /// # Errors
    /// The range is outside of guest memory.
    fn read_pages(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError>;

    /// Starts dirty page tracking, unless it is already on. Once this returns, every write sets the page's dirty bit;
    /// bits may also be set without a write.
    ///
    /// # Errors
    /// The kernel rejected the request.
    fn start_dirty_tracking(&self) -> Result<TrackedSince, VmError>;

    /// ORs the dirty bits of vCPUs and devices into `into`. A bit stays set in the VM until `clear_dirty`.
    ///
    /// # Errors
    /// The kernel rejected the request.
    fn fetch_dirty(&self, into: &mut PageBitmap) -> Result<(), VmError>;

    /// Clears exactly the dirty bits set in `words`, which start at page `64 × first_word`. The engine reads the pages
    /// after this call.
    ///
    /// # Errors
    /// The kernel rejected the request.
    fn clear_dirty(&self, first_word: usize, words: &[u64]) -> Result<(), VmError>;

    /// Stops dirty page tracking. Idempotent.
    ///
    /// # Errors
    /// The kernel rejected the request.
    fn stop_dirty_tracking(&self) -> Result<(), VmError>;

    /// Throttles the vCPUs: `percents[i]` (0–99) is the share of time taken from vCPU `i`. vCPUs without an entry run
    /// at full speed.
    ///
    /// # Errors
    /// The VM can't be throttled.
    fn throttle(&self, percents: &[u8]) -> Result<(), VmError>;

    /// Returns the activity counters of each vCPU, used to throttle only the vCPUs that dirty memory. If the result is
    /// empty, all vCPUs are throttled equally.
    fn vcpu_activity(&self) -> Vec<VcpuActivity> {
        Vec::new()
    }

    /// Stops the vCPUs and drains the devices. Afterwards nothing writes to guest memory or submits a disk request.
    ///
    /// # Errors
    /// A vCPU or a device did not stop. The VM must be left in a state from which `resume` works.
    fn pause_and_drain(&self, mode: PauseMode) -> impl Future<Output = Result<PausedVm, VmError>> + Send;

    /// Serialises the complete vCPU and device state in the format of the negotiated `version`, at most
    /// [`crate::wire::STATE_BYTES_MAX`] bytes. Called after `pause_and_drain` and before the last `fetch_dirty`,
    /// because saving may write to guest memory.
    ///
    /// # Errors
    /// Part of the state could not be read.
    fn save_state(&self) -> Result<Vec<u8>, VmError>;

    /// Undoes `pause_and_drain`.
    ///
    /// # Errors
    /// The VM could not be resumed and stays paused.
    fn resume(&self) -> Result<(), VmError>;

    /// Returns whether pages that the guest has freed may turn to zeros without becoming dirty.
    fn drops_free_pages(&self) -> bool {
        false
    }

    /// Frees host memory that holds only zeros. Called when the VM has left, before its memory is retained.
    fn trim(&self) {}

    // The remaining methods are for a hypervisor in another process: see `SourceTask::spawn_shared`.

    /// Returns the input of [`TargetVm::launch`], at most [`crate::wire::LAUNCH_BYTES_MAX`] bytes. Called first.
    ///
    /// # Errors
    /// The VM can't migrate now.
    fn describe(&self) -> Result<Vec<u8>, VmError> {
        Ok(Vec::new())
    }

    /// Returns whether the last `fetch_dirty` found that the hypervisor has paused the vCPUs by itself.
    fn has_paused(&self) -> bool {
        false
    }

    /// Returns whether a call has failed because the hypervisor's memory can be sent only in its own stream.
    fn needs_stream(&self) -> bool {
        false
    }

    /// Makes current and later calls that wait for the hypervisor fail soon. Does not block.
    fn interrupt(&self) {}
}

/// Callback that receives each missing page on which a thread has faulted during post-copy.
pub type FaultSink = Box<dyn Fn(PageIndex) + Send>;

/// Whether the source can currently deliver missing post-copy pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageSupply {
    /// The migration source is connected and answers requests for missing pages.
    Flows,
    /// The connection to the migration source is down.
    Broken,
}

/// The VM on the target of a migration. It starts out paused, with memory that reads as zero and has no other writer.
pub trait TargetVm: Send + Sync + 'static {
    /// Returns the size of guest memory in pages, which never changes.
    fn page_count(&self) -> u64;

    /// Hints that these pages are about to be written for the first time, so that the VM can prefault them. Called from
    /// several threads, also while other pages are being written. Changes no content, and does nothing outside of guest
    /// memory or after [`Self::begin_on_demand`].
    fn prefault(&self, pages: Range<PageIndex>) {
        let _ = pages;
    }

    /// Writes whole pages to guest memory.
    ///
    /// # Errors
    /// The range is outside of guest memory.
    fn write_pages(&self, first: PageIndex, data: &[u8]) -> Result<(), VmError>;

    /// Writes whole pages from scattered buffers of arbitrary lengths.
    ///
    /// # Errors
    /// Same as [`Self::write_pages`].
    fn write_pieces(&self, first: PageIndex, pieces: &[Bytes]) -> Result<(), VmError> {
        self.write_pages(first, &pieces.concat())
    }

    /// Resets previously written pages to zero. Never called for pages that were not written, so those stay
    /// unallocated.
    ///
    /// # Errors
    /// The memory can't be released to the host.
    fn zero_pages(&self, range: Range<PageIndex>) -> Result<(), VmError>;

    /// Copies whole pages into `out`, for example for the full re-hash.
    ///
    /// # Errors
    /// The range is outside of guest memory.
    fn read_pages(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError>;

    /// Starts post-copy. Once this returns, the `missing` pages have no content, and a thread that touches one blocks
    /// until [`Self::place_pages`] installs it. `faults` is called for each such page, even while the VM is paused; it
    /// must not be called from a thread that touches guest memory.
    ///
    /// # Errors
    /// The VM does not support post-copy; nothing has changed.
    fn begin_on_demand(&self, missing: &PageBitmap, faults: FaultSink) -> Result<(), VmError> {
        let _ = (missing, faults);
        Err(VmError::new("start post-copy", "this VM does not support post-copy"))
    }

    /// Installs missing pages and wakes the threads that wait for them. Each page is installed atomically.
    ///
    /// # Errors
    /// A page is not missing, or the kernel rejects the request.
    fn place_pages(&self, first: PageIndex, data: &[u8]) -> Result<(), VmError> {
        let _ = (first, data);
        Err(VmError::new("start post-copy", "this VM does not support post-copy"))
    }

    /// Ends post-copy after the last missing page has arrived.
    fn end_on_demand(&self) {}

    /// Pauses the vCPUs while missing pages can't be delivered, and resumes them when delivery is possible again.
    ///
    /// # Errors
    /// A vCPU does not stop, or does not start.
    fn set_page_supply(&self, supply: PageSupply) -> Result<(), VmError> {
        let _ = supply;
        Ok(())
    }

    /// Restores the vCPU and device state. The VM stays paused.
    ///
    /// # Errors
    /// The bytes are not a valid saved state for this VM.
    fn load_state(&self, state: &[u8]) -> Result<(), VmError>;

    /// Starts a hypervisor in another process, while the first pages arrive. Its `load_state` may read guest memory, and is
    /// therefore called only after the last round, or during post-copy.
    ///
    /// # Errors
    /// The hypervisor does not start.
    fn launch(&self, _description: &[u8]) -> Result<(), VmError> {
        Err(VmError::new("start", "the source runs it with another engine"))
    }

    /// Completes a round, before the target confirms it.
    ///
    /// # Errors
    /// The hypervisor does not accept the pages.
    fn end_round(&self) -> Result<(), VmError> {
        Ok(())
    }
}
