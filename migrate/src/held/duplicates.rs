//! Duplicate page detection: a page with the same content as an earlier one is sent as a reference to it.
//!
//! Each page gets a fingerprint, a keyed 128-bit hash (HighwayHash) that costs a fifth of blake3. Without the key, a
//! guest can't craft two contents with the same fingerprint. The reference itself carries the blake3 hash, which is
//! computed once per repeated content and which the target verifies.
//!
//! Invariants: a page is referenced only while its fingerprint still matches; a cached hash is used only for the exact
//! bytes that it was computed from.

use super::FingerprintKey;
use crate::{machine::PAGE_BYTES, proof::MemoryHash};
use highway::{HighwayHash, HighwayHasher, Key};
use types::PageIndex;

/// Number of slots in the page fingerprint table (16 bytes each, 1 MiB in total). This is enough to find duplicate
/// pages within 256 MiB of guest memory.
const TABLE_SLOTS: usize = 1 << 16;

/// Maximum number of pages whose fingerprints are remembered (3 MiB). Older pages have mostly left the other table too.
const REMEMBERED_PAGES_MAX: u64 = 2 * TABLE_SLOTS as u64;

/// Number of consecutive pages without a duplicate after which only every [`SAMPLING_INTERVAL`]th page is
/// fingerprinted. Without duplicates, fingerprinting every page would be a tenth of the sender's work.
const MISSES_MAX: u32 = 2048;

/// Once `MISSES_MAX` consecutive pages had no duplicate, only one in this many pages is fingerprinted. A new run of
/// duplicates is then detected after about this many pages.
const SAMPLING_INTERVAL: u64 = 16;

/// Number of repeated contents whose blake3 hashes are cached (256 KiB with the contents). A guest that writes many
/// identical pages uses few distinct contents at a time.
const HASH_CACHE_ENTRIES: usize = 64;

/// Keyed 128-bit hash of a guest page's content. The value 0 stands for a zero page or for unknown content.
type PageFingerprint = [u64; 2];

const NO_FINGERPRINT: PageFingerprint = [0; 2];

/// Page content that occurs more than once in guest memory, with its blake3 hash.
struct HashedContent {
    content: Box<[u8; PAGE_BYTES]>,
    hash: MemoryHash,
}

/// Index of sent pages by content, used to find duplicate pages.
pub(super) struct DuplicateIndex {
    key: FingerprintKey,
    /// Direct-mapped table of pages with the fingerprint of their last sent content. Its size is a power of two.
    fingerprints: Vec<(u64, PageFingerprint)>,
    /// Direct-mapped table from a content fingerprint to a page that was sent with that fingerprint.
    pages: Vec<Option<PageIndex>>,
    /// Cache of blake3 hashes, direct-mapped by fingerprint.
    hashed: Vec<Option<HashedContent>>,
    /// Number of page fingerprints computed since the last duplicate page was found.
    misses: u32,
}

impl DuplicateIndex {
    /// Creates an empty index for a guest of `page_count` pages.
    pub(super) fn new(page_count: u64, key: FingerprintKey) -> Self {
        let marks =
            vec![(0, NO_FINGERPRINT); page_count.min(REMEMBERED_PAGES_MAX).next_power_of_two() as usize];
        let hashed = (0..HASH_CACHE_ENTRIES).map(|_| None).collect();
        Self { key, fingerprints: marks, pages: vec![None; TABLE_SLOTS], hashed, misses: 0 }
    }

    /// Records `content` for the page and returns another page on the same stream with the same content, if one is
    /// known.
    pub(super) fn find(
        &mut self,
        page: PageIndex,
        content: &[u8],
        same_stream: impl Fn(PageIndex) -> bool,
    ) -> Option<PageIndex> {
        if self.misses >= MISSES_MAX && !page.0.is_multiple_of(SAMPLING_INTERVAL) {
            self.forget(page);
            return None;
        }
        let mark = HighwayHasher::new(Key(self.key)).hash128(content);
        let known = &mut self.pages[(mark[0] % TABLE_SLOTS as u64) as usize];
        let marks = &self.fingerprints;
        let twin = known.filter(|&twin| {
            twin != page && same_stream(twin) && marks[twin.0 as usize & (marks.len() - 1)] == (twin.0, mark)
        });
        *known = Some(twin.unwrap_or(page));
        *self.entry(page) = (page.0, mark);
        self.misses = if twin.is_some() { 0 } else { self.misses.saturating_add(1) };
        twin
    }

