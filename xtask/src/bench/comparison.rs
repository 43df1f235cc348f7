//! Benchmark table that compares our results with those of other software.

use comfy_table::{Table, presets};

/// A table row that compares one of our results with a reference result.
pub struct ComparisonRow {
    pub what: String,
    pub ours: String,
    pub theirs: String,
    pub ratio: String,
}

impl ComparisonRow {
    /// Creates a benchmark table row that compares our time with a reference time, both in seconds. `whose` names the
    /// reference system.
    pub fn of_times(what: &str, ours: f64, theirs: f64, whose: &str) -> Self {
        let show = |seconds: f64| {
            if seconds < 1.0 { format!("{:.0} ms", seconds * 1e3) } else { format!("{seconds:.2} s") }
        };
        Self {
            what: what.to_owned(),
            ours: show(ours),
            theirs: format!("{} ({whose})", show(theirs)),
            ratio: format!("{:.2} ×", ours / theirs),
        }
    }
}

/// Prints the rows as a table.
pub fn print(lines: Vec<ComparisonRow>) {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.set_header(["", "poold", "reference", "ratio"]);
    for ComparisonRow { what, ours, theirs, ratio } in lines {
        table.add_row([what, ours, theirs, ratio]);
    }
    println!("{table}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_ours_by_theirs() {
        let line = ComparisonRow::of_times("x", 0.5, 2.0, "qemu");
        assert_eq!(
            (line.ours.as_str(), line.theirs.as_str(), line.ratio.as_str()),
            ("500 ms", "2.00 s (qemu)", "0.25 ×")
        );
    }
}
