//! Block device backend on a replicated volume.
//!
//! The device calls from its own thread and must not block, so each request runs as a task that calls back on
//! completion. The device's queue depth bounds the number of tasks.

use crate::volumes::barrier::SnapshotBarrier;
use crate::volumes::pacing::PACER;
use crate::volumes::rate_limit::SharedLimiter;
use crate::volumes::thread::VolumeRuntime;
use bytes::Bytes;
use guest_io::{BlockBackend, BlockCompletion, BlockError, FillData};
use std::future::Future;
use std::sync::Arc;
use storage::log::disk::filled_by;
use storage::owner::{VolumeError, VolumeHandle};
use tokio::sync::watch;

/// Holds back or interrupts the requests of one disk during a handover.
#[derive(Default)]
pub struct RequestControl {
    pub(super) is_held: watch::Sender<bool>,
    interrupts: watch::Sender<()>,
}

impl RequestControl {
    pub(super) fn interrupt(&self) {
        self.interrupts.send_replace(());
    }

    /// Wraps a request. An interrupt drops it, so that any part that has not reached the owner never does.
    fn guard<T, F>(&self, request: F) -> impl Future<Output = Result<T, BlockError>> + use<T, F>
    where
        F: Future<Output = Result<T, VolumeError>>,
    {
        let (mut is_held, mut interrupts) = (self.is_held.subscribe(), self.interrupts.subscribe());
        async move {
            let _ = is_held.wait_for(|is_held| !is_held).await;
            tokio::select! {
                biased;
                result = request => result.map_err(block_error),
                Ok(()) = interrupts.changed() => Err(BlockError::Interrupted),
            }
        }
    }
}

/// Backend that serves one VM disk from a volume.
pub struct VolumeDisk {
    volume: VolumeHandle,
    limiter: Arc<SharedLimiter>,
    snapshot_barrier: SnapshotBarrier,
    runtime: VolumeRuntime,
    requests: Arc<RequestControl>,
}

/// Whether a request reads or modifies the volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    Reads,
    Writes,
}

impl VolumeDisk {
    /// Creates a disk backend whose requests run on `runtime`.
    pub fn new(
        volume: VolumeHandle,
        limiter: Arc<SharedLimiter>,
        snapshot_barrier: SnapshotBarrier,
        runtime: VolumeRuntime,
        requests: Arc<RequestControl>,
    ) -> Self {
        Self { volume, limiter, snapshot_barrier, runtime, requests }
    }

    /// Runs a request of `bytes` bytes once the I/O limits allow it. Writes also wait at the snapshot barrier.
    fn run<T, F>(
        &self,
        done: BlockCompletion<T>,
        (access, bytes): (Access, u64),
        request: impl FnOnce(VolumeHandle) -> F,
    ) where
        T: Send + 'static,
        F: Future<Output = Result<T, VolumeError>> + Send + 'static,
    {
        let request = request(self.volume.clone());
        let (limiter, snapshot_barrier) = (self.limiter.clone(), self.snapshot_barrier.clone());
        let request = self.requests.guard(async move {
            limiter.admit(bytes).await;
            let passing = match access {
                Access::Reads => None,
                Access::Writes => snapshot_barrier.enter().await,
            };
            let result = request.await;
            // Leave the snapshot barrier before the guest sees the completion and sends its next request.
            drop(passing);
            result
        });
        self.runtime.spawn(async move { done(request.await) });
    }
}

impl BlockBackend for VolumeDisk {
    fn capacity_bytes(&self) -> u64 {
        self.volume.size_bytes()
    }

    fn lacks_space(&self) -> bool {
        self.volume.status().lacks_space
    }

    fn prepare_write_buffer(&self, len: usize, fill: FillData<'_>) -> Result<Bytes, BlockError> {
        filled_by(len, fill)
    }

    fn read(&self, offset: u64, len: usize, done: BlockCompletion<Bytes>) {
        let moved = (Access::Reads, len as u64);
        self.run(done, moved, move |volume| async move { volume.read(offset, len).await });
    }

    fn write(&self, offset: u64, data: Bytes, done: BlockCompletion<()>) {
        let moved = (Access::Writes, data.len() as u64);
        self.run(done, moved, move |volume| async move { volume.write(offset, data).await });
    }

    fn flush(&self, done: BlockCompletion<()>) {
        PACER.note_flush();
        let volume = self.volume.clone();
        // Flushes bypass the I/O limits, because a limit must not make data less safe.
        let flush = self.requests.guard(async move { volume.flush().await });
        self.runtime.spawn(async move { done(flush.await) });
    }

    fn interrupt(&self) {
        self.requests.interrupt();
    }

    fn discard(&self, offset: u64, len: u64, done: BlockCompletion<()>) {
        let moved = (Access::Writes, 0);
        self.run(done, moved, move |volume| async move { volume.discard(offset, len).await });
    }

    fn write_zeroes(&self, offset: u64, len: u64, done: BlockCompletion<()>) {
        let moved = (Access::Writes, 0);
        self.run(done, moved, move |volume| async move { volume.write_zeroes(offset, len).await });
    }
}

fn block_error(error: VolumeError) -> BlockError {
    match error {
        VolumeError::NoSpace => BlockError::NoSpace,
        error => BlockError::Io { cause: error.to_string() },
    }
}
