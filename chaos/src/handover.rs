//! Aims a scenario's fault between a migration's pre-copy and its commit, where the pool state records no phase.

use anyhow::Result;
use std::time::Duration;
use test_clients::machine;
use tests::{Pool, wait::wait_until};

/// The outcome of a migration that has failed.
pub(crate) const FAILED: &str = "failed";

/// Slows all disks, which widens the gap, until the migration's source has `paused` or `released` the guest. Returns the
/// source's phase, or [`FAILED`] if the migration `has_failed` before pre-copy.
pub(crate) fn wait_phase(
    pool: &Pool,
    source: usize,
    has_failed: impl Fn() -> Result<bool>,
    wanted: &str,
    deadline: Duration,
) -> Result<String> {
    let inject = |fault| pool.hosts().iter().try_for_each(|host| host.inject(fault).map(drop));
    inject("disk sync-delay 200")?;
    let mut has_begun = false;
    let seen = wait_until(deadline, &format!("the source has {wanted} the guest"), || {
        let Some(process) = pool.host(source).vm_processes().pop() else {
            return Ok(Some("done".to_owned()));
        };
        let status = machine::connect(&process)?.status()?;
        let migration = status.migration.filter(|it| it.role == "source");
        // Until pre-copy begins, the process may still show an earlier, aborted migration.
        has_begun |= migration.as_ref().is_some_and(|it| it.phase != "aborted");
        if !has_begun {
            return Ok(has_failed()?.then(|| FAILED.to_owned()));
        }
        let is_copying = migration.as_ref().is_some_and(|it| it.phase == "copying");
        if wanted == "paused" && is_copying && status.state == "paused" {
            return Ok(Some(status.state));
        }
        Ok(migration
            .filter(|it| it.phase != "copying")
            .map(|it| if it.handover.is_empty() { it.phase } else { it.handover }))
    });
    inject("disk clear")?;
    seen
}
