//! Benchmark report that checks measured values against their upper limits.

use anyhow::{Result, ensure};
use comfy_table::{Table, presets};

/// Returns the quantile `part` (0 to 1) of `values`, or NaN if there are none.
pub fn quantile(mut values: Vec<f64>, part: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    let at = (values.len().saturating_sub(1) as f64 * part).round() as usize;
    values.get(at).copied().unwrap_or(f64::NAN)
}

/// A list of benchmark results, each with an upper limit.
#[derive(Debug, Default)]
pub struct Report {
    lines: Vec<Line>,
}

#[derive(Debug)]
struct Line {
    what: String,
    value: f64,
    unit: &'static str,
    limit: f64,
}

impl Line {
    fn is_reached(&self) -> bool {
        self.value <= self.limit
    }
}

impl Report {
    /// Adds a benchmark measurement to the report; it passes if `value` does not exceed `limit`.
    pub fn figure(&mut self, what: impl Into<String>, value: f64, unit: &'static str, limit: f64) {
        self.lines.push(Line { what: what.into(), value, unit, limit });
    }

    /// Prints each result and whether it meets its limit.
    ///
    /// # Errors
    /// Fails if `check` is set and a result exceeds its limit.
    pub fn end(&self, check: bool) -> Result<()> {
        let mut table = Table::new();
        table.load_style(presets::UTF8_FULL_CONDENSED);
        table.set_header(["metric", "measured", "goal", ""]);
        for line in &self.lines {
            let Line { what, value, unit, limit } = line;
            let verdict = if line.is_reached() { "met" } else { "MISSED" };
            let row = [what.clone(), format!("{value:.2} {unit}"), format!("≤ {limit}"), verdict.to_owned()];
            table.add_row(row);
        }
        println!("{table}");
        let missed: Vec<&str> =
            self.lines.iter().filter(|line| !line.is_reached()).map(|line| line.what.as_str()).collect();
        ensure!(!check || missed.is_empty(), "goals missed: {}", missed.join(", "));
        Ok(())
    }
}

/// Repeats a measurement of several values, prints each run, and returns the median of each value.
pub fn medians<const N: usize>(
    runs: usize,
    mut run: impl FnMut() -> anyhow::Result<[f64; N]>,
) -> anyhow::Result<[f64; N]> {
    let runs =
        (0..runs).map(|_| run().inspect(|it| println!("{it:.3?}"))).collect::<anyhow::Result<Vec<_>>>()?;
    Ok(std::array::from_fn(|at| quantile(runs.iter().map(|run| run[at]).collect(), 0.5)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_values_that_were_measured() {
        let values = || vec![5.0, 1.0, 9.0, 3.0];
        assert_eq!((quantile(values(), 0.0), quantile(values(), 1.0)), (1.0, 9.0));
        assert_eq!(quantile(vec![1.0, 2.0, 4.0], 0.5), 2.0);
        assert!(quantile(Vec::new(), 0.5).is_nan());
    }

    #[test]
    fn a_missed_limit_is_an_error_when_it_is_checked() {
        let mut report = Report::default();
        report.figure("fast", 0.5, "×", 0.6);
        assert!(report.end(true).is_ok());
        report.figure("slow", f64::NAN, "×", 0.6);
        assert!(report.end(true).unwrap_err().to_string().contains("slow"));
        assert!(report.end(false).is_ok());
    }
}
