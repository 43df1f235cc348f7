//! Prints the list of steps and the results of a run.

use super::record::{self, Outcome, Records};
use super::runner::Run;
use super::step::{Step, Tier};
use skip::Skipped;
use std::collections::BTreeMap;

/// How many of the slowest tests are listed.
const SLOWEST_TESTS: usize = 15;

/// Prints each test step with its last recorded result and its description.
pub fn list(steps: &[&Step], records: &Records) {
    for step in steps {
        println!("{:<23} {:<7} {}", step.name, records.get(step.name).map_or("-", verdict), step.about);
    }
}

/// Returns the test steps to list in the summary. If any long-running step is chosen, all of them are listed, so that a
/// run split into several invocations ends with a complete table.
pub fn shown<'a>(steps: &'a [Step], chosen: &[&Step], planned: &[&Step]) -> Vec<&'a Step> {
    let is_long = chosen.iter().any(|step| step.tier == Tier::Long);
    steps
        .iter()
        .filter(|step| step.is_in(chosen) || step.is_in(planned) || is_long && step.tier == Tier::Long)
        .collect()
}

/// Prints the slowest tests, and the result and times of each step.
pub fn summary(steps: &[&Step], run: &Run, records: &Records, has_kvm: bool) {
    let slowest = slowest(&run.test_times);
    if !slowest.is_empty() {
        println!("── slowest tests");
    }
    for (seconds, name) in slowest {
        println!("{seconds:>7.1} s  {name}");
    }
    print_skips(run);
    println!("── results for commit {}", records.commit());
    println!("{:<23} {:<7} {:>9} {:>9} {:>8}", "step", "result", "wall", "CPU", "skipped");
    for step in steps {
        let now = run.outcomes.iter().find(|(name, _)| *name == step.name).map(|(_, outcome)| *outcome);
        match (now, records.get(step.name)) {
            (Some(outcome), _) => {
                row(step.name, outcome, if step.is_background() { "  background" } else { "" })
            }
            (None, Some(outcome)) => row(step.name, outcome, "  earlier run"),
            (None, None) if step.needs_kvm && !has_kvm => println!("{:<23} skipped: no KVM", step.name),
            (None, None) => println!("{:<23} not run", step.name),
        }
    }
    let cpu_seconds = run.outcomes.iter().fold(0.0, |sum, (_, outcome)| sum + outcome.cpu_seconds);
    let passed = run.outcomes.iter().all(|(_, outcome)| outcome.passed);
    let skipped = run.outcomes.iter().map(|(_, outcome)| outcome.skipped).sum();
    row("this run", Outcome { passed, wall_seconds: run.wall_seconds, cpu_seconds, skipped }, "");
}

/// Prints the number of skipped tests for each reason.
fn print_skips(run: &Run) {
    let mut counts = BTreeMap::<_, usize>::new();
    for (step, _) in &run.outcomes {
        for skipped in Skipped::read(&record::skips_file(&record::directory(), step)).unwrap_or_default() {
            *counts.entry(skipped.reason).or_default() += 1;
        }
    }
    if !counts.is_empty() {
        println!(
            "── skipped tests; {} lists them",
            record::skips_file(&record::directory(), "STEP").display()
        );
    }
    for (reason, count) in counts {
        println!("{count:>7}  {reason}");
    }
}

fn row(name: &str, outcome: Outcome, note: &str) {
    let Outcome { wall_seconds, cpu_seconds, skipped, .. } = outcome;
    println!(
        "{name:<23} {:<7} {wall_seconds:>7.1} s {cpu_seconds:>7.1} s {skipped:>8}{note}",
        verdict(outcome)
    );
}

fn verdict(outcome: Outcome) -> &'static str {
    if outcome.passed { "passed" } else { "FAILED" }
}

/// Parses lines of the form `SECONDS NAME` and returns the slowest tests, slowest first.
fn slowest(times: &str) -> Vec<(f64, &str)> {
    let lines = times.lines().filter_map(|line| line.split_once(' '));
    let mut tests: Vec<(f64, _)> =
        lines.filter_map(|(time, name)| Some((time.parse().ok()?, name))).collect();
    tests.sort_by(|one, other| other.0.total_cmp(&one.0));
    tests.truncate(SLOWEST_TESTS);
    tests
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_tests_come_first() {
        assert_eq!(slowest("9.5 a\ncut\n10.0 vmm: b\n"), [(10.0, "vmm: b"), (9.5, "a")]);
    }
}
