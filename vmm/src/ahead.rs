//! Takes guest memory from the kernel before it is filled, on as many threads as call.
//!
//! Writes to the memory's file come one after the other, and each waits until the kernel has found and cleared what it needs. A touched
//! page has no such lock. So memory is touched first, piece by piece, in one of two ways:
//!
//! ```text
//!  large   one touch through a mapping of its own    the kernel takes the piece whole
//!  small   each page through the guest's mapping     the kernel takes its scraps of free memory first
//! ```
//! A large piece costs a fifth of the small pages in it. But a machine that is virtual itself may have given its large free pieces to its own
//! host and kept the scraps; then it costs several times as much. Nothing tells which memory is there, so both ways are timed.
//!
//! Invariant: no content changes. A page that was missing is there afterwards, though, so none of this may follow [`crate::Demand::begin`].

use crate::memory::Memory;
use nix::time::{ClockId, clock_gettime};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use types::PageIndex;
use types::limits::{BLOCK_BYTES, HUGE_PAGE_BYTES};
use vm_memory::{Bytes as _, FileOffset, MmapRegion, VolatileMemory as _};

/// A large piece.
const PIECE_BYTES: usize = HUGE_PAGE_BYTES as usize;
const PIECE_PAGES: u64 = (PIECE_BYTES / BLOCK_BYTES) as u64;

/// Small pages never make a piece in less time than this.
const SMALL_AT_BEST: Duration = Duration::from_micros(500);

/// One piece of so many is taken the dearer way, whose price may have fallen.
const TRIAL_EVERY: u32 = 16;

/// Takes memory of one machine.
pub struct MemoryAhead {
    memory: Arc<Memory>,
    /// All of the file once more. Nothing stays mapped here.
    large: MmapRegion,
    prices: Mutex<Prices>,
}

impl MemoryAhead {
    /// None: this memory has no large pieces to take, and writing takes small ones for less.
    #[must_use]
    pub fn of(memory: Arc<Memory>) -> Option<Self> {
        if !memory.takes_large_pieces() {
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
        Some(Self { memory, large, prices: Mutex::default() })
    }

    /// Takes the pieces in which these pages lie. What is outside of the memory, or in no whole piece, is left to the write.
    pub fn take(&self, pages: Range<PageIndex>) {
        let end = pages.end.0.div_ceil(PIECE_PAGES).min(self.memory.page_count() / PIECE_PAGES);
        for piece in pages.start.0 / PIECE_PAGES..end {
            let (way, before) = (self.prices().choose(), thread_time());
            self.take_piece(piece, way);
            self.prices().note(way, thread_time().saturating_sub(before));
        }
    }

    fn take_piece(&self, piece: u64, way: Way) {
        match way {
            Way::Large => self.touch_large(piece),
            Way::Small => {
                for page in piece * PIECE_PAGES..(piece + 1) * PIECE_PAGES {
                    // It is within the memory.
                    let _ = self.memory.read_pages(PageIndex(page), &mut [0]);
                }
            }
        }
    }

    fn touch_large(&self, piece: u64) {
        let offset = usize::try_from(piece).ok().map(|piece| piece * PIECE_BYTES);
        let Some(Ok(piece)) = offset.map(|offset| self.large.get_slice(offset, PIECE_BYTES)) else { return };
        // A slice has a first byte.
        let _ = piece.load::<u8>(0, std::sync::atomic::Ordering::Relaxed);
        // Left mapped, it would count twice for the process, and take time to unmap.
        // SAFETY: the range lies in a shared mapping of ours, whose content stays in the file.
        unsafe {
            libc::madvise(piece.ptr_guard().as_ptr().cast_mut().cast(), PIECE_BYTES, libc::MADV_DONTNEED)
        };
    }

    fn prices(&self) -> MutexGuard<'_, Prices> {
        // Any numbers will do.
        self.prices.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Processor time of this thread: what others do meanwhile is no part of a price.
fn thread_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Large,
    Small,
}

/// What a piece has cost lately.
#[derive(Debug, Default)]
struct Prices {
    large: Duration,
    small: Duration,
    chosen: u32,
}

impl Prices {
    fn choose(&mut self) -> Way {
        if self.large <= SMALL_AT_BEST {
            return Way::Large;
        }
        self.chosen = (self.chosen + 1) % TRIAL_EVERY;
        let is_trial = self.chosen == 0;
        let (cheaper, dearer) =
            if self.large <= self.small { (Way::Large, Way::Small) } else { (Way::Small, Way::Large) };
        if is_trial { dearer } else { cheaper }
    }

    fn note(&mut self, way: Way, took: Duration) {
        let price = match way {
            Way::Large => &mut self.large,
            Way::Small => &mut self.small,
        };
        *price = (*price + took) / 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::ByteCount;

    /// How many of 160 pieces are large ones at these prices, in microseconds.
    fn large_ones(prices: &mut Prices, large_us: u64, small_us: u64) -> usize {
        let mut take = || {
            let way = prices.choose();
            prices.note(way, Duration::from_micros(if way == Way::Large { large_us } else { small_us }));
            way
        };
        (0..160).filter(|_| take() == Way::Large).count()
    }

    #[test]
    fn pieces_are_taken_the_cheaper_way_as_prices_change() {
        let mut prices = Prices::default();
        assert_eq!(large_ones(&mut prices, 100, 1_000), 160, "no trial where none can win");
        assert!(large_ones(&mut prices, 5_000, 1_000) <= 12, "only the scraps are at hand");
        assert!(large_ones(&mut prices, 5_000, 6_000) >= 144, "they are used up");
        assert!(large_ones(&mut prices, 5_000, 1_000) <= 32, "there are new ones");
        large_ones(&mut prices, 100, 1_000);
        assert_eq!(large_ones(&mut prices, 100, 1_000), 160);
    }

    /// Where this process may have such a file, which root may.
    #[test]
    fn memory_that_is_taken_keeps_its_content_and_no_other_is_taken() {
        let memory = Arc::new(Memory::new(ByteCount(8 * PIECE_BYTES as u64 + 4096)).unwrap());
        let Some(ahead) = MemoryAhead::of(memory.clone()) else {
            return assert!(!nix::unistd::geteuid().is_root(), "root has no large pieces");
        };
        let piece = |at: u64| PageIndex(at * PIECE_PAGES);
        let resident = |pages| memory.resident(pages).unwrap();
        for (at, way) in [(1, Way::Large), (3, Way::Small)] {
            let page = PageIndex(piece(at).0 + 9);
            memory.write_pages(page, &[7; BLOCK_BYTES]).unwrap();
            ahead.take_piece(at, way);
            let mut content = [1; 2 * BLOCK_BYTES];
            memory.read_pages(page, &mut content).unwrap();
            assert!(content[..BLOCK_BYTES] == [7; BLOCK_BYTES] && content[BLOCK_BYTES..] == [0; BLOCK_BYTES]);
        }
        assert_eq!(resident(piece(2)..piece(7)), [piece(3)..piece(4)]);
        ahead.take(PageIndex(piece(7).0 + 5)..PageIndex(u64::MAX));
        assert_eq!(resident(piece(4)..piece(9)).first().unwrap().start, piece(7));
        assert_eq!(resident(piece(8)..piece(9)), [], "no whole piece");
    }
}
