//! Measures the CPU time of a migration across all of its threads.
//!
//! Each engine thread registers itself while it works for a migration: `let _counted = meter.count();`. The total can
//! be read at any time, including that of busy threads, through the kernel's per-thread CPU clocks.

use nix::{
    time::{ClockId, clock_gettime},
    unistd::{Pid, gettid},
};
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Sums the CPU time of the threads on one side of a migration.
#[derive(Debug, Default)]
pub(super) struct CpuMeter {
    spent: Mutex<Spent>,
}

#[derive(Debug, Default)]
struct Spent {
    /// Accumulated CPU time of threads that have unregistered.
    before: Duration,
    /// The threads whose CPU time is being counted, each with its CPU time at registration.
    threads: Vec<(Pid, Duration)>,
}

/// Guard that charges the current thread's CPU time to the migration. It must be dropped on the same thread.
#[must_use]
pub(super) struct CpuMeterGuard {
    meter: Arc<CpuMeter>,
    thread: Pid,
}

impl CpuMeter {
    /// Charges the calling thread's CPU time to the migration until the guard is dropped.
    pub(super) fn count(self: &Arc<Self>) -> CpuMeterGuard {
        let thread = gettid();
        self.spent().threads.push((thread, time_of(thread)));
        CpuMeterGuard { meter: self.clone(), thread }
    }

    /// Returns the CPU time of all threads so far.
    pub(super) fn total(&self) -> Duration {
        let spent = self.spent();
        let now = spent.threads.iter().map(|(thread, before)| time_of(*thread).saturating_sub(*before));
        spent.before + now.sum::<Duration>()
    }

    fn spent(&self) -> MutexGuard<'_, Spent> {
        // Ignore lock poisoning: these statistics stay valid after another thread panics.
        self.spent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for CpuMeterGuard {
    fn drop(&mut self) {
        let mut spent = self.meter.spent();
        if let Some(at) = spent.threads.iter().position(|(thread, _)| *thread == self.thread) {
            let (_, before) = spent.threads.swap_remove(at);
            spent.before += time_of(self.thread).saturating_sub(before);
        }
    }
}

/// Returns the CPU time of a thread of this process, or zero if the thread has exited.
fn time_of(thread: Pid) -> Duration {
    // The kernel's id of a thread's CPU clock: CPUCLOCK_SCHED (2) | CPUCLOCK_PERTHREAD_MASK (4), see
    // include/linux/posix-timers_types.h.
    let clock = ClockId::from_raw((!thread.as_raw() << 3) | 6);
    clock_gettime(clock).map_or(Duration::ZERO, Duration::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{sync::mpsc, thread};

    fn spin(meter: &CpuMeter, until: Duration) {
        while meter.total() < until {
            std::hint::spin_loop();
        }
    }

    #[test]
    fn time_of_threads_at_work_and_of_those_that_have_left_adds_up() {
        let meter = Arc::new(CpuMeter::default());
        assert_eq!(meter.total(), Duration::ZERO);
        let first = Duration::from_millis(3);
        let of_thread = meter.clone();
        let (ready, is_ready) = mpsc::channel();
        let (end, ended) = mpsc::channel::<()>();
        let worker = thread::spawn(move || {
            let _counted = of_thread.count();
            spin(&of_thread, first);
            ready.send(()).unwrap();
            let _ = ended.recv();
        });
        is_ready.recv().unwrap();
        assert!(meter.total() >= first, "while it waits");
        drop(end);
        worker.join().unwrap();
        let left = meter.total();
        assert!(left >= first);
        // The meter must not count CPU time that this thread used before it registered.
        let counted = meter.count();
        assert!(meter.total() < left + Duration::from_secs(1));
        spin(&meter, left + first);
        drop(counted);
        let end = meter.total();
        assert_eq!(meter.total(), end, "nobody is left who could spend any");
    }
}
