//! Rewrites the output of Rust's test harness, in which a skipped test appears as a failure.

use crate::Skipped;

/// The heading of the captured output of failed tests, and then of the list of their names.
const FAILURES: &str = "failures:\n";
const RESULT: &str = "test result: ";

/// A filter for the output of one test executable.
#[derive(Debug, Default)]
pub struct Report {
    /// The output since the first [`FAILURES`], which is held back until the executable has ended.
    ending: String,
}

/// The end of a test executable's output.
#[derive(Debug, PartialEq, Eq)]
pub struct Ending {
    pub text: String,
    /// The skipped tests among those that the harness has counted as failed.
    pub skipped: Vec<Skipped>,
    /// Whether the harness has listed failures, and all of them are skipped tests.
    pub has_only_skips: bool,
}

impl Report {
    /// Returns the text to print for a line of output.
    pub fn line(&mut self, line: &str, records: &[Skipped]) -> String {
        if line == FAILURES || !self.ending.is_empty() {
            self.ending += line;
            return String::new();
        }
        // The second form is that of `--quiet`.
        let verdict =
            line.split_once(" ... ").or(line.split_once(" --- ")).filter(|(_, it)| it.contains("FAILED"));
        let name = verdict.and_then(|(start, _)| start.rsplit(' ').next());
        match records.iter().find(|record| Some(record.test.as_str()) == name) {
            Some(Skipped { test, reason, .. }) => format!("test {test} ... skipped, {reason}\n"),
            None => line.to_owned(),
        }
    }

    /// Returns the rest of the output. It is unchanged if no test was skipped, or if the harness did not finish.
    #[must_use]
    pub fn end(self, records: &[Skipped]) -> Ending {
        self.without_skips(records).unwrap_or(Ending {
            text: self.ending,
            skipped: Vec::new(),
            has_only_skips: false,
        })
    }

    fn without_skips(&self, records: &[Skipped]) -> Option<Ending> {
        let (before, result) = self.ending.rsplit_once(RESULT)?;
        let (captured, names) = before.rsplit_once(FAILURES)?;
        let (mut skipped, mut failed) = (Vec::new(), Vec::new());
        for name in names.lines().filter_map(|line| line.strip_prefix("    ")) {
            match records.iter().find(|record| record.test == name) {
                Some(record) => skipped.push(record.clone()),
                None => failed.push(name),
            }
        }
        let counted = format!("; {} failed; ", skipped.len() + failed.len());
        let (passed, rest) =
            result.split_once(". ")?.1.split_once(&counted).filter(|_| !skipped.is_empty())?;
        let verdict = match failed[..] {
            [] => format!("{RESULT}ok"),
            _ => format!("{captured}{FAILURES}    {}\n\n{RESULT}FAILED", failed.join("\n    ")),
        };
        // The new count comes last, so that parsers of the usual line still work.
        let text = format!(
            "{verdict}. {passed}; {} failed; {}; {} skipped\n\n",
            failed.len(),
            rest.trim_end(),
            skipped.len()
        );
        Some(Ending { text, has_only_skips: failed.is_empty(), skipped })
    }
}
