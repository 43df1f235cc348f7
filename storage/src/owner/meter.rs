//! I/O counters and latency histograms of a volume, measured at the handle so that they match what users observe.

use super::config::VolumeError;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use types::StoreId;

/// Upper bounds of the latency buckets in microseconds, from a write to local memory up to a failing disk. One extra
/// bucket counts slower operations.
pub const LATENCY_US: [u64; 12] =
    [50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 100_000, 500_000, 2_000_000];

const CLASSES: usize = LATENCY_US.len() + 1;

/// Counters for one kind of I/O operation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IoCounts {
    /// Number of I/O operations of this kind that succeeded.
    pub operations: u64,
    /// Bytes transferred or zeroed by successful operations.
    pub bytes: u64,
    /// Number of I/O operations that failed.
    pub errors: u64,
    /// Total latency of successful operations in microseconds.
    pub total_us: u64,
    /// Latency histogram of successful operations, with the buckets of [`LATENCY_US`].
    pub classes: [u64; CLASSES],
}

/// I/O statistics of a volume since it was opened.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IoStats {
    /// Counters for the volume's read requests.
    pub reads: IoCounts,
    pub writes: IoCounts,
    /// Counters for discards and writes of zeros.
    pub discards: IoCounts,
    /// I/O counters for flush requests.
    pub flushes: IoCounts,
}

#[derive(Debug, Default)]
struct Counter {
    operations: AtomicU64,
    bytes: AtomicU64,
    errors: AtomicU64,
    total_us: AtomicU64,
    classes: [AtomicU64; CLASSES],
}

/// Bytes of frames sent to each store since the volume was opened, including writes, resync data and requests.
#[derive(Debug, Default)]
pub(super) struct Traffic(Mutex<BTreeMap<StoreId, Arc<AtomicU64>>>);

impl Traffic {
    /// Returns the counter of bytes sent to a store, creating it if necessary.
    pub fn to(&self, store: StoreId) -> Arc<AtomicU64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(store).or_default().clone()
    }

    /// Returns the number of bytes that this volume's owner has sent to each store.
    pub fn sent(&self) -> BTreeMap<StoreId, u64> {
        let counters = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        counters.iter().map(|(store, sent)| (*store, sent.load(Ordering::Relaxed))).collect()
    }
}

/// The kinds of I/O operation that are counted separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IoKind {
    Read,
    Write,
    Discard,
    Flush,
}

/// I/O counters of a volume, shared by all its handles.
#[derive(Debug, Default)]
pub struct IoMeter {
    reads: Counter,
    writes: Counter,
    discards: Counter,
    flushes: Counter,
}

impl IoMeter {
    /// Runs an I/O operation and records its result, size and latency.
    pub async fn count<T>(
        &self,
        kind: IoKind,
        bytes: u64,
        work: impl Future<Output = Result<T, VolumeError>>,
    ) -> Result<T, VolumeError> {
        let begun = Instant::now();
        let done = work.await;
        let counter = match kind {
            IoKind::Read => &self.reads,
            IoKind::Write => &self.writes,
            IoKind::Discard => &self.discards,
            IoKind::Flush => &self.flushes,
        };
        match &done {
            Ok(_) => counter.succeeded(bytes, begun.elapsed()),
            Err(_) => drop(counter.errors.fetch_add(1, Ordering::Relaxed)),
        }
        done
    }

    /// Returns the current values of all counters.
    pub fn stats(&self) -> IoStats {
        IoStats {
            reads: self.reads.counts(),
            writes: self.writes.counts(),
            discards: self.discards.counts(),
            flushes: self.flushes.counts(),
        }
    }
}

impl Counter {
    fn succeeded(&self, bytes: u64, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let class = LATENCY_US.partition_point(|end| *end < us);
        self.operations.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.total_us.fetch_add(us, Ordering::Relaxed);
        self.classes[class].fetch_add(1, Ordering::Relaxed);
    }

    fn counts(&self) -> IoCounts {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        IoCounts {
            operations: of(&self.operations),
            bytes: of(&self.bytes),
            errors: of(&self.errors),
            total_us: of(&self.total_us),
            classes: std::array::from_fn(|class| of(&self.classes[class])),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_succeeds_is_counted_by_kind_and_time_and_what_fails_apart() {
        let meter = IoMeter::default();
        meter.count(IoKind::Write, 4096, async { Ok(()) }).await.unwrap();
        let failed = meter.count(IoKind::Write, 4096, async { Err::<(), _>(VolumeError::NoSpace) }).await;
        assert_eq!(failed, Err(VolumeError::NoSpace));
        let IoStats { writes, reads, .. } = meter.stats();
        assert_eq!((writes.operations, writes.bytes, writes.errors), (1, 4096, 1));
        assert_eq!(writes.classes.iter().sum::<u64>(), 1);
        assert_eq!(reads, IoCounts::default());
        // Check that a latency equal to a histogram bucket's upper bound is counted in that bucket.
        meter.reads.succeeded(1, Duration::from_micros(100));
        meter.reads.succeeded(1, Duration::from_secs(9));
        let classes = meter.stats().reads.classes;
        assert_eq!((classes[1], classes[CLASSES - 1]), (1, 1));
    }
}
