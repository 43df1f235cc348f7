//! Per-vCPU throttling: slows each vCPU according to its own share of the dirty pages.
//!
//! ```text
//! dirty pages of a round, what each vCPU did in it ─▶ rate of each at full speed ─▶ one limit for all ─▶ percents
//! ```
//! All vCPUs share one dirty rate limit, chosen so that their total is what the convergence controller allows. A vCPU
//! below the limit runs at full speed; the others are throttled down to it. If only one guest thread writes, only that
//! thread is slowed.
//!
//! Writes are attributed to vCPUs by their write-protection faults. If the faults don't account for the dirty pages
//! (the CPU logs writes in hardware, or KVM emulates the guest), CPU time is used instead, which spares idle vCPUs but
//! can't distinguish busy ones.

use crate::machine::VcpuActivity;

/// Maximum throttling of a single vCPU. With less than a tenth of its time, its own timers start to fail.
const VCPU_PERCENT_MAX: u8 = 90;

/// Per-vCPU write faults are used only if they account for at least this percentage of the dirty pages. Devices also
/// dirty pages.
const EXPLAINED_PERCENT_MIN: u64 = 50;

/// Estimates how fast each vCPU dirties memory, and computes how much to throttle it.
#[derive(Debug, Default)]
pub struct VcpuThrottler {
    before: Vec<VcpuActivity>,
    /// Dirty rate of each vCPU at full speed, in arbitrary units. Empty until the first estimate.
    rates: Vec<f64>,
    /// The most recently issued throttle percentage of each vCPU.
    percents: Vec<u8>,
}

impl VcpuThrottler {
    /// Updates the per-vCPU dirty rate estimates after a pre-copy round that ended with `dirty_pages` dirty pages.
    /// `vcpus` holds each vCPU's cumulative activity counters.
    pub fn learn(&mut self, dirty_pages: u64, vcpus: Vec<VcpuActivity>) {
        let before = std::mem::replace(&mut self.before, vcpus);
        if before.len() != self.before.len() || before.is_empty() {
            return;
        }
        let both = || self.before.iter().zip(&before);
        let faults: Vec<u64> = both().map(|(now, then)| now.faults.saturating_sub(then.faults)).collect();
        let is_explained = faults.iter().sum::<u64>().saturating_mul(100)
            >= dirty_pages.saturating_mul(EXPLAINED_PERCENT_MIN);
        let done: Vec<f64> = if is_explained {
            faults.iter().map(|faults| *faults as f64).collect()
        } else {
            both().map(|(now, then)| now.cpu.saturating_sub(then.cpu).as_secs_f64()).collect()
        };
        if done.iter().sum::<f64>() > 0.0 {
            let speed = |vcpu: usize| f64::from(100 - self.percents.get(vcpu).copied().unwrap_or(0)) / 100.0;
            self.rates = done.iter().enumerate().map(|(vcpu, done)| done / speed(vcpu)).collect();
        }
    }

    /// Computes per-vCPU throttle percentages that reduce the guest's dirty rate by `percent`. Returns `None` if they
    /// equal the current ones.
    pub fn slow(&mut self, percent: u8) -> Option<Vec<u8>> {
        let percents = if percent == 0 { Vec::new() } else { self.percents_for(percent) };
        if percents == self.percents {
            return None;
        }
        self.percents.clone_from(&percents);
        Some(percents)
    }

    fn percents_for(&self, percent: u8) -> Vec<u8> {
        if self.rates.is_empty() {
            // Without per-vCPU dirty rate estimates, throttle all vCPUs equally. If even the number of vCPUs is
            // unknown, assume one.
            return vec![percent.min(VCPU_PERCENT_MAX); self.before.len().max(1)];
        }
        let limit = limit(&self.rates, f64::from(100 - percent.min(100)) / 100.0);
        let lost = |rate: &f64| if *rate > limit { ((1.0 - limit / rate) * 100.0).round() as u8 } else { 0 };
        self.rates.iter().map(|rate| lost(rate).min(VCPU_PERCENT_MAX)).collect()
    }
}

