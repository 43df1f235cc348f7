//! Bitmap with one bit per guest page, used for dirty pages and other page sets.

use std::ops::Range;
use types::PageIndex;

/// Number of pages that one bitmap word covers.
pub const WORD_PAGES: u64 = 64;

/// Bitmap words per chunk, which makes 4 MiB of guest memory per dirty-log clear. Larger chunks are read longer after
/// their clear, so more pages are sent twice; smaller chunks need more calls.
pub(crate) const CHUNK_WORDS: usize = 16;

/// A set of guest pages: bit `i` of word `w` is page `64 × w + i`. Bits past the last page are never set.
///
/// The words of 1 TiB take 32 MiB, too much to scan in a migration's pause. Operations therefore skip unused chunks.
#[derive(Debug, Eq)]
pub struct PageBitmap {
    words: Vec<u64>,
    /// One bit for each chunk that may contain a page.
    used: Vec<u64>,
    pages: u64,
}

impl PartialEq for PageBitmap {
    fn eq(&self, other: &Self) -> bool {
        self.pages == other.pages && self.words == other.words
    }
}

impl Clone for PageBitmap {
    fn clone(&self) -> Self {
        let mut copy = Self::new(self.pages);
        for chunk in self.used_chunks(0..self.words.len()) {
            copy.merge(chunk.start, &self.words[chunk]);
        }
        copy
    }
}

impl PageBitmap {
    /// Creates an empty set for a VM of `pages` pages.
    #[must_use]
    pub fn new(pages: u64) -> Self {
        let words =
            usize::try_from(pages.div_ceil(WORD_PAGES)).expect("a bitmap of guest memory fits in memory");
        Self { words: vec![0; words], used: vec![0; words.div_ceil(64 * CHUNK_WORDS)], pages }
    }

    /// Returns the size of guest memory in pages.
    #[must_use]
    pub fn page_count(&self) -> u64 {
        self.pages
    }

    /// Returns the bitmap's underlying 64-bit words, with one bit per page.
    #[must_use]
    pub fn words(&self) -> &[u64] {
        &self.words
    }

    /// Adds the set bits of `words`, which begin at word `first_word`. Bits past the last page are ignored.
    pub fn merge(&mut self, first_word: usize, words: &[u64]) {
        let words = &words[..words.len().min(self.words.len().saturating_sub(first_word))];
        for (index, part) in words.chunks(CHUNK_WORDS).enumerate() {
            // Unlike `any`, this loop is vectorised.
            if part.iter().fold(0, |bits, word| bits | word) != 0 {
                let start = first_word + index * CHUNK_WORDS;
                self.words[start..].iter_mut().zip(part).for_each(|(mine, theirs)| *mine |= theirs);
                self.mark_used(start);
                self.mark_used(start + part.len() - 1);
            }
        }
        self.trim();
    }

    fn mark_used(&mut self, word: usize) {
        let chunk = word / CHUNK_WORDS;
        self.used[chunk / 64] |= 1 << (chunk % 64);
    }

    /// Returns the parts of `words` that may contain pages, one for each chunk, in ascending order.
    pub(crate) fn used_chunks(&self, words: Range<usize>) -> impl Iterator<Item = Range<usize>> {
        let (mut at, end) = (words.start, words.end.min(self.words.len()));
        std::iter::from_fn(move || {
            while at < end {
                let (start, chunk) = (at, at / CHUNK_WORDS);
                let unused = (self.used[chunk / 64] >> (chunk % 64)).trailing_zeros() as usize;
                at = (chunk + unused.clamp(1, 64 - chunk % 64)) * CHUNK_WORDS;
                if unused == 0 {
                    return Some(start..at.min(end));
                }
            }
            None
        })
    }

    /// Clears the bits past the last page.
    fn trim(&mut self) {
        let used = self.pages % WORD_PAGES;
        if used != 0
            && let Some(last) = self.words.last_mut()
        {
            *last &= (1 << used) - 1;
        }
    }

    /// Adds a page to the set.
    ///
    /// # Panics
    /// The page is not below `page_count`.
    pub fn insert(&mut self, page: PageIndex) {
        assert!(page.0 < self.pages, "page {page} of {}", self.pages);
        self.words[(page.0 / WORD_PAGES) as usize] |= 1 << (page.0 % WORD_PAGES);
        self.mark_used((page.0 / WORD_PAGES) as usize);
    }

    /// Removes a page from the set.
    pub fn remove(&mut self, page: PageIndex) {
        if let Some(word) = self.words.get_mut((page.0 / WORD_PAGES) as usize) {
            *word &= !(1 << (page.0 % WORD_PAGES));
        }
    }

    /// Returns whether the page is in the set.
    #[must_use]
    pub fn contains(&self, page: PageIndex) -> bool {
        let word = self.words.get((page.0 / WORD_PAGES) as usize).copied().unwrap_or(0);
        word & (1 << (page.0 % WORD_PAGES)) != 0
    }

    /// Removes the pages of `words`, which start at `first_word`.
    pub fn subtract(&mut self, first_word: usize, words: &[u64]) {
        self.words.iter_mut().skip(first_word).zip(words).for_each(|(own, word)| *own &= !word);
    }

    /// Removes all pages from the bitmap.
    pub fn clear(&mut self) {
        for chunk in self.used_chunks(0..self.words.len()).collect::<Vec<_>>() {
            self.clear_words(chunk);
        }
        self.used.fill(0);
    }

