//! Backup commands.
//!
//! - `targets`, `repositories`, `plans`: the stored objects.
//! - `jobs`: the start, retries and end of a job. `queue`: its next step. `reports`, `restore`: its results.
//! - `snapshots`: the snapshots that the pool holds for backups.
//! - `plan_runs`, `upkeep`: the jobs that start by themselves.

pub(super) mod commands;
mod jobs;
mod plan_runs;
mod plans;
pub(crate) mod queue;
mod replace;
mod reports;
mod repositories;
mod restore;
mod snapshots;
mod targets;
#[cfg(test)]
pub(super) mod tests;
mod upkeep;

use crate::rejection::{BackupRejection, Rejection};

/// Rejects `object` with the text of `rule` unless the rule holds.
fn require(holds: bool, object: &str, rule: &str) -> Result<(), Rejection> {
    if holds {
        Ok(())
    } else {
        Err(BackupRejection::Invalid { object: object.into(), rule: rule.into() }.into())
    }
}
