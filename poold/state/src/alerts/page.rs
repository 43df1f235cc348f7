//! Renders the alert rules as a table for the manual and as a Prometheus rule file.

use super::{RULES, Rule};
use crate::state::AlertKind;
use std::fmt::Write as _;

/// Returns the PromQL expression for a rule. A host without quorum can't know the pool's alerts, so `no-quorum` uses a
/// per-host metric.
fn expression(rule: &Rule) -> String {
    match rule.kind {
        AlertKind::NoQuorum => "pool_raft_has_leader == 0".to_owned(),
        _ => format!("max by (alert) (pool_alerts{{alert=\"{}\"}}) > 0", rule.word),
    }
}

/// Returns the Prometheus alerting rules. The pool delays its alerts itself, so the rules fire at once. The exception
/// is `no-quorum`, which the pool can't evaluate, so Prometheus applies its delay.
#[must_use]
pub fn prometheus_rules() -> String {
    let mut text = "# Rules for Prometheus, as `poold config alerts` prints them. Made from the pool's table of alerts.\n\
                    groups:\n  - name: pool\n    rules:\n"
        .to_owned();
    for rule in &RULES {
        let name: String = rule.word.split('-').map(capital).collect();
        let wait_s = if rule.kind == AlertKind::NoQuorum { rule.after_s } else { 0 };
        // Ignore the result, since writing to a `String` can't fail.
        let _ = write!(
            text,
            "      - alert: Pool{name}\n        expr: '{}'\n        for: {wait_s}s\n        labels:\n          severity: {}\n        \
             annotations:\n          summary: '{}'\n          description: '{}'\n",
            expression(rule),
            rule.severity.as_str(),
            quoted(rule.meaning),
            quoted(rule.remedy),
        );
    }
    text
}

fn capital(word: &str) -> String {
    let (first, rest) = word.split_at(1);
    first.to_uppercase() + rest
}

/// Escapes a text for a single-quoted YAML string.
fn quoted(text: &str) -> String {
    text.replace('\'', "''")
}

/// Returns the Markdown table of alerts for the manual.
#[must_use]
pub fn manual() -> String {
    let mut text = "| alert | severity | after | meaning | what to do |\n|---|---|---|---|---|\n".to_owned();
    for rule in &RULES {
        let after = match rule.after_s {
            0 => "at once".to_owned(),
            seconds if seconds % 60 == 0 => format!("{} min", seconds / 60),
            seconds => format!("{seconds} s"),
        };
        let Rule { word, severity, meaning, remedy, .. } = rule;
        let _ = writeln!(text, "| `{word}` | {} | {after} | {meaning} | {remedy} |", severity.as_str());
    }
    text
}
