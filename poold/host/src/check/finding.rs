//! Builders for the findings of a host check.

use proto::v1::CheckFinding;

/// The result of one test in a host check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Grade {
    /// The test passed: the feature that it checks works.
    Passed,
    /// The tested feature works, but is slow or risky.
    Warning,
    /// The test failed: the feature that it checks does not work.
    Failed,
    /// The test was not run.
    Skipped,
}

impl Grade {
    /// Returns the name of this host check result in the API, such as `passed`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Warning => "warning",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
        }
    }

    /// Returns whether a host check's finding has this grade, such as "failed" or "skipped".
    #[must_use]
    pub fn is_of(self, finding: &CheckFinding) -> bool {
        finding.status == self.as_str()
    }
}

/// Identifies one test of a host check: its name in the API, and its subject.
#[derive(Debug, Clone)]
pub struct Topic {
    check: &'static str,
    subject: String,
}

impl Topic {
    /// Creates the topic for a host check's finding about the host as a whole, with no more specific subject.
    #[must_use]
    pub fn new(check: &'static str) -> Self {
        Self::of(check, "")
    }

    /// Creates the topic for findings of `check` about one subject, such as a disk or path.
    #[must_use]
    pub fn of(check: &'static str, subject: impl Into<String>) -> Self {
        Self { check, subject: subject.into() }
    }

    /// Returns a finding for a passed test, which has no remedy.
    #[must_use]
    pub fn passed(&self, message: impl Into<String>) -> CheckFinding {
        self.finding(Grade::Passed, message, "")
    }

    /// Returns a finding with the given grade, message and remedy.
    #[must_use]
    pub fn finding(
        &self,
        grade: Grade,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) -> CheckFinding {
        CheckFinding {
            check: self.check.to_owned(),
            subject: self.subject.clone(),
            status: grade.as_str().to_owned(),
            message: message.into(),
            remedy: remedy.into(),
            console: Vec::new(),
        }
    }

    /// Returns a finding from a sentence of the form `cause; remedy` or `cause: remedy`. Other sentences get `fallback`
    /// as their remedy.
    #[must_use]
    pub fn of_sentence(&self, grade: Grade, sentence: &str, fallback: &str) -> CheckFinding {
        let parts = sentence.split_once("; ").or_else(|| sentence.rsplit_once(": "));
        let (cause, remedy) = parts.unwrap_or((sentence, fallback));
        self.finding(grade, cause, remedy)
    }
}
