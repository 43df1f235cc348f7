//! Orders and limits the resyncs to one store, by delaying its responses to copied blocks.
//!
//! An owner has a fixed number of blocks in flight, so this works for owners of every release, and delays no guest write.
//! Only resyncs that are copying compete: one that is stalled holds up no other.

use crate::types::ResyncTerms;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use types::VolumeId;

/// Delay for a resync that has to wait. It is well below the owner's timeout.
const DELAY_MAX: Duration = Duration::from_secs(3);

/// Time after its last response for which a resync counts as copying.
const LINGER: Duration = Duration::from_secs(1);

/// Bytes that a connection copies out of turn, so that a replica that was briefly away waits for no rebuild.
const HEAD_START_BYTES: u64 = 16 << 20;

/// Number of equally urgent resyncs that run at full speed. Finishing some early is safer than finishing all late.
const CONCURRENT_MAX: usize = 4;

#[derive(Default)]
pub(super) struct Throttle {
    /// The resyncs by rank, each with the time until which it counts as copying.
    copying: BTreeMap<(usize, VolumeId), Instant>,
    /// The time at which the rate limit has covered all bytes so far.
    paid_at: Option<Instant>,
}

impl Throttle {
    /// Returns when to confirm `bytes` of a connection that has copied `total` bytes.
    pub(super) fn admit(
        &mut self,
        volume: VolumeId,
        terms: ResyncTerms,
        [bytes, total]: [u64; 2],
        now: Instant,
    ) -> Instant {
        let cost = Duration::from_nanos((bytes * 1_000_000_000).checked_div(terms.bytes_per_s).unwrap_or(0));
        let paid_at = (self.paid_at.map_or(now, |at| at.max(now)) + cost).min(now + DELAY_MAX);
        self.paid_at = Some(paid_at);
        self.copying.retain(|(_, other), until| *until > now && *other != volume);
        let mut ahead = self.copying.range(..(terms.rank, volume)).enumerate();
        let must_wait =
            ahead.any(|(index, ((rank, _), _))| *rank < terms.rank || index + 1 >= CONCURRENT_MAX);
        let due = match terms.rank {
            0 => now,
            _ if must_wait && total > HEAD_START_BYTES => now + DELAY_MAX,
            _ => paid_at,
        };
        self.copying.insert((terms.rank, volume), due + LINGER);
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates resyncs of `(rank, MiB)` that copy 1 MiB in 10 ms, and returns the second in which each ends.
    fn ends(bytes_per_s: u64, resyncs: &[(usize, u64)]) -> Vec<u64> {
        let (mut throttle, start) = (Throttle::default(), Instant::now());
        let mut states = vec![(start, 0); resyncs.len()];
        while let Some(at) =
            (0..states.len()).filter(|at| states[*at].1 < resyncs[*at].1).min_by_key(|at| states[*at].0)
        {
            let ((now, mib), terms) = (states[at], ResyncTerms { rank: resyncs[at].0, bytes_per_s });
            let due = throttle.admit(VolumeId(at as u64), terms, [1 << 20, mib << 20], now);
            states[at] = (due.max(now + Duration::from_millis(10)), mib + 1);
        }
        states.iter().map(|(end, _)| (*end - start).as_secs()).collect()
    }

    #[test]
    fn the_least_redundant_volume_goes_first_but_a_short_resync_does_not_wait() {
        assert!(matches!(ends(0, &[(2, 10_000), (1, 10_000), (2, 10)])[..], [199..205, 100, 0]));
    }

    #[test]
    fn four_equally_urgent_resyncs_run_at_once() {
        assert!(matches!(ends(0, &[(2, 10_000); 5])[..], [100, 100, 100, 100, 199..205]));
    }

    #[test]
    fn resyncs_share_the_rate_limit_unless_writes_wait_for_them() {
        assert!(matches!(ends(10 << 20, &[(2, 500); 2])[..], [99..=100, 99..=100]));
        assert_eq!(ends(10 << 20, &[(0, 500); 5]), [5; 5]);
    }
}
