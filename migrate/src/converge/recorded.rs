//! Tests the convergence controller against dirty page traces of the probe guest, recorded with
//! `vmm/examples/dirty_trace`.
//!
//! A trace lists the pages written in each time step, so a simulated round of any start and length gets the dirty pages
//! that it would really have had. Guest time advances more slowly while the guest is throttled.

use super::tests::HASH_BYTES_PER_S;
use super::*;
use crate::PageBitmap;
use std::ops::Range;
use types::PageIndex;

/// A recorded dirty page trace.
struct Recording {
    steps: Vec<Step>,
    pages: u64,
}

struct Step {
    took: f64,
    runs: Vec<Range<u64>>,
}

impl Recording {
    fn parse(text: &str, pages: u64) -> Self {
        let steps = text.lines().filter(|line| !line.starts_with('#')).map(|line| {
            let mut words = line.split(' ');
            let took = words.next().unwrap().parse::<f64>().unwrap() / 1e6;
            let runs = words.map(|word| {
                let (first, count) = word.split_once('+').unwrap();
                let first: u64 = first.parse().unwrap();
                first..first + count.parse::<u64>().unwrap()
            });
            Step { took, runs: runs.collect() }
        });
        Self { steps: steps.collect(), pages }
    }

    /// Returns the trace's average dirty rate in pages per second.
    fn pages_per_s(&self) -> f64 {
        let pages = |step: &Step| step.runs.iter().map(|run| run.end - run.start).sum::<u64>() as f64;
        self.steps.iter().map(pages).sum::<f64>() / self.steps.iter().map(|step| step.took).sum::<f64>()
    }

    /// Returns the number of pages that the recorded guest dirtied between `from` and `until`. The recording repeats
    /// cyclically, and a time step that is only partly in the interval counts in proportion.
    fn dirty(&self, from: f64, until: f64) -> u64 {
        let whole: f64 = self.steps.iter().map(|step| step.took).sum();
        let (mut bitmap, mut at, mut cut) = (PageBitmap::new(self.pages), from - from % whole, 0.0);
        for step in self.steps.iter().cycle() {
            let (start, end) = (at, at + step.took);
            at = end;
            if end <= from {
                continue;
            }
            if start >= until {
                break;
            }
            let part = (end.min(until) - start.max(from)) / step.took;
            if part < 1.0 {
                cut += part * step.runs.iter().map(|run| run.end - run.start).sum::<u64>() as f64;
                continue;
            }
            step.runs.iter().flat_map(Clone::clone).for_each(|page| bitmap.insert(PageIndex(page)));
        }
        (bitmap.count() + cut as u64).min(self.pages)
    }
}

/// Result of a simulated migration, with the errors of its forecasts.
#[derive(Debug)]
struct Outcome {
    end: Decision,
    rounds: u32,
    /// Worst ETA error of all rounds but the first, relative to the remaining time. The remaining time counts as at
    /// least a tenth of the total.
    eta_error: f64,
    /// Relative error of the downtime forecast that was made one pre-copy round before the migration ended.
    downtime_error: f64,
}

/// Simulates a migration of the recorded guest over a link that carries `pages_per_s`.
fn follow(recording: &Recording, policy: Policy, pages_per_s: f64) -> Outcome {
    let mut controller = Convergence::new(policy, Duration::ZERO, HASH_BYTES_PER_S, Moment::default());
    let (mut pages, mut throttle, mut time, mut guest_time) = (recording.pages as f64, 0, 0.0, 0.0);
    let mut forecasts: Vec<(f64, Forecast)> = Vec::new();
    for round in 1..200 {
        let took = (pages / pages_per_s).max(1e-4);
        let dirty_pages = recording.dirty(guest_time, guest_time + took * speed(throttle));
        (time, guest_time) = (time + took, guest_time + took * speed(throttle));
        let took = Duration::from_secs_f64(took);
        let facts = RoundMeasurements { data_pages: pages as u64, took, dirty_pages, proof_pages: 0 };
        let now = Moment(Duration::from_secs_f64(time));
        let end = controller.after_round(now, facts);
        if let Decision::Round { throttle_percent } = end {
            if round > 1 {
                forecasts.extend(controller.forecast(now).map(|forecast| (time, forecast)));
            }
            (pages, throttle) = (dirty_pages as f64, throttle_percent);
            continue;
        }
        let downtime = dirty_pages as f64 / pages_per_s + FIXED_COST.as_secs_f64();
        let whole = time + downtime;
        let eta_error = forecasts.iter().map(|(at, forecast)| {
            let left = whole - at;
            (forecast.eta.as_secs_f64() - left).abs() / left.max(0.1 * whole)
        });
        let downtime_error = forecasts
            .last()
            .map_or(0.0, |(_, forecast)| (forecast.downtime.as_secs_f64() - downtime).abs() / downtime);
        return Outcome { end, rounds: round, eta_error: eta_error.fold(0.0, f64::max), downtime_error };
    }
    panic!("no end");
}

fn recordings() -> [(&'static str, Recording); 3] {
    [
        ("wss=16M", Recording::parse(include_str!("traces/wss-16M.txt"), 1 << 14)),
        ("wss=64M rate=8M", Recording::parse(include_str!("traces/wss-64M-rate-8M.txt"), 1 << 15)),
        ("wss=64M rate=2M", Recording::parse(include_str!("traces/wss-64M-rate-2M.txt"), 1 << 15)),
    ]
}

#[test]
fn recorded_guests_end_and_the_forecasts_on_the_way_are_bounded() {
    let mut forecasts_made = 0;
    for (name, recording) in recordings() {
        // Link speeds range from barely above the guest's dirty rate to far above it.
        for pages_per_s in [1_500.0, 3_000.0, 6_000.0, 12_000.0, 50_000.0] {
            for policy in [Policy::Default, Policy::MustFinish, Policy::PostCopy] {
                let outcome = follow(&recording, policy, pages_per_s);
                let case = format!("{name} at {pages_per_s} pages/s by {policy:?}: {outcome:?}");
                eprintln!("{case}");
                assert!(!matches!(outcome.end, Decision::GiveUp { .. }), "{case}");
                let is_close = CLOSE_SHARES.contains(&(recording.pages_per_s() / pages_per_s));
                let eta_error_max = if is_close { CLOSE_ETA_ERROR_MAX } else { ETA_ERROR_MAX };
                assert!(outcome.eta_error <= eta_error_max, "{case}");
                assert!(outcome.downtime_error <= DOWNTIME_ERROR_MAX, "{case}");
                forecasts_made += u32::from(outcome.rounds > 2);
            }
        }
    }
    assert!(forecasts_made >= 10, "only {forecasts_made} migrations had time for a forecast");
}

/// Maximum allowed errors of the migration forecasts: 1.25 times the measured errors, which are 0.40 for the ETA and
/// 0.41 for the downtime.
const ETA_ERROR_MAX: f64 = 0.5;
const DOWNTIME_ERROR_MAX: f64 = 0.52;

/// Range of the ratio of dirty rate to link speed in which pre-copy barely converges, so that its end is hard to
/// predict. The ETA forecast gets a looser error bound there; the measured error is 1.39.
const CLOSE_SHARES: Range<f64> = 0.8..1.1;
const CLOSE_ETA_ERROR_MAX: f64 = 1.75;
