//! Tests of hosts and links that fail only in part. `cargo xtask chaos --gray` checks the time limits.

use anyhow::{Context as _, Result};
use std::time::Instant;
use test_clients::machine;
use tests::process::Signal;
use tests::receivers::Receivers;
use tests::turn::mostly_idle;
use tests::wait::{PATIENCE, wait_for};
use tests::{Accelerator, Host, Injection, Network, Pool, Traffic, VmProcess, in_turn, pool::Timing};

/// A guest that writes and flushes about once a second.
const WRITER: &str = "wss=260K rate=260K light=1 disk=1";

fn start_pool() -> Result<Pool> {
    let pool = Pool::builder()
        .network(Network::Namespaces)
        .timing(Timing::Default)
        .injection(Injection::Faults)
        .start()?;
    wait_for(PATIENCE, "three hosts vote", || Ok(pool.run("pool status")?["voters"][2].is_string()))?;
    Ok(pool)
}

/// Starts a writing guest. Returns the leader, and the host and process of the guest.
fn start_on_follower(pool: &Pool) -> Result<(&Host, &Host, VmProcess)> {
    let leader = pool.leader()?;
    let host = pool.host_besides(&[leader.name()])?;
    pool.start_probe("web", "32MiB", WRITER, Some(host.name()))?;
    Ok((leader, host, pool.vm_process("web")?))
}

fn wait_event(pool: &Pool, text: &str) -> Result<()> {
    wait_for(PATIENCE, text, || Ok(pool.run("event list")?.to_string().contains(text)))
}

fn wait_alert(pool: &Pool, name: &str) -> Result<()> {
    wait_for(PATIENCE, name, || Ok(pool.run("alert list")?.to_string().contains(name)))
}

/// Waits until the process's deadline has advanced by `seconds` and its guest makes progress, without any pause.
fn keeps_running(process: &VmProcess, seconds: u64) -> Result<()> {
    let mut client = machine::connect(process)?;
    let goal_ns = client.status()?.lease_deadline_boottime_ns + seconds * 1_000_000_000;
    wait_for(PATIENCE, "the deadline advances", || {
        let status = client.status()?;
        assert_eq!(status.state, "running");
        Ok(status.lease_deadline_boottime_ns >= goal_ns)
    })?;
    let before = machine::probe(process)?.beat;
    wait_for(PATIENCE, "the guest makes progress", || Ok(machine::probe(process)?.beat > before))
}

#[test]
fn a_guest_outlasts_a_broken_path_to_the_leader_and_then_the_leaders_stalled_disk() -> Result<()> {
    let _turn = mostly_idle();
    let pool = start_pool()?;
    let (leader, host, process) = start_on_follower(&pool)?;
    pool.cut_one_way(leader.index(), host.index())?;
    keeps_running(&process, 8)?;
    pool.heal()?;
    pool.wait_in_sync("web-disk", 3, PATIENCE)?;

    leader.inject("disk sync-delay 60000")?;
    keeps_running(&process, 12)?;
    wait_alert(&pool, "host-lagging")?;
    assert_ne!(pool.leader()?.name(), leader.name());
    leader.inject("disk clear")?;
    wait_event(&pool, "resolved: it lags")?;
    assert_eq!(pool.vm_process("web")?, process);
    Ok(())
}

#[test]
fn a_host_without_its_storage_link_evicts_nobody_and_gives_up_its_vms() -> Result<()> {
    let _turn = mostly_idle();
    let pool = start_pool()?;
    pool.start_probe("web", "32MiB", WRITER, Some("h2"))?;
    pool.run("vm create idle --vcpus 1 --memory 32MiB --disk 16MiB --kernel probe --cmdline wss=260K,rate=260K,light=1,disk=0")?;
    pool.start_vm("idle", Some("h2"))?;
    pool.wait_beats("idle", 1, PATIENCE)?;
    let before = pool.probe("web")?;
    pool.cut_traffic(1, Traffic::Storage, "storage")?;
    wait_alert(&pool, "storage-cut-off")?;
    wait_for(PATIENCE, "both VMs leave", || {
        Ok(pool.vm_host("web")? != "h2" && pool.vm_host("idle")? != "h2")
    })?;
    let after = pool.wait_probe("web", PATIENCE, "writes again", |now| {
        now.verified > 0 && now.acked > now.disk_counter
    })?;
    assert!(after.errors.is_empty() && after.disk_counter >= before.acked, "{before:?}, then {after:?}");
    wait_for(PATIENCE, "the idle guest has migrated", || {
        Ok(pool.items(&["migration", "list"])?.iter().any(|it| it["vm"] == "idle" && it["outcome"] == "done"))
    })?;
    pool.lift_filter("storage")?;
    wait_event(&pool, "resolved: it can't reach")?;
    pool.wait_in_sync("web-disk", 3, PATIENCE)
}

