//! Memory verification: checks that source and target hold the same memory, using a two-level blake3 tree over all
//! non-zero pages.
//!
//! ```text
//! page hash   = blake3(page)
//! group       = blake3( (u64 page index │ page hash) for every non-zero page of the group, ascending )
//! root        = blake3( "pool memory 1" │ u64 page count │ (u32 group index │ group) for every non-empty group )
//! ```
//! Zero pages are omitted, so it does not matter whether either side has allocated them. The group hashes are sent with
//! the root, so that a mismatch identifies the first range of pages that differs.
//!
//! Full verification: the target keeps the hash of every page as it arrives ([`PageHashes`]) and only combines them,
//! while the source hashes all of its memory after pausing the VM ([`hash_memory`]). A lost dirty bit shows up as a
//! mismatch.
//!
//! Sampled verification covers only the pages of a [`Sample`] known to both sides. The source also keeps the hashes of
//! the sampled pages that it sent, and reads these pages again after pausing the VM ([`PageHashes::first_changed`]).
//! Sampling exists because hashing every page makes up a third of a migration's CPU cost.

mod speed;

pub use speed::hash_bytes_per_s;

use crate::{
    bitmap::PageBitmap,
    machine::{PAGE_BYTES, SourceVm, VmError},
    sparse::SparseTable,
};
use serde::{Deserialize, Serialize};
use std::{
    ops::Range,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
};
use types::PageIndex;

/// Maximum number of page groups in a memory hash, which bounds the message to 36 KiB for any guest size.
pub const GROUPS_MAX: usize = 1024;

/// Minimum number of pages in a group that memory verification hashes together. At 2 MiB, it locates a mismatch in a
/// small guest precisely.
const GROUP_PAGES_MIN: u64 = 512;

/// Number of pages hashed when memory is verified by sample. Hashing these 4 MiB takes 2 ms and overlaps with the
/// target applying the last pages.
pub const SAMPLE_PAGES: u64 = 1024;

/// Pages read at a time for hashing: 64 KiB stays in the CPU cache between the copy and the hash.
const READ_PAGES: u64 = 16;

/// blake3 hash of a page, a group of pages or a whole guest memory.
pub type MemoryHash = [u8; 32];

static ZERO_PAGE: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// Returns whether a page contains only zero bytes.
#[must_use]
pub fn is_zero(page: &[u8]) -> bool {
    page == ZERO_PAGE
}

/// Root hash of a guest's memory, together with the hashes of its page groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryProof {
    /// Root hash. The source and target of a migration compute the same value exactly if all covered pages are equal.
    pub root: MemoryHash,
    /// Index and hash of every page group that contains a non-zero page, in ascending order of index.
    pub groups: Vec<(u32, MemoryHash)>,
}

impl MemoryProof {
    fn from_groups(page_count: u64, groups: Vec<(u32, MemoryHash)>) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(b"pool memory 1");
        hasher.update(&page_count.to_le_bytes());
        for (index, hash) in &groups {
            hasher.update(&index.to_le_bytes());
            hasher.update(hash);
        }
        Self { root: *hasher.finalize().as_bytes(), groups }
    }

    /// Compares the hashes of two memories, and returns the page range of the first group of pages that differs.
    /// Returns `None` if the memories are equal.
    #[must_use]
    pub fn first_difference(&self, other: &Self, page_count: u64) -> Option<Range<PageIndex>> {
        if self.root == other.root {
            return None;
        }
        let common =
            self.groups.iter().zip(&other.groups).take_while(|(mine, theirs)| mine == theirs).count();
        let next = |proof: &Self| proof.groups.get(common).map(|(index, _)| *index);
        let group = match (next(self), next(other)) {
            (Some(mine), Some(theirs)) => mine.min(theirs),
            (Some(only), None) | (None, Some(only)) => only,
            (None, None) => 0,
        };
        Some(group_range(page_count, group))
    }
}

fn group_pages(page_count: u64) -> u64 {
    page_count.div_ceil(GROUPS_MAX as u64).next_power_of_two().max(GROUP_PAGES_MIN)
}

fn group_range(page_count: u64, group: u32) -> Range<PageIndex> {
    let pages = group_pages(page_count);
    let start = (u64::from(group) * pages).min(page_count);
    PageIndex(start)..PageIndex((start + pages).min(page_count))
}

fn group_count(page_count: u64) -> u32 {
    u32::try_from(page_count.div_ceil(group_pages(page_count))).expect("at most GROUPS_MAX")
}

/// Computes the hash of a page group incrementally, page by page.
struct GroupHasher {
    hasher: blake3::Hasher,
    is_empty: bool,
}

