//! Tests of live migration. Whatever fails during a migration, the VM runs on exactly one host.

use anyhow::{Context, Result};
use serde_json::Value;
use std::fs::File;
use std::io::{self, Read as _};
use std::time::Duration;
use test_clients::machine::Machine;
use tests::process::{ProcessId, Signal};
use tests::vms::{PROBE_IMAGE, PROBE_LIGHT};
use tests::wait::{PATIENCE, wait_for, wait_until};
use tests::{Host, Network, Pool, PoolBuilder, Traffic, alone, in_turn, pool::Timing};

/// Returns the total number of VM processes in the pool.
fn vm_processes(pool: &Pool) -> usize {
    pool.hosts().iter().map(|host| host.vm_processes().len()).sum()
}

/// Starts the VM `web` with an initrd of `noise_mib` random MiB, so that a bandwidth limit sets a minimum for the time
/// of its migration. The probe's own pages compress to almost nothing.
pub(super) fn start_with_noise(
    pool: &Pool,
    memory: &str,
    noise_mib: u64,
    cmdline: &str,
    host: &str,
) -> Result<()> {
    pool.import_probe()?;
    let random = pool.dir().join("random");
    io::copy(&mut File::open("/dev/urandom")?.take(noise_mib << 20), &mut File::create(&random)?)?;
    pool.json(&["image", "import", "random", random.to_str().context("a path is text")?])?;
    pool.create_volume("web-disk", "16MiB", 3)?;
    let create = ["vm", "create", "web", "--vcpus", "1", "--memory", memory, "--disk", "web-disk"];
    let boots = ["--kernel", PROBE_IMAGE, "--initrd", "random", "--cmdline", cmdline];
    pool.json(&[&create[..], &boots[..], pool.probe_machine()].concat())?;
    pool.start_vm("web", Some(host))?;
    pool.wait_probe("web", PATIENCE, "a pass over its memory, and a write", |now| {
        now.pass >= 1 && now.acked > 0
    })
    .map(drop)
}

fn wait_one_process(pool: &Pool) -> Result<()> {
    wait_for(PATIENCE, "one process is left", || Ok(vm_processes(pool) == 1))
}

#[test]
fn a_vm_of_512_mib_moves_there_and_back_and_its_record_accounts_for_the_blackout() -> Result<()> {
    let _turn = alone();
    let pool = Pool::builder().timing(Timing::Default).start()?;
    pool.start_probe("web", "512MiB", "wss=64M rate=20M disk=1", Some("h1"))?;
    // Wait until the guest has written its whole working set once before migrating.
    pool.wait_probe("web", PATIENCE, "one pass over its memory", |now| now.pass >= 1)?;
    let epoch = pool.vm("web")?["epoch"].as_u64().context("an epoch")?;
    let before = pool.probe("web")?;

    let record = pool.json(&["vm", "migrate", "web", "--to", "h2"])?;
    assert_eq!(record["outcome"], "done", "{record}");
    assert_eq!(record["memory_proved"], true, "{record}");
    let downtime = record["blackout_ms"].as_f64().context("a blackout")?;
    assert!(downtime > 0.0, "{record}");
    let parts = record["blackout_parts"].as_object().context("parts of the blackout")?;
    let sum: f64 = parts.values().filter_map(serde_json::Value::as_f64).sum();
    assert!((sum - downtime).abs() < 1.0, "the parts add up to {sum}: {record}");
    assert_eq!(record["memory_bytes"], 512 << 20, "{record}");

    let vm = pool.vm("web")?;
    assert_eq!((vm["host"].as_str(), vm["epoch"].as_u64()), (Some("h2"), Some(epoch + 1)), "{vm}");
    let after = pool.wait_beats("web", 5, PATIENCE)?;
    assert!(after.beat > before.beat && after.acked > before.acked, "{before:?} → {after:?}");
    wait_one_process(&pool)?;

    // The original host has kept the VM's old pages, so the return migration does not resend unchanged ones.
    let back = pool.json(&["vm", "migrate", "web", "--to", "h1"])?;
    assert_eq!(back["outcome"], "done", "{back}");
    let kept = |record: &serde_json::Value| record["pages"]["reference"].as_u64().unwrap_or(0);
    assert!(kept(&back) > kept(&record), "there: {record}, and back: {back}");
    let after = pool.wait_beats("web", 5, PATIENCE)?;
    wait_one_process(&pool)?;

    // Reboot the guest, which then verifies its whole disk.
    pool.json(&["vm", "stop", "web"])?;
    pool.start_vm("web", None)?;
    let booted = pool.wait_probe("web", PATIENCE, "boots again", |now| now.verified > 0)?;
    assert!(booted.disk_counter >= after.acked, "{after:?} → {booted:?}");
    Ok(())
}

