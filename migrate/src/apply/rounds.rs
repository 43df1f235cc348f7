//! The round in which each page was last received. A page that arrives only once takes one bit.

use crate::{
    bitmap::{PageBitmap, WORD_PAGES},
    sparse::SparseTable,
};
use types::PageIndex;

#[derive(Debug)]
pub(super) struct PageRounds {
    received: PageBitmap,
    rounds_after_first: SparseTable<u32>,
}

impl PageRounds {
    pub(super) fn new(page_count: u64) -> Self {
        Self { received: PageBitmap::new(page_count), rounds_after_first: SparseTable::new(page_count) }
    }

    /// Returns 0 for a page that has not arrived.
    pub(super) fn get(&self, page: u64) -> u32 {
        if self.received.contains(PageIndex(page)) { self.rounds_after_first.get(page) + 1 } else { 0 }
    }

    pub(super) fn set(&mut self, page: u64, round: u32) {
        if let Some(after_first) = round.checked_sub(1) {
            self.received.insert(PageIndex(page));
            self.rounds_after_first.set(page, after_first);
        }
    }

    pub(super) fn first_missing(&self) -> Option<PageIndex> {
        let (index, word) = (0..).zip(self.received.words()).find(|(_, word)| **word != u64::MAX)?;
        Some(PageIndex(index * WORD_PAGES + u64::from(word.trailing_ones())))
            .filter(|page| page.0 < self.received.page_count())
    }
}