impl GroupHasher {
    fn new() -> Self {
        Self { hasher: blake3::Hasher::new(), is_empty: true }
    }

    fn add(&mut self, page: u64, hash: &MemoryHash) {
        self.hasher.update(&page.to_le_bytes());
        self.hasher.update(hash);
        self.is_empty = false;
    }

    fn finish(&self) -> Option<MemoryHash> {
        if self.is_empty { None } else { Some(*self.hasher.finalize().as_bytes()) }
    }
}

/// The pages that memory verification covers: `first`, and every `stride`-th page after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    stride: u64,
    first: u64,
}

impl Sample {
    /// The memory verification sample that covers every page.
    pub const ALL: Self = Self { stride: 1, first: 0 };

    /// Picks about [`SAMPLE_PAGES`] evenly spaced pages, with a start offset derived from `seed`.
    #[must_use]
    pub fn pick(page_count: u64, seed: u64) -> Self {
        let stride = page_count.div_ceil(SAMPLE_PAGES).max(1);
        Self { stride, first: seed % stride }
    }

    /// Returns whether the page is among those sampled for memory verification. Never panics on invalid fields, because
    /// the `Sample` may come from the migration peer.
    #[must_use]
    pub fn contains(self, page: PageIndex) -> bool {
        page.0 >= self.first && (page.0 - self.first).is_multiple_of(self.stride.max(1))
    }

    /// Returns the number of sampled pages below `page`.
    fn count_below(self, page: u64) -> u64 {
        page.saturating_sub(self.first).div_ceil(self.stride.max(1))
    }

    /// Returns the sampled pages in `pages`, each after its position in the sample.
    fn within(self, pages: Range<u64>) -> impl Iterator<Item = (u64, u64)> {
        (self.count_below(pages.start)..self.count_below(pages.end))
            .map(move |at| (at, self.first + at * self.stride.max(1)))
    }

    fn pages(self, page_count: u64) -> impl Iterator<Item = PageIndex> {
        self.within(0..page_count).map(|(_, page)| PageIndex(page))
    }
}

/// Per-page hashes of guest memory, updated as pages are sent or received, with cached group hashes.
#[derive(Debug, Clone)]
pub struct PageHashes {
    /// Hash of each sampled page, in order. An all-zero value marks a zero page; no real page hashes to it.
    hashes: SparseTable<MemoryHash>,
    page_count: u64,
    groups: Vec<Group>,
    group_pages: u64,
    /// The subset of guest pages whose hashes are tracked.
    sample: Sample,
}

#[derive(Debug, Clone, Copy)]
struct Group {
    hash: Option<MemoryHash>,
    /// Whether any page in this group of pages has changed since `hash` was computed.
    is_stale: bool,
}

/// Hash value that marks an all-zero page.
pub const ZERO_MARK: MemoryHash = [0; 32];

impl PageHashes {
    /// Creates the page hashes for a guest memory that is all zeros.
    #[must_use]
    pub fn new(page_count: u64) -> Self {
        Self::sampled(page_count, Sample::ALL)
    }

    /// Like [`Self::new`], but tracks only the pages of `sample` and ignores updates to all others.
    #[must_use]
    pub fn sampled(page_count: u64, sample: Sample) -> Self {
        let groups = vec![Group { hash: None, is_stale: false }; group_count(page_count) as usize];
        let hashes = SparseTable::new(sample.count_below(page_count));
        Self { hashes, groups, page_count, group_pages: group_pages(page_count), sample }
    }

    /// Hashes the current content of `memory`. Returns `None` if more than `pages_max` pages are non-zero.
    ///
    /// # Errors
    /// Memory could not be read.
    pub fn of<M: HashedMemory>(memory: &M, pages_max: u64) -> Result<Option<Self>, VmError> {
        let mut hashes = Self::new(memory.page_count());
        let mut left = pages_max;
        let found = each_page(memory, PageIndex(0)..PageIndex(memory.page_count()), |page, content| {
            let has_room = left > 0;
            left = left.saturating_sub(1);
            if has_room {
                hashes.set(PageIndex(page), content);
            }
            has_room
        })?;
        Ok(found.then_some(hashes))
    }

    /// Hashes the current content of the sampled pages of `memory`.
    ///
    /// # Errors
    /// Memory could not be read.
    pub fn of_sample<M: HashedMemory>(memory: &M, sample: Sample) -> Result<Self, VmError> {
        let mut hashes = Self::sampled(memory.page_count(), sample);
        let mut content = [0; PAGE_BYTES];
        for page in sample.pages(memory.page_count()) {
            memory.read(page, &mut content)?;
            hashes.set(page, &content);
        }
        Ok(hashes)
    }