    /// Clears the page's fingerprint because its content has changed.
    pub(super) fn forget(&mut self, page: PageIndex) {
        let entry = self.entry(page);
        if entry.0 == page.0 {
            entry.1 = NO_FINGERPRINT;
        }
    }

    fn entry(&mut self, page: PageIndex) -> &mut (u64, PageFingerprint) {
        let slot = page.0 as usize & (self.fingerprints.len() - 1);
        &mut self.fingerprints[slot]
    }

    /// Returns the blake3 hash of the content that [`Self::find`] has just recorded for the page.
    pub(super) fn hash(&mut self, page: PageIndex, content: &[u8]) -> MemoryHash {
        let mark = self.entry(page).1;
        let known = &mut self.hashed[(mark[1] % HASH_CACHE_ENTRIES as u64) as usize];
        match known {
            Some(known) if known.content[..] == *content => known.hash,
            _ => {
                let hash = *blake3::hash(content).as_bytes();
                let content = content.try_into().expect("a page has one size");
                *known = Some(HashedContent { content: Box::new(content), hash });
                hash
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(fill: u64) -> Vec<u8> {
        fill.to_le_bytes().repeat(PAGE_BYTES / 8)
    }

    #[test]
    fn a_stretch_of_equal_pages_is_found_behind_many_that_are_not() {
        let unequal = u64::from(MISSES_MAX) + 100;
        let mut duplicates = DuplicateIndex::new(2 * unequal, [5; 4]);
        let mut send = |page: u64, fill| duplicates.find(PageIndex(page), &content(fill), |_| true);
        assert!((0..unequal).all(|page| send(page, page + 1).is_none()));
        let found: Vec<_> = (unequal..2 * unequal).map(|page| send(page, 0).is_some()).collect();
        let first = found.iter().position(|found| *found).unwrap();
        assert!(first as u64 <= 2 * SAMPLING_INTERVAL, "{first}");
        assert!(found[first..].iter().all(|found| *found), "all that follow are found, too");
    }

    #[test]
    fn a_page_without_a_mark_is_nobodys_twin() {
        let unequal = u64::from(MISSES_MAX);
        let mut duplicates = DuplicateIndex::new(unequal + 64, [5; 4]);
        let mut send = |page: u64, fill| duplicates.find(PageIndex(page), &content(fill), |_| true);
        (0..unequal).for_each(|page| assert_eq!(send(page, page + 1), None));
        // Overwrite page 5 while fingerprinting is skipped, then send its old content as page 32. Page 5 must not be
        // reported as a duplicate of page 32.
        assert_eq!(send(5, 9999), None);
        assert_eq!(send(32, 6), None);
    }

    #[test]
    fn a_hash_is_that_of_the_content_whatever_was_hashed_before() {
        let mut duplicates = DuplicateIndex::new(1000, [5; 4]);
        for round in 0..3 {
            for page in 0..1000 {
                let content = content(page % (70 + round));
                duplicates.find(PageIndex(page), &content, |_| true);
                assert_eq!(duplicates.hash(PageIndex(page), &content), *blake3::hash(&content).as_bytes());
            }
        }
        // Simulate a collision: two different contents in one cache slot.
        let (known, other) = (content(1), content(2));
        duplicates.find(PageIndex(0), &known, |_| true);
        duplicates.hash(PageIndex(0), &known);
        assert_eq!(duplicates.hash(PageIndex(0), &other), *blake3::hash(&other).as_bytes());
    }
}
