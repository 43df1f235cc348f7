//! Notices that the daemon's other threads hang.
//!
//! Leases don't depend on them. A daemon that hung for good would thus count as healthy although it manages nothing.

use std::time::{Duration, Instant};
use tokio::{runtime::Handle, task::JoinHandle};

/// An empty task on the daemon's main runtime, which shows whether that runtime still runs tasks.
pub struct WorkerProbe {
    runtime: Handle,
    task: JoinHandle<()>,
    spawned: Instant,
}

impl WorkerProbe {
    #[must_use]
    pub fn new(runtime: Handle) -> Self {
        Self { task: runtime.spawn(async {}), runtime, spawned: Instant::now() }
    }

    /// Returns for how long the runtime has run no new task.
    pub(super) fn delay(&mut self) -> Duration {
        if self.task.is_finished() {
            *self = Self::new(self.runtime.clone());
        }
        self.spawned.elapsed()
    }
}
