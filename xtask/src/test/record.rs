//! Stores the last result of each step of the project's checks in `target/check/STEP.json`.
//!
//! A later run reuses a result only if both runs have the same commit, a clean working tree, and the same
//! access to KVM and root.

use crate::build::git;
use ::tests::binaries::target_root;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};

/// Returns the directory in which test runs store their results and logs.
pub fn directory() -> PathBuf {
    target_root().join("check")
}

/// Returns the file in `directory` that lists the skipped tests of a step's last run.
pub fn skips_file(directory: &Path, step: &str) -> PathBuf {
    directory.join(format!("{step}.skipped"))
}

/// The result and duration of one step of `cargo xtask test`.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    pub passed: bool,
    pub wall_seconds: f64,
    /// User and system CPU time of the test step, including the child processes that it waited for.
    pub cpu_seconds: f64,
    /// The number of tests that could not run.
    pub skipped: usize,
}

/// The git commit and machine configuration with which a test step ran.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Subject {
    /// Hash of the tested commit; `None` outside a git repository.
    commit: Option<String>,
    is_clean: bool,
    has_kvm: bool,
    is_root: bool,
}

impl Subject {
    fn current(has_kvm: bool) -> Self {
        let is_clean = git(&["status", "--porcelain"]).is_some_and(|changes| changes.is_empty());
        Self { commit: git(&["rev-parse", "HEAD"]), is_clean, has_kvm, is_root: skip::Need::Root.is_met() }
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    #[serde(flatten)]
    subject: Subject,
    #[serde(flatten)]
    outcome: Outcome,
}

/// The recorded results of test steps, looked up for the state of the work tree at the start of this run.
#[derive(Debug)]
pub struct Records {
    directory: PathBuf,
    subject: Subject,
}

impl Records {
    pub fn open(has_kvm: bool) -> Result<Self> {
        let directory = directory();
        fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
        Ok(Self { directory, subject: Subject::current(has_kvm) })
    }

    /// Returns the abbreviated Git commit under test, for messages.
    pub fn commit(&self) -> String {
        let commit = self.subject.commit.as_deref().unwrap_or("unknown");
        format!("{commit:.8}{}", if self.subject.is_clean { "" } else { " with uncommitted changes" })
    }

    /// Returns a test step's recorded result, if it is for the same commit and KVM availability and the work tree is
    /// clean.
    pub fn get(&self, step: &str) -> Option<Outcome> {
        let record: Record = serde_json::from_slice(&fs::read(self.path(step)).ok()?).ok()?;
        (self.subject.is_clean && record.subject == self.subject).then_some(record.outcome)
    }

    /// Records the result of a step that has just ended.
    pub fn put(&self, step: &str, outcome: Outcome) -> Result<()> {
        self.put_at(step, outcome, &Subject::current(self.subject.has_kvm))
    }

    fn put_at(&self, step: &str, outcome: Outcome, now: &Subject) -> Result<()> {
        // If the git work tree changed while the step ran, mark the record as not clean: it is unknown which version
        // was tested.
        let subject = Subject { is_clean: now.is_clean && *now == self.subject, ..self.subject.clone() };
        let (path, text) = (self.path(step), serde_json::to_string_pretty(&Record { subject, outcome })?);
        fs::write(&path, text + "\n").with_context(|| format!("write {}", path.display()))
    }

    fn path(&self, step: &str) -> PathBuf {
        self.directory.join(format!("{step}.json"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_counts_only_for_the_same_commit_and_a_clean_tree() {
        let dir = tempfile::tempdir().unwrap();
        let records =
            |subject: &Subject| Records { directory: dir.path().to_owned(), subject: subject.clone() };
        let clean = Subject { commit: Some("a".to_owned()), is_clean: true, has_kvm: true, is_root: true };
        let dirty = Subject { is_clean: false, ..clean.clone() };
        let later = Subject { commit: Some("b".to_owned()), ..clean.clone() };
        let without_kvm = Subject { has_kvm: false, ..clean.clone() };
        let without_root = Subject { is_root: false, ..clean.clone() };
        let outcome = Outcome { passed: true, wall_seconds: 2.0, cpu_seconds: 1.5, skipped: 0 };
        for (at_start, at_end, reader, counts) in [
            (&clean, &clean, &clean, true),
            (&clean, &clean, &later, false),
            (&clean, &clean, &dirty, false),
            (&dirty, &dirty, &dirty, false),
            (&dirty, &clean, &clean, false),
            (&clean, &dirty, &clean, false),
            (&clean, &later, &clean, false),
            (&without_root, &without_root, &clean, false),
            (&without_kvm, &without_kvm, &clean, false),
        ] {
            records(at_start).put_at("unit", outcome, at_end).unwrap();
            let expected = counts.then_some(outcome);
            assert_eq!(records(reader).get("unit"), expected, "{at_start:?} {at_end:?} {reader:?}");
        }
        assert_eq!(records(&clean).get("lab"), None);
    }
}
