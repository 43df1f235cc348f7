//! The thread that all connections of a replica server run on.
//!
//! A dedicated thread is used instead of the daemon's workers. A frame is then answered without waking another CPU,
//! which would cost more than the work itself, and other daemon work can't delay guest I/O. Disk I/O has its own
//! threads.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The replica server's thread. It exits after shutdown, once all its tasks have ended.
pub(super) struct ServerThread {
    handle: Handle,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl ServerThread {
    /// Spawns the replica server's thread, with a single-threaded async runtime.
    pub(super) fn start(shutdown: CancellationToken, tasks: TaskTracker) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let thread = std::thread::Builder::new().name("replica".to_owned()).spawn(move || {
            runtime.block_on(async {
                shutdown.cancelled().await;
                tasks.wait().await;
            });
        })?;
        Ok(Self { handle, thread: Mutex::new(Some(thread)) })
    }

    /// Returns the runtime handle for spawning tasks on the thread.
    pub(super) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Blocks until the thread has exited.
    pub(super) fn join(&self) {
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread of the replica server has panicked");
        }
    }
}
