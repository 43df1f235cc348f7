//! A volume's NBD export, behind the I/O gate, the rate limits and the snapshot barrier.

use crate::frame::io_gate::IoGate;
use crate::volumes::VolumeSet;
use crate::volumes::barrier::SnapshotBarrier;
use crate::volumes::pacing::PACER;
use crate::volumes::rate_limit::SharedLimiter;
use bytes::Bytes;
use std::sync::Arc;
use storage::nbd::{Export, ExportError, Extent, Zeroing};
use storage::owner::VolumeHandle;
use storage::{BoxFuture, nbd};

/// An NBD export behind an I/O gate, the volume's rate limits and the snapshot barrier.
pub struct GatedExport<E> {
    inner: E,
    io_gate: Arc<IoGate>,
    limiter: Arc<SharedLimiter>,
    snapshot_barrier: SnapshotBarrier,
}

/// Returns the only volume in `volumes` as an NBD export behind the I/O gate.
pub fn guarded(volumes: &VolumeSet, io_gate: Arc<IoGate>) -> Arc<dyn nbd::Export> {
    let (inner, limiter) = volumes.first();
    Arc::new(GatedExport::<VolumeHandle> {
        inner,
        io_gate,
        limiter,
        snapshot_barrier: volumes.snapshot_barrier(),
    })
}

impl<E> GatedExport<E> {
    /// Runs the NBD request `work` once the rate limits and the I/O gate admit it. Its result is also held back while
    /// the gate is closed.
    async fn limited<T>(
        &self,
        bytes: u64,
        work: impl Future<Output = Result<T, ExportError>>,
    ) -> Result<T, ExportError> {
        self.limiter.admit(bytes).await;
        self.through(work).await
    }

    /// Like [`Self::limited`], for a request that modifies the volume. The request enters the snapshot barrier only
    /// when it actually runs, so that waiting at the I/O gate does not delay a snapshot.
    async fn modify(
        &self,
        bytes: u64,
        work: impl Future<Output = Result<(), ExportError>>,
    ) -> Result<(), ExportError> {
        let write = async {
            let _in_flight = self.snapshot_barrier.enter().await;
            work.await
        };
        self.limited(bytes, write).await
    }

    async fn through<T>(&self, work: impl Future<Output = Result<T, ExportError>>) -> Result<T, ExportError> {
        self.io_gate.opened().await;
        let done = work.await;
        self.io_gate.opened().await;
        done
    }
}

impl<E: Export> Export for GatedExport<E> {
    fn size_bytes(&self) -> u64 {
        self.inner.size_bytes()
    }

