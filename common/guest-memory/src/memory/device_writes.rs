//! The dirty bitmap of the pages that devices write.
//!
//! vm-memory's own bitmap can be read only by resetting it, with a locked instruction for each word. This one is fetched
//! and cleared separately, like KVM's log, and a fetch skips the memory that no device has written.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use types::limits::BLOCK_BYTES;
use vm_memory::bitmap::{Bitmap, NewBitmap, RefSlice, WithBitmapSlice};

/// Number of words that a fetch skips at once: 16 MiB of memory.
const GROUP_WORDS: usize = 64;

/// The dirty bitmap of one memory region. A page must be marked after it is written, and cleared before it is read.
#[derive(Debug, Default)]
pub struct DeviceWrites {
    words: Box<[AtomicU64]>,
    /// Whether each group of words was marked since the last reset.
    groups: Box<[AtomicBool]>,
    pages: usize,
}

impl DeviceWrites {
    /// Clears all bits.
    pub fn reset(&self) {
        for (is_marked, words) in self.groups.iter().zip(self.words.chunks(GROUP_WORDS)) {
            // The order is the reverse of `mark_dirty`, so a bit that survives has its group marked.
            if is_marked.swap(false, SeqCst) {
                words.iter().for_each(|word| word.store(0, SeqCst));
            }
        }
    }

    /// ORs the bitmap into `into`.
    pub fn fetch(&self, into: &mut [u64]) {
        let parts = into.chunks_mut(GROUP_WORDS).zip(self.words.chunks(GROUP_WORDS));
        for ((into, words), _) in parts.zip(&self.groups).filter(|(_, is_marked)| is_marked.load(SeqCst)) {
            into.iter_mut().zip(words).for_each(|(into, word)| *into |= word.load(SeqCst));
        }
    }

    /// Clears the bits that are set in `masks`, which begin at word `first`.
    pub fn clear(&self, first: usize, masks: &[u64]) {
        for (word, mask) in self.words.iter().skip(first).zip(masks) {
            word.fetch_and(!mask, SeqCst);
        }
    }
}

impl<'a> WithBitmapSlice<'a> for DeviceWrites {
    type S = RefSlice<'a, Self>;
}

impl Bitmap for DeviceWrites {
    fn mark_dirty(&self, offset: usize, len: usize) {
        if len == 0 {
            return;
        }
        for page in offset / BLOCK_BYTES..offset.saturating_add(len).div_ceil(BLOCK_BYTES).min(self.pages) {
            self.words[page / 64].fetch_or(1 << (page % 64), SeqCst);
            let is_marked = &self.groups[page / 64 / GROUP_WORDS];
            if !is_marked.load(SeqCst) {
                is_marked.store(true, SeqCst);
            }
        }
    }

    fn dirty_at(&self, offset: usize) -> bool {
        let page = offset / BLOCK_BYTES;
        self.words.get(page / 64).is_some_and(|word| word.load(SeqCst) & (1 << (page % 64)) != 0)
    }

    fn slice_at(&self, offset: usize) -> RefSlice<'_, Self> {
        RefSlice::new(self, offset)
    }
}

impl NewBitmap for DeviceWrites {
    fn with_len(len: usize) -> Self {
        let pages = len.div_ceil(BLOCK_BYTES);
        Self {
            words: (0..pages.div_ceil(64)).map(|_| AtomicU64::new(0)).collect(),
            groups: (0..pages.div_ceil(64 * GROUP_WORDS)).map(|_| AtomicBool::new(false)).collect(),
            pages,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_stays_dirty_until_its_bit_is_cleared() {
        let bitmap = DeviceWrites::with_len(9000 * BLOCK_BYTES);
        let dirty = || {
            let mut words = [0; 141];
            bitmap.fetch(&mut words);
            (0..141 * 64).filter(|page| words[page / 64] >> (page % 64) & 1 == 1).collect::<Vec<_>>()
        };
        bitmap.slice_at(4095 * BLOCK_BYTES).mark_dirty(BLOCK_BYTES - 1, 2);
        bitmap.mark_dirty(8999 * BLOCK_BYTES, usize::MAX);
        bitmap.mark_dirty(5, 0);
        assert_eq!([dirty(), dirty()], [[4095, 4096, 8999]; 2]);
        bitmap.clear(63, &[1, 1]);
        assert_eq!(dirty(), [4095, 8999]);
        bitmap.reset();
        bitmap.mark_dirty(0, BLOCK_BYTES);
        assert_eq!(dirty(), [0]);
    }
}
