//! The pool that these tests share, and commands for it.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;
use tests::wait::{PATIENCE, wait_for};
use tests::{Injection, Network, Pool};

/// Name of each test's only VM.
pub const VM: &str = "guest";

/// The operator's address, which guests reach through NAT.
pub const OPERATOR: &str = "10.99.0.254";

/// Starts a pool with the NAT network `lan`.
pub fn start_pool() -> Result<Pool> {
    let pool =
        Pool::builder().network(Network::Namespaces).emulated().injection(Injection::Faults).start()?;
    poolctl(&pool, &format!("net create lan --nat 10.7.0.0/24 --dns {OPERATOR}"))?;
    Ok(pool)
}

/// Runs a command line whose arguments contain no spaces.
pub fn poolctl(pool: &Pool, line: &str) -> Result<Value> {
    pool.json(&line.split_whitespace().collect::<Vec<_>>())
}

/// Imports a file; `kind` is `image` or `volume`.
pub fn import(pool: &Pool, kind: &str, name: &str, file: &Path) -> Result<()> {
    pool.json(&[kind, "import", name, file.to_str().context("the path is not valid UTF-8")?]).map(drop)
}

/// Migrates the VM, however fast its guest writes to memory.
pub fn migrate(pool: &Pool, host: &str) -> Result<()> {
    poolctl(pool, &format!("vm migrate {VM} --to {host} --policy must-finish"))?;
    ensure!(pool.vm_host(VM)? == host, "{}", pool.vm(VM)?);
    Ok(())
}

/// Runs `cause`, and waits until the VM has been started again.
pub fn restarted_by(pool: &Pool, cause: impl FnOnce() -> Result<()>) -> Result<()> {
    let epoch = pool.vm(VM)?["epoch"].clone();
    cause()?;
    wait_for(Duration::from_secs(300), "the VM restarts", || {
        let vm = pool.vm(VM)?;
        Ok(vm["epoch"] != epoch && vm["state"] == "running")
    })
}

/// Gives a host the QEMU from Debian's backports.
pub fn upgrade_qemu(pool: &Pool, name: &str) -> Result<()> {
    pool.host_named(name)?.configure("qemu", tests::debian::systems::newer_qemu()?.to_string_lossy())?;
    pool.host_named(name)?.restart_daemon()?;
    wait_for(PATIENCE, "the host reports QEMU 10", || {
        let host = pool.json(&["host", "show", name])?;
        ensure!(host["qemu"]["version"].as_str().is_some_and(|it| it.starts_with("10.")), "{host}");
        Ok(host["state"] == "up")
    })
}
