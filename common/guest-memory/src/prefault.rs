//! Prefaults guest memory before it is filled. Any number of threads can prefault in parallel.
//!
//! Writes to the memory file are serialised, and each waits for the kernel to allocate and zero its pages. Page faults
//! take no such lock. Memory is therefore touched first, one huge page range at a time, in one of two modes:
//!
//! ```text
//!  huge    one access through a separate mapping     the kernel allocates one huge page
//!  small   each page through the guest's mapping     the kernel uses fragmented free memory first
//! ```
//! A huge page costs a fifth of the equivalent small pages. But a host that is itself a VM may have returned its free
//! huge pages to its hypervisor and kept only fragments; a huge page then costs several times as much. The two cases
//! can't be told apart in advance, so both modes are timed.
//!
//! Invariant: prefaulting never changes memory content. It does make missing pages resident, so it must not run after
//! [`crate::DemandPaging::begin`].

use crate::memory::Memory;
use nix::time::{ClockId, clock_gettime};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use types::PageIndex;
use types::limits::{BLOCK_BYTES, HUGE_PAGE_BYTES};
use vm_memory::{Bytes as _, FileOffset, MmapRegion, VolatileMemory as _};

/// Size of one prefault unit, which is a huge page.
const CHUNK_BYTES: usize = HUGE_PAGE_BYTES as usize;
const CHUNK_PAGES: u64 = (CHUNK_BYTES / BLOCK_BYTES) as u64;

/// Lower bound on the time to prefault one chunk with small pages.
const SMALL_COST_MIN: Duration = Duration::from_micros(500);

/// One in this many chunks is prefaulted with the page size that has been slower so far, to detect when it becomes
/// faster.
const TRIAL_EVERY: u32 = 16;

/// Prefaults the guest memory of one machine.
pub struct MemoryPrefaulter {
    memory: Arc<Memory>,
    /// A second mapping of the whole guest memory file, used only to fault in huge pages. Each page is unmapped from it
    /// right after the fault.
    huge_mapping: MmapRegion,
    costs: Mutex<PrefaultCosts>,
}

impl MemoryPrefaulter {
    /// Creates a prefaulter. Returns `None` if the memory doesn't use huge pages, because plain writes then allocate
    /// small pages more cheaply.
    #[must_use]
    pub fn of(memory: Arc<Memory>) -> Option<Self> {
        if !memory.uses_transparent_huge_pages() {
            return None;
        }
        let no_prefault =
            |error: &dyn std::error::Error| tracing::debug!(%error, "guest memory is not prefaulted");
        let file =
            FileOffset::new(memory.file().try_clone().inspect_err(|error| no_prefault(error)).ok()?, 0);
        let size = usize::try_from(memory.size().0).ok()?;
        let large = MmapRegion::build(Some(file), size, libc::PROT_READ, libc::MAP_SHARED)
            .inspect_err(|error| no_prefault(error))
            .ok()?;
        Some(Self { memory, huge_mapping: large, costs: Mutex::default() })
    }

    /// Prefaults the chunks of guest memory that contain `pages`. Skips pages beyond the last whole chunk; those that
    /// exist are allocated on first write.
    pub fn prefault(&self, pages: Range<PageIndex>) {
        let end = pages.end.0.div_ceil(CHUNK_PAGES).min(self.memory.page_count() / CHUNK_PAGES);
        for piece in pages.start.0 / CHUNK_PAGES..end {
            let (way, before) = (self.costs().choose(), thread_time());
            self.prefault_chunk(piece, way);
            self.costs().record(way, thread_time().saturating_sub(before));
        }
    }

    fn prefault_chunk(&self, piece: u64, way: PrefaultMode) {
        match way {
            PrefaultMode::Huge => self.touch_huge(piece),
            PrefaultMode::Small => {
                for page in piece * CHUNK_PAGES..(piece + 1) * CHUNK_PAGES {
                    // Fault the page in by reading it. The read can't fail, because the page is within guest memory.
                    let _ = self.memory.read_pages(PageIndex(page), &mut [0]);
                }
            }
        }
    }

    fn touch_huge(&self, piece: u64) {
        let offset = usize::try_from(piece).ok().map(|piece| piece * CHUNK_BYTES);
        let Some(Ok(piece)) = offset.map(|offset| self.huge_mapping.get_slice(offset, CHUNK_BYTES)) else {
            return;
        };
        // Read one byte to fault in the huge page. This can't fail, because the slice is not empty.
        let _ = piece.load::<u8>(0, std::sync::atomic::Ordering::Relaxed);
        // Unmap the chunk now; otherwise it counts twice in the process's RSS and is slow to unmap later.
        //
        // SAFETY: the range is inside our own shared mapping, whose content stays in the file.
        unsafe {
            libc::madvise(piece.ptr_guard().as_ptr().cast_mut().cast(), CHUNK_BYTES, libc::MADV_DONTNEED)
        };
    }

