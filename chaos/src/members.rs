//! Joins and removes hosts the way an operator would.

use anyhow::{Context, Result};
use std::time::Duration;
use tests::wait::{wait_for, wait_until};
use tests::{Host, Pool};

use crate::observation::{Recorder, Seen};

/// Deadline for a host to join, start or be removed, sized for two busy cores.
const DEADLINE: Duration = Duration::from_secs(120);

/// Joins a host to the pool and starts it, retrying if the pool is busy.
///
/// # Errors
/// Fails if the host doesn't come up.
pub fn join(pool: &Pool, host: &Host) -> Result<()> {
    join_only(pool, host)?;
    host.start_daemon()?;
    pool.wait_host_state(host.name(), "up", DEADLINE)
}

/// Joins a host to the pool without starting its daemon.
///
/// # Errors
/// Fails if the pool doesn't admit the host.
pub fn join_only(pool: &Pool, host: &Host) -> Result<()> {
    wait_until(DEADLINE, &format!("{} joins", host.name()), || {
        let token = pool.create_token(&[])?;
        Ok(Some(pool.join(host.index(), &token)?.ok()?))
    })
    .map(drop)
}

/// Forgets a host that is down, reinstalls its machine and joins it again.
///
/// # Errors
/// See [`join`]. Also fails if the host can't be forgotten.
pub fn replace(pool: &Pool, recorder: &Recorder, host: &Host) -> Result<()> {
    forget(pool, host)?;
    host.wipe()?;
    recorder.add(Seen::NewStore { host: host.name().to_owned() });
    join(pool, host)
}

/// Waits until the pool reports a host as down, then removes it with `poolctl host forget`. Does nothing if the pool no
/// longer lists it.
///
/// # Errors
/// Fails if the pool refuses.
pub fn forget(pool: &Pool, host: &Host) -> Result<()> {
    if !is_listed(pool, host)? {
        return Ok(());
    }
    pool.wait_host_state(host.name(), "lost", DEADLINE)?;
    pool.poolctl(&["host", "forget", host.name()])?.ok().map(drop)
}

/// Returns whether `host` appears in `poolctl host list`, which omits forgotten hosts.
///
/// # Errors
/// Fails if the pool is unreachable.
pub fn is_listed(pool: &Pool, host: &Host) -> Result<bool> {
    Ok(pool.items(&["host", "list"])?.iter().any(|item| item["name"] == host.name()))
}

/// Removes a working host from the pool, first stopping any NBD export that blocks the removal, and wipes its machine.
///
/// # Errors
/// Fails if the pool doesn't remove the host in time.
pub fn remove(pool: &Pool, host: &Host) -> Result<()> {
    wait_for(DEADLINE, &format!("{} is removed", host.name()), || {
        let output = pool.poolctl(&["host", "remove", host.name()])?;
        // If an NBD export blocks the removal, stop it. The error's hint `poolctl volume nbd NAME --stop` names the
        // volume.
        let served =
            output.stderr.split_once("poolctl volume nbd ").and_then(|(_, rest)| rest.split_once(' '));
        if let Some((volume, _)) = served {
            pool.poolctl(&["volume", "nbd", volume, "--stop"])?;
        }
        if output.code != 0 && is_listed(pool, host)? {
            output.ok()?;
        }
        Ok(true)
    })?;
    host.wipe()
}

/// Returns a wiped spare machine. If an earlier step left it in the pool, it is forgotten first.
///
/// # Errors
/// Fails if the pool has no spare machine.
pub fn spare<'a>(pool: &'a Pool, recorder: &Recorder) -> Result<&'a Host> {
    let spare = pool.spares().first().context("the pool has no spare machine")?;
    if spare.is_member() {
        recorder.add(Seen::Note { text: format!("{} is emptied", spare.name()) });
        spare.kill9_host()?;
        forget(pool, spare)?;
    }
    spare.wipe()?;
    Ok(spare)
}
