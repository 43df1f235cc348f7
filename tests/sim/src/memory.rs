//! Simulated guest memory: a few pages that the guest dirties while a migration copies them.

use migrate::{FaultSink, PAGE_BYTES, PageBitmap, PausedVm, SourceVm, TargetVm, TrackedSince, VmError};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use types::PageIndex;

/// Size of guest memory in pages.
pub const PAGES: u64 = 40;

/// Number of pages that a guest writes during boot.
const BOOT_PAGES: u64 = 12;

/// Number of 64-bit words in a page.
const WORDS: u64 = PAGE_BYTES as u64 / 8;

struct Content {
    bytes: Vec<u8>,
    /// Guest pages that contain data.
    resident: PageBitmap,
    dirty: PageBitmap,
    /// Pages that have not yet arrived during post-copy.
    missing: PageBitmap,
    /// Simulated vCPU state: the last value that the guest wrote.
    registers: u64,
    /// Pending guest writes as (page, value); one is applied each time the migration engine accesses the memory.
    pending_writes: Vec<(u64, u64)>,
}

impl Content {
    fn write(&mut self, page: u64, number: u64) {
        let at = page as usize * PAGE_BYTES + (number % WORDS) as usize * 8;
        self.bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
        self.resident.insert(PageIndex(page));
        self.dirty.insert(PageIndex(page));
        self.registers = number;
    }

    fn copy_out(&self, first: PageIndex, out: &mut [u8]) {
        let start = first.0 as usize * PAGE_BYTES;
        out.copy_from_slice(&self.bytes[start..start + out.len()]);
    }
}

/// A guest's memory and registers, on the source or target of a migration.
pub struct Memory(Mutex<Content>);

impl Memory {
    pub fn blank() -> Self {
        Self(Mutex::new(Content {
            bytes: vec![0; PAGES as usize * PAGE_BYTES],
            resident: PageBitmap::new(PAGES),
            dirty: PageBitmap::new(PAGES),
            missing: PageBitmap::new(PAGES),
            registers: 0,
            pending_writes: Vec::new(),
        }))
    }

    fn content(&self) -> MutexGuard<'_, Content> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Simulates a guest's boot by writing to the first `BOOT_PAGES` pages.
    pub fn boot(&self, number: u64) {
        let mut content = self.content();
        (0..BOOT_PAGES).for_each(|page| content.write(page, number + page));
    }

    /// Queues guest writes that will race with the migration engine's memory accesses.
    pub fn queue_writes(&self, pages: Vec<(u64, u64)>) {
        self.content().pending_writes = pages;
    }

    /// Applies all guest writes that are still queued.
    pub fn finish_writes(&self) {
        let mut content = self.content();
        for (page, number) in std::mem::take(&mut content.pending_writes) {
            content.write(page, number);
        }
    }

    /// Applies one queued guest write, then returns the locked guest memory for the migration engine to access.
    fn content_after_write(&self) -> MutexGuard<'_, Content> {
        let mut content = self.content();
        if let Some((page, number)) = content.pending_writes.pop() {
            content.write(page, number);
        }
        content
    }

    /// Performs a guest write to a page. Returns `false` if the page is missing, so that the guest must wait for it.
    pub fn touch(&self, page: u64, number: u64) -> bool {
        let mut content = self.content();
        let is_there = !content.missing.contains(PageIndex(page));
        if is_there {
            content.write(page, number);
        }
        is_there
    }

    /// Describes the first guest-visible difference between this memory and `other`, if any.
    pub fn first_difference(&self, other: &Self) -> Option<String> {
        let (here, there) = (self.content().registers, other.content().registers);
        if here != there {
            return Some(format!("registers hold {here} and {there}"));
        }
        self.first_differing_page(other).map(|page| format!("page {page}"))
    }

    /// Returns the first page whose content differs between `self` and `other`, ignoring pages that are missing or
    /// dirty in `other`.
    pub fn first_differing_page(&self, other: &Self) -> Option<usize> {
        let (here, there) = (self.content(), other.content());
        let counts = |page: usize| {
            let page = PageIndex(page as u64);
            !there.missing.contains(page) && !there.dirty.contains(page)
        };
        let pages = here.bytes.chunks_exact(PAGE_BYTES).zip(there.bytes.chunks_exact(PAGE_BYTES));
        pages.enumerate().find(|(page, (left, found))| counts(*page) && left != found).map(|(page, _)| page)
    }
}

impl SourceVm for Memory {
    fn page_count(&self) -> u64 {
        PAGES
    }

