//! Access to the VM's volumes on behalf of QEMU: only within the lease, and waiting instead of failing while the store is
//! full. The backend applies the rate limits and the snapshot barrier.

use super::os::lock;
use crate::frame::io_gate::IoGate;
use bytes::Bytes;
use futures::future::try_join_all;
use guest_io::{BlockBackend, BlockCompletion, BlockError, TRANSFER_BYTES_MAX};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use storage::nbd::ExportError;
use tokio::sync::{Notify, OwnedRwLockWriteGuard, RwLock, oneshot};
use tokio_util::sync::CancellationToken;

/// Counts operations in progress.
#[derive(Default)]
pub(super) struct Counter(Arc<AtomicUsize>);

/// An operation that a [`Counter`] counts until this is dropped.
pub(super) struct Counted(Arc<AtomicUsize>);

impl Counter {
    pub(super) fn enter(&self) -> Counted {
        self.0.fetch_add(1, Ordering::SeqCst);
        Counted(self.0.clone())
    }

    pub(super) fn is_zero(&self) -> bool {
        self.0.load(Ordering::SeqCst) == 0
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Controls the I/O of all of a VM's disks and NICs.
#[derive(Default)]
pub(super) struct IoControl {
    /// Open while the links are up and the lease is valid.
    pub(super) gate: IoGate,
    /// Operations for which QEMU may block its main loop, such as disk requests.
    pub(super) busy: Counter,
    /// Wakes the writes that wait for space.
    pub(super) retry: Notify,
    /// Set while each write is flushed before it completes. The token fires once all earlier writes are durable too.
    pub(super) write_through: Mutex<Option<CancellationToken>>,
    /// Number of requests that the backends have ended.
    pub(super) completions: AtomicUsize,
    /// Each disk request holds this lock shared, and a drain exclusively.
    in_flight: Arc<RwLock<()>>,
    drained: Mutex<Option<OwnedRwLockWriteGuard<()>>>,
}

impl IoControl {
    /// Waits for the disk requests in flight, and holds new ones back until [`Self::undrain`].
    pub(super) async fn drain(&self) {
        if lock(&self.drained).is_none() {
            let guard = self.in_flight.clone().write_owned().await;
            *lock(&self.drained) = Some(guard);
        }
    }

    pub(super) fn undrain(&self) {
        *lock(&self.drained) = None;
    }
}

/// A volume of the VM.
pub(super) struct Volume {
    pub(super) backend: Arc<dyn BlockBackend>,
    io: Arc<IoControl>,
    /// Writes that wait for space.
    stalled: Counter,
    is_detached: AtomicBool,
}

impl Volume {
    pub(super) fn new(backend: Arc<dyn BlockBackend>, io: Arc<IoControl>) -> Self {
        Self { backend, io, stalled: Counter::default(), is_detached: AtomicBool::new(false) }
    }

    /// Makes all further reads and writes fail.
    pub(super) fn detach(&self) {
        self.is_detached.store(true, Ordering::SeqCst);
        self.io.retry.notify_waiters();
    }

    pub(super) fn lacks_space(&self) -> bool {
        !self.stalled.is_zero() || self.backend.lacks_space()
    }

    /// Runs a request of the guest. Its result is also held back without a lease, since it may be outdated.
    pub(super) async fn guarded<T>(&self, request: impl Future<Output = T>) -> T {
        let _busy = self.io.busy.enter();
        self.io.gate.opened().await;
        let in_flight = self.io.in_flight.read().await;
        let result = request.await;
        drop(in_flight);
        self.io.gate.opened().await;
        result
    }

    /// Like [`Self::guarded`], for a request that changes the disk.
    pub(super) async fn guarded_write(
        &self,
        request: impl Future<Output = Result<(), ExportError>>,
    ) -> Result<(), ExportError> {
        self.guarded(async {
            request.await?;
            let writes_through = lock(&self.io.write_through).is_some();
            if writes_through { self.flush().await } else { Ok(()) }
        })
        .await
    }

    /// Makes every completed [`Self::guarded_write`] durable.
    pub(super) async fn flush_completed(&self) -> Result<(), ExportError> {
        loop {
            let durable = lock(&self.io.write_through).clone().unwrap_or_default();
            match durable.run_until_cancelled(self.flush()).await {
                // An interrupted flush may be QEMU's own, whose failure would end the migration.
                Some(Err(ExportError::NoSpace)) => {}
                result => return result.unwrap_or(Ok(())),
            }
        }
    }

    /// Submits a request to the backend, again and again while there is no space.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        submit: impl Fn(&dyn BlockBackend, BlockCompletion<T>),
    ) -> Result<T, ExportError> {
        let _busy = self.io.busy.enter();
        let mut stalled = None;
        loop {
            let retry = self.io.retry.notified();
            if self.is_detached.load(Ordering::SeqCst) {
                return Err(ExportError::Io);
            }
            let (done, result) = oneshot::channel();
            submit(&*self.backend, Box::new(move |result| drop(done.send(result))));
            let result = result.await.map_err(|_| ExportError::Io)?;
            self.io.completions.fetch_add(1, Ordering::Relaxed);
            match result {
                Ok(value) => return Ok(value),
                Err(BlockError::Interrupted) => return Err(ExportError::NoSpace),
                Err(BlockError::NoSpace) => stalled.get_or_insert_with(|| self.stalled.enter()),
                Err(error) => {
                    tracing::debug!(%error, "a disk request failed");
                    return Err(ExportError::Io);
                }
            };
            retry.await;
        }
    }

    pub(super) async fn read(&self, offset: u64, len: usize) -> Result<Bytes, ExportError> {
        let part = |at: usize| {
            self.call(move |disk, done| {
                disk.read(offset + at as u64, (len - at).min(TRANSFER_BYTES_MAX), done)
            })
        };
        if len <= TRANSFER_BYTES_MAX {
            return part(0).await;
        }
        Ok(try_join_all((0..len).step_by(TRANSFER_BYTES_MAX).map(part)).await?.concat().into())
    }

    /// Writes the parts in turn, so that none is still in flight after a failure.
    pub(super) async fn write(&self, mut offset: u64, mut data: Bytes) -> Result<(), ExportError> {
        while !data.is_empty() {
            let part = data.split_to(data.len().min(TRANSFER_BYTES_MAX));
            self.call(|disk, done| disk.write(offset, part.clone(), done)).await?;
            offset += part.len() as u64;
        }
        Ok(())
    }

    /// A detached volume is flushed when it is closed. Its flush reports no error, or QEMU would refuse to migrate.
    pub(super) async fn flush(&self) -> Result<(), ExportError> {
        if self.is_detached.load(Ordering::SeqCst) {
            let (done, result) = oneshot::channel();
            self.backend.flush(Box::new(move |result| drop(done.send(result))));
            drop(result.await);
            return Ok(());
        }
        self.call(|disk, done| disk.flush(done)).await
    }
}
