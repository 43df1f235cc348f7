//! Tests of the handover, in which a guest and its disks change hosts before the commit.

use anyhow::{Context, Result};
use serde_json::Value;
use test_clients::machine;
use tests::pool::PoolBuilder;
use tests::process::Signal;
use tests::vms::{BOOT_DEADLINE, PROBE_LIGHT};
use tests::wait::{PATIENCE, wait_for, wait_until};
use tests::{Host, Injection, Pool, VmProcess, in_turn, pool::Timing};

fn start(builder: PoolBuilder) -> Result<Pool> {
    let pool = builder.timing(Timing::Default).injection(Injection::Faults).start()?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some("h2"))?;
    Ok(pool)
}

fn inject_everywhere(pool: &Pool, fault: &str) -> Result<()> {
    pool.hosts()
        .iter()
        .filter(|host| host.daemon().is_some())
        .try_for_each(|host| host.inject(fault).map(drop))
}

/// Waits until the guest flushes new writes in this process.
fn wait_writes(process: &VmProcess) -> Result<()> {
    let before = wait_until(PATIENCE, "the process answers", || machine::probe(process).map(Some))?;
    wait_for(BOOT_DEADLINE, "the guest writes", || {
        let now = machine::probe(process)?;
        assert!(now.errors.is_empty(), "{now:?}");
        Ok(now.acked > before.acked)
    })
}

/// Waits until the guest has been released to a process on `target`, without asking any daemon.
fn wait_released(target: &Host) -> Result<VmProcess> {
    wait_until(PATIENCE, "the target has the guest", || {
        let process = target.vm_processes().pop().context("no process")?;
        let migration = machine::connect(&process)?.status()?.migration;
        Ok(migration.is_some_and(|it| !it.handover.is_empty()).then_some(process))
    })
}

fn wait_ended(pool: &Pool) -> Result<Value> {
    wait_until(PATIENCE, "the migration ends", || {
        Ok(pool.items(&["migration", "list"])?.pop().filter(|it| it["outcome"] != "running"))
    })
}

/// Reboots the guest, which then verifies its whole disk.
fn verify_disk(pool: &Pool) -> Result<()> {
    let last = pool.probe("web")?;
    pool.run("vm stop web --force")?;
    pool.start_vm("web", None)?;
    let booted = pool.wait_probe("web", BOOT_DEADLINE, "boots again", |now| now.verified > 0)?;
    assert!(booted.errors.is_empty() && booted.disk_counter >= last.acked, "{last:?}, then {booted:?}");
    Ok(())
}

/// The guest nearly always waits for a flush, so the pause interrupts a request.
fn hands_over_on_slow_disks(builder: PoolBuilder) -> Result<()> {
    let _turn = in_turn();
    let pool = start(builder)?;
    let epoch = pool.run("volume show web-disk")?["epoch"].clone();
    inject_everywhere(&pool, "disk sync-delay 200")?;
    for target in ["h3", "h2"] {
        let record = pool.run(&format!("vm migrate web --to {target} --policy must-finish"))?;
        assert!(record["handed_over"] == true && record["blackout_parts"]["activate"] == 0.0, "{record}");
        wait_writes(&pool.vm_process("web")?)?;
    }
    assert_eq!(pool.run("volume show web-disk")?["epoch"], epoch);
    inject_everywhere(&pool, "disk clear")?;
    verify_disk(&pool)
}

#[test]
fn the_builtin_engine_hands_over_on_slow_disks() -> Result<()> {
    hands_over_on_slow_disks(Pool::builder())
}

#[test]
fn q35_hands_over_on_slow_disks() -> Result<()> {
    hands_over_on_slow_disks(Pool::builder().emulated())
}

/// The source's stopped daemon can't propose anything, and its replica is evicted while the volumes change hands.
#[test]
fn q35_survives_a_source_that_hangs_and_then_dies_during_the_handover() -> Result<()> {
    let _turn = in_turn();
    let pool = start(Pool::builder().emulated())?;
    let (source, target) = (pool.host(1), pool.host(2));
    let mut old = machine::connect(&pool.vm_process("web")?)?;
    pool.run("vm migrate web --to h3 --bandwidth 1MiB --policy must-finish --async")?;
    wait_for(PATIENCE, "pre-copy begins", || Ok(old.status()?.migration.is_some()))?;
    source.daemon().context("the source's daemon runs")?.signal(Signal::SIGSTOP)?;
    let process = wait_released(target)?;
    source.kill9_host()?;
    wait_writes(&process)?;
    source.start_daemon()?;
    assert_eq!(wait_ended(&pool)?["outcome"], "done");
    assert_eq!(pool.vm_process("web")?, process);
    verify_disk(&pool)
}

#[test]
fn q35_is_cancelled_through_either_host() -> Result<()> {
    let _turn = in_turn();
    let pool = start(Pool::builder().emulated())?;
    let process = pool.vm_process("web")?;
    for hung in [pool.host(1), pool.host(2)] {
        pool.run("vm migrate web --to h3 --bandwidth 64KiB --async")?;
        let copying =
            || Ok(pool.items(&["migration", "list"])?.into_iter().find(|it| it["phase"] == "copying"));
        let record = wait_until(PATIENCE, "pre-copy begins", copying)?;
        let daemon = hung.daemon().context("the daemon runs")?;
        daemon.signal(Signal::SIGSTOP)?;
        let cancelled = pool
            .poolctl_at(0, &["migration", "cancel", record["id"].as_str().context("an ID")?, "-o", "json"]);
        daemon.signal(Signal::SIGCONT)?;
        assert_eq!(cancelled?.ok()?.json()?["outcome"], "cancelled");
        wait_writes(&process)?;
        wait_for(PATIENCE, "the target's process ends", || Ok(pool.host(2).vm_processes().is_empty()))?;
    }
    Ok(())
}

#[test]
fn q35_restarts_if_the_target_dies_before_the_commit_of_its_handover() -> Result<()> {
    let _turn = in_turn();
    let pool = start(Pool::builder().emulated())?;
    inject_everywhere(&pool, "disk sync-delay 300")?;
    pool.run("vm migrate web --to h3 --policy must-finish --async")?;
    let process = wait_released(pool.host(2))?;
    let last = machine::probe(&process)?;
    process.process.kill9()?;
    inject_everywhere(&pool, "disk clear")?;
    let booted = pool.wait_probe("web", BOOT_DEADLINE, "boots again", |now| now.verified > 0)?;
    assert!(
        booted.disk_counter >= last.acked && pool.vm_process("web")?.epoch > process.epoch,
        "{last:?}, then {booted:?}"
    );
    Ok(())
}