#[test]
fn a_vm_of_two_vcpus_moves_there_and_back_with_all_of_its_memory_proved() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.import_probe()?;
    pool.create_volume("data", "16MiB", 2)?;
    let create = ["vm", "create", "web", "--vcpus", "2", "--memory", "96MiB", "--disk", "data"];
    let boots = ["--kernel", PROBE_IMAGE, "--cmdline", "wss=16M rate=8M disk=1"];
    pool.json(&[&create[..], &boots[..]].concat())?;
    pool.start_vm("web", Some("h1"))?;
    pool.wait_probe("web", PATIENCE, "one pass over its memory", |now| now.pass >= 1)?;
    let stats = pool.json(&["vm", "stats", "web", "--interval", "500ms"])?;
    assert_eq!(stats["vcpus"].as_array().map(Vec::len), Some(2), "{stats}");
    assert!(stats["vcpus"][0]["cpu_percent"].as_f64() > Some(0.0), "it walks: {stats}");
    assert!(stats["memory_resident_bytes"].as_u64() > Some(16 << 20), "{stats}");
    assert!(stats["disks"][0]["writes"]["operations"].as_u64() > Some(0), "{stats}");
    assert_eq!(
        (&stats["disks"][0]["volume"], &stats["migration"]),
        (&"data".into(), &Value::Null),
        "{stats}"
    );
    for (to, connections) in [("h2", 1), ("h1", 2)] {
        let how = ["--connections", &connections.to_string()];
        let record = pool.json(&[&["vm", "migrate", "web", "--to", to][..], &how[..]].concat())?;
        assert_eq!(
            (&record["outcome"], &record["memory_proved"]),
            (&"done".into(), &true.into()),
            "{record}"
        );
        assert_eq!(record["connections"], connections, "{record}");
        pool.wait_beats("web", 3, PATIENCE)?;
    }
    let too_many = pool.poolctl(&["vm", "migrate", "web", "--to", "h2", "--connections", "9"])?;
    assert_eq!(too_many.code, 2, "{too_many:?}");
    wait_one_process(&pool)?;
    let past = || pool.items(&["vm", "stats", "web", "--since", "10m"]);
    wait_until(PATIENCE, "the pool remembers what the VM did", || {
        let is_busy = |point: &Value| point["mean"]["cpu_permille"].as_u64() > Some(0);
        Ok(past()?.iter().any(is_busy).then_some(()))
    })?;
    pool.json(&["vm", "stop", "web"])?;
    assert_eq!(pool.poolctl(&["vm", "stats", "web"])?.code, 4, "a stopped VM does nothing");
    assert!(!past()?.is_empty(), "what it did is known all the same");
    Ok(())
}

#[test]
#[ignore = "the tests of `poold-vm` give up a move, too: `cargo xtask test --long`"]
fn a_move_that_is_cancelled_leaves_the_vm_where_it_was() -> Result<()> {
    let _turn = alone();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.start_probe("web", "256MiB", "wss=128M rate=100M disk=1", Some("h1"))?;
    pool.wait_probe("web", PATIENCE, "one pass over its memory", |now| now.pass >= 1)?;
    // The bandwidth limit is too low for the migration to converge.
    pool.json(&["vm", "migrate", "web", "--to", "h2", "--bandwidth", "1MiB", "--async"])?;
    let id = wait_until(PATIENCE, "the move copies", || {
        let running =
            pool.items(&["migration", "list"])?.into_iter().find(|record| record["phase"] == "copying");
        Ok(running.and_then(|record| record["id"].as_str().map(ToOwned::to_owned)))
    })?;
    let stats = pool.json(&["vm", "stats", "web", "--interval", "200ms"])?;
    assert_eq!((&stats["kind"], &stats["host"]), (&"VmStats".into(), &"h1".into()), "{stats}");
    assert!(stats["migration"]["pages_remaining"].as_u64() > Some(0), "{stats}");
    pool.json(&["migration", "cancel", &id])?;
    let record = wait_until(PATIENCE, "the move is cancelled", || {
        let record = pool.json(&["migration", "show", &id])?;
        Ok((record["outcome"] != "running").then_some(record))
    })?;
    assert_eq!(record["outcome"], "cancelled", "{record}");
    assert_eq!(pool.vm_host("web")?, "h1");
    pool.wait_beats("web", 5, PATIENCE)?;
    wait_one_process(&pool)?;
    wait_for(PATIENCE, "the reservation at the target is given back", || {
        Ok(pool.json(&["host", "show", "h2"])?["vm_memory_reserved_bytes"] == 0)
    })?;
    // The VM can still be migrated after the cancellation.
    assert_eq!(pool.json(&["vm", "migrate", "web", "--to", "h2"])?["outcome"], "done");
    Ok(())
}

