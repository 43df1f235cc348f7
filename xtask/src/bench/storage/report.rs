//! Results table of the storage benchmark: each result, its reference, and whether their ratio meets the goal.

use super::super::report::quantile;
use super::fio::JobMetrics;
use comfy_table::{Table, presets};

/// The target for the ratio between a benchmark result and its reference measurement.
#[derive(Debug, Clone, Copy)]
pub enum Goal {
    /// The ratio of the result to its reference must be at least this value; higher is better.
    AtLeast(f64),
    /// The ratio of the result to its reference must not exceed this value; lower is better.
    AtMost(f64),
}

/// Results of one job on our volume and on the reference, measured back to back.
#[derive(Debug, Clone, Copy)]
pub struct Pair {
    pub ours: JobMetrics,
    pub reference: JobMetrics,
    /// CPU time per request of all processes that serve the volume, in microseconds.
    pub cpu_us: f64,
}

/// A row of the storage benchmark's results table.
#[derive(Debug)]
pub struct Row {
    job: &'static str,
    unit: &'static str,
    reference_name: &'static str,
    measured: f64,
    reference: f64,
    ratio: f64,
    goal: Goal,
    latencies: Option<(JobMetrics, f64)>,
}

impl Row {
    /// Creates a row of the benchmark table without results; `at_least`, `at_most` or `of_pairs` fills them in.
    pub fn new(job: &'static str, unit: &'static str, reference_name: &'static str) -> Self {
        let (measured, reference, ratio, goal) = (0.0, 1.0, 0.0, Goal::AtLeast(1.0));
        Self { job, unit, reference_name, measured, reference, ratio, goal, latencies: None }
    }

    /// Sets the row's measured and reference values, with the goal that their ratio is at least `ratio`.
    pub fn at_least(self, measured: f64, reference: f64, ratio: f64) -> Self {
        Self { measured, reference, ratio: measured / reference, goal: Goal::AtLeast(ratio), ..self }
    }

    /// Sets a benchmark row's results, with the goal that `measured / reference` is at most `ratio`.
    pub fn at_most(self, measured: f64, reference: f64, ratio: f64) -> Self {
        Self { measured, reference, ratio: measured / reference, goal: Goal::AtMost(ratio), ..self }
    }

    /// Fills a report row from paired runs of poold and the reference, using the median of the metric that `get`
    /// selects. The reference's values are multiplied by `share`. The ratio is the median of the per-pair ratios,
    /// because temporary load affects both runs of a pair.
    pub fn of_pairs(self, pairs: &[Pair], get: impl Fn(&JobMetrics) -> f64, share: f64, goal: Goal) -> Self {
        let median = |of: &dyn Fn(&Pair) -> f64| quantile(pairs.iter().map(of).collect(), 0.5);
        let theirs = |pair: &Pair| get(&pair.reference) * share;
        let latencies = JobMetrics {
            p99_us: median(&|pair| pair.ours.p99_us),
            p999_us: median(&|pair| pair.ours.p999_us),
            ..JobMetrics::default()
        };
        Self {
            measured: median(&|pair| get(&pair.ours)),
            reference: median(&theirs),
            ratio: median(&|pair| get(&pair.ours) / theirs(pair)),
            goal,
            latencies: Some((latencies, median(&|pair| pair.cpu_us))),
            ..self
        }
    }

    /// Returns whether the measured ratio meets the benchmark's goal. A NaN ratio never does.
    fn is_reached(&self) -> bool {
        match self.goal {
            Goal::AtLeast(goal) => self.ratio >= goal,
            Goal::AtMost(goal) => self.ratio <= goal,
        }
    }

    fn cells(&self) -> Vec<String> {
        let goal = match self.goal {
            Goal::AtLeast(goal) => format!("≥ {goal}"),
            Goal::AtMost(goal) => format!("≤ {goal}"),
        };
        let number = |value: f64| if value < 100.0 { format!("{value:.2}") } else { format!("{value:.0}") };
        let (p99, p999, cpu) = match self.latencies {
            Some((figures, cpu_us)) => {
                (number(figures.p99_us), number(figures.p999_us), format!("{cpu_us:.0}"))
            }
            None => (String::new(), String::new(), String::new()),
        };
        vec![
            self.job.to_owned(),
            format!("{} {}", number(self.measured), self.unit),
            format!("{} ({})", number(self.reference), self.reference_name),
            format!("{:.2}", self.ratio),
            goal,
            if self.is_reached() { "pass" } else { "FAIL" }.to_owned(),
            p99,
            p999,
            cpu,
        ]
    }
}

/// Prints the rows as the results table.
pub fn print(rows: &[Row]) {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.set_header([
        "job",
        "measured",
        "reference",
        "ratio",
        "goal",
        "",
        "p99 µs",
        "p99.9 µs",
        "CPU µs/request",
    ]);
    rows.iter().for_each(|row| _ = table.add_row(row.cells()));
    println!("{table}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_goal_is_reached_from_its_own_side_only() {
        let row = || Row::new("job", "IOPS", "raw");
        assert!(row().at_least(5.0, 10.0, 0.5).is_reached() && !row().at_least(4.9, 10.0, 0.5).is_reached());
        assert!(row().at_most(25.0, 10.0, 2.5).is_reached() && !row().at_most(26.0, 10.0, 2.5).is_reached());
        assert!(!row().at_least(f64::NAN, 10.0, 0.5).is_reached());
        assert!(!row().at_most(1.0, f64::NAN, 0.5).is_reached());
    }

    #[test]
    fn a_ratio_is_the_median_of_the_pairs_and_not_of_their_parts() {
        let pair = |ours, reference| Pair {
            ours: JobMetrics { iops: ours, p99_us: ours, ..JobMetrics::default() },
            reference: JobMetrics { iops: reference, ..JobMetrics::default() },
            cpu_us: 7.0,
        };
        // The second pair simulates a busy machine, which slows down both our measurement and the reference.
        let pairs = [pair(60.0, 300.0), pair(10.0, 60.0), pair(80.0, 300.0)];
        let row =
            Row::new("job", "IOPS", "raw").of_pairs(&pairs, |one| one.iops, 1.0 / 3.0, Goal::AtLeast(0.6));
        assert_eq!((row.measured, row.reference), (60.0, 100.0));
        assert!((row.ratio - 0.6).abs() < 1e-9 && row.latencies.is_some_and(|(of, _)| of.p99_us == 60.0));
    }
}
