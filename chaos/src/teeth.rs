//! Tests the checkers themselves: a campaign must fail when one safety rule is disabled.

use anyhow::{Context, Result, bail};
use proto::Sabotage;
use serde::Deserialize;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

/// Maximum number of characters of a finding shown in the table.
const SHOWN_CHARS: usize = 160;

/// Limits on the chaos campaigns that are run to check whether disabling one safety rule is detected.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Seed of the first campaign; later campaigns use consecutive seeds.
    pub seed: u64,
    /// Minutes of fault injection in each campaign.
    pub minutes: f64,
    /// Number of chaos campaigns without a violation after which the disabled safety rule counts as undetected.
    pub campaigns: u32,
}

/// The fields read from a campaign's `report.json`.
#[derive(Debug, Deserialize)]
struct Findings {
    verdict: String,
    crashes: Vec<String>,
    violations: Vec<Violation>,
}

#[derive(Debug, Deserialize)]
struct Violation {
    invariant: String,
    at_ms: u64,
    text: String,
}

/// Returns the scenario that targets a rule that random campaigns seldom exercise, or `None` to run campaigns.
fn aimed_at(sabotage: Sabotage) -> Option<&'static str> {
    match sabotage {
        Sabotage::LeaveWithoutCommit => Some("owner-in-minority"),
        Sabotage::EpochUnchecked => Some("confirmed-dead-and-alive"),
        Sabotage::PromiseNotSynced => Some("promise-after-power-cut"),
        Sabotage::DivergentTailKept => Some("divergent-block"),
        Sabotage::LeaseIgnored => Some("owner-cut-off"),
        Sabotage::ResumeBeforeCommit
        | Sabotage::DirtyBitsLost
        | Sabotage::AcknowledgedEarly
        | Sabotage::IdentityLost
        | Sabotage::UnknownIsAbsent
        | Sabotage::ClaimsPruned => None,
    }
}

/// Whether the chaos checkers noticed that a safety rule was deliberately disabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detection {
    /// A chaos campaign failed while the safety rule was disabled, so the checkers detect the rule's absence.
    Caught,
    /// All chaos campaigns passed with the safety rule disabled, so the checkers missed its violation.
    Missed,
    /// The rule belongs to the built-in VMM, which needs KVM.
    Skipped,
}

/// Returns the named rules, or all rules if `names` is empty.
///
/// # Errors
/// Fails on an unknown name, or if this build can't disable rules.
pub fn chosen(names: &[String]) -> Result<Vec<Sabotage>> {
    if !cfg!(feature = "sabotage") {
        bail!(
            "this build keeps all rules; run `cargo xtask chaos teeth`, which makes one that can do without"
        );
    }
    let known: Vec<&str> = Sabotage::ALL.iter().map(|sabotage| sabotage.name()).collect();
    if let Some(unknown) = names.iter().find(|name| !known.contains(&name.as_str())) {
        bail!("there is no rule `{unknown}` to do without; there are {}", known.join(", "));
    }
    let is_chosen =
        |sabotage: &Sabotage| names.is_empty() || names.iter().any(|name| name == sabotage.name());
    Ok(Sabotage::ALL.into_iter().filter(is_chosen).collect())
}

/// Disables one safety rule and runs campaigns, or that rule's dedicated scenario, until one of them fails. Prints a
/// row for the table in `README.md`.
///
/// # Errors
/// Fails if a campaign can't be run.
pub fn try_out(sabotage: Sabotage, bounds: Bounds, dir: &Path) -> Result<Detection> {
    let mut out = std::io::stdout();
    if let (Sabotage::DirtyBitsLost, Some(why)) = (sabotage, tests::kvm_is_missing()) {
        writeln!(out, "| {} | – | skipped | {why} |", sabotage.name())?;
        return Ok(Detection::Skipped);
    }
    for number in 0..bounds.campaigns {
        let seed = bounds.seed.wrapping_add(number.into());
        let dir = dir.join(format!("{}-{seed}", sabotage.name()));
        let mut campaign = Command::new(std::env::current_exe().context("find the running program")?);
        let what = match aimed_at(sabotage) {
            Some(scenario) => {
                let file = format!("chaos/scenarios/{scenario}.toml");
                campaign.arg("run").arg(tests::binaries::workspace_dir().join(file));
                format!("scenario `{scenario}`")
            }
            None => {
                if matches!(
                    sabotage,
                    Sabotage::IdentityLost | Sabotage::UnknownIsAbsent | Sabotage::ClaimsPruned
                ) {
                    campaign.args(["model", "--backups"]);
                }
                campaign.arg("--seed").arg(seed.to_string()).arg("--minutes").arg(bounds.minutes.to_string());
                format!("campaign {}", number + 1)
            }
        };
        campaign.arg("--dir").arg(&dir).envs(sabotage.environment()).stdout(Stdio::null());
        let status = campaign.status().context("start a campaign")?;
        let report = fs::read(dir.join("report.json")).with_context(|| {
            format!("a campaign without `{}` ended with {status} and no report", sabotage.name())
        })?;
        let found: Findings = serde_json::from_slice(&report).context("read the report of a campaign")?;
        if found.verdict == "ok" {
            continue;
        }
        let (by, after, text) = match (found.violations.first(), found.crashes.first()) {
            (Some(first), _) => {
                (first.invariant.as_str(), format!("{:.0} s", first.at_ms as f64 / 1e3), &first.text)
            }
            (None, Some(crash)) => ("crash", "–".to_owned(), crash),
            (None, None) => bail!("a report is {} and says nothing", found.verdict),
        };
        let line: String = text.lines().next().unwrap_or_default().chars().take(SHOWN_CHARS).collect();
        writeln!(out, "| {} | {by} | {what}, {after} | {line} |", sabotage.name())?;
        return Ok(Detection::Caught);
    }
    writeln!(out, "| {} | – | not in {} campaigns | |", sabotage.name(), bounds.campaigns)?;
    Ok(Detection::Missed)
}
