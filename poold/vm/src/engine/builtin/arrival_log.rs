//! Ends the dirty logging that a VM arrives with. It speeds up a return migration, but KVM maps logged memory in 4 KiB
//! pages, and restores huge mappings only when logging ends.

use migrate::{PAGE_BYTES, index::PAGES_MAX};
use proto::ByteCount;
use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

/// Returns how long logging pays off for a guest that has arrived with `resident` memory.
pub(super) fn lifetime(resident: ByteCount) -> Duration {
    let is_retained = resident.0 <= PAGES_MAX * PAGE_BYTES as u64;
    // Ten minutes cover the reboot of a drained host. Otherwise logging ends as soon as that can't prolong the downtime.
    Duration::from_secs(if is_retained { 600 } else { 5 })
}

/// Decides whether an outgoing migration or the timer gets the log.
#[derive(Default)]
pub(super) struct ArrivalLog {
    is_claimed: Mutex<bool>,
}

impl ArrivalLog {
    /// Leaves the dirty log to the caller from now on. Waits if it is just being stopped.
    pub(super) fn claim(&self) {
        *self.is_claimed.lock().unwrap_or_else(PoisonError::into_inner) = true;
    }

    /// Calls `stop`, unless a migration or suspend has claimed the log.
    pub(super) fn expire(&self, stop: impl FnOnce()) {
        let is_claimed = self.is_claimed.lock().unwrap_or_else(PoisonError::into_inner);
        if !*is_claimed {
            stop();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_a_migration_uses_does_not_expire() {
        let (log, mut stops) = (ArrivalLog::default(), 0);
        log.expire(|| stops += 1);
        log.claim();
        log.expire(|| stops += 1);
        assert_eq!(stops, 1);
    }
}
