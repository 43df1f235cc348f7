//! Out-of-space handling for virtio-blk: writes that fail are postponed, and later put back into their virtqueues.

use super::in_flight::{Core, Postponed};
use super::{BlockDevice, Ticket};
use guest_io::BlockError;
use std::sync::atomic::Ordering;
use std::sync::{MutexGuard, TryLockError};
use virtio_queue::QueueT as _;

impl BlockDevice {
    /// Postpones a request that must be repeated. Returns `false` if the request is stale, the disk was removed,
    /// or more writes are postponed than the queues can hold.
    pub(super) fn postpone(&self, ticket: &Ticket, cause: &BlockError) -> bool {
        let mut core = self.core();
        let room: usize = core.queues.iter().map(|queue| usize::from(queue.size())).sum();
        if core.is_gone || core.generation != ticket.generation || core.postponed.len() >= room {
            return false;
        }
        let lacks_space = *cause == BlockError::NoSpace;
        core.postponed.push(Postponed { queue: ticket.queue, head: ticket.chain.head_index(), lacks_space });
        core.lacks_space |= lacks_space;
        self.end_request(&mut core);
        true
    }

    pub(super) fn put_back(&self, core: &mut Core) {
        if let Err(error) = core.put_back(&self.shared.ram) {
            tracing::warn!(error, "a postponed request can't be requeued");
            self.set_broken(core);
        }
    }

    /// Locks the device state without blocking, for callers that poll. A completion that writes to a missing page holds
    /// the lock until the page arrives.
    fn try_core(&self) -> Option<MutexGuard<'_, Core>> {
        match self.shared.core.try_lock() {
            Ok(core) => Some(core),
            Err(TryLockError::Poisoned(core)) => Some(core.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Returns whether guest writes are stalled for lack of storage space. Doesn't block: if the device's lock is held,
    /// returns the previous answer.
    pub(super) fn waits_for_space(&self) -> bool {
        let Some(core) = self.try_core() else { return self.shared.waits.load(Ordering::SeqCst) };
        let waits = core.lacks_space || core.postponed.iter().any(|request| request.lacks_space);
        self.shared.waits.store(waits, Ordering::SeqCst);
        waits
    }
}
