//! Moves of one guest, by qemu and by this project in turns, and what their ratios must be.
//!
//! What loads the machine for a while is in both moves of a turn, so ratios are made of each turn, and their median is what counts.

use super::super::guest::Figures;
use super::super::qemu::Mode;
use super::super::report::{Report, quantile};
use super::least::Least;
use comfy_table::{Table, presets};

/// What ratios of a guest must be at most, beside qemu's moves.
#[derive(Debug, Clone, Copy)]
pub struct Goals {
    pub total: f64,
    pub downtime: f64,
    pub cpu: f64,
    /// Time of the way back, beside that of the way there.
    pub back: f64,
}

/// A guest that stands still for longer than this was not moved live.
const DOWNTIME_MS: f64 = 100.0;

/// One turn.
#[derive(Debug, Clone, Copy)]
pub struct Turn {
    /// Of qemu.
    pub theirs: Figures,
    /// To a host that has nothing of the guest, as qemu's.
    pub there: Figures,
    /// To the host that the guest came from.
    pub back: Figures,
    /// What no move can leave out.
    pub least: Least,
}

/// What is compared.
type Ratio = (&'static str, fn(&Turn) -> f64, f64);

/// One of a turn's moves.
type Move = (&'static str, fn(&Turn) -> Figures);

/// Prints the medians and the ratios, and takes what has a goal.
pub fn compare(report: &mut Report, guest: &str, mode: Mode, turns: &[Turn], goals: Goals) {
    print_medians(mode, turns);
    let ratios: [Ratio; 4] = [
        ("total beside qemu", |turn| turn.there.total_ms / turn.theirs.total_ms, goals.total),
        ("downtime beside qemu", |turn| turn.there.blackout_ms / turn.theirs.blackout_ms, goals.downtime),
        ("CPU time beside qemu", |turn| turn.there.cpu_s / turn.theirs.cpu_s, goals.cpu),
        ("way back beside the way there", |turn| turn.back.total_ms / turn.there.total_ms, goals.back),
    ];
    let show = |what: &str, ratio: fn(&Turn) -> f64| {
        let at = |part| quantile(turns.iter().map(ratio).collect(), part);
        println!("{guest}, {what}: {:.2} × (lowest {:.2}, highest {:.2})", at(0.5), at(0.0), at(1.0));
        at(0.5)
    };
    for (what, ratio, goal) in ratios {
        report.figure(format!("{guest}: {what}"), show(what, ratio), "×", goal);
    }
    show("unavoidable work alone, total beside qemu", |turn| turn.least.total_ms / turn.theirs.total_ms);
    show("unavoidable work alone, CPU time beside qemu", |turn| turn.least.cpu_s / turn.theirs.cpu_s);
    let downtimes = turns.iter().flat_map(|turn| [turn.there.blackout_ms, turn.back.blackout_ms]);
    let what = format!("{guest}: longest downtime of {} moves", 2 * turns.len());
    report.figure(what, quantile(downtimes.collect(), 1.0), "ms", DOWNTIME_MS);
}

fn print_medians(mode: Mode, turns: &[Turn]) {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.set_header(["median", "total", "downtime", "sent", "CPU time", "guest's work lost"]);
    let moves: [Move; 3] = [
        (mode.name(), |turn| turn.theirs),
        ("ours, encrypted, way there", |turn| turn.there),
        ("ours, encrypted, way back", |turn| turn.back),
    ];
    for (name, of) in moves {
        let figures: Vec<Figures> = turns.iter().map(of).collect();
        let median = |get: fn(&Figures) -> f64| quantile(figures.iter().map(get).collect(), 0.5);
        // Single moves lose or win by chance; only their mean means something.
        let lost = figures.iter().map(|one| one.lost_share).sum::<f64>() / figures.len().max(1) as f64;
        table.add_row([
            name.to_owned(),
            format!("{:.0} ms", median(|one| one.total_ms)),
            format!("{:.1} ms", median(|one| one.blackout_ms)),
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
        let figures = |total_ms: f64| Figures {
            total_ms,
            blackout_ms: total_ms / 100.0,
            bytes: 1.0,
            cpu_s: total_ms / 1e3,
            lost_share: 0.0,
        };
        // In the second turn the machine was busy: the medians alone would say 0.9.
        let turn = |there, theirs| Turn {
            theirs: figures(theirs),
            there: figures(there),
            back: figures(there / 10.0),
            least: Least { total_ms: there / 2.0, cpu_s: there / 2e3 },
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
