//! Guest memory that a migration fills, on either engine.

use bytes::Bytes;
use guest_memory::demand::ForeignMapping;
use guest_memory::{DemandPaging, Memory, MemoryPrefaulter};
use migrate::{FaultSink, VmError};
use proto::PageIndex;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

/// Implements the memory methods of [`migrate::TargetVm`] for one memory file.
pub struct IncomingMemory {
    memory: Arc<Memory>,
    /// `None` once post-copy has started.
    prefaulter: RwLock<Option<MemoryPrefaulter>>,
    demand: Mutex<Option<DemandPaging>>,
}

impl IncomingMemory {
    pub fn new(memory: Arc<Memory>) -> Self {
        Self {
            prefaulter: RwLock::new(MemoryPrefaulter::of(memory.clone())),
            memory,
            demand: Mutex::default(),
        }
    }

    fn demand(&self) -> MutexGuard<'_, Option<DemandPaging>> {
        // Ignore lock poisoning: the value is only set once and taken once.
        self.demand.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn prefault(&self, pages: Range<PageIndex>) {
        if let Some(prefaulter) = &*self.prefaulter.read().unwrap_or_else(PoisonError::into_inner) {
            prefaulter.prefault(pages);
        }
    }

    pub fn write_pages(&self, first: PageIndex, data: &[u8]) -> Result<(), VmError> {
        self.memory.fill_pages(first, data).map_err(|error| VmError::new("fill its memory", error))
    }

    pub fn write_pieces(&self, first: PageIndex, pieces: &[Bytes]) -> Result<(), VmError> {
        self.memory.fill_pages_vectored(first, pieces).map_err(|error| VmError::new("fill its memory", error))
    }

    pub fn zero_pages(&self, range: Range<PageIndex>) -> Result<(), VmError> {
        self.memory.zero_pages(range).map_err(|error| VmError::new("zero its memory", error))
    }

    pub fn read_pages(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError> {
        self.memory.read_pages(first, out).map_err(|error| VmError::new("read its memory", error))
    }

    /// Starts post-copy for the threads that use the `foreign` mapping, or else for those of this process.
    pub fn begin_on_demand(
        &self,
        foreign: Option<ForeignMapping>,
        missing: &[Range<PageIndex>],
        faults: FaultSink,
    ) -> Result<(), VmError> {
        // Wait for running prefaults and disable further ones: prefaulting a page that post-copy has yet to deliver
        // would make it read as zero.
        drop(self.prefaulter.write().unwrap_or_else(PoisonError::into_inner).take());
        let demand = match foreign {
            Some(mapping) => DemandPaging::begin_foreign(self.memory.clone(), mapping, missing, faults),
            None => DemandPaging::begin(self.memory.clone(), missing, faults),
        };
        *self.demand() = Some(demand.map_err(|error| VmError::new("wait for pages of its memory", error))?);
        Ok(())
    }

    pub fn place_pages(&self, first: PageIndex, data: &[u8]) -> Result<(), VmError> {
        match &*self.demand() {
            Some(demand) => demand.place(first, data).map_err(|error| VmError::new("place pages", error)),
            None => Err(VmError::new("place pages", "none are missing")),
        }
    }

    pub fn end_on_demand(&self) {
        drop(self.demand().take());
    }
}
