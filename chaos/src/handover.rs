//! Aims a scenario's fault between a migration's handover and its commit.

use anyhow::Result;
use std::time::Duration;
use test_clients::machine;
use tests::{Pool, wait::wait_until};

/// Slows all disks until the migration's source has left pre-copy, which widens the gap. Returns the source's phase.
pub(crate) fn wait_released(pool: &Pool, source: usize, deadline: Duration) -> Result<String> {
    let inject = |fault| pool.hosts().iter().try_for_each(|host| host.inject(fault).map(drop));
    inject("disk sync-delay 200")?;
    let mut has_begun = false;
    let seen = wait_until(deadline, "the source releases the guest", || {
        let Some(process) = pool.host(source).vm_processes().pop() else {
            return Ok(Some("done".to_owned()));
        };
        let migration = machine::connect(&process)?.status()?.migration.filter(|it| it.role == "source");
        // Until pre-copy begins, the process may still show an earlier, aborted migration.
        has_begun |= migration.as_ref().is_some_and(|it| it.phase != "aborted");
        Ok(migration
            .filter(|it| has_begun && it.phase != "copying")
            .map(|it| if it.handover.is_empty() { it.phase } else { it.handover }))
    });
    inject("disk clear")?;
    seen
}
