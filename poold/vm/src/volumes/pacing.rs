//! Makes the reads of a backup give way to a guest that is flushing.
//!
//! A run at full speed keeps the host's CPUs and disks busy, which multiplies the latency of a database's commits. While
//! the guest flushes any of its disks, reads are therefore small and serial, and are followed by pauses. That also slows
//! the compression and the writes to the target. The pauses are proportional to the reads, so they suit any hardware.

use bytes::Bytes;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a guest counts as busy after a flush. The journal commits of an idle guest hardly slow a run.
const BUSY_TIME: Duration = Duration::from_millis(100);
/// Size of a read while the guest is busy, and so the most that one of its requests queues behind.
const STEP_BYTES: u64 = 256 << 10;
/// Length of a pause, relative to the read before it.
const PAUSE_FACTOR: u32 = 8;
/// Longest pause, so that a run also ends on an overloaded host.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The pacer of this process, which serves one guest or one NBD export.
pub static PACER: Pacer = Pacer::new();

pub struct Pacer {
    last_flush: Mutex<Option<Instant>>,
    turn: tokio::sync::Mutex<()>,
}

impl Pacer {
    const fn new() -> Self {
        Self { last_flush: Mutex::new(None), turn: tokio::sync::Mutex::const_new(()) }
    }

    /// Records that the guest has requested a flush.
    pub fn note_flush(&self) {
        *self.last_flush.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    fn is_busy(&self) -> bool {
        self.last_flush
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .is_some_and(|at| at.elapsed() < BUSY_TIME)
    }

    /// Reads a range with `read`, which takes an offset and a length.
    pub async fn read<E, F: Future<Output = Result<Bytes, E>>>(
        &self,
        range: Range<u64>,
        read: impl Fn(u64, usize) -> F,
    ) -> Result<Bytes, E> {
        let length = (range.end - range.start) as usize;
        if !self.is_busy() {
            return read(range.start, length).await;
        }
        let _turn = self.turn.lock().await;
        let mut data = Vec::with_capacity(length);
        for offset in range.clone().step_by(STEP_BYTES as usize) {
            let start = Instant::now();
            data.extend_from_slice(&read(offset, STEP_BYTES.min(range.end - offset) as usize).await?);
            sleep(PAUSE_MAX.min(start.elapsed() * PAUSE_FACTOR)).await;
        }
        Ok(data.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_are_split_only_shortly_after_a_flush() {
        let (pacer, lengths, step) = (Pacer::new(), Mutex::new(Vec::new()), STEP_BYTES as usize);
        let disk: Bytes = (0..3 * step).map(|at| (at % 251) as u8).collect();
        let read = |offset, length| {
            lengths.lock().unwrap().push(length);
            std::future::ready(Ok::<_, ()>(disk.slice(offset as usize..offset as usize + length)))
        };
        // A flush in the future stays recent however slowly the test runs.
        for flush in [Instant::now() + Duration::from_secs(3600), Instant::now() - BUSY_TIME] {
            *pacer.last_flush.lock().unwrap() = Some(flush);
            assert_eq!(pacer.read(512..2 * STEP_BYTES, read).await, Ok(disk.slice(512..2 * step)));
        }
        assert_eq!(*lengths.lock().unwrap(), [step, step - 512, 2 * step - 512]);
    }
}
