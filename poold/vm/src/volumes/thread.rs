//! The threads that run a volume's data path: its device or NBD clients, its owner, and the connections to its
//! replicas.
//!
//! ```text
//!  device, clients ─▶ owner ─▶ replicas        one thread, so no step has to wake another thread
//!  requests of the daemon, lease, fence        other threads, which keep working if that one blocks
//! ```
//! Waking a thread takes as long as hashing and copying a block, and a small read would otherwise wake eight. On hosts
//! with many CPUs the volumes share a few threads instead, because one thread's encryption throughput for two replicas
//! would limit large writes.
//!
//! Invariant: nothing that ends or extends a lease runs on these threads, because a completion for the guest may block
//! on a page that has not arrived yet. A volume's own thread ends when its last handle is dropped, since disks are
//! hot-plugged throughout a guest's life and each thread keeps some files open.

use proto::VolumeId;
use std::io;
use std::num::NonZero;
use std::ops::Deref;
use std::sync::mpsc::channel;
use std::sync::{Arc, OnceLock};
use std::thread::{Builder, available_parallelism};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::oneshot;

/// Minimum number of CPUs or vCPUs at which a process's volumes share a thread pool, instead of each having its own thread.
const SHARED_FROM: usize = 4;

/// Limits for the number of threads that a process's volumes share.
const SHARED_THREADS_MIN: usize = 2;
const SHARED_THREADS_MAX: usize = 8;

/// Returns the number of shared threads: one for every two vCPUs.
fn shared_threads(vcpus: usize) -> usize {
    (vcpus / 2).clamp(SHARED_THREADS_MIN, SHARED_THREADS_MAX)
}

/// Runtime on which a volume's tasks run. If the volume has its own thread, dropping the last clone of this value also
/// drops the remaining tasks.
#[derive(Debug, Clone)]
pub struct VolumeRuntime {
    handle: Handle,
    /// Keeps the volume's own thread alive; `None` if the runtime is shared.
    _thread: Option<Arc<oneshot::Sender<()>>>,
}

impl Deref for VolumeRuntime {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.handle
    }
}

/// Returns the runtime for a volume's tasks. Must be called inside a tokio runtime.
pub fn of(volume: VolumeId, vcpus: u32) -> VolumeRuntime {
    let cpus = available_parallelism().map_or(1, NonZero::get);
    if cpus.max(vcpus as usize) >= SHARED_FROM {
        return shared(shared_threads(vcpus as usize));
    }
    start(volume).unwrap_or_else(|error| {
        tracing::warn!(%volume, %error, "can't start a dedicated thread for the volume; requests may be delayed");
        VolumeRuntime { handle: Handle::current(), _thread: None }
    })
}

/// Returns the runtime that all volumes share, which the first call sizes. Must be called inside a tokio runtime.
fn shared(threads: usize) -> VolumeRuntime {
    // The shared runtime is never dropped, so its threads live as long as the process.
    static SHARED: OnceLock<Option<Runtime>> = OnceLock::new();
    let start = || {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(threads).thread_name("volumes").enable_all().build();
        runtime
            .inspect_err(
                |error| tracing::warn!(%error, "can't create a runtime for dedicated volume threads"),
            )
            .ok()
    };
    let handle = SHARED.get_or_init(start).as_ref().map(|runtime| runtime.handle().clone());
    VolumeRuntime { handle: handle.unwrap_or_else(Handle::current), _thread: None }
}

/// Starts a thread with its own tokio runtime for one volume's tasks.
fn start(volume: VolumeId) -> io::Result<VolumeRuntime> {
    let (tell, told) = channel();
    let (keep, gone) = oneshot::channel::<()>();
    // Build the tokio runtime on the new thread. If it were built here and spawning the thread failed, the runtime
    // would be dropped inside an async task, which tokio forbids.
    Builder::new().name(volume.to_string()).spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        // Send the runtime's handle to the spawning thread. This can't fail, because that thread is waiting to receive
        // it.
        let _ =
            tell.send(runtime.as_ref().map(|runtime| runtime.handle().clone()).map_err(|error| error.kind()));
        if let Ok(runtime) = runtime {
            // Run the volume's tasks until `gone` is closed, which happens when the last `VolumeRuntime` is dropped.
            let _ = runtime.block_on(gone);
        }
    })?;
    let handle = told.recv().map_err(io::Error::other)??;
    Ok(VolumeRuntime { handle, _thread: Some(Arc::new(keep)) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;
    use std::sync::mpsc::RecvTimeoutError;
    use std::time::Duration;

    const LONG: Duration = Duration::from_secs(30);

    #[test]
    fn shared_threads_follow_the_vcpus() {
        assert_eq!([0, 4, 8, 64].map(shared_threads), [2, 2, 4, 8]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn volumes_that_hang_hold_up_no_request_of_the_daemon() {
        let (answers, (tell, told)) = (Arc::new(Mutex::new(())), channel());
        let hold = answers.lock().unwrap();
        for _ in 0..SHARED_THREADS_MAX {
            let answers = answers.clone();
            shared(SHARED_THREADS_MAX).spawn(async move { drop(answers.lock()) });
        }
        tokio::spawn(async move { tell.send(()) });
        let is_heard = told.recv_timeout(LONG);
        drop(hold);
        assert_eq!(is_heard, Ok(()));
    }

    #[tokio::test]
    async fn what_hangs_with_a_volume_holds_up_nobody_else() {
        let (handle, other) = (start(VolumeId(1)).unwrap(), start(VolumeId(2)).unwrap());
        let (go_on, hangs) = std::sync::mpsc::channel::<()>();
        let hanging = handle.spawn(async move { hangs.recv().is_err() });
        assert_eq!(
            other.spawn(async { std::thread::current().name().map(str::to_owned) }).await.unwrap(),
            Some(VolumeId(2).to_string())
        );
        drop(go_on);
        assert!(hanging.await.unwrap());
    }

    #[test]
    fn the_thread_of_a_volume_ends_with_the_last_who_has_it() {
        let runtime = start(VolumeId(1)).unwrap();
        let (task, ended) = channel::<()>();
        runtime.spawn(async move {
            std::future::pending::<()>().await;
            drop(task);
        });
        let other = runtime.clone();
        drop(runtime);
        let (tell, told) = channel();
        other.spawn(async move { tell.send(()) });
        told.recv_timeout(LONG).expect("somebody still has the volume");
        drop(other);
        assert_eq!(ended.recv_timeout(LONG), Err(RecvTimeoutError::Disconnected), "its tasks are gone");
    }
}
