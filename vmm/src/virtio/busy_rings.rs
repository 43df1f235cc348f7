//! Interruptible access to the virtqueues of a device whose requests can take long.
//!
//! ```text
//!  worker ── request ─▶ request ─▶ … as long as the guest adds some
//!  reset, pause ── ask for the lock ─▶ the current request is aborted, stays queued, and is retried afterwards
//! ```
//! A guest can submit large requests indefinitely. A vCPU that resets the device waits for the queue lock and can't be
//! stopped meanwhile, so a pause would fail if the worker didn't yield. The broken flag can be read without the lock.

use super::device::Interrupt;
use super::rings::Rings;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use virtio_queue::{Queue, QueueState};
use vmm_sys_util::eventfd::EventFd;

/// A device's virtqueues, behind a lock that the worker thread releases whenever another thread is waiting for it.
pub struct BusyRings {
    rings: Mutex<Rings>,
    /// Number of threads waiting to lock `rings`.
    waiting: AtomicU32,
    /// Mirrors the flag that marks the virtqueues as broken, so that it can be read without locking `rings`.
    is_broken: AtomicBool,
    /// Eventfd that wakes the device's worker thread.
    wake: EventFd,
}

impl BusyRings {
    /// Creates queues that the guest hasn't set up yet. `wake` wakes the device's worker thread.
    pub fn new(wake: EventFd) -> Self {
        let (waiting, is_broken) = (AtomicU32::new(0), AtomicBool::new(false));
        Self { rings: Mutex::default(), waiting, is_broken, wake }
    }

    fn lock(&self) -> MutexGuard<'_, Rings> {
        self.rings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the virtqueues, preempting the worker thread, which is woken to continue afterwards.
    fn lock_preempting(&self) -> MutexGuard<'_, Rings> {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let rings = self.lock();
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        self.wake();
        rings
    }

    /// Returns whether another thread is waiting to lock the virtqueues. If so, the worker must abandon the guest
    /// request that it is processing and retry it later.
    pub fn is_contended(&self) -> bool {
        self.waiting.load(Ordering::SeqCst) > 0
    }

    /// Wakes the device's worker thread.
    pub fn wake(&self) {
        if let Err(error) = self.wake.write(1) {
            // The write fails only if the eventfd counter is saturated, in which case the worker is already awake.
            tracing::debug!(%error, "can't wake a device's worker");
        }
    }

    /// Processes requests until none is left or another thread wants the queues. `take` handles one request and returns
    /// whether there was one.
    pub fn work<const COUNT: usize>(
        &self,
        (device, interrupt): (&str, &Interrupt),
        mut take: impl FnMut(&mut [Queue; COUNT]) -> Result<bool, String>,
    ) {
        let mut rings = self.lock();
        let Some(queues) = rings.usable::<COUNT>() else { return };
        while !self.is_contended() {
            match take(queues) {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => {
                    rings.report_violation(device, &error, interrupt);
                    return self.is_broken.store(true, Ordering::SeqCst);
                }
            }
        }
    }

    /// Activates the queues that the guest has set up.
    pub fn activate(&self, queues: Vec<Queue>) {
        let mut rings = self.lock_preempting();
        rings.activate(queues);
        self.is_broken.store(false, Ordering::SeqCst);
    }

    /// Resets the queues, on a device reset by the guest.
    pub fn reset(&self) {
        let mut rings = self.lock_preempting();
        rings.reset();
        self.is_broken.store(false, Ordering::SeqCst);
    }

    /// Marks the device as broken and notifies the guest. No request is processed until the guest resets the device.
    pub fn set_broken(&self, interrupt: &Interrupt) {
        let mut rings = self.lock_preempting();
        rings.set_broken(interrupt);
        self.is_broken.store(true, Ordering::SeqCst);
    }

    /// Returns whether the device is marked as broken and needs a reset by the guest.
    pub fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::SeqCst)
    }

    /// Stops or resumes the processing of the device's virtqueues. Returns only once no other thread is processing
    /// them.
    pub fn set_quiesced(&self, is_quiesced: bool) {
        self.lock_preempting().quiesced = is_quiesced;
    }

    /// Returns the current state of each queue.
    pub fn states(&self) -> Vec<QueueState> {
        self.lock_preempting().states()
    }

    /// Runs `act` while simulating a thread that waits for the queues.
    #[cfg(test)]
    pub fn while_contended<T>(&self, act: impl FnOnce() -> T) -> T {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let done = act();
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{channel, sync_channel};
    use std::time::Duration;
    use virtio_queue::QueueT as _;
    use vmm_sys_util::eventfd::EFD_NONBLOCK;

    const PATIENCE: Duration = Duration::from_secs(20);

    #[test]
    fn a_guest_that_never_stops_asking_holds_nobody_who_pauses_or_looks() {
        let fd = || EventFd::new(EFD_NONBLOCK).unwrap();
        let (rings, interrupt) = (BusyRings::new(fd()), Interrupt::new(fd()));
        rings.activate(vec![Queue::new(8).unwrap()]);
        let (begin, began) = sync_channel(1);
        let (tell, told) = channel();
        let has_ended = AtomicBool::new(false);
        let answers = std::thread::scope(|scope| {
            scope.spawn(|| {
                rings.work::<1>(("test", &interrupt), |_| {
                    // Tell the test that the worker has begun. Only the first message matters, so ignore a full
                    // channel.
                    let _ = begin.try_send(());
                    Ok(!has_ended.load(Ordering::SeqCst))
                });
            });
            began.recv_timeout(PATIENCE).unwrap();
            scope.spawn(|| {
                let is_broken = rings.is_broken();
                rings.set_quiesced(true);
                tell.send(is_broken)
            });
            let answer = told.recv_timeout(PATIENCE);
            has_ended.store(true, Ordering::SeqCst);
            answer
        });
        assert_eq!(answers, Ok(false));
        rings.work::<1>(("test", &interrupt), |_| panic!("it is quiesced"));
    }
}
