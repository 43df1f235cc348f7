//! Tests of guests without a daemon, and of the recovery time.

use super::support::{Guest, builder, fails_with, wait_output};
use anyhow::{Context as _, Result};
use tests::in_turn;
use tests::wait::{PATIENCE, wait_for};
use tests::{Binaries, Link, process::Signal};

#[test]
fn a_guest_outlives_the_hung_daemon_of_the_leader_until_it_is_recovered() -> Result<()> {
    let _turn = in_turn();
    let pool = builder().start()?;
    let guest = Guest::start(&pool, "web", "h1")?;
    assert_eq!(pool.leader()?.name(), "h1");
    pool.host(0).daemon().context("the daemon runs")?.signal(Signal::SIGSTOP)?;
    guest.keeps_writing(15, "the leader's daemon hangs")?;
    pool.wait_host_state("h1", "lost", PATIENCE)?;
    wait_output(&pool, "alert list", "host-unmanaged", true)?;
    assert!(pool.poolctl(&["host", "list"])?.ok()?.stdout.contains("unmanaged"));
    assert_eq!(pool.vm("web")?["state"], "running");
    fails_with(&pool, "host forget h1", "HOST_UNMANAGED")?;
    pool.run("ha recover h1")?;
    assert!(guest.log()?.contains("the lease has expired"));
    guest.restarted(guest.acknowledged()?).map(drop)
}

#[test]
#[ignore = "takes twelve minutes: `cargo xtask test --long`"]
fn a_guest_outlives_a_daemon_that_crashes_or_is_stopped_but_not_a_cut_as_well() -> Result<()> {
    let _turn = tests::turn::mostly_idle();
    let pool = builder().hosts(4).start()?;
    let guest = Guest::start(&pool, "web", "h1")?;
    assert!(guest.disk()?["replicas"].to_string().contains("h1"));
    for (down_s, up_s) in [(2, 1), (6, 1), (14, 2), (20, 1), (630, 5)] {
        pool.host(0).kill9_daemon()?;
        guest.keeps_writing(down_s, "the daemon is down")?;
        pool.host(0).start_daemon()?;
        guest.keeps_writing(up_s, "the daemon starts")?;
    }
    pool.wait_hosts_up()?;
    pool.wait_in_sync("web-disk", 3, PATIENCE)?;
    pool.host(0).kill9_daemon()?;
    guest.keeps_writing(20, "the daemon is down")?;
    pool.set_link(0, Link::Main, false)?;
    wait_for(PATIENCE, "the VM is recovered", || Ok(pool.vm_host("web")? != "h1"))?;
    assert_eq!(guest.state()?, "fenced");
    guest.restarted(guest.acknowledged()?).map(drop)
}

#[test]
#[ignore = "waits for long leases: `cargo xtask test --long`"]
fn the_recovery_time_changes_while_a_host_is_away_and_a_rebooted_host_is_not_waited_for() -> Result<()> {
    let _turn = in_turn();
    let pool = builder().start()?;
    let guest = Guest::start(&pool, "web", "h2")?;
    pool.run("pool set recovery-time=30s")?;
    guest.keeps_writing(3, "the lease grows")?;
    pool.set_link(1, Link::Main, false)?;
    assert_eq!(pool.run("pool set recovery-time=5s")?["effective_recovery_time_ms"], 30_000);
    wait_for(PATIENCE, "the VM is recovered", || Ok(pool.vm_host("web")? != "h2"))?;
    assert_eq!(guest.state()?, "fenced");
    guest.restarted(guest.acknowledged()?)?;
    pool.set_link(1, Link::Main, true)?;
    pool.wait_in_sync("web-disk", 3, PATIENCE)?;
    pool.wait_hosts_up()?;

    pool.run("vm migrate web --to h2 --policy must-finish")?;
    let guest = Guest::find(&pool, "web")?;
    guest.keeps_writing(8, "the lease is short")?;
    let acknowledged = guest.acknowledged()?;
    let killed_ms = std::time::UNIX_EPOCH.elapsed()?.as_millis() as u64;
    pool.host(1).kill9_host()?;
    let guest = guest.restarted(acknowledged)?;
    for event in pool.items(&["event", "list"])? {
        if let Some(after_ms) = event["time_ms"].as_u64().and_then(|ms| ms.checked_sub(killed_ms)) {
            eprintln!("{after_ms} ms after the kill: {} {}", event["object"], event["message"]);
        }
    }
    pool.host(1).start_daemon()?;
    pool.wait_hosts_up()?;
    pool.wait_in_sync("web-disk", 3, PATIENCE)?;

    pool.run("pool set recovery-time=5m")?;
    let (host, acknowledged) = (pool.host_named(&pool.vm_host("web")?)?, guest.acknowledged()?);
    host.kill9_host()?;
    host.boot(&Binaries::build()?.poold)?;
    guest.restarted(acknowledged).map(drop)
}

#[test]
fn a_data_directory_from_another_machine_waits_until_no_guest_can_run_on_the_first() -> Result<()> {
    let _turn = in_turn();
    let pool = builder().hosts(1).timing(tests::Timing::Fast).start()?;
    let (host, record) = (pool.host(0), pool.host(0).data_dir().join("machine"));
    let own = tests::wait_until(PATIENCE, "the machine is recorded", || Ok(Some(std::fs::read(&record)?)))?;
    pool.import_probe()?;
    pool.run("vm create web --vcpus 1 --machine q35 --firmware bios --memory 32MiB --kernel probe --cmdline wss=260K,rate=260K")?;
    pool.start_vm("web", None)?;
    wait_output(&pool, "event list", "run without a lease", true)?;
    host.kill9_host()?;
    std::fs::write(&record, "another")?;
    host.start_daemon()?;
    wait_output(&pool, "vm list", "host confirm-dead h1", true)?;
    assert!(host.vm_processes().is_empty());
    pool.run("host confirm-dead h1")?;
    wait_output(&pool, "event list", "renews its lease again", true)?;
    wait_for(PATIENCE, "the VM boots", || Ok(!host.vm_processes().is_empty()))?;
    wait_output(&pool, "pool status", r#""ha_braked":false"#, true)?;
    wait_for(PATIENCE, "the new machine is recorded", || Ok(std::fs::read(&record)? == own))
}

#[test]
#[ignore = "waits for two recoveries: `cargo xtask test --long`"]
fn a_migrating_guest_outlives_its_daemon_while_one_without_a_disk_is_recovered() -> Result<()> {
    let _turn = in_turn();
    let pool = builder().start()?;
    let guest = Guest::start(&pool, "web", "h2")?;
    pool.run("vm create bare --vcpus 1 --machine q35 --firmware bios --stop-timeout 1s --memory 32MiB --kernel probe --cmdline wss=260K,rate=260K")?;
    pool.start_vm("bare", Some("h2"))?;
    pool.run("vm migrate web --to h3 --bandwidth 64KiB --async")?;
    wait_output(&pool, "migration list", "copying", true)?;
    pool.host(1).kill9_daemon()?;
    wait_for(PATIENCE, "the VM without a disk is recovered", || Ok(pool.vm_host("bare")? != "h2"))?;
    guest.keeps_writing(15, "the source's daemon is down")?;
    fails_with(&pool, "vm stop web", "HOST_UNMANAGED")?;
    fails_with(&pool, "pool shutdown", "MAY_STILL_RUN")?;
    pool.run("vm stop web --force")?;
    assert!(guest.log()?.contains("the lease has expired"));
    Ok(())
}
