//! Progress of the tasks that this daemon executes, such as volume imports and exports.
//!
//! Progress changes too often for the pool state, so it is kept only here and queried by the host that displays the
//! task.

use proto::{TaskId, v1::AgentProgress};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

/// Registry of the progress of running tasks. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct ProgressBook {
    works: Arc<Mutex<BTreeMap<TaskId, Arc<Work>>>>,
}

#[derive(Debug)]
struct Work {
    done_bytes: AtomicU64,
    total_bytes: u64,
    begun: Instant,
}

/// Handle for reporting a task's progress; dropping it unregisters the task.
#[derive(Debug)]
pub struct Progress {
    book: ProgressBook,
    task: TaskId,
    work: Arc<Work>,
}

impl ProgressBook {
    /// Starts tracking the progress of a task that will process `total_bytes`.
    #[must_use]
    pub fn begin(&self, task: TaskId, total_bytes: u64) -> Progress {
        let work = Arc::new(Work { done_bytes: AtomicU64::new(0), total_bytes, begun: Instant::now() });
        self.lock().insert(task, work.clone());
        Progress { book: self.clone(), task, work }
    }

    /// Returns the progress of all registered tasks.
    #[must_use]
    pub fn now(&self) -> Vec<AgentProgress> {
        let of = |(task, work): (&TaskId, &Arc<Work>)| AgentProgress {
            task_id: task.0,
            done_bytes: work.done_bytes.load(Ordering::Relaxed),
            total_bytes: work.total_bytes,
            running_ms: u64::try_from(work.begun.elapsed().as_millis()).unwrap_or(u64::MAX),
        };
        self.lock().iter().map(of).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TaskId, Arc<Work>>> {
        // Poisoning is harmless: each update is a single call that leaves the map consistent.
        self.works.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Progress {
    /// Records that the task has processed its data up to offset `byte`. Progress never decreases, even if reports
    /// arrive out of order.
    pub fn reached(&self, byte: u64) {
        self.work.done_bytes.fetch_max(byte.min(self.work.total_bytes), Ordering::Relaxed);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        let mut works = self.book.lock();
        // Remove the task's progress entry only if a newer attempt at the task has not replaced it.
        if works.get(&self.task).is_some_and(|work| Arc::ptr_eq(work, &self.work)) {
            works.remove(&self.task);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_known_while_it_goes_on_and_never_goes_back() {
        let book = ProgressBook::default();
        let first = book.begin(TaskId(3), 100);
        first.reached(60);
        first.reached(40);
        first.reached(500);
        assert_eq!(book.now().iter().map(|it| (it.task_id, it.done_bytes)).collect::<Vec<_>>(), [(3, 100)]);
        let second = book.begin(TaskId(3), 100);
        drop(first);
        assert_eq!(book.now()[0].done_bytes, 0, "the second attempt is the one that counts");
        drop(second);
        assert!(book.now().is_empty());
    }
}
