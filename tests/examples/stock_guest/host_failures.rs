//! Host failures under a stock guest: a host that only holds replicas of its disks, and the host that runs the VM.

use crate::loads;
use anyhow::{Context as _, Result, ensure};
use std::time::{Duration, Instant};
use tests::guest::serial::{Guest, Login, PATIENCE};
use tests::{Host, Pool, wait::wait_for};

/// Timeout from a host's failure until its guest has booted elsewhere. It covers failure detection and an emulated
/// boot.
const RECOVERY_DEADLINE: Duration = Duration::from_secs(120);

/// Timeout for the resync of a host that has come back.
const RESYNC_DEADLINE: Duration = Duration::from_secs(120);

/// Number of synced writes that the guest makes before its host is killed.
const ACKNOWLEDGED: u32 = 20;

/// Kills and restarts a host that runs neither guest. The workloads of `guest` must continue, and all volumes must
/// become healthy again.
pub fn kill_replica_host(pool: &Pool, guests: [&str; 2], guest: &mut Guest<'_>) -> Result<()> {
    let hosts = [pool.vm_host(guests[0])?, pool.vm_host(guests[1])?];
    let host = pool.host_besides(&[&hosts[0], &hosts[1]])?;
    host.kill9_host()?;
    loads::check(guest).with_context(|| format!("after the death of {}", host.name()))?;
    comes_back(pool, host)
}

/// Kills the host of a running guest, which must boot elsewhere with all of its acknowledged writes. Returns the new
/// console session and the outage in seconds.
pub fn kill_vm_host<'a>(pool: &'a Pool, mut guest: Guest<'a>, login: Login) -> Result<(Guest<'a>, f64)> {
    for number in 1..=ACKNOWLEDGED {
        guest.run(&format!("echo {number} > /root/acknowledged; sync /root/acknowledged"))?;
    }
    let name = guest.name;
    let before = pool.vm_host(name)?;
    let host = pool.host_named(&before)?;
    let began = Instant::now();
    host.kill9_host()?;
    drop(guest);
    wait_for(RECOVERY_DEADLINE, "the guest runs elsewhere", || {
        let vm = pool.vm(name)?;
        Ok(vm["host"] != before.as_str() && vm["state"] == "running")
    })?;
    let mut guest = Guest::log_in(pool, name, login)?;
    let away = began.elapsed().as_secs_f64();
    let found = guest.run("cat /root/acknowledged")?;
    ensure!(found == ACKNOWLEDGED.to_string(), "of {ACKNOWLEDGED} acknowledged writes {found:?} is left");
    let journal = guest.run("dmesg | grep -c 'EXT4-fs.*recovery complete' || true")?;
    ensure!(journal != "0", "its file system was not recovered, so it was not interrupted");
    guest.check_kernel()?;
    comes_back(pool, host)?;
    Ok((guest, away))
}

fn comes_back(pool: &Pool, host: &Host) -> Result<()> {
    host.start_daemon()?;
    pool.wait_host_state(host.name(), "up", PATIENCE)?;
    wait_for(RESYNC_DEADLINE, "all copies are whole again", || {
        Ok(pool.items(&["volume", "list"])?.iter().all(|volume| volume["health"] == "healthy"))
    })
}