#[test]
fn a_leader_that_dies_during_a_move_harms_neither_the_move_nor_the_vm() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let leader = pool.leader()?;
    let source = pool.host_besides(&[leader.name()])?.name();
    let target = pool.host_besides(&[leader.name(), source])?.name();
    start_with_noise(&pool, "128MiB", 60, "wss=32M rate=20M disk=1", source)?;
    pool.json(&["vm", "migrate", "web", "--to", target, "--bandwidth", "20MiB", "--async"])?;
    wait_for(PATIENCE, "the move copies", || {
        Ok(pool.items(&["migration", "list"])?.iter().any(|record| record["phase"] == "copying"))
    })?;
    leader.kill9_daemon()?;
    let record = wait_until(PATIENCE, "the move ends without the leader", || {
        let record = pool.items(&["migration", "list"])?.pop().context("the move is listed")?;
        Ok((record["outcome"] != "running").then_some(record))
    })?;
    assert_eq!(record["outcome"], "done", "{record}");
    assert_eq!(pool.vm_host("web")?, target);
    pool.wait_beats("web", 5, PATIENCE)?;
    wait_one_process(&pool)?;
    leader.start_daemon()?;
    pool.wait_hosts_up()
}

#[test]
fn a_target_that_dies_during_a_move_leaves_the_vm_at_its_source() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let target = pool.host_besides(&[pool.leader()?.name()])?;
    let source = pool.host_besides(&[target.name()])?;
    start_with_noise(&pool, "128MiB", 8, PROBE_LIGHT, source.name())?;
    pool.json(&["vm", "migrate", "web", "--to", target.name(), "--bandwidth", "1MiB", "--async"])?;
    wait_for(PATIENCE, "the target has a process", || Ok(!target.vm_processes().is_empty()))?;
    target.kill9_host()?;
    let record = wait_until(PATIENCE, "the move ends", || {
        let record = pool.items(&["migration", "list"])?.pop().context("the move is listed")?;
        Ok((record["outcome"] != "running").then_some(record))
    })?;
    assert_eq!(record["outcome"], "failed", "{record}");
    assert_eq!(pool.vm_host("web")?, source.name());
    pool.wait_beats("web", 5, PATIENCE)?;
    Ok(())
}

/// Starts a migration that takes some seconds, and waits for its pre-copy.
fn begin_slow_migration(pool: &Pool, target: &Host) -> Result<()> {
    let mut source = test_clients::machine::connect(&pool.vm_process("web")?)?;
    // With another policy, the source would give up if its pause had to wait for the eviction.
    let how = ["--bandwidth", "8MiB", "--policy", "must-finish", "--async"];
    pool.json(&[&["vm", "migrate", "web", "--to", target.name()], &how[..]].concat())?;
    // Ask the source process directly: on a busy machine, the pool may not answer during pre-copy.
    wait_for(PATIENCE, "the move copies", || {
        Ok(source.status()?.migration.is_some_and(|migration| migration.phase == "copying"))
    })
}

/// Starts a migration, stops the target's daemon with SIGSTOP during pre-copy, and waits for the commit. Returns the
/// stopped daemon.
///
/// The pool needs default timing: the commit must follow the eviction of the target's replica, and precede the verdict
/// that the target is down.
fn migrate_to_hung_target(pool: &Pool, target: &Host) -> Result<ProcessId> {
    let daemon = target.daemon().context("the target's daemon runs")?;
    let mut source = test_clients::machine::connect(&pool.vm_process("web")?)?;
    begin_slow_migration(pool, target)?;
    daemon.signal(Signal::SIGSTOP)?;
    wait_for(PATIENCE, "the pool has given the VM to the target", || {
        Ok(source.status()?.migration.is_some_and(|migration| migration.phase == "committed"))
    })?;
    Ok(daemon)
}