/// Returns the cap on each vCPU's dirty rate at which the capped `rates` add up to the fraction `share` of their
/// current sum.
fn limit(rates: &[f64], share: f64) -> f64 {
    let mut sorted = rates.to_vec();
    sorted.sort_by(f64::total_cmp);
    let mut left = sorted.iter().sum::<f64>() * share;
    for (at, rate) in sorted.iter().enumerate() {
        let each = left / (sorted.len() - at) as f64;
        if *rate > each {
            return each;
        }
        left -= rate;
    }
    f64::INFINITY
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn activity(faults: u64, cpu_ms: u64) -> VcpuActivity {
        VcpuActivity { faults, cpu: Duration::from_millis(cpu_ms) }
    }

    /// Returns each vCPU's throttling percentage after a pre-copy round with the given vCPU activity.
    fn after(dirty_pages: u64, done: &[VcpuActivity], percent: u8) -> Vec<u8> {
        let mut dirtiers = VcpuThrottler::default();
        dirtiers.learn(0, vec![VcpuActivity::default(); done.len()]);
        dirtiers.learn(dirty_pages, done.to_vec());
        dirtiers.slow(percent).unwrap()
    }

    #[test]
    fn the_vcpu_that_writes_is_slowed_and_the_one_that_computes_is_not() {
        let done = [activity(9_000, 500), activity(100, 500)];
        assert_eq!(after(9_000, &done, 60), [61, 0]);
        // Only the two vCPUs that write most are throttled, and they end up at the same dirty rate.
        let done = [activity(6_000, 500), activity(3_000, 500), activity(1_000, 500)];
        assert_eq!(after(10_000, &done, 50), [67, 33, 0]);
    }

    #[test]
    fn without_faults_that_explain_the_pages_an_idle_vcpu_is_still_left_alone() {
        let done = [activity(10, 480), activity(40, 5), activity(0, 480)];
        assert_eq!(after(9_000, &done, 40), [40, 0, 40]);
    }

    #[test]
    fn what_is_slowed_already_counts_as_at_full_speed() {
        let mut dirtiers = VcpuThrottler::default();
        dirtiers.learn(0, vec![activity(0, 0); 2]);
        dirtiers.learn(9_000, vec![activity(8_000, 0), activity(1_000, 0)]);
        assert_eq!(dirtiers.slow(50), Some(vec![56, 0]));
        assert_eq!(dirtiers.slow(50), None, "nothing new");
        // Simulate the 56 % throttle: the first vCPU now dirties pages at 44 % of its full rate.
        dirtiers.learn(4_520, vec![activity(8_000 + 3_520, 0), activity(2_000, 0)]);
        assert_eq!(dirtiers.slow(50), None, "and it goes on to be slowed by as much");
        assert_eq!(dirtiers.slow(0), Some(Vec::new()));
    }

    #[test]
    fn nobody_stands_still_and_without_counts_all_are_slowed_alike() {
        assert_eq!(after(100, &[activity(100, 1)], 99), [90]);
        let mut dirtiers = VcpuThrottler::default();
        assert_eq!(dirtiers.slow(40), Some(vec![40]));
        dirtiers.learn(10, vec![activity(0, 0); 3]);
        assert_eq!(dirtiers.slow(20), Some(vec![20; 3]));
    }

    #[test]
    fn the_limit_leaves_the_share_that_is_asked_for() {
        for rates in [&[1.0, 2.0, 9.0][..], &[5.0; 4], &[0.0, 0.0, 3.0]] {
            for share in [0.1, 0.5, 0.9] {
                let limit = limit(rates, share);
                let left: f64 = rates.iter().map(|rate| rate.min(limit)).sum();
                assert!((left - share * rates.iter().sum::<f64>()).abs() < 1e-9, "{rates:?} {share}");
            }
        }
        assert_eq!(limit(&[1.0, 2.0], 1.0), f64::INFINITY);
    }
}