    /// Returns a copy that contains only the hashes of the pages in `sample`.
    #[must_use]
    pub fn restricted(&self, sample: Sample) -> Self {
        let mut some = Self::sampled(self.page_count(), sample);
        sample.pages(self.page_count()).for_each(|page| some.set_hash(page, *self.get(page)));
        some
    }

    /// Returns the size of the memory in pages.
    #[must_use]
    pub fn page_count(&self) -> u64 {
        self.page_count
    }

    /// Returns the subset of pages whose hashes are kept for memory verification.
    #[must_use]
    pub fn sample(&self) -> Sample {
        self.sample
    }

    /// Returns the hash of a page; all zero for a zero page.
    ///
    /// # Panics
    /// The page is outside of the memory.
    #[must_use]
    pub fn get(&self, page: PageIndex) -> &MemoryHash {
        if self.sample.contains(page) { self.hashes.get(self.sample.count_below(page.0)) } else { &ZERO_MARK }
    }

    /// Hashes a page's new content, if the page is in the sample for memory verification.
    ///
    /// # Panics
    /// The page is outside of the memory.
    pub fn set(&mut self, page: PageIndex, content: &[u8]) {
        if self.sample.contains(page) {
            self.set_hash(page, hash_page(content));
        }
    }

    /// Stores a page's hash if the page is among those sampled for memory verification.
    ///
    /// # Panics
    /// Panics if the page is outside guest memory.
    pub fn set_hash(&mut self, page: PageIndex, hash: MemoryHash) {
        if !self.sample.contains(page) {
            return;
        }
        self.hashes.set(self.sample.count_below(page.0), hash);
        self.groups[(page.0 / self.group_pages) as usize].is_stale = true;
    }

    /// Marks the page as a zero page.
    ///
    /// # Panics
    /// The page is outside of the memory.
    pub fn set_zero(&mut self, page: PageIndex) {
        self.set_zeros(page.0..page.0 + 1);
    }

    pub(crate) fn set_zeros(&mut self, pages: Range<u64>) {
        for (at, page) in self.sample.within(pages) {
            if *self.hashes.get(at) != ZERO_MARK {
                self.set_hash(PageIndex(page), ZERO_MARK);
            }
        }
    }

    /// Recomputes the stale group hashes, so that less work is left for [`Self::combine`].
    pub fn settle(&mut self) {
        let page_count = self.page_count;
        for (index, group) in (0..).zip(&mut self.groups) {
            if !std::mem::take(&mut group.is_stale) {
                continue;
            }
            let range = group_range(page_count, index);
            let mut hasher = GroupHasher::new();
            for (at, page) in self.sample.within(range.start.0..range.end.0) {
                let hash = self.hashes.get(at);
                if *hash != ZERO_MARK {
                    hasher.add(page, hash);
                }
            }
            group.hash = hasher.finish();
        }
    }

    /// Combines the current page hashes into the root and group hashes.
    #[must_use]
    pub fn combine(&mut self) -> MemoryProof {
        self.settle();
        let groups = (0..).zip(&self.groups);
        let groups = groups.filter_map(|(index, group)| group.hash.map(|hash| (index, hash)));
        MemoryProof::from_groups(self.page_count, groups.collect())
    }

    /// Reads the sampled pages again and returns the first one that no longer matches its hash. Pages in `except` are
    /// skipped.
    ///
    /// # Errors
    /// Memory could not be read.
    pub fn first_changed<M: HashedMemory>(
        &self,
        memory: &M,
        except: &PageBitmap,
    ) -> Result<Option<PageIndex>, VmError> {
        let pages = memory.page_count();
        // A small sample is read in less time than a thread needs to start.
        let threads = if self.sample == Sample::ALL { proof_threads() as u64 } else { 1 };
        let part = |index: u64| {
            self.first_changed_within(memory, except, pages * index / threads..pages * (index + 1) / threads)
        };
        std::thread::scope(|scope| {
            let others = Vec::from_iter((1..threads).map(|index| scope.spawn(move || part(index))));
            let others = others.into_iter().map(|thread| thread.join().expect("hashing does not panic"));
            std::iter::once(part(0)).chain(others).find_map(Result::transpose).transpose()
        })
    }

