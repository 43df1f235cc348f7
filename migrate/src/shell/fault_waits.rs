//! Measures how long the VM waits for missing pages during post-copy.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use types::PageIndex;

/// Post-copy fault waits of one VM. A wait starts when the kernel reports the fault and ends when the page is
/// installed.
#[derive(Debug, Default)]
pub(super) struct FaultWaits {
    times: Mutex<Times>,
}

#[derive(Debug, Default)]
struct Times {
    /// Start time of each pending wait for a post-copy page. Each VM thread waits for at most one page.
    pending: HashMap<PageIndex, Instant>,
    count: u64,
    sum: Duration,
}

impl FaultWaits {
    /// Starts timing a post-copy fault on `page`. A second fault on the same page does not restart the timer.
    pub(super) fn begin(&self, page: PageIndex) {
        self.times().pending.entry(page).or_insert_with(Instant::now);
    }

    /// Stops timing the page faults whose pages have arrived, and adds their waits to the totals.
    pub(super) fn end(&self, is_there: impl Fn(PageIndex) -> bool) {
        let Times { pending: under_way, count, sum } = &mut *self.times();
        under_way.retain(|page, begun| {
            let has_come = is_there(*page);
            if has_come {
                *count += 1;
                *sum += begun.elapsed();
            }
            !has_come
        });
    }

    /// Returns the number of resolved page faults and their total wait time.
    pub(super) fn total(&self) -> (u64, Duration) {
        let times = self.times();
        (times.count, times.sum)
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        // Ignore lock poisoning: these statistics stay valid after another thread panics.
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_lasts_from_the_first_touch_until_the_page_is_there() {
        let waits = FaultWaits::default();
        waits.begin(PageIndex(3));
        waits.begin(PageIndex(4));
        waits.begin(PageIndex(3));
        waits.end(|page| page == PageIndex(3));
        assert_eq!(waits.total().0, 1);
        waits.end(|_| true);
        let (count, sum) = waits.total();
        assert!(count == 2 && !sum.is_zero());
        waits.end(|_| true);
        assert_eq!(waits.total(), (count, sum));
    }
}
