//! Set of post-copy pages that remain to be sent, shared by the background sender and the urgent sender.
//!
//! The background sender takes each page at most once, piece by piece, and skips pages that were sent urgently. A
//! faulted page is sent immediately even if the background sender has taken it, because background pages can sit in
//! queues for a long time; the target drops the second copy.

use crate::bitmap::{CHUNK_WORDS, PageBitmap, WORD_PAGES};
use std::{
    ops::Range,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
};
use types::PageIndex;

/// Size of one chunk of the background post-copy transfer, in bitmap words: 1 MiB of guest memory. Smaller chunks
/// follow the guest's accesses more closely but need more calls.
const PIECE_WORDS: usize = 4;
const _: () = assert!(CHUNK_WORDS.is_multiple_of(PIECE_WORDS));

/// Lock-free set of unsent post-copy pages. Pages are only ever removed.
#[derive(Debug)]
pub struct Unsent {
    /// The bitmap index of each entry in `words` and `urgent`, ascending. Unused chunks have no entries.
    indexes: Vec<usize>,
    words: Vec<AtomicU64>,
    /// Bitmap of the missing pages that have not yet been sent urgently, that is, in response to a page fault on the
    /// target.
    urgent: Vec<AtomicU64>,
    /// Entry of `words` at which the background sender continues. A page fault moves it to the faulted page,
    /// since the next faults are likely nearby.
    next: AtomicUsize,
}

impl Unsent {
    /// Creates a set in which all of `pages` are unsent.
    #[must_use]
    pub fn new(pages: &PageBitmap) -> Self {
        let indexes: Vec<_> = pages.used_chunks(0..pages.words().len()).flatten().collect();
        let copy = || indexes.iter().map(|at| AtomicU64::new(pages.words()[*at])).collect();
        Self { words: copy(), urgent: copy(), indexes, next: AtomicUsize::new(0) }
    }

    /// Marks a page that the target faulted on as sent urgently. Returns false if it was marked before or was never
    /// missing.
    pub fn take(&self, page: PageIndex) -> bool {
        let Ok(index) = self.indexes.binary_search(&((page.0 / WORD_PAGES) as usize)) else { return false };
        let (word, urgent) = (&self.words[index], &self.urgent[index]);
        let bit = 1 << (page.0 % WORD_PAGES);
        // Relaxed ordering is enough: the bits guard no other data, and the paused guest's memory does not change.
        word.fetch_and(!bit, Ordering::Relaxed);
        let is_first = urgent.fetch_and(!bit, Ordering::Relaxed) & bit != 0;
        self.next.store(index, Ordering::Relaxed);
        is_first
    }

    /// Moves the unsent pages of the next non-empty chunk of the bitmap into `into`, and returns that chunk's word
    /// range.
    pub fn take_piece(&self, into: &mut PageBitmap) -> Option<Range<usize>> {
        let pieces = self.words.len().div_ceil(PIECE_WORDS);
        let start = self.next.load(Ordering::Relaxed) / PIECE_WORDS;
        for piece in (start..pieces).chain(0..start.min(pieces)) {
            let words = piece * PIECE_WORDS..((piece + 1) * PIECE_WORDS).min(self.words.len());
            let taken: Vec<u64> =
                self.words[words.clone()].iter().map(|word| word.swap(0, Ordering::Relaxed)).collect();
            if taken.iter().any(|word| *word != 0) {
                let first = self.indexes[words.start];
                into.merge(first, &taken);
                // Advance the background sender's position, unless a page fault has moved it in the meantime.
                let from = start * PIECE_WORDS;
                let _ = self.next.try_update(Ordering::Relaxed, Ordering::Relaxed, |next| {
                    (next / PIECE_WORDS * PIECE_WORDS == from).then_some(words.end)
                });
                return Some(first..first + taken.len());
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(pages: u64) -> PageBitmap {
        let mut all = PageBitmap::new(pages);
        all.fill();
        all
    }

    #[test]
    fn every_page_is_taken_and_none_by_the_background_that_was_urgent() {
        let unsent = Unsent::new(&all(5000));
        let (mut background, mut urgent) = (PageBitmap::new(5000), PageBitmap::new(5000));
        for page in (0..5000).step_by(7).map(PageIndex) {
            let was_taken = background.contains(page);
            assert!(unsent.take(page), "{page} is waited for, whoever has taken it");
            urgent.insert(page);
            let before = background.clone();
            if page.0 % 2 == 0 {
                unsent.take_piece(&mut background);
            }
            assert!(was_taken || !background.contains(page), "{page} was sent already");
            assert!((0..5000).map(PageIndex).all(|page| {
                let is_new = background.contains(page) && !before.contains(page);
                !is_new || !urgent.contains(page)
            }));
        }
        while unsent.take_piece(&mut background).is_some() {}
        assert!((0..5000).map(PageIndex).all(|page| background.contains(page) || urgent.contains(page)));
        assert!(!unsent.take(PageIndex(7)), "once is enough");
        assert!(unsent.take(PageIndex(3)) && !unsent.take(PageIndex(1 << 40)));
    }

    #[test]
    fn scattered_pages_of_a_large_guest_keep_their_positions() {
        let (mut missing, mut taken) = (PageBitmap::new(1 << 28), PageBitmap::new(1 << 28));
        let pages = [5, 70_000, 1 << 27].map(PageIndex);
        pages.iter().for_each(|page| missing.insert(*page));
        let unsent = Unsent::new(&missing);
        assert_eq!(unsent.words.len(), 3 * CHUNK_WORDS);
        assert!(unsent.take(pages[1]) && !unsent.take(PageIndex(1 << 20)));
        let starts: Vec<_> =
            std::iter::from_fn(|| unsent.take_piece(&mut taken)).map(|words| words.start).collect();
        assert_eq!(starts, [1 << 21, 0]);
        assert_eq!(pages.map(|page| taken.contains(page)), [true, false, true]);
    }

    #[test]
    fn the_background_goes_on_behind_the_page_that_was_asked_for() {
        let unsent = Unsent::new(&all(100 * 64 * PIECE_WORDS as u64));
        let mut taken = PageBitmap::new(100 * 64 * PIECE_WORDS as u64);
        assert_eq!(unsent.take_piece(&mut taken), Some(0..PIECE_WORDS));
        unsent.take(PageIndex(50 * 64 * PIECE_WORDS as u64 + 9));
        assert_eq!(unsent.take_piece(&mut taken), Some(50 * PIECE_WORDS..51 * PIECE_WORDS));
        assert_eq!(unsent.take_piece(&mut taken), Some(51 * PIECE_WORDS..52 * PIECE_WORDS));
    }
}