    fn read(&self, offset: u64, len: u32) -> BoxFuture<'_, Result<Bytes, ExportError>> {
        Box::pin(self.limited(len.into(), self.inner.read(offset, len)))
    }

    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<(), ExportError>> {
        let bytes = data.len() as u64;
        Box::pin(self.modify(bytes, self.inner.write(offset, data)))
    }

    fn flush(&self) -> BoxFuture<'_, Result<(), ExportError>> {
        PACER.note_flush();
        Box::pin(self.through(self.inner.flush()))
    }

    fn trim(&self, offset: u64, len: u64) -> BoxFuture<'_, Result<(), ExportError>> {
        Box::pin(self.modify(0, self.inner.trim(offset, len)))
    }

    fn write_zeroes(
        &self,
        offset: u64,
        len: u64,
        zeroing: Zeroing,
    ) -> BoxFuture<'_, Result<(), ExportError>> {
        // Zeroing that keeps the space allocated counts against the bandwidth limit like a write.
        let bytes = if zeroing == Zeroing::KeepSpace { len } else { 0 };
        Box::pin(self.modify(bytes, self.inner.write_zeroes(offset, len, zeroing)))
    }

    fn extents(&self, offset: u64, len: u64) -> BoxFuture<'_, Result<Vec<Extent>, ExportError>> {
        Box::pin(self.through(self.inner.extents(offset, len)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::clock::boot_time;
    use crate::frame::gate::Vcpus;
    use futures::FutureExt as _;
    use std::sync::atomic::{AtomicU64, Ordering};
    use tokio::sync::Notify;

    /// An export whose reads complete only when the test signals them.
    #[derive(Default)]
    struct Slow {
        done: Notify,
    }

    impl Export for Slow {
        fn size_bytes(&self) -> u64 {
            4096
        }
        fn read(&self, _: u64, len: u32) -> BoxFuture<'_, Result<Bytes, ExportError>> {
            Box::pin(async move {
                self.done.notified().await;
                Ok(Bytes::from(vec![1; len as usize]))
            })
        }
        fn write(&self, _: u64, _: Bytes) -> BoxFuture<'_, Result<(), ExportError>> {
            Box::pin(async { Ok(()) })
        }
        fn flush(&self) -> BoxFuture<'_, Result<(), ExportError>> {
            Box::pin(async { Ok(()) })
        }
        fn trim(&self, _: u64, _: u64) -> BoxFuture<'_, Result<(), ExportError>> {
            Box::pin(async { Ok(()) })
        }
        fn write_zeroes(&self, _: u64, _: u64, _: Zeroing) -> BoxFuture<'_, Result<(), ExportError>> {
            Box::pin(async { Ok(()) })
        }
        fn extents(&self, _: u64, _: u64) -> BoxFuture<'_, Result<Vec<Extent>, ExportError>> {
            Box::pin(async { Ok(Vec::new()) })
        }
    }

    #[tokio::test]
    async fn without_a_lease_nothing_begins_and_nothing_goes_out() {
        let io_gate = Arc::new(IoGate::default());
        let limiter = Arc::new(SharedLimiter::new(crate::volumes::rate_limit::Limits::default()));
        let export = GatedExport {
            inner: Slow::default(),
            io_gate: io_gate.clone(),
            limiter,
            snapshot_barrier: SnapshotBarrier::for_single_volume(),
        };
        let mut early = export.flush();
        assert!((&mut early).now_or_never().is_none(), "begun without a lease");
        io_gate.resume().unwrap();
        early.await.unwrap();
        let mut read = export.read(0, 512);
        assert!((&mut read).now_or_never().is_none());
        io_gate.pause().unwrap();
        export.inner.done.notify_one();
        assert!((&mut read).now_or_never().is_none(), "read under a lease that is over, and answered");
        io_gate.resume().unwrap();
        assert_eq!(read.await.unwrap().len(), 512);
    }

    #[tokio::test]
    async fn a_lease_that_is_over_lets_nothing_through_before_anybody_has_shut_the_valve() {
        let (io_gate, end) = (Arc::new(IoGate::default()), Arc::new(AtomicU64::new(u64::MAX)));
        io_gate.set_lease_deadline(end.clone());
        io_gate.resume().unwrap();
        let limiter = Arc::new(SharedLimiter::new(crate::volumes::rate_limit::Limits::default()));
        let export = GatedExport {
            inner: Slow::default(),
            io_gate: io_gate.clone(),
            limiter,
            snapshot_barrier: SnapshotBarrier::for_single_volume(),
        };
        let mut read = export.read(0, 512);
        assert!((&mut read).now_or_never().is_none());
        end.store(boot_time().0, Ordering::SeqCst);
        export.inner.done.notify_one();
        assert!((&mut read).now_or_never().is_none(), "the process was suspended, and answers first of all");
        end.store(u64::MAX, Ordering::SeqCst);
        assert_eq!(read.await.unwrap().len(), 512);
    }

    #[tokio::test]
    async fn a_closed_snapshot_barrier_blocks_only_requests_that_modify_the_volume() {
        let (io_gate, barrier) = (Arc::new(IoGate::default()), SnapshotBarrier::for_group());
        let limiter = Arc::new(SharedLimiter::new(crate::volumes::rate_limit::Limits::default()));
        let export =
            GatedExport { inner: Slow::default(), io_gate, limiter, snapshot_barrier: barrier.clone() };
        let mut writes = [
            export.write(0, Bytes::new()),
            export.trim(0, 512),
            export.write_zeroes(0, 512, Zeroing::KeepSpace),
        ];
        assert!(writes.iter_mut().all(|write| write.now_or_never().is_none()), "the I/O gate is closed");
        let closed = barrier.close().now_or_never().expect("requests at the I/O gate are not in flight");
        export.io_gate.resume().unwrap();
        assert!(writes.iter_mut().all(|write| write.now_or_never().is_none()), "the barrier is closed");
        export.inner.done.notify_one();
        export.read(0, 512).await.unwrap();
        export.flush().await.unwrap();
        drop(closed);
        futures::future::try_join_all(writes).await.unwrap();
    }
}
