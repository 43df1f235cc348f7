//! Aims a scenario's fault between a migration's pre-copy and its commit, where the pool state records no phase.

use anyhow::{Result, anyhow};
use std::time::Duration;
use test_clients::machine;
use tests::{Pool, wait::wait_until};

/// Slows all disks, which widens the gap, until the migration's source has `paused` or `released` the guest. Returns the
/// source's phase, or an error if the migration `id` fails before pre-copy.
pub(crate) fn wait_phase(
    pool: &Pool,
    source: usize,
    id: &str,
    wanted: &str,
    deadline: Duration,
) -> Result<String> {
    let inject = |fault| pool.hosts().iter().try_for_each(|host| host.inject(fault).map(drop));
    inject("disk sync-delay 200")?;
    let mut has_begun = false;
    let seen = wait_until(deadline, &format!("the source has {wanted} the guest"), || {
        let Some(process) = pool.host(source).vm_processes().pop() else {
            return Ok(Some(Ok("done".to_owned())));
        };
        let status = machine::connect(&process)?.status()?;
        let migration = status.migration.filter(|it| it.role == "source");
        // Until pre-copy begins, the process may still show an earlier, aborted migration.
        has_begun |= migration.as_ref().is_some_and(|it| it.phase != "aborted");
        if !has_begun {
            let record = pool.json(&["migration", "show", id])?;
            let has_failed = record["outcome"] == "failed";
            return Ok(has_failed.then(|| Err(anyhow!("migration {id} failed: {}", record["error"]))));
        }
        let is_copying = migration.as_ref().is_some_and(|it| it.phase == "copying");
        if wanted == "paused" && is_copying && status.state == "paused" {
            return Ok(Some(Ok(status.state)));
        }
        Ok(migration
            .filter(|it| it.phase != "copying")
            .map(|it| Ok(if it.handover.is_empty() { it.phase } else { it.handover })))
    });
    inject("disk clear")?;
    seen?
}
