//! Tracks the lookups that wait for map pages being read from the disk.

use crate::map::BlockAddress;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// Maximum number of retries of a block map lookup after page cache misses. Each retry normally finds one more page
/// cached, but eviction can undo that. After the limit, pages are read under the catalog lock.
pub const TRIES_MAX: usize = 1_000;

/// Callback for a finished read of a block map page. Its argument is `false` if the page must be reread under the
/// catalog lock.
pub type Waiter = Box<dyn FnOnce(bool) + Send>;

/// The callbacks waiting for each map page that is being read, keyed by its log address, which is never reused.
#[derive(Default)]
pub struct PageWaiters(Mutex<HashMap<BlockAddress, Vec<Waiter>>>);

impl PageWaiters {
    /// Registers a waiter for a page. Returns `true` for the first waiter, which must start the read.
    pub fn wait(&self, place: BlockAddress, waiter: Waiter) -> bool {
        let mut waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let waiters = waiting.entry(place).or_default();
        waiters.push(waiter);
        waiters.len() == 1
    }

    /// Removes and returns the callbacks that wait for the block map page at `place`, once its read has finished.
    pub fn end(&self, place: BlockAddress) -> Vec<Waiter> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&place).unwrap_or_default()
    }
}

/// A countdown latch that waits for several page reads.
pub struct PageLatch {
    left: AtomicUsize,
    have_come: AtomicBool,
    then: Mutex<Option<Waiter>>,
}

impl PageLatch {
    /// Creates a latch that calls `then` after `pages` reads have finished.
    pub fn new(pages: usize, then: Waiter) -> Arc<Self> {
        let (left, have_come) = (AtomicUsize::new(pages), AtomicBool::new(true));
        Arc::new(Self { left, have_come, then: Mutex::new(Some(then)) })
    }

    /// Records that one map page read has finished, successfully if `has_come`. Calls the waiter once all reads have
    /// finished.
    pub fn count(&self, has_come: bool) {
        self.have_come.fetch_and(has_come, Ordering::AcqRel);
        if self.left.fetch_sub(1, Ordering::AcqRel) > 1 {
            return;
        }
        let then = self.then.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(then) = then {
            then(self.have_come.load(Ordering::Acquire));
        }
    }
}
