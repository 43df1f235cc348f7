//! The small Debian of `tests/systems/debian.sh`.

use super::support::{VM, import, poolctl, start_pool};
use anyhow::Result;
use tests::guest::serial::{Guest, Login};
use tests::{Pool, debian::systems};

/// Starts a pool with a stopped VM on the imported disk. The pool has to find the firmware and the loader itself.
pub fn pool_with_vm(flags: &str) -> Result<Pool> {
    let disk = systems::build("debian")?.join("debian.raw");
    let pool = start_pool()?;
    import(&pool, "volume", "root", &disk)?;
    let vm = poolctl(&pool, &format!("vm create {VM} --vcpus 1 --memory 512MiB --disk root {flags}"))?;
    assert_eq!(vm["spec"]["pc"]["firmware"], "uefi", "{vm}");
    Ok(pool)
}

pub fn boot<'a>(pool: &'a Pool, host: &str) -> Result<Guest<'a>> {
    pool.start_vm(VM, Some(host))?;
    log_in(pool)
}

pub fn log_in(pool: &Pool) -> Result<Guest<'_>> {
    Guest::log_in(pool, VM, Login { steps: &[("GUEST ready", "")] })
}