/// The target's daemon hangs during the commit, so its VM process is never told to resume. Then the target host dies.
#[test]
fn a_target_that_dies_between_the_commit_and_the_first_instruction_gives_the_vm_back() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Default).start()?;
    let target = pool.host_besides(&[pool.leader()?.name()])?;
    let source = pool.host_besides(&[target.name()])?;
    start_with_noise(&pool, "96MiB", 24, "wss=2M rate=4M disk=1", source.name())?;
    let (process, before) = (pool.vm_process("web")?, pool.probe("web")?);
    migrate_to_hung_target(&pool, target)?;
    target.kill9_host()?;
    wait_for(PATIENCE, "the source has it back", || {
        Ok(pool.run("migration list")?["items"][0]["phase"] == "reclaimed")
    })?;
    let after = pool.wait_probe("web", PATIENCE, "goes on", |now| {
        now.beat > before.beat + 3 && now.acked > before.acked + 3
    })?;
    assert_eq!((after.boots, after.errors.is_empty()), (before.boots, true), "with its memory: {after:?}");
    assert_eq!(pool.vm_process("web")?.process, process.process, "in the same process");
    let record = pool.items(&["migration", "list"])?.pop().context("the move is listed")?;
    assert_ne!(record["outcome"], "done", "{record}");
    target.start_daemon()?;
    pool.wait_hosts_up()?;
    // Check that the VM can be migrated again after the failed migration returned it to the source host.
    assert_eq!(pool.json(&["vm", "migrate", "web", "--to", target.name()])?["outcome"], "done");
    pool.wait_beats("web", 3, PATIENCE)?;
    wait_one_process(&pool)
}

/// The target keeps its lease, so the pool never declares it down, but it can't apply the commit.
#[test]
fn a_target_whose_disk_stalls_gives_the_vm_back() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Default).injection(tests::Injection::Faults).start()?;
    let target = pool.host_besides(&[pool.leader()?.name()])?;
    let source = pool.host_besides(&[target.name()])?;
    // Pre-copy lasts until the target has noticed the stall and its last offer has expired.
    start_with_noise(&pool, "128MiB", 56, "wss=260K rate=260K light=1 disk=1", source.name())?;
    let process = pool.vm_process("web")?;
    begin_slow_migration(&pool, target)?;
    target.inject("disk sync-delay 60000")?;
    let record = || pool.poolctl_at(source.index(), &["migration", "list", "-o", "json"])?.json();
    wait_for(PATIENCE, "the migration ends", || Ok(record()?["items"][0]["outcome"] != "running"))?;
    // A VM process of 0.3 waits 10 s for a stalled replica, so it may give the migration up before the commit.
    let is_released = std::env::var_os(tests::binaries::OTHER_PROGRAMS).is_some();
    let phase = record()?["items"][0]["phase"].clone();
    assert!(phase == "reclaimed" || (is_released && phase == "aborted"), "{}", record()?);
    let before = test_clients::machine::probe(&process)?.acked;
    wait_for(PATIENCE, "the same process writes", || {
        Ok(test_clients::machine::probe(&process)?.acked > before)
    })?;
    target.inject("disk clear")?;
    wait_one_process(&pool)
}

/// The source host hangs right after the commit, as with a stalled disk or kernel. The pool declares it down, and it
/// later returns with its old VM process.
#[test]
fn a_source_that_hangs_after_the_commit_never_runs_its_copy_again() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Default).start()?;
    let leader = pool.leader()?.name();
    let target = pool.host_besides(&[leader])?;
    let source = pool.host_besides(&[leader, target.name()])?;
    start_with_noise(&pool, "96MiB", 24, "wss=2M rate=4M disk=1 busy=1", source.name())?;
    let (old, before) = (pool.vm_process("web")?, pool.probe("web")?);
    let daemon = migrate_to_hung_target(&pool, target)?;
    source.stop_all()?;
    let worked = old.vcpu_time()?;
    daemon.signal(Signal::SIGCONT)?;
    let after = pool.wait_probe("web", PATIENCE, "goes on at the target", |now| {
        now.beat > before.beat + 3 && now.acked > before.acked + 3
    })?;
    assert_eq!((after.boots, after.errors.is_empty()), (before.boots, true), "with its memory: {after:?}");
    pool.wait_host_state(source.name(), "lost", PATIENCE)?;
    let new = pool.vm_process("web")?;

    source.cont_all()?;
    wait_for(PATIENCE, "the old copy is gone", || {
        if let Ok(now) = old.vcpu_time() {
            // The old VM process must not have run the guest. Allow a little CPU time for a vCPU thread that only wakes
            // to check.
            assert!(now < worked + Duration::from_millis(50), "it ran: {worked:?} → {now:?}");
        }
        Ok(!old.process.alive())
    })?;
    pool.wait_hosts_up()?;
    wait_one_process(&pool)?;
    assert_eq!(pool.vm_process("web")?, new, "the VM was not touched");
    let record = pool.items(&["migration", "list"])?.pop().context("the move is listed")?;
    assert_eq!(record["outcome"], "done", "{record}");
    // Restart the VM, and check that its disk holds every write that was acknowledged on the migration target.
    let last = pool.wait_beats("web", 3, PATIENCE)?;
    pool.json(&["vm", "stop", "web"])?;
    pool.start_vm("web", None)?;
    let booted = pool.wait_probe("web", PATIENCE, "boots again", |now| now.verified > 0)?;
    assert!(booted.disk_counter >= last.acked, "{last:?} → {booted:?}");
    Ok(())
}

