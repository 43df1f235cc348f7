//! Shares a disk's log batches among its volumes.
//!
//! Volumes take turns, and each keeps its own order. A *light* volume, which has little queued, joins every batch. While
//! one is active, the others share 1 MiB of each batch, so that it never waits for a long write.

use std::collections::VecDeque;
use std::time::{Duration, Instant};
use types::VolumeId;

/// Largest backlog of a light volume.
const LIGHT_BYTES_MAX: usize = 64 << 10;

/// Time for which a light volume counts as active after a request.
const LIGHT_ACTIVITY: Duration = Duration::from_secs(1);

/// Bytes that the other volumes share in a batch meanwhile.
const SHARE_BYTES: usize = 1 << 20;

/// Duration of a batch above which the next one is not limited. Its sync then dominates, so a limit would only cost throughput.
const SLOW_BATCH: Duration = Duration::from_millis(200);

struct Backlog<T> {
    volume: VolumeId,
    /// The requests with their sizes; never empty.
    requests: VecDeque<(usize, T)>,
    bytes: usize,
}

pub struct FairQueue<T> {
    /// In the order of their turns.
    backlogs: VecDeque<Backlog<T>>,
    len: usize,
    last_heavy: Option<VolumeId>,
    light_until: Option<Instant>,
    /// Bytes of heavy volumes in the current batch.
    taken: usize,
    is_slow: bool,
}

impl<T> FairQueue<T> {
    pub fn new() -> Self {
        Self {
            backlogs: VecDeque::new(),
            len: 0,
            last_heavy: None,
            light_until: None,
            taken: 0,
            is_slow: false,
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn push(&mut self, now: Instant, volume: VolumeId, bytes: usize, request: T) {
        let position = self.backlogs.iter().position(|it| it.volume == volume).unwrap_or_else(|| {
            self.backlogs.push_back(Backlog { volume, requests: VecDeque::new(), bytes: 0 });
            self.backlogs.len() - 1
        });
        let backlog = &mut self.backlogs[position];
        backlog.requests.push_back((bytes, request));
        backlog.bytes += bytes;
        self.len += 1;
        if backlog.bytes > LIGHT_BYTES_MAX {
            self.last_heavy = Some(volume);
        } else if self.last_heavy.is_some_and(|heavy| heavy != volume) {
            self.light_until = Some(now + LIGHT_ACTIVITY);
        }
    }

    /// Returns the next request of the current batch. A volume that is passed over keeps its turn.
    pub fn pop(&mut self, now: Instant) -> Option<T> {
        let is_limited = self.taken > 0 && !self.is_slow && self.light_until.is_some_and(|until| now < until);
        let fits = |it: &Backlog<T>| {
            !is_limited || it.bytes <= LIGHT_BYTES_MAX || self.taken + it.requests[0].0 <= SHARE_BYTES
        };
        let mut backlog = self.backlogs.remove(self.backlogs.iter().position(fits)?)?;
        let (bytes, request) = backlog.requests.pop_front()?;
        if backlog.bytes > LIGHT_BYTES_MAX {
            self.taken += bytes;
        }
        backlog.bytes -= bytes;
        self.len -= 1;
        if !backlog.requests.is_empty() {
            self.backlogs.push_back(backlog);
        }
        Some(request)
    }

    /// Ends a batch, whose write and sync have taken `took`.
    pub fn end_batch(&mut self, took: Duration) {
        if std::mem::take(&mut self.taken) > 0 {
            self.is_slow = took > SLOW_BATCH;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues requests of 1 MiB for volumes 1 and 2, and of 4 KiB for volume 3. A request's first digit is its volume.
    fn queue(now: Instant, requests: &[u64]) -> FairQueue<u64> {
        let mut queue = FairQueue::new();
        for request in requests {
            queue.push(now, VolumeId(request / 10), if *request < 30 { 1 << 20 } else { 4096 }, *request);
        }
        queue
    }

    fn batch(queue: &mut FairQueue<u64>, now: Instant, took: Duration) -> Vec<u64> {
        let batch = std::iter::from_fn(|| queue.pop(now)).collect();
        queue.end_batch(took);
        batch
    }

    #[test]
    fn a_light_write_waits_for_one_mib_and_heavy_volumes_take_turns() {
        let now = Instant::now();
        let mut queue = queue(now, &[10, 11, 20, 21, 30, 31]);
        let batches = [(); 4].map(|()| batch(&mut queue, now, Duration::ZERO));
        assert_eq!(batches, [&[10, 30, 31][..], &[20], &[11], &[21]]);
        assert_eq!(queue.len(), 0);
    }

    #[test]
    fn batches_are_not_limited_without_a_light_volume_or_on_a_slow_disk() {
        let now = Instant::now();
        assert_eq!(batch(&mut queue(now, &[10, 11, 20]), now, Duration::ZERO), [10, 20, 11]);
        for (later, took) in [(now + LIGHT_ACTIVITY, Duration::ZERO), (now, 2 * SLOW_BATCH)] {
            let mut queue = queue(now, &[10, 11, 12, 30]);
            assert_eq!(batch(&mut queue, now, took), [10, 30]);
            assert_eq!(batch(&mut queue, later, took), [11, 12]);
        }
    }
}
