//! Backup commands.
//!
//! - `targets`, `repositories`, `plans`: the stored objects.
//! - `jobs`: the start, retries and end of a job. `queue`: its next step. `reports`, `restore`: its results.
//! - `identity`, `replace`, `lost`: how a restored object gets its place back.
//! - `snapshots`: the snapshots that the pool holds for backups.
//! - `plan_runs`, `copies`, `upkeep`: the jobs that start by themselves.

pub(super) mod commands;
mod copies;
mod identity;
mod jobs;
mod lost;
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
use types::limits::NAME_BYTES_MAX;

/// Rejects `object` with the text of `rule` unless the rule holds.
fn require(holds: bool, object: &str, rule: &str) -> Result<(), Rejection> {
    if holds {
        Ok(())
    } else {
        Err(BackupRejection::Invalid { object: object.into(), rule: rule.into() }.into())
    }
}

/// Appends a suffix to a name, which is shortened if the result would be too long.
fn with_suffix(name: &str, suffix: &str) -> String {
    format!("{}-{suffix}", &name[..name.floor_char_boundary(NAME_BYTES_MAX.saturating_sub(suffix.len() + 1))])
}

/// Returns `NAME-SUFFIX`, or else the first free name of `NAME-SUFFIX-2` and so on.
fn free_name(name: &str, suffix: &str, is_free: impl Fn(&str) -> bool) -> String {
    let numbered = (2..u32::MAX).map(|number| with_suffix(name, &format!("{suffix}-{number}")));
    std::iter::once(with_suffix(name, suffix)).chain(numbered).find(|name| is_free(name)).unwrap_or_default()
}
