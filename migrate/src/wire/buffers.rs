//! Pool of reusable batch buffers.
//!
//! A batch is too large for the allocator's caches, so a fresh buffer would cost a page fault and a page clear for
//! every 4 KiB sent. A buffer therefore returns to its pool when the link releases it, on whichever thread that
//! happens.

use super::sizes::{BATCH_BYTES_MAX, BATCH_PREFIX_BYTES};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Maximum number of free batch buffers kept for reuse. It covers the batches that two connections have in flight or
/// queued; more would only waste memory.
const KEPT_MAX: usize = 128;

/// Pool of free batch buffers. Clones share the same pool.
#[derive(Debug, Clone, Default)]
pub struct BatchBuffers {
    free: Arc<Mutex<Vec<Box<[u8]>>>>,
}

impl BatchBuffers {
    fn free(&self) -> MutexGuard<'_, Vec<Box<[u8]>>> {
        // Ignore lock poisoning: the free list stays valid after a panic.
        self.free.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns an empty buffer. Its spare capacity may contain data from an earlier use.
    pub(super) fn take(&self) -> Buffer {
        let free = self.free().pop();
        let bytes = free.unwrap_or_else(|| vec![0; BATCH_PREFIX_BYTES + BATCH_BYTES_MAX].into_boxed_slice());
        Buffer { bytes, used: 0, home: self.clone() }
    }
}

/// Buffer for a batch of page frames that is being built or sent. It returns to its buffer pool when dropped.
#[derive(Debug)]
pub(super) struct Buffer {
    bytes: Box<[u8]>,
    used: usize,
    home: BatchBuffers,
}

impl Buffer {
    pub(super) fn len(&self) -> usize {
        self.used
    }

    /// Appends bytes to the buffer.
    ///
    /// # Panics
    /// The bytes exceed the buffer's capacity, which the batch writer checks beforehand.
    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.bytes[self.used..self.used + bytes.len()].copy_from_slice(bytes);
        self.used += bytes.len();
    }

    /// Returns `length` bytes of spare capacity, starting `gap` bytes after the end of the data.
    pub(super) fn spare_mut(&mut self, gap: usize, length: usize) -> &mut [u8] {
        &mut self.bytes[self.used + gap..self.used + gap + length]
    }

    /// Extends the data by `bytes` that were written through [`Self::spare_mut`].
    pub(super) fn advance(&mut self, bytes: usize) {
        assert!(self.used + bytes <= self.bytes.len(), "{bytes} bytes past the end of a batch");
        self.used += bytes;
    }

    pub(super) fn prefix(&mut self) -> &mut [u8] {
        &mut self.bytes[..BATCH_PREFIX_BYTES]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.used]
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let mut free = self.home.free();
        if free.len() < KEPT_MAX {
            free.push(std::mem::take(&mut self.bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_let_go_of_is_used_again_up_to_a_limit() {
        let buffers = BatchBuffers::default();
        let mut first = buffers.take();
        first.extend(&[7; 10]);
        let at = first.as_ref().as_ptr();
        drop(first);
        let again = buffers.take();
        assert_eq!((again.len(), again.as_ref().as_ptr()), (0, at));
        let many: Vec<_> = (0..2 * KEPT_MAX).map(|_| buffers.take()).collect();
        drop(many);
        assert_eq!(buffers.free().len(), KEPT_MAX);
    }
}