/// Starts a post-copy migration of a VM that dirties memory faster than the link can transfer it, so that the VM
/// resumes on the target without most of its working set. Returns the source and target hosts.
fn start_post_copy(pool: &Pool) -> Result<(&Host, &Host)> {
    let leader = pool.leader()?.name();
    let target = pool.host_besides(&[leader])?;
    let source = pool.host_besides(&[leader, target.name()])?;
    // Give the guest an incompressible working set that it accesses in scattered order, so that prefetching can't
    // predict the next page.
    start_with_noise(pool, "64MiB", 8, "wss=8M initrd=1 light=1 scatter=1 disk=1", source.name())?;
    let how = ["--to", target.name(), "--policy", "post-copy", "--bandwidth", "3MiB", "--async"];
    pool.json(&[&["vm", "migrate", "web"][..], &how].concat())?;
    wait_for(PATIENCE, "it is at the target", || Ok(pool.vm_host("web")? == target.name()))?;
    wait_process_state(pool, "running")?;
    Ok((source, target))
}

/// Waits until the VM process itself reports this state.
fn wait_process_state(pool: &Pool, state: &str) -> Result<()> {
    let what = format!("its process says `{state}`");
    wait_for(PATIENCE, &what, || {
        let mut machine = Machine::connect(&pool.vm_process("web")?.dir)?;
        Ok(machine.status()?.state == state)
    })
}

/// The link fails during post-copy for longer than any timeout of the pool. The guest pauses, then resumes
/// automatically with intact memory.
#[test]
fn a_guest_whose_pages_come_on_demand_waits_for_its_link_and_finds_its_memory_whole() -> Result<()> {
    post_copy_outlasts_its_link(Pool::builder())
}

pub(super) fn post_copy_outlasts_its_link(builder: PoolBuilder) -> Result<()> {
    let _turn = alone();
    let pool = builder.timing(Timing::Fast).network(Network::Namespaces).start()?;
    let (_, target) = start_post_copy(&pool)?;
    pool.cut_traffic(target.index(), Traffic::Migration, "pages")?;
    wait_process_state(&pool, "paused").context("without its source it waits")?;
    pool.lift_filter("pages")?;
    wait_process_state(&pool, "running").context("the link is back")?;
    let record = wait_until(PATIENCE, "the move ends", || {
        let record = pool.items(&["migration", "list"])?.pop().context("the move is listed")?;
        Ok((record["outcome"] != "running").then_some(record))
    })?;
    assert_eq!(record["outcome"], "done", "{record}");
    assert!(record["pages"]["faulted"].as_u64() > Some(0), "{record}");
    // Wait for two more passes of the probe guest, which verifies every page of its working set on each pass.
    let before = pool.probe("web")?;
    let after = pool.wait_probe("web", PATIENCE, "two passes", |now| now.pass >= before.pass + 2)?;
    assert!(after.errors.is_empty() && after.boots == 1, "{after:?}");
    wait_one_process(&pool)
}

/// If the source dies during post-copy, the pages not yet transferred are lost, so the VM reboots. Its disk keeps all
/// acknowledged writes.
#[test]
#[ignore = "the tests of `migrate` lose such sources, too: `cargo xtask test --long`"]
fn a_guest_whose_source_dies_before_all_of_its_pages_are_there_boots_anew() -> Result<()> {
    // userfaultfd needs root.
    skip::require(skip::Need::Root);
    let _turn = alone();
    let pool = Pool::builder().timing(Timing::Fast).network(Network::Namespaces).start()?;
    let (source, _) = start_post_copy(&pool)?;
    let (before, epoch) = (pool.probe("web")?, pool.vm("web")?["epoch"].as_u64());
    source.vm_processes().pop().context("the source serves what is missing")?.process.kill9()?;
    wait_for(PATIENCE, "it starts anew", || Ok(pool.vm("web")?["epoch"].as_u64() > epoch))?;
    let after = pool.wait_probe("web", PATIENCE, "boots", |now| now.verified > 0)?;
    assert!(after.errors.is_empty() && after.disk_counter >= before.acked, "{before:?} → {after:?}");
    wait_one_process(&pool)?;
    let record = pool.items(&["migration", "list"])?.pop().context("the move is listed")?;
    assert_eq!(record["outcome"], "failed", "{record}");
    Ok(())
}
