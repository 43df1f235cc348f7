//! I7 over time: under constant load, the use of each resource levels off.
//!
//! The first third of a run fills caches. The checker compares the medians of the other two, which ignore the peaks
//! that faults cause.

use super::Violation;
use crate::observation::{Observation, Resource, Seen};
use serde::Serialize;
use std::{collections::BTreeMap, fmt, time::Duration};

/// A shorter run is still warming up, so its trends are only reported.
pub const DURATION_MIN: Duration = Duration::from_secs(20 * 60);
const GROWTH_PERCENT_MAX: u64 = 10;

/// One user's use of a resource.
#[derive(Debug, Clone, Serialize)]
pub struct Trend {
    resource: Resource,
    user: String,
    /// The median in each third of the samples.
    medians: [u64; 3],
    from_ms: u64,
    to_ms: u64,
}

/// Returns the difference that arises without a leak, when guests and the leader change hosts.
fn noise(resource: Resource) -> u64 {
    match resource {
        Resource::MemoryKib | Resource::OtherFilesKib => 16 << 10,
        Resource::Descriptors => 24,
        Resource::Threads | Resource::Processes => 8,
        Resource::LogBytesPerSecond => 2048,
        Resource::StateKib => 16,
        Resource::LiveDataKib | Resource::StoreKib => 0,
    }
}

impl Trend {
    fn keeps_growing(&self) -> bool {
        let [_, middle, last] = self.medians;
        Duration::from_millis(self.to_ms - self.from_ms) >= DURATION_MIN
            && last > middle + noise(self.resource).max(middle * GROWTH_PERCENT_MAX / 100)
    }
}

impl fmt::Display for Trend {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?} of {}, by thirds: {:?}", self.resource, self.user, self.medians)
    }
}

/// Returns the trend of each resource and user that has at least three samples.
#[must_use]
pub fn trends(observations: &[Observation]) -> Vec<Trend> {
    let mut series = BTreeMap::<_, Vec<(u64, u64)>>::new();
    for Observation { at_ms, seen } in observations {
        if let Seen::Usage { resource, user, amount } = seen {
            series.entry((*resource, user)).or_default().push((*amount, *at_ms));
        }
    }
    let trends = series.into_iter().filter(|(_, samples)| samples.len() >= 3).map(
        |((resource, user), mut samples)| {
            let count = samples.len();
            let (from_ms, to_ms) = (samples[0].1, samples[count - 1].1);
            let medians = std::array::from_fn(|third| {
                let part = &mut samples[count * third / 3..count * (third + 1) / 3];
                part.sort_unstable();
                part[part.len() / 2].0
            });
            Trend { resource, user: user.clone(), medians, from_ms, to_ms }
        },
    );
    trends.collect()
}

/// Reports each resource whose use still grows at the end of a run.
#[must_use]
pub fn check(observations: &[Observation]) -> Vec<Violation> {
    let growing = trends(observations).into_iter().filter(Trend::keeps_growing);
    growing.map(|trend| Violation::new("I7", trend.to_ms, format!("still growing: {trend}"))).collect()
}

#[cfg(test)]
mod tests {
    use super::super::examples::at;
    use super::*;

    fn violations(minutes: u64, descriptors: impl Fn(u64) -> u64) -> usize {
        let usage = |amount| Seen::Usage { resource: Resource::Descriptors, user: "h1".into(), amount };
        check(&Vec::from_iter((0..minutes).map(|minute| at(minute * 60_000, usage(descriptors(minute))))))
            .len()
    }

    #[test]
    fn steady_and_late_leaks_are_reported() {
        assert_eq!(violations(60, |minute| 100 + 2 * minute), 1);
        assert_eq!(violations(60, |minute| 100 + 10 * minute.saturating_sub(45)), 1);
    }

    #[test]
    fn warm_up_and_peaks_are_accepted() {
        assert_eq!(violations(60, |minute| 50 * minute.min(25)), 0);
        assert_eq!(violations(60, |minute| if minute > 55 { 900 } else { 100 }), 0);
        assert_eq!(violations(10, |minute| 50 * minute), 0);
        assert_eq!(violations(2, |_| 1), 0);
    }
}