    fn costs(&self) -> MutexGuard<'_, PrefaultCosts> {
        // Ignore lock poisoning: the prefault cost estimates are only a heuristic, so any values are safe.
        self.costs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the CPU time of this thread, so that other threads' work doesn't distort a measured cost.
fn thread_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PrefaultMode {
    Huge,
    Small,
}

/// Moving averages of the time to prefault one chunk with huge pages and with small pages.
#[derive(Debug, Default)]
struct PrefaultCosts {
    huge: Duration,
    small: Duration,
    chosen: u32,
}

impl PrefaultCosts {
    fn choose(&mut self) -> PrefaultMode {
        if self.huge <= SMALL_COST_MIN {
            return PrefaultMode::Huge;
        }
        self.chosen = (self.chosen + 1) % TRIAL_EVERY;
        let is_trial = self.chosen == 0;
        let (cheaper, dearer) = if self.huge <= self.small {
            (PrefaultMode::Huge, PrefaultMode::Small)
        } else {
            (PrefaultMode::Small, PrefaultMode::Huge)
        };
        if is_trial { dearer } else { cheaper }
    }

    fn record(&mut self, way: PrefaultMode, took: Duration) {
        let price = match way {
            PrefaultMode::Huge => &mut self.huge,
            PrefaultMode::Small => &mut self.small,
        };
        *price = (*price + took) / 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::ByteCount;

    /// Simulates prefaulting 160 chunks, with the given cost per chunk in microseconds for huge and for small pages.
    /// Returns for how many chunks huge pages were chosen.
    fn large_ones(prices: &mut PrefaultCosts, large_us: u64, small_us: u64) -> usize {
        let mut take = || {
            let way = prices.choose();
            prices.record(
                way,
                Duration::from_micros(if way == PrefaultMode::Huge { large_us } else { small_us }),
            );
            way
        };
        (0..160).filter(|_| take() == PrefaultMode::Huge).count()
    }

    #[test]
    fn pieces_are_taken_the_cheaper_way_as_prices_change() {
        let mut prices = PrefaultCosts::default();
        assert_eq!(large_ones(&mut prices, 100, 1_000), 160, "no trial where none can win");
        assert!(large_ones(&mut prices, 5_000, 1_000) <= 12, "only the scraps are at hand");
        assert!(large_ones(&mut prices, 5_000, 6_000) >= 144, "they are used up");
        assert!(large_ones(&mut prices, 5_000, 1_000) <= 32, "there are new ones");
        large_ones(&mut prices, 100, 1_000);
        assert_eq!(large_ones(&mut prices, 100, 1_000), 160);
    }

    /// Runs only if the process can create a huge page memory file, as root can.
    #[test]
    fn memory_that_is_taken_keeps_its_content_and_no_other_is_taken() {
        let memory = Arc::new(Memory::new(ByteCount(8 * CHUNK_BYTES as u64 + 4096)).unwrap());
        let Some(ahead) = MemoryPrefaulter::of(memory.clone()) else {
            skip::require(skip::Need::Root);
            panic!("root has no large pieces");
        };
        let piece = |at: u64| PageIndex(at * CHUNK_PAGES);
        let resident = |pages| memory.resident(pages).unwrap();
        for (at, way) in [(1, PrefaultMode::Huge), (3, PrefaultMode::Small)] {
            let page = PageIndex(piece(at).0 + 9);
            memory.write_pages(page, &[7; BLOCK_BYTES]).unwrap();
            ahead.prefault_chunk(at, way);
            let mut content = [1; 2 * BLOCK_BYTES];
            memory.read_pages(page, &mut content).unwrap();
            assert!(content[..BLOCK_BYTES] == [7; BLOCK_BYTES] && content[BLOCK_BYTES..] == [0; BLOCK_BYTES]);
        }
        assert_eq!(resident(piece(2)..piece(7)), [piece(3)..piece(4)]);
        ahead.prefault(PageIndex(piece(7).0 + 5)..PageIndex(u64::MAX));
        assert_eq!(resident(piece(4)..piece(9)).first().unwrap().start, piece(7));
        assert_eq!(resident(piece(8)..piece(9)), [], "no whole piece");
    }
}