#[test]
fn a_storage_link_that_returns_costs_no_replica() -> Result<()> {
    let _turn = mostly_idle();
    let pool = start_pool()?;
    let (_, host, process) = start_on_follower(&pool)?;
    pool.wait_in_sync("web-disk", 3, PATIENCE)?;
    let volume = || machine::connect(&process)?.status()?.volumes.pop().context("the VM has a disk");
    pool.cut_traffic(host.index(), Traffic::Storage, "storage")?;
    let attempts = || process.log().map(|text| text.matches("a replica is out of sync").count());
    let earlier = attempts()?;
    wait_for(PATIENCE, "an eviction is refused", || Ok(attempts()? >= earlier + 2))?;
    let before = volume()?;
    pool.lift_filter("storage")?;
    wait_for(PATIENCE, "the guest writes", || Ok(volume()?.durable_seq > before.issued_seq))?;
    assert_eq!(volume()?.isr_version, before.isr_version);
    Ok(())
}

#[test]
fn a_switch_reboot_restarts_no_guest_and_leaves_one_outage_event() -> Result<()> {
    let _turn = mostly_idle();
    let pool = start_pool()?;
    let (leader, host, process) = start_on_follower(&pool)?;
    let is_in = |state| Ok(machine::connect(&process)?.status()?.state == state);
    pool.unplug(host.index(), "late")?;
    pool.unplug(leader.index(), "early")?;
    let cut = Instant::now();
    wait_for(PATIENCE, "the guest pauses and its host times out", || {
        Ok(is_in("fenced")? && cut.elapsed().as_secs() > 16)
    })?;
    pool.lift_filter("early")?;
    wait_for(PATIENCE, "the quorum is back", || {
        pool.poolctl_at(leader.index(), &["host", "cordon", leader.name()])?.ok().map(|_| true)
    })?;
    pool.lift_filter("late")?;
    wait_for(PATIENCE, "the guest resumes", || is_in("running"))?;
    wait_event(&pool, "s; paused: web")?;
    keeps_running(&process, 2)?;
    assert_eq!(pool.run("event list")?.to_string().matches("alert outage").count(), 1);
    Ok(())
}

#[test]
fn an_outage_is_sent_once_although_another_channel_fails() -> Result<()> {
    let _turn = mostly_idle();
    let pool = Pool::builder().timing(Timing::Default).start()?;
    wait_for(PATIENCE, "three hosts vote", || Ok(pool.run("pool status")?["voters"][2].is_string()))?;
    let receivers = Receivers::start(&pool)?;
    receivers.channel("broken", "json", "hang")?;
    receivers.channel("ops", "json", "200")?;
    let (_, host, process) = start_on_follower(&pool)?;
    let others = || pool.hosts().iter().filter(|other| other.name() != host.name());
    others().try_for_each(Host::kill9_daemon)?;
    let killed = Instant::now();
    wait_for(PATIENCE, "the guest pauses", || {
        Ok(machine::connect(&process)?.status()?.state == "fenced" && killed.elapsed().as_secs() > 12)
    })?;
    others().try_for_each(Host::start_daemon)?;
    let states = || receivers.states("ops", "outage", "pool lab");
    wait_for(PATIENCE, "the outage is sent and leaves the list", || {
        Ok(!states().is_empty() && !pool.run("alert list")?.to_string().contains("outage"))
    })?;
    keeps_running(&process, 3)?;
    assert_eq!(states(), ["raised"]);
    assert!(receivers.messages("ops").iter().any(|it| it.to_string().contains("s; paused: web")));
    Ok(())
}

/// Starts a diskless guest, and waits until its process ignores the host's lease.
fn start_unfenced(pool: &Pool, host: &str, options: &str) -> Result<VmProcess> {
    pool.import_probe()?;
    pool.run(&format!(
        "vm create web --vcpus 1 --memory 64MiB --kernel probe --cmdline wss=260K,rate=1M {options}"
    ))?;
    pool.start_vm("web", Some(host))?;
    pool.wait_beats("web", 1, PATIENCE)?;
    let process = pool.vm_process("web")?;
    wait_for(PATIENCE, "fencing is off", || {
        Ok(machine::connect(&process)?.status()?.fenced_revision == Some(0))
    })?;
    Ok(process)
}

