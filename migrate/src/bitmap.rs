//! Bitmap with one bit per guest page, used for dirty pages and other page sets.

use std::ops::Range;
use types::PageIndex;

/// Number of pages that one bitmap word covers.
pub const WORD_PAGES: u64 = 64;

/// A set of guest pages: bit `i` of word `w` is page `64 × w + i`. Bits past the last page are never set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageBitmap {
    words: Vec<u64>,
    pages: u64,
}

impl PageBitmap {
    /// Creates an empty set for a VM of `pages` pages.
    #[must_use]
    pub fn new(pages: u64) -> Self {
        let words =
            usize::try_from(pages.div_ceil(WORD_PAGES)).expect("a bitmap of guest memory fits in memory");
        Self { words: vec![0; words], pages }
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
        for (mine, theirs) in self.words.iter_mut().skip(first_word).zip(words) {
            *mine |= theirs;
        }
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

    /// Removes all pages from the bitmap.
    pub fn clear(&mut self) {
        self.words.fill(0);
    }

    /// Removes all pages covered by the given range of bitmap words.
    pub fn clear_words(&mut self, words: Range<usize>) {
        self.words[words].fill(0);
    }

    /// Adds every guest page to the set.
    pub fn fill(&mut self) {
        self.words.fill(u64::MAX);
        // Clears the bits past the last page.
        self.merge(0, &[]);
    }

    /// Returns the number of pages in the set.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count_in(0..self.words.len())
    }

    /// Returns the number of set pages in the given range of bitmap words.
    #[must_use]
    pub fn count_in(&self, words: Range<usize>) -> u64 {
        self.words[words].iter().map(|word| u64::from(word.count_ones())).sum()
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
        for index in words.start..words.end.min(self.words.len()) {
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
    fn bits_past_the_last_page_are_dropped_on_merge() {
        let mut bitmap = PageBitmap::new(65);
        bitmap.merge(1, &[u64::MAX, u64::MAX]);
        assert_eq!(bitmap.count(), 1);
        assert!(bitmap.contains(PageIndex(64)));
        assert!(!bitmap.contains(PageIndex(1 << 40)));
    }
}
