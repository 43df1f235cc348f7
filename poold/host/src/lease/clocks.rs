//! Agreement on wall-clock time. Hosts send their time with each lease renewal; the leader finds the time that most
//! hosts share and returns the pool's time in its responses.

use poold_core::clock::{self, TOLERANCE, boottime, milliseconds, unix_ms};
use proto::HostId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Time for which the wall-clock sample from a host's last lease renewal stays valid.
const SAMPLE_LIFE: Duration = Duration::from_secs(10);

/// Period after the daemon's start in which NTP usually corrects a wrong hardware clock.
const STARTUP: Duration = Duration::from_secs(300);

/// A host's wall-clock time, and when it was received on CLOCK_BOOTTIME.
#[derive(Clone, Copy)]
struct Sample {
    received: Duration,
    unix_ms: u64,
}

/// Clock samples of the hosts that renew their leases at this host. Clones share their state.
#[derive(Clone)]
pub struct Clocks {
    /// Start time of this daemon, on CLOCK_BOOTTIME.
    started: Duration,
    samples: Arc<Mutex<BTreeMap<HostId, Sample>>>,
}

impl Clocks {
    pub(super) fn new() -> Self {
        Self { started: boottime(), samples: Arc::default() }
    }

    /// Records a host's wall-clock time.
    pub(super) fn note(&self, host: HostId, unix_ms: u64) {
        let sample = Sample { received: boottime(), unix_ms };
        self.samples.lock().unwrap_or_else(PoisonError::into_inner).insert(host, sample);
    }

    /// Returns how far each other host's clock is ahead of this machine's, in milliseconds.
    pub(super) fn offsets_ms(&self) -> BTreeMap<HostId, i64> {
        let (running, own_ms) = (boottime(), unix_ms());
        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        let offset = |(host, sample): (&HostId, &Sample)| {
            let age = running.saturating_sub(sample.received);
            let ahead_ms = i128::from(sample.unix_ms) + i128::from(milliseconds(age)) - i128::from(own_ms);
            (age < SAMPLE_LIFE).then(|| (*host, i64::try_from(ahead_ms).unwrap_or(i64::MAX)))
        };
        samples.iter().filter_map(offset).collect()
    }

    /// Sets the pool's clock to the time that most hosts agree on. Called on the leader; `hosts` is the number of hosts
    /// that are up.
    pub(super) fn lead(&self, hosts: usize) {
        if hosts <= 1 {
            return self.trust_own();
        }
        let offsets = self.offsets_ms().into_values().chain([0]).collect();
        if let Some(offset_ms) = quorum_offset(offsets, hosts) {
            clock::agree(unix_ms().saturating_add_signed(offset_ms));
        }
    }

    /// Accepts this machine's clock as the pool's time if NTP synchronises it or the daemon started recently. Used when
    /// there is no other host to compare with.
    pub(super) fn trust_own(&self) {
        if boottime().saturating_sub(self.started) < STARTUP
            || poold_core::clock::is_synchronised().unwrap_or(false)
        {
            clock::agree(unix_ms());
        }
    }
}

/// Returns the median clock offset, if more than half of all hosts agree with it.
fn quorum_offset(mut offsets_ms: Vec<i64>, hosts: usize) -> Option<i64> {
    offsets_ms.sort_unstable();
    let median = *offsets_ms.get(offsets_ms.len() / 2)?;
    let agreeing = offsets_ms.iter().filter(|ms| ms.abs_diff(median) <= milliseconds(TOLERANCE)).count();
    (agreeing * 2 > hosts.max(offsets_ms.len())).then_some(median)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_decides_the_time() {
        let hour = 3_600_000;
        assert_eq!(quorum_offset(vec![0, hour, hour + 20], 3), Some(hour), "the leader is wrong");
        assert_eq!(quorum_offset(vec![0, -hour, 20], 3), Some(0), "a follower is wrong");
        assert_eq!(quorum_offset(vec![0, hour], 2), None);
        assert_eq!(quorum_offset(vec![0, hour, -hour], 3), None);
        assert_eq!(quorum_offset(vec![0], 3), None, "a new leader has heard from no host yet");
    }
}
