//! Summarises the outcomes for each kind of operator mistake, as a pure function of the observations.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::checkers::Violation;
use crate::fault::Fault;
use crate::mistake::Mistake;
use crate::observation::{Observation, Seen};

/// Maximum number of characters of a problem description in the summary table; the chaos report has the full text.
const SHOWN_CHARS: usize = 160;

/// One row of the chaos report's table of operator mistakes, with the results for one kind of mistake.
#[derive(Debug, Default)]
struct Row {
    times: usize,
    longest_ms: u64,
    problems: Vec<String>,
}

/// Formats one line per kind of mistake: how often it was made, the longest time until the pool was healthy again, and
/// any violations meanwhile.
#[must_use]
pub fn of(observations: &[Observation], violations: &[Violation]) -> String {
    let mut rows: BTreeMap<Mistake, Row> = BTreeMap::new();
    let mut begun: BTreeMap<usize, (Mistake, u64)> = BTreeMap::new();
    for observation in observations {
        match &observation.seen {
            Seen::FaultBegins { number, fault: Fault::Mistake { mistake, .. }, .. } => {
                begun.insert(*number, (*mistake, observation.at_ms));
            }
            Seen::FaultEnds { number } => {
                let Some((mistake, from_ms)) = begun.remove(number) else { continue };
                let row = rows.entry(mistake).or_default();
                let during =
                    |violation: &&Violation| (from_ms..=observation.at_ms).contains(&violation.at_ms);
                row.times += 1;
                row.longest_ms = row.longest_ms.max(observation.at_ms - from_ms);
                row.problems.extend(violations.iter().filter(during).map(|it| it.text.clone()));
            }
            _ => {}
        }
    }
    let mut text = format!("{:<26} {:>5} {:>9}  result\n", "mistake", "times", "longest");
    for (mistake, row) in rows {
        let result = match row.problems.first() {
            None => "whole again each time".to_owned(),
            Some(first) => {
                let first: String = first.replace('\n', " ").chars().take(SHOWN_CHARS).collect();
                format!("{} problems, such as: {first}", row.problems.len())
            }
        };
        let seconds = row.longest_ms as f64 / 1e3;
        // Ignore the result, since writing to a `String` can't fail.
        let _ = writeln!(text, "{:<26} {:>5} {seconds:>7.1} s  {result}", mistake.name(), row.times);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_has_its_times_and_the_problems_that_came_meanwhile() {
        let at = |at_ms, seen| Observation { at_ms, seen };
        let begins = |at_ms, number, mistake| {
            let fault = Fault::Mistake { mistake, nth: 0 };
            at(at_ms, Seen::FaultBegins { number, fault, struck: String::new() })
        };
        let ends = |at_ms, number| at(at_ms, Seen::FaultEnds { number });
        let seen = [
            begins(1_000, 0, Mistake::OldDisk),
            ends(3_500, 0),
            begins(4_000, 1, Mistake::HostCloned),
            ends(5_000, 1),
            begins(6_000, 2, Mistake::OldDisk),
            ends(7_000, 2),
        ];
        let text = "lost".to_owned();
        let lost = Violation { invariant: "I4".to_owned(), at_ms: 4_500, text };
        let table = of(&seen, &[lost]);
        let lines: Vec<&str> = table.lines().skip(1).collect();
        assert_eq!(lines.len(), 2, "{table}");
        assert!(lines[0].contains("2     2.5 s  whole again"), "{table}");
        assert!(
            lines[1].starts_with("host-cloned") && lines[1].ends_with("1 problems, such as: lost"),
            "{table}"
        );
    }
}
