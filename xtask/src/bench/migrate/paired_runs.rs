//! Compares alternating migrations of one guest by qemu and by poold, and checks the ratios against their goals.
//!
//! Temporary load on the machine affects both migrations of a pair, so ratios are computed per pair and their median is
//! reported.

use super::baseline::BaselineCost;
use crate::bench::guest::MigrationMetrics;
use crate::bench::qemu::Mode;
use crate::bench::report::{Report, quantile};
use comfy_table::{Table, presets};

/// Performance goals for one workload, as upper limits on the ratios of poold's results to qemu's.
#[derive(Debug, Clone, Copy)]
pub struct Goals {
    pub total: f64,
    pub downtime: f64,
    pub cpu: f64,
    /// Limit for the duration of the return migration, relative to the first migration.
    pub back: f64,
}

/// Maximum downtime for a migration to count as live.
const DOWNTIME_MS: f64 = 100.0;

/// Results of one benchmark run: a qemu migration, poold's first and return migrations, and the baseline cost.
#[derive(Debug, Clone, Copy)]
pub struct PairedRun {
    /// Metrics of qemu's migration.
    pub qemu: MigrationMetrics,
    /// Metrics of poold's first migration. Like qemu's, it goes to a host that has none of the guest's pages cached.
    pub first: MigrationMetrics,
    /// Metrics of poold's return migration to the guest's original host.
    pub back: MigrationMetrics,
    /// Baseline cost of the work that every migration must do, if it was measured.
    pub baseline: Option<BaselineCost>,
}

/// A benchmark ratio between two migrations of a paired run, as (label, function that computes it, target value).
type Ratio = (&'static str, fn(&PairedRun) -> f64, f64);

/// A result table row: its label, and a function that selects one migration's metrics from a paired run.
type MigrationRow = (&'static str, fn(&PairedRun) -> MigrationMetrics);

/// Prints the medians and ratios of the paired runs, and adds those with a goal to `report`.
pub fn compare(report: &mut Report, guest: &str, mode: Mode, turns: &[PairedRun], goals: Goals) {
    print_medians(mode, turns);
    let ratios: [Ratio; 4] = [
        ("total time relative to qemu", |turn| turn.first.total_ms / turn.qemu.total_ms, goals.total),
        ("downtime relative to qemu", |turn| turn.first.downtime_ms / turn.qemu.downtime_ms, goals.downtime),
        ("CPU time relative to qemu", |turn| turn.first.cpu_s / turn.qemu.cpu_s, goals.cpu),
        (
            "return migration relative to first migration",
            |turn| turn.back.total_ms / turn.first.total_ms,
            goals.back,
        ),
    ];
    let show = |what: &str, ratio: fn(&PairedRun) -> f64| {
        let at = |part| quantile(turns.iter().map(ratio).collect(), part);
        println!("{guest}, {what}: {:.2} × (lowest {:.2}, highest {:.2})", at(0.5), at(0.0), at(1.0));
        at(0.5)
    };
    for (what, ratio, goal) in ratios {
        report.figure(format!("{guest}: {what}"), show(what, ratio), "×", goal);
    }
    if turns.iter().all(|turn| turn.baseline.is_some()) {
        show("baseline only, total time relative to qemu", |turn| {
            turn.baseline.map_or(f64::NAN, |it| it.total_ms) / turn.qemu.total_ms
        });
        show("baseline only, CPU time relative to qemu", |turn| {
            turn.baseline.map_or(f64::NAN, |it| it.cpu_s) / turn.qemu.cpu_s
        });
    }
    let downtimes = turns.iter().flat_map(|turn| [turn.first.downtime_ms, turn.back.downtime_ms]);
    let what = format!("{guest}: longest downtime in {} migrations", 2 * turns.len());
    report.figure(what, quantile(downtimes.collect(), 1.0), "ms", DOWNTIME_MS);
}

fn print_medians(mode: Mode, turns: &[PairedRun]) {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.set_header(["median", "total", "downtime", "sent", "CPU time", "guest throughput lost"]);
    let moves: [MigrationRow; 3] = [
        (mode.name(), |turn| turn.qemu),
        ("poold, encrypted, first migration", |turn| turn.first),
        ("poold, encrypted, return migration", |turn| turn.back),
    ];
    for (name, of) in moves {
        let figures: Vec<MigrationMetrics> = turns.iter().map(of).collect();
        let median = |get: fn(&MigrationMetrics) -> f64| quantile(figures.iter().map(get).collect(), 0.5);
        // Use the mean instead of the median for the guest's lost throughput, which varies randomly between migrations.
        let lost = figures.iter().map(|one| one.lost_share).sum::<f64>() / figures.len().max(1) as f64;
        table.add_row([
            name.to_owned(),
            format!("{:.0} ms", median(|one| one.total_ms)),
            format!("{:.1} ms", median(|one| one.downtime_ms)),
            format!("{:.0} MiB", median(|one| one.bytes) / super::MIB),
            format!("{:.2} s", median(|one| one.cpu_s)),
            format!("{:.0} %", lost * 100.0),
        ]);
    }
    println!("{table}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_is_that_of_moves_in_the_same_turn() {
        let figures = |total_ms: f64| MigrationMetrics {
            total_ms,
            downtime_ms: total_ms / 100.0,
            bytes: 1.0,
            cpu_s: total_ms / 1e3,
            lost_share: 0.0,
        };
        // In the second pair of runs, noise slows both QEMU and poold. The median of the per-pair ratios is 0.5; the
        // ratio of the medians would be 0.9.
        let turn = |there, theirs| PairedRun {
            qemu: figures(theirs),
            first: figures(there),
            back: figures(there / 10.0),
            baseline: None,
        };
        let turns = [turn(500.0, 1000.0), turn(4000.0, 8000.0), turn(900.0, 1000.0)];
        let reached = |total| {
            let mut report = Report::default();
            let goals = Goals { total, downtime: 1.0, cpu: 1.0, back: 0.2 };
            compare(&mut report, "guest", Mode::Tcp, &turns, goals);
            report.end(true).is_ok()
        };
        assert!(reached(0.5) && !reached(0.49));
    }
}