#[test]
fn a_guest_of_a_disarmed_pool_outlives_its_daemon_and_is_recovered_only_once_it_is_fenced() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let host = pool.host_besides(&[pool.leader()?.name()])?;
    pool.run("ha disarm")?;
    let process = start_unfenced(&pool, host.name(), "--ha restart")?;
    host.kill9_daemon()?;
    pool.wait_host_state(host.name(), "lost", PATIENCE)?;
    pool.run("ha arm")?;
    keeps_running(&process, 2)?;
    assert!(pool.run("vm explain web")?.to_string().contains("confirm-dead"));

    host.start_daemon()?;
    wait_event(&pool, "depend on its lease again")?;
    for (command, is_fenced) in [("ha disarm", false), ("ha arm", true)] {
        pool.run(command)?;
        let revision = machine::connect(&process)?.status()?.fenced_revision;
        assert_eq!(revision > Some(0), is_fenced, "`{command}` has returned");
    }
    host.daemon().context("the daemon runs")?.signal(Signal::SIGSTOP)?;
    wait_for(PATIENCE, "the VM is recovered", || Ok(pool.vm_host("web")? != host.name()))?;
    assert_eq!(machine::connect(&process)?.status()?.state, "fenced");
    Ok(())
}

#[test]
fn a_q35_guest_of_a_single_host_outlives_its_daemon() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).qemu(Accelerator::Tcg).timing(Timing::Fast).start()?;
    let process = start_unfenced(&pool, "h1", "--machine q35")?;
    pool.host(0).kill9_daemon()?;
    keeps_running(&process, 5)
}

#[test]
#[ignore = "waits until the host blames itself: `cargo xtask test --long`"]
fn a_q35_guest_whose_migration_waits_for_its_disk_leaves_a_host_without_storage_link() -> Result<()> {
    let _turn = mostly_idle();
    let pool = Pool::builder().network(Network::Namespaces).timing(Timing::Default).emulated().start()?;
    let host = pool.leader()?;
    let before = pool.start_probe("web", "32MiB", WRITER, Some(host.name()))?;
    pool.cut_traffic(host.index(), Traffic::Storage, "storage")?;
    pool.run("volume snapshot web-disk stalled --async")?;
    pool.run("vm migrate web --async")?;
    wait_alert(&pool, "storage-cut-off")?;
    wait_for(PATIENCE, "the VM leaves", || Ok(pool.vm_host("web")? != host.name()))?;
    let after = pool.wait_beats("web", 3, PATIENCE)?;
    assert!(after.errors.is_empty() && after.acked > before.acked, "{before:?}, then {after:?}");
    let migrations = pool.run("migration list")?.to_string();
    assert!(migrations.contains("can't reach the replicas"), "no timeout may end it: {migrations}");
    Ok(())
}

/// Blocks the worker threads of every daemon, and checks that no lease, renewal or election notices.
fn outlasts_blocked_workers(timing: Timing, seconds: u64) -> Result<()> {
    let _turn = mostly_idle();
    let pool = Pool::builder().timing(timing).injection(Injection::Faults).start()?;
    wait_for(PATIENCE, "three hosts vote", || Ok(pool.run("pool status")?["voters"][2].is_string()))?;
    pool.import_probe()?;
    // Without a disk, the guest has no lease but that of its host.
    pool.run("vm create web --vcpus 1 --memory 32MiB --kernel probe --cmdline wss=260K,rate=260K")?;
    pool.start_vm("web", Some(pool.host_besides(&[pool.leader()?.name()])?.name()))?;
    pool.wait_beats("web", 1, PATIENCE)?;
    let elections = || -> Result<usize> {
        let logs = pool.hosts().iter().map(|host| std::fs::read_to_string(host.log_path()));
        logs.map(|log| Ok(log?.matches("leadership changed").count())).sum()
    };
    let (process, before) = (pool.vm_process("web")?, elections()?);
    pool.hosts().iter().try_for_each(|host| host.inject(&format!("work block {}", seconds * 1000)))?;
    wait_for(PATIENCE, "the API is blocked", || {
        Ok(pool.poolctl(&["vm", "list", "--timeout", "1s"])?.code != 0)
    })?;
    for _ in 0..seconds {
        keeps_running(&process, 1)?;
    }
    assert!(!pool.run("event list")?.to_string().contains("stopped renewing"));
    assert_eq!(elections()?, before);
    Ok(())
}

#[test]
fn blocked_workers_cost_no_lease_and_no_election() -> Result<()> {
    outlasts_blocked_workers(Timing::Fast, 6)
}

#[test]
#[ignore = "takes a minute: `cargo xtask test --long`"]
fn workers_that_are_blocked_for_a_minute_cost_no_lease_and_no_election() -> Result<()> {
    outlasts_blocked_workers(Timing::Default, 60)
}

#[test]
#[ignore = "waits until the daemon gives up: `cargo xtask test --long`"]
fn a_daemon_whose_workers_stay_blocked_is_declared_down_until_they_run_again() -> Result<()> {
    let _turn = mostly_idle();
    let pool = Pool::builder().timing(Timing::Fast).injection(Injection::Faults).start()?;
    let host = pool.host(2);
    host.inject("work block 35000")?;
    pool.wait_host_state(host.name(), "lost", PATIENCE)?;
    assert!(std::fs::read_to_string(host.log_path())?.contains("the daemon hangs"));
    pool.wait_hosts_up()
}
