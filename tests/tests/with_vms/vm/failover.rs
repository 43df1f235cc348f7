//! Tests that VMs and their disks survive the failure of daemons, VM processes and hosts.

use anyhow::{Context, Result};
use std::time::{Duration, Instant};
use test_clients::machine;
use tests::vms::{PROBE_BUSY, PROBE_LIGHT};
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, alone, in_turn, pool::Timing};

/// Documented limit for restarting a VM after a host failure, at default timing.
const RECOVERY_MAX: Duration = Duration::from_secs(20);

#[test]
fn a_vm_goes_on_while_its_daemon_is_dead_and_the_next_daemon_finds_it() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Default).start()?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some("h2"))?;
    let process = pool.vm_process("web")?;
    let host = pool.host_named("h2")?;
    host.kill9_daemon()?;
    let at_death = machine::probe(&process)?;
    wait_for(PATIENCE, "the guest beats and writes without a daemon", || {
        let now = machine::probe(&process)?;
        Ok(now.beat > at_death.beat + 2 && now.acked > at_death.acked + 2 && now.errors.is_empty())
    })?;
    let before_return = machine::probe(&process)?;
    host.start_daemon()?;
    pool.wait_host_state("h2", "up", PATIENCE)?;
    let after = pool.wait_probe("web", PATIENCE, "goes on under the new daemon", |now| {
        now.beat > before_return.beat + 3 && now.acked > before_return.acked
    })?;
    assert_eq!(after.boots, 1, "the guest was started anew: {after:?}");
    assert_eq!(pool.vm_process("web")?, process);
    assert_eq!(pool.vm("web")?["state"], "running");
    // Wait longer than a lease period, to show that the new daemon renews the lease.
    let lease_over = Instant::now() + Duration::from_secs(12);
    wait_for(PATIENCE, "it still runs when an old lease would be over", || {
        let now = pool.probe("web")?;
        Ok(Instant::now() > lease_over && now.beat > after.beat + 10)
    })?;
    assert_eq!(pool.vm_process("web")?, process);
    Ok(())
}

#[test]
fn a_vm_of_a_killed_host_runs_elsewhere_within_20_s_with_all_its_data() -> Result<()> {
    let _turn = alone();
    let pool = Pool::builder().timing(Timing::Default).start()?;
    let victim = pool.host_besides(&[pool.leader()?.name()])?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some(victim.name()))?;
    pool.wait_probe("web", PATIENCE, "writes", |now| now.acked >= 20)?;
    let process = pool.vm_process("web")?;
    let last = machine::probe(&process)?;
    let killed = Instant::now();
    victim.kill9_host()?;
    let booted = pool.wait_probe("web", PATIENCE, "boots elsewhere", |now| {
        now.boots >= 1 && now.disk_counter >= last.acked && now.beat > 0
    })?;
    let took = killed.elapsed();
    assert!(took < RECOVERY_MAX, "the VM was back after {took:?}");
    assert!(booted.verified > 0 && booted.errors.is_empty(), "{booted:?}");
    assert_ne!(pool.vm_host("web")?, victim.name());
    // Restart the killed host, and check that it comes up and that its replica gets back in sync.
    victim.start_daemon()?;
    pool.wait_host_state(victim.name(), "up", PATIENCE)?;
    pool.wait_in_sync("web-disk", 3, PATIENCE)?;
    pool.wait_beats("web", 3, PATIENCE)?;
    Ok(())
}

