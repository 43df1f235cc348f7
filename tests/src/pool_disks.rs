//! Disks of a pool's hosts, as an operator adds them and looks at them.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

use crate::Pool;
use crate::wait::wait_for;

/// A host notices what has happened to a disk, and copies a few megabytes, within this, on two busy cores.
const NOTICED_DEADLINE: Duration = Duration::from_secs(120);

/// `poolctl disk add` at the folder where a disk is mounted; the disk's name. Spare disks of tests are in memory.
///
/// # Errors
/// When the pool refuses.
pub fn add(pool: &Pool, host: &str, point: &Path) -> Result<String> {
    let added = pool.json(&["disk", "add", host, &point.to_string_lossy(), "--allow-volatile"])?;
    let name = format!("{host}:{}", point.display());
    ensure!(added["state"] == "up" && added["name"] == name.as_str(), "{added}");
    Ok(name)
}

/// `poolctl disk show`.
///
/// # Errors
/// When the pool knows no such disk.
pub fn show(pool: &Pool, disk: &str) -> Result<Value> {
    pool.json(&["disk", "show", disk])
}

/// Replicas on a disk.
///
/// # Errors
/// As [`show`].
pub fn replicas(pool: &Pool, disk: &str) -> Result<u64> {
    show(pool, disk)?["replicas"].as_u64().context("a number of replicas")
}

/// Waits until a disk can't be used, for this reason.
///
/// # Errors
/// When that does not come.
pub fn wait_problem(pool: &Pool, disk: &str, why: &str) -> Result<()> {
    wait_for(NOTICED_DEADLINE, &format!("{disk}: {why}"), || {
        let shown = show(pool, disk)?;
        Ok(shown["state"] == "failed" && shown["problem"].as_str().is_some_and(|text| text.contains(why)))
    })
}

/// Waits until a disk is used.
///
/// # Errors
/// When that does not come.
pub fn wait_up(pool: &Pool, disk: &str) -> Result<()> {
    wait_for(NOTICED_DEADLINE, &format!("{disk} is up"), || Ok(show(pool, disk)?["state"] == "up"))
}