    fn first_changed_within<M: HashedMemory>(
        &self,
        memory: &M,
        except: &PageBitmap,
        pages: Range<u64>,
    ) -> Result<Option<PageIndex>, VmError> {
        let mut content = [0; PAGE_BYTES];
        for page in self.sample.within(pages).map(|(_, page)| PageIndex(page)) {
            let kept = self.get(page);
            // Skip non-resident zero pages, because reading them would allocate memory.
            let next = PageIndex(page.0 + 1);
            if except.contains(page) || (kept == &ZERO_MARK && memory.present(page..next)?.is_empty()) {
                continue;
            }
            memory.read(page, &mut content)?;
            let found = hash_page(&content);
            if found != *kept && !(found == ZERO_MARK && memory.drops_free_pages()) {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }
}

/// Returns the hash of a page's content; all zero for a zero page.
#[must_use]
pub fn hash_page(content: &[u8]) -> MemoryHash {
    if is_zero(content) { ZERO_MARK } else { *blake3::hash(content).as_bytes() }
}

/// Guest memory that can be hashed, on the source or on the target.
pub trait HashedMemory: Sync {
    /// Returns the size of guest memory in pages.
    fn page_count(&self) -> u64;
    /// Returns the parts of `range` that may contain non-zero pages.
    ///
    /// # Errors
    /// The VM's memory can't be examined.
    fn present(&self, range: Range<PageIndex>) -> Result<Vec<Range<PageIndex>>, VmError>;
    /// Copies whole pages into `out`.
    ///
    /// # Errors
    /// The VM's memory can't be read.
    fn read(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError>;
    /// See [`SourceVm::drops_free_pages`].
    fn drops_free_pages(&self) -> bool {
        false
    }
}

/// Adapter that exposes the source VM's memory for hashing.
#[derive(Debug)]
pub struct SourceMemory<'a, V>(pub &'a V);

impl<V: SourceVm> HashedMemory for SourceMemory<'_, V> {
    fn page_count(&self) -> u64 {
        self.0.page_count()
    }
    fn present(&self, range: Range<PageIndex>) -> Result<Vec<Range<PageIndex>>, VmError> {
        self.0.resident(range)
    }
    fn read(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError> {
        self.0.read_pages(first, out)
    }
    fn drops_free_pages(&self) -> bool {
        self.0.drops_free_pages()
    }
}

fn hash_group<M: HashedMemory>(memory: &M, group: u32) -> Result<Option<MemoryHash>, VmError> {
    let mut hasher = GroupHasher::new();
    each_page(memory, group_range(memory.page_count(), group), |page, content| {
        hasher.add(page, blake3::hash(content).as_bytes());
        true
    })?;
    Ok(hasher.finish())
}

/// Calls `show` for each non-zero page in `range`, in order, until `show` returns false. Returns whether all pages were
/// visited.
fn each_page<M: HashedMemory>(
    memory: &M,
    range: Range<PageIndex>,
    mut show: impl FnMut(u64, &[u8]) -> bool,
) -> Result<bool, VmError> {
    let mut buffer = vec![0; READ_PAGES as usize * PAGE_BYTES];
    for run in memory.present(range)? {
        let mut first = run.start.0;
        while first < run.end.0 {
            let pages = READ_PAGES.min(run.end.0 - first);
            let bytes = &mut buffer[..pages as usize * PAGE_BYTES];
            memory.read(PageIndex(first), bytes)?;
            for (page, content) in (first..).zip(bytes.chunks_exact(PAGE_BYTES)) {
                if !is_zero(content) && !show(page, content) {
                    return Ok(false);
                }
            }
            first += pages;
        }
    }
    Ok(true)
}

/// Returns the number of threads that hash memory while the VM is paused.
#[must_use]
pub fn proof_threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Hashes the current memory on `threads` threads. Returns `None` if `stop` was set in the meantime.
///
/// # Errors
/// Memory could not be read.
pub fn hash_memory<M: HashedMemory>(
    memory: &M,
    threads: usize,
    stop: &AtomicBool,
) -> Result<Option<MemoryProof>, VmError> {
    let count = group_count(memory.page_count());
    let next = AtomicU32::new(0);
    let found = Mutex::new(Ok(Vec::new()));
    let work = || {
        let mut mine = Vec::new();
        loop {
            let group = next.fetch_add(1, Ordering::Relaxed);
            if group >= count || stop.load(Ordering::Relaxed) {
                break;
            }
            match hash_group(memory, group) {
                Ok(hash) => mine.extend(hash.map(|hash| (group, hash))),
                Err(error) => {
                    next.store(count, Ordering::Relaxed);
                    *found.lock().expect("no thread panics with the lock") = Err(error);
                    return;
                }
            }
        }
        if let Ok(all) = found.lock().expect("no thread panics with the lock").as_mut() {
            all.extend(mine);
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..threads.max(1) {
            scope.spawn(work);
        }
        work();
    });
    let mut groups = found.into_inner().expect("no thread panics with the lock")?;
    if stop.load(Ordering::Relaxed) {
        return Ok(None);
    }
    groups.sort_unstable_by_key(|(index, _)| *index);
    Ok(Some(MemoryProof::from_groups(memory.page_count(), groups)))
}

#[cfg(test)]
mod tests;
