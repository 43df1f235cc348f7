//! Findings of a check.

use proto::v1::CheckFinding;

/// The result of one test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Grade {
    /// It works.
    Passed,
    /// It works, but slowly or at a risk.
    Warning,
    /// It does not work.
    Failed,
    /// It was not tested.
    Skipped,
}

impl Grade {
    /// Its word in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Warning => "warning",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
        }
    }

    /// Whether a finding has this grade.
    #[must_use]
    pub fn is_of(self, finding: &CheckFinding) -> bool {
        finding.status == self.as_str()
    }
}

/// One test: its name in the API, and its subject.
#[derive(Debug, Clone)]
pub struct Topic {
    check: &'static str,
    subject: String,
}

impl Topic {
    /// A test of the host as a whole.
    #[must_use]
    pub fn new(check: &'static str) -> Self {
        Self::of(check, "")
    }

    /// A test of a disk, path or the like.
    #[must_use]
    pub fn of(check: &'static str, subject: impl Into<String>) -> Self {
        Self { check, subject: subject.into() }
    }

    /// A finding that needs no remedy.
    #[must_use]
    pub fn passed(&self, message: impl Into<String>) -> CheckFinding {
        self.found(Grade::Passed, message, "")
    }

    /// Any finding.
    #[must_use]
    pub fn found(&self, grade: Grade, message: impl Into<String>, remedy: impl Into<String>) -> CheckFinding {
        CheckFinding {
            check: self.check.to_owned(),
            subject: self.subject.clone(),
            status: grade.as_str().to_owned(),
            message: message.into(),
            remedy: remedy.into(),
            console: Vec::new(),
        }
    }

    /// A finding from a sentence of the form `cause; remedy` or `cause: remedy`. Any other gets `fallback` as its remedy.
    #[must_use]
    pub fn of_sentence(&self, grade: Grade, sentence: &str, fallback: &str) -> CheckFinding {
        let parts = sentence.split_once("; ").or_else(|| sentence.rsplit_once(": "));
        let (cause, remedy) = parts.unwrap_or((sentence, fallback));
        self.found(grade, cause, remedy)
    }
}
