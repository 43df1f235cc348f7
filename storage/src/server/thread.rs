//! The runtime that all connections of a replica server run on.
//!
//! It is separate from the daemon's, so other daemon work can't delay guest I/O. A small host uses one thread, which
//! answers a frame without waking another CPU. A large host uses several, because decryption and checksums would
//! limit one. Disk I/O has its own threads.

use std::io;
use std::num::NonZero;
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Returns the number of threads for the connections of a replica server: one for every four CPUs, and at most eight.
#[must_use]
pub fn default_server_threads() -> NonZero<u8> {
    let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
    u8::try_from((cpus / 4).min(8)).ok().and_then(NonZero::new).unwrap_or(NonZero::<u8>::MIN)
}

/// The thread that owns the replica server's runtime. It exits after shutdown, once all its tasks have ended.
pub(super) struct ServerThread {
    handle: Handle,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl ServerThread {
    /// Starts a runtime with `threads` threads for its tasks.
    pub(super) fn start(
        threads: NonZero<u8>,
        shutdown: CancellationToken,
        tasks: TaskTracker,
    ) -> io::Result<Self> {
        let runtime = match threads.get() {
            1 => Builder::new_current_thread().enable_all().build(),
            count => Builder::new_multi_thread()
                .worker_threads(count.into())
                .thread_name("replica")
                .enable_all()
                .build(),
        }?;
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