#[test]
fn a_paused_old_owner_neither_runs_nor_writes_when_it_comes_back() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let victim = pool.host_besides(&[pool.leader()?.name()])?;
    pool.start_probe("web", "64MiB", PROBE_BUSY, Some(victim.name()))?;
    pool.wait_probe("web", PATIENCE, "writes", |now| now.acked >= 20)?;
    let old = pool.vm_process("web")?;
    let acked_before = machine::probe(&old)?.acked;
    victim.stop_all()?;
    wait_for(PATIENCE, "the VM is placed elsewhere", || Ok(pool.vm_host("web")? != victim.name()))?;
    let new = pool.wait_probe("web", PATIENCE, "boots elsewhere", |now| now.beat > 2)?;
    assert!(new.disk_counter >= acked_before, "acknowledged {acked_before}, found {new:?}");

    let used = old.vcpu_time()?;
    // Resume only the old VM process, so that it has to fence itself without help from its daemon.
    old.process.signal(tests::process::Signal::SIGCONT)?;
    let watched = Instant::now() + Duration::from_secs(3);
    let mut most = used;
    wait_for(PATIENCE, "three seconds of the old copy, or its end", || {
        if let Ok(now) = old.vcpu_time() {
            most = most.max(now);
        }
        Ok(Instant::now() > watched || !old.process.alive())
    })?;
    assert!(most - used < Duration::from_millis(5), "the old copy ran for {:?}", most - used);
    victim.cont_all()?;
    old.process.wait_gone(PATIENCE).context("the daemon ends the old copy")?;
    assert!(
        !old.dir.exists() || wait_for(PATIENCE, "its directory is gone", || Ok(!old.dir.exists())).is_ok()
    );

    // Check that the fenced VM process did not write to the disk: on reboot, the guest verifies every block.
    let last = pool.wait_beats("web", 3, PATIENCE)?;
    assert_eq!(last.boots, 1, "{last:?}");
    pool.json(&["vm", "stop", "web"])?;
    pool.start_vm("web", None)?;
    let booted = pool.wait_probe("web", PATIENCE, "boots again", |now| now.verified > 0 && now.beat > 0)?;
    assert!(booted.disk_counter >= last.acked, "{last:?} → {booted:?}");
    Ok(())
}

#[test]
fn a_killed_vm_process_is_started_again_at_a_higher_epoch() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some("h3"))?;
    pool.wait_probe("web", PATIENCE, "writes", |now| now.acked >= 10)?;
    let first = pool.vm_process("web")?;
    let last = machine::probe(&first)?;
    first.process.kill9()?;
    let booted = pool
        .wait_probe("web", PATIENCE, "boots again", |now| now.beat > 0 && now.disk_counter >= last.acked)?;
    assert!(booted.errors.is_empty(), "{booted:?}");
    let second = pool.vm_process("web")?;
    assert!(second.epoch > first.epoch, "{first:?} → {second:?}");
    assert_eq!(pool.vm_host("web")?, "h3", "a host that works keeps its VM");
    wait_for(PATIENCE, "the directory of the dead process is gone", || Ok(!first.dir.exists()))?;
    Ok(())
}

#[test]
fn a_host_cut_off_stops_its_vm_before_it_runs_elsewhere() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).network(tests::Network::Namespaces).start()?;
    let victim = pool.host_besides(&[pool.leader()?.name()])?;
    pool.start_probe("web", "64MiB", PROBE_BUSY, Some(victim.name()))?;
    let old = pool.vm_process("web")?;
    let others: Vec<usize> = (0..3).filter(|&index| index != victim.index()).collect();
    pool.cut(&[&others, &[victim.index()]])?;
    // Keep sampling the old VM process's vCPU time during the failover, to get its last value before the VM starts on
    // another host.
    let mut at_move = old.vcpu_time()?;
    wait_for(PATIENCE, "the VM has a process elsewhere", || {
        let elsewhere = others.iter().any(|&index| !pool.host(index).vm_processes().is_empty());
        if !elsewhere {
            at_move = old.vcpu_time().unwrap_or(at_move);
        }
        Ok(elsewhere)
    })?;
    pool.wait_probe("web", PATIENCE, "boots elsewhere", |now| now.beat > 2)?;
    let now = old.vcpu_time().unwrap_or(at_move);
    assert!(
        now.saturating_sub(at_move) < Duration::from_millis(5),
        "the cut-off copy ran on for {:?}",
        now - at_move
    );
    pool.heal()?;
    old.process.wait_gone(PATIENCE).context("the old copy ends when its host is back")?;
    pool.wait_hosts_up()?;
    pool.wait_beats("web", 3, PATIENCE)?;
    Ok(())
}