    /// Removes all pages covered by the given range of bitmap words.
    pub fn clear_words(&mut self, words: Range<usize>) {
        self.words[words].fill(0);
    }

    /// Adds every guest page to the set.
    pub fn fill(&mut self) {
        self.words.fill(u64::MAX);
        self.used.fill(u64::MAX);
        self.trim();
    }

    /// Returns the number of pages in the set.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count_in(0..self.words.len())
    }

    /// Returns the number of set pages in the given range of bitmap words.
    #[must_use]
    pub fn count_in(&self, words: Range<usize>) -> u64 {
        self.used_chunks(words)
            .flat_map(|chunk| &self.words[chunk])
            .map(|word| u64::from(word.count_ones()))
            .sum()
    }

    /// Returns the runs of pages that are not in the set, within the given range of bitmap words, in ascending order.
    #[must_use]
    pub fn gaps(&self, words: Range<usize>) -> Vec<Range<PageIndex>> {
        let end = (words.end as u64 * WORD_PAGES).min(self.pages);
        let (mut gaps, mut at) = (Vec::new(), words.start as u64 * WORD_PAGES);
        for run in self.runs(words) {
            if at < run.start.0 {
                gaps.push(PageIndex(at)..run.start);
            }
            at = run.end.0;
        }
        if at < end {
            gaps.push(PageIndex(at)..PageIndex(end));
        }
        gaps
    }

    /// Returns the runs of consecutive set pages within the given range of bitmap words, in ascending order.
    #[must_use]
    pub fn runs(&self, words: Range<usize>) -> Vec<Range<PageIndex>> {
        let mut runs: Vec<Range<PageIndex>> = Vec::new();
        for index in self.used_chunks(words).flatten() {
            let mut word = self.words[index];
            let base = index as u64 * WORD_PAGES;
            while word != 0 {
                let start = word.trailing_zeros();
                let length = (word >> start).trailing_ones();
                push_run(&mut runs, base + u64::from(start)..base + u64::from(start + length));
                word = if start + length == 64 { 0 } else { word >> (start + length) << (start + length) };
            }
        }
        runs
    }
}

/// Appends `run`, merging it with the last run if they are adjacent.
fn push_run(runs: &mut Vec<Range<PageIndex>>, run: Range<u64>) {
    match runs.last_mut() {
        Some(last) if last.end.0 == run.start => last.end = PageIndex(run.end),
        _ => runs.push(PageIndex(run.start)..PageIndex(run.end)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_join_over_word_borders_and_end_at_the_last_page() {
        let mut bitmap = PageBitmap::new(130);
        for page in [0, 3, 62, 63, 64, 65, 129] {
            bitmap.insert(PageIndex(page));
        }
        let runs: Vec<_> = bitmap.runs(0..9).into_iter().map(|run| (run.start.0, run.end.0)).collect();
        assert_eq!(runs, [(0, 1), (3, 4), (62, 66), (129, 130)]);
        let gaps: Vec<_> = bitmap.gaps(0..9).into_iter().map(|run| (run.start.0, run.end.0)).collect();
        assert_eq!(gaps, [(1, 3), (4, 62), (66, 129)]);
        assert_eq!(bitmap.gaps(1..2), [PageIndex(66)..PageIndex(128)]);
        bitmap.fill();
        assert!(bitmap.gaps(0..9).is_empty());
        assert_eq!(bitmap.count(), 130);
        assert_eq!(bitmap.runs(0..3), [PageIndex(0)..PageIndex(130)]);
    }

    #[test]
    fn a_few_pages_of_a_tib_take_a_few_steps() {
        let (mut bitmap, all) = (PageBitmap::new(1 << 28), 0..1 << 22);
        bitmap.fill();
        bitmap.clear();
        bitmap.merge(0, &vec![0; all.end]);
        bitmap.merge(1023, &[1, 1]);
        bitmap.insert(PageIndex((1 << 28) - 1));
        let chunks: Vec<_> = bitmap.clone().used_chunks(all.clone()).collect();
        assert_eq!(chunks, [1008..1024, 1024..1040, all.end - 16..all.end]);
    }

    proptest::proptest! {
        #[test]
        fn skipping_chunks_loses_no_page(
            merges in proptest::collection::vec((0..3100_usize, proptest::collection::vec(0..3_u64, 0..40)), 0..9),
            (start, end) in (0..1500_usize, 1500..3000_usize),
        ) {
            let (mut bitmap, mut plain) = (PageBitmap::new(3000 * 64), vec![0; 3000]);
            for (first, words) in &merges {
                bitmap.merge(*first, words);
                plain.iter_mut().skip(*first).zip(words).for_each(|(mine, theirs)| *mine |= theirs);
            }
            assert_eq!(bitmap.clone().words(), plain);
            let count: u32 = plain[start..end].iter().map(|word| word.count_ones()).sum();
            assert_eq!(bitmap.count_in(start..end), u64::from(count));
            bitmap.clear();
            assert_eq!(bitmap, PageBitmap::new(3000 * 64));
        }
    }

    #[test]
    fn bits_past_the_last_page_are_dropped_on_merge() {
        let mut bitmap = PageBitmap::new(65);
        bitmap.merge(1, &[u64::MAX, u64::MAX]);
        assert_eq!(bitmap.count(), 1);
        assert!(bitmap.contains(PageIndex(64)));
        assert!(!bitmap.contains(PageIndex(1 << 40)));
    }
}