    fn resident(&self, range: Range<PageIndex>) -> Result<Vec<Range<PageIndex>>, VmError> {
        let content = self.content_after_write();
        let runs = content.resident.runs(0..content.resident.words().len()).into_iter();
        let runs = runs.map(|run| run.start.max(range.start)..run.end.min(range.end));
        Ok(runs.filter(|run| run.start < run.end).collect())
    }

    fn read_pages(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError> {
        self.content_after_write().copy_out(first, out);
        Ok(())
    }

    fn start_dirty_tracking(&self) -> Result<TrackedSince, VmError> {
        let mut content = self.content();
        assert_eq!(content.missing.count(), 0, "a guest leaves that does not have all of its memory");
        content.dirty.fill();
        Ok(TrackedSince::Now)
    }

    fn fetch_dirty(&self, into: &mut PageBitmap) -> Result<(), VmError> {
        into.merge(0, self.content().dirty.words());
        Ok(())
    }

    fn clear_dirty(&self, first_word: usize, words: &[u64]) -> Result<(), VmError> {
        let mut cleared = PageBitmap::new(PAGES);
        cleared.merge(first_word, words);
        let mut content = self.content_after_write();
        let pages = (0..PAGES).map(PageIndex).filter(|page| cleared.contains(*page));
        pages.for_each(|page| content.dirty.remove(page));
        Ok(())
    }

    fn stop_dirty_tracking(&self) -> Result<(), VmError> {
        Ok(())
    }

    fn throttle(&self, _: &[u8]) -> Result<(), VmError> {
        Ok(())
    }

    /// Always fails: `World` pauses the guest itself, because draining the disks takes simulated time.
    async fn pause_and_drain(&self, _: migrate::PauseMode) -> Result<PausedVm, VmError> {
        Err(VmError::new("stop", "memory alone has nothing to stop"))
    }

    fn save_state(&self) -> Result<Vec<u8>, VmError> {
        Ok(self.content().registers.to_le_bytes().to_vec())
    }

    fn resume(&self) -> Result<(), VmError> {
        Ok(())
    }
}

impl TargetVm for Memory {
    fn page_count(&self) -> u64 {
        PAGES
    }

    fn write_pages(&self, first: PageIndex, data: &[u8]) -> Result<(), VmError> {
        let (mut content, start) = (self.content(), first.0 as usize * PAGE_BYTES);
        content.bytes[start..start + data.len()].copy_from_slice(data);
        let end = first.0 + (data.len() / PAGE_BYTES) as u64;
        (first.0..end).for_each(|page| content.resident.insert(PageIndex(page)));
        Ok(())
    }

    fn zero_pages(&self, range: Range<PageIndex>) -> Result<(), VmError> {
        let mut content = self.content();
        content.bytes[range.start.0 as usize * PAGE_BYTES..range.end.0 as usize * PAGE_BYTES].fill(0);
        (range.start.0..range.end.0).for_each(|page| content.resident.remove(PageIndex(page)));
        Ok(())
    }

    fn read_pages(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError> {
        self.content().copy_out(first, out);
        Ok(())
    }

    /// Marks the `missing` pages as not resident for post-copy. The fault sink is unused, because `World` reports the
    /// guest's page faults itself.
    fn begin_on_demand(&self, missing: &PageBitmap, _: FaultSink) -> Result<(), VmError> {
        let mut content = self.content();
        for page in (0..PAGES).map(PageIndex).filter(|page| missing.contains(*page)) {
            let start = page.0 as usize * PAGE_BYTES;
            content.bytes[start..start + PAGE_BYTES].fill(0);
            content.resident.remove(page);
        }
        content.missing = missing.clone();
        Ok(())
    }

    fn place_pages(&self, first: PageIndex, data: &[u8]) -> Result<(), VmError> {
        let end = first.0 + (data.len() / PAGE_BYTES) as u64;
        for page in (first.0..end).map(PageIndex) {
            let mut content = self.content();
            if !content.missing.contains(page) {
                return Err(VmError::new("place a page", format!("page {page} is there already")));
            }
            content.missing.remove(page);
        }
        self.write_pages(first, data)
    }

    fn load_state(&self, state: &[u8]) -> Result<(), VmError> {
        let registers = <[u8; 8]>::try_from(state);
        let registers = registers.map_err(|error| VmError::new("take over its state", error))?;
        self.content().registers = u64::from_le_bytes(registers);
        Ok(())
    }
}
