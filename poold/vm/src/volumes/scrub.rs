//! Scrub jobs: at most one per volume of the process, each belonging to a task of the pool.
//!
//! The daemon repeats its request until it sees the scrub end, so a restarted daemon finds the scrub in progress. A
//! scrub ends with the process, and the volume's next owner continues at the cursors that the pool has recorded.

use proto::{BlockIndex, HostId, StoreId, v1};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use storage::owner::{ScrubCursor, ScrubOptions, ScrubProgress, VolumeError, VolumeHandle};
use tokio_util::task::AbortOnDropHandle;

/// Number of bytes that a scrub checks between two pauses.
const PART_BYTES: u64 = 256 * proto::limits::BLOCK_BYTES as u64;

/// The scrub jobs of a process, by volume id.
#[derive(Default)]
pub struct Scrubs {
    jobs: Mutex<BTreeMap<u64, Job>>,
}

struct Job {
    status: Arc<Mutex<v1::ScrubStatus>>,
    begun: Instant,
    _work: AbortOnDropHandle<()>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Ignore lock poisoning: the data is changed only by single assignments and stays valid after a panic.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Job {
    fn begin(volume: VolumeHandle, request: &v1::VolumeScrubRequest) -> Self {
        let started = v1::ScrubStatus {
            task_id: request.task_id,
            state: "running".to_owned(),
            resumed: request.resume.iter().map(|cursor| cursor.checked).sum(),
            ..v1::ScrubStatus::default()
        };
        let status = Arc::new(Mutex::new(started));
        let (seen, begun) = (status.clone(), Instant::now());
        let options = ScrubOptions {
            store: (request.host_id != 0).then_some(HostId(request.host_id).into()),
            pace: pace(request.bytes_per_s_max),
            resume: request.resume.iter().map(decode_cursor).collect(),
        };
        let work = async move {
            let note = |now: ScrubProgress, cursors: &[ScrubCursor]| {
                let mut status = lock(&seen);
                put(&mut status, now, begun);
                status.cursors = cursors.iter().map(encode_cursor).collect();
            };
            let ended = volume.scrub(options, note).await;
            let mut status = lock(&seen);
            match ended {
                Ok(now) => {
                    put(&mut status, now, begun);
                    "done".clone_into(&mut status.state);
                }
                // The next owner continues the scrub, possibly within this epoch.
                Err(VolumeError::Closed) => return,
                Err(error) => {
                    status.error = error.to_string();
                    "failed".clone_into(&mut status.state);
                }
            }
            tracing::info!(?status, "scrub finished");
        };
        Self { status, begun, _work: AbortOnDropHandle::new(tokio::spawn(work)) }
    }

    fn status(&self) -> v1::ScrubStatus {
        let mut status = lock(&self.status).clone();
        if status.state == "running" {
            status.running_ms = millis(self.begun.elapsed());
        }
        status
    }
}

fn decode_cursor(
    &v1::ScrubCursor { store_id, next_block, checked, repaired }: &v1::ScrubCursor,
) -> ScrubCursor {
    ScrubCursor { store: StoreId(store_id), next: BlockIndex(next_block), checked, repaired }
}

fn encode_cursor(&ScrubCursor { store, next, checked, repaired }: &ScrubCursor) -> v1::ScrubCursor {
    v1::ScrubCursor { store_id: store.0, next_block: next.0, checked, repaired }
}

fn put(status: &mut v1::ScrubStatus, now: ScrubProgress, begun: Instant) {
    let ScrubProgress { checked, damaged, repaired, permille } = now;
    (status.checked, status.damaged, status.repaired, status.permille) =
        (checked, damaged, repaired, permille);
    status.running_ms = millis(begun.elapsed());
}

/// Converts a duration to whole milliseconds for an API message.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns how long a scrub must take for each `PART_BYTES` to stay within `bytes_per_s_max`. A limit of 0 means no
/// pause.
fn pace(bytes_per_s_max: u64) -> Duration {
    if bytes_per_s_max == 0 {
        return Duration::ZERO;
    }
    Duration::from_nanos(PART_BYTES.saturating_mul(1_000_000_000) / bytes_per_s_max)
}

impl Scrubs {
    /// Starts a scrub, unless one for the same task is already running or finished. Returns its status.
    pub fn begin(&self, volume: VolumeHandle, request: &v1::VolumeScrubRequest) -> v1::ScrubStatus {
        let mut jobs = lock(&self.jobs);
        match jobs.get(&request.volume_id).map(Job::status) {
            Some(status) if status.task_id == request.task_id => status,
            _ => {
                let job = Job::begin(volume, request);
                let status = job.status();
                jobs.insert(request.volume_id, job);
                status
            }
        }
    }

    /// Cancels and removes the volume's scrub, if any, and returns its last status.
    pub fn end(&self, volume: u64) -> v1::ScrubStatus {
        let job = lock(&self.jobs).remove(&volume);
        job.map(|job| job.status()).unwrap_or_default()
    }

    /// Adds the progress of each scrub to its volume's status.
    pub fn add_to(&self, volumes: &mut [v1::VolumeStatus]) {
        let jobs = lock(&self.jobs);
        for volume in volumes {
            volume.scrub = jobs.get(&volume.volume_id).map(Job::status);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_keeps_to_the_rate() {
        assert_eq!(pace(0), Duration::ZERO);
        assert_eq!(pace(1 << 20), Duration::from_secs(1));
        assert_eq!(pace(32 << 20), Duration::from_nanos(31_250_000));
    }
}
