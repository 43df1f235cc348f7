//! Tests of leader failure, leader removal, host failure and quorum loss: results that the operator has received stay
//! valid.

use anyhow::{Context, Result};
use serde_json::Value;
use std::fs::File;
use std::process::Stdio;
use std::time::Duration;
use tests::vms::{PROBE_IDLE, PROBE_LIGHT};
use tests::wait::wait_for;
use tests::{Pool, Running, VmSpec, in_turn, pool::Timing};

/// Timeout that covers an election, host-down detection and a boot several times over, on two busy cores.
const SOON: Duration = Duration::from_secs(120);

/// A `poolctl event watch` process that runs in the background and writes to a file.
struct Watch {
    _client: Running,
    path: std::path::PathBuf,
}

impl Watch {
    fn start(pool: &Pool, name: &str, from: u64) -> Result<Self> {
        let path = pool.dir().join(name);
        let mut command =
            pool.poolctl_command(&["event", "watch", "--from", &from.to_string(), "-o", "json"]);
        let client = command.stdout(File::create(&path)?).stderr(Stdio::null()).spawn()?;
        Ok(Self { _client: Running(client), path })
    }

    /// Returns the revision, ordinal and message of each event received so far.
    fn seen(&self) -> Result<Vec<(u64, u64, String)>> {
        let text = std::fs::read_to_string(&self.path)?;
        let events = serde_json::Deserializer::from_str(&text).into_iter::<Value>();
        // Stop at the first parse error, since the last event in the file may be incomplete.
        let events = events.map_while(Result::ok);
        let place = |event: &Value, key: &str| event[key].as_u64().context("a number");
        events
            .map(|it| Ok((place(&it, "revision")?, place(&it, "ordinal")?, it["message"].to_string())))
            .collect()
    }
}

#[test]
fn tasks_and_watches_outlive_leaders_and_a_dead_host_is_vouched_for() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    wait_for(SOON, "three hosts vote", || {
        Ok(pool.json(&["pool", "status"])?["voters"].as_array().is_some_and(|voters| voters.len() == 3))
    })?;
    let from = pool.json(&["pool", "show"])?["revision"].as_u64().context("a revision")?;
    let watch = Watch::start(&pool, "watch.json", from)?;
    let first = pool.leader()?;
    let drained = pool.host_besides(&[first.name()])?;
    let third = pool.host_besides(&[first.name(), drained.name()])?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some(drained.name()))?;
    let disks: &[&str] = &[];
    let pet = VmSpec { name: "pet", memory: "64MiB", disks, cmdline: PROBE_IDLE, ha: "none" };
    pool.create_vm(&pet)?;
    pool.start_vm("pet", Some(third.name()))?;

    // Kill the leader, which drives the drain, right after the drain is requested.
    pool.json(&["host", "drain", drained.name(), "--async"])?;
    first.kill9_daemon()?;
    wait_for(SOON, "the drain is done without its leader", || {
        Ok(pool.poolctl(&["host", "show", drained.name(), "-o", "json"])?.stdout.contains("maintenance"))
    })?;
    first.start_daemon()?;
    pool.wait_beats("web", 3, SOON)?;
    let tasks = pool.items(&["task", "list"])?;
    let running = |task: &&Value| task["state"] == "running";
    assert!(!tasks.iter().any(|task| running(&task)), "{tasks:?}");
    pool.json(&["host", "restore", drained.name()])?;

    // Kill the host of a VM without HA. The VM must not start elsewhere until the operator confirms the host dead.
    third.kill9_host()?;
    pool.wait_host_state(third.name(), "lost", SOON)?;
    let elsewhere = ["vm", "start", "pet", "--host", drained.name()];
    pool.poolctl(&elsewhere)?.expect_code(4)?;
    let why = pool.json(&["vm", "explain", "pet"])?.to_string();
    assert!(why.contains(&format!("poolctl host confirm-dead {}", third.name())), "{why}");
    pool.json(&["host", "confirm-dead", third.name()])?;
    pool.json(&elsewhere)?;
    pool.wait_probe("pet", SOON, "boots elsewhere", |now| now.beat > 2)?;

    // Check that the event watcher that ran through the failures saw the same events as a newly started one: in order,
    // without duplicates or gaps.
    let late = Watch::start(&pool, "late.json", from)?;
    let end = pool.json(&["host", "label", first.name(), "end=yes"])?;
    assert!(end["name"] == first.name(), "{end}");
    wait_for(SOON, "both watchers have seen the same", || {
        let (seen, again) = (watch.seen()?, late.seen()?);
        Ok(!seen.is_empty() && seen == again && seen.iter().any(|event| event.2.contains("end")))
    })?;
    let seen = watch.seen()?;
    let places: Vec<(u64, u64)> = seen.iter().map(|event| (event.0, event.1)).collect();
    assert!(places.windows(2).all(|pair| pair[0] < pair[1]), "{places:?}");
    Ok(())
}

#[test]
fn the_leader_is_removed_and_its_pool_goes_on_without_it() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(4).timing(Timing::Fast).start()?;
    let leader = pool.leader()?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some(leader.name()))?;
    pool.json(&["host", "remove", leader.name()])?;
    wait_for(SOON, "another one leads three hosts", || {
        let status = pool.json(&["pool", "status"])?;
        Ok(status["hosts"] == 3 && status["leader"] != leader.name() && status["leader"] != "")
    })?;
    let now = pool.wait_beats("web", 3, SOON)?;
    assert_eq!(now.boots, 1, "it moved, and was never started anew: {now:?}");
    let volume = pool.json(&["volume", "show", "web-disk"])?;
    let replicas = volume["replicas"].as_array().context("replicas")?;
    let elsewhere = |it: &Value| it["host"] != leader.name() && it["state"] == "in-sync";
    assert!(replicas.len() == 3 && replicas.iter().all(elsewhere), "{volume}");
    // The removed host's daemon still runs, but neither its RPCs nor its election attempts disturb the pool.
    assert!(leader.daemon().is_some(), "the removed daemon waits for its operator");
    pool.json(&["host", "label", pool.leader()?.name(), "after=removal"])?;
    Ok(())
}

#[test]
fn a_pool_is_recovered_from_a_backup_at_one_host_and_the_old_side_is_fenced() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some("h3"))?;
    let last = pool.wait_probe("web", SOON, "writes", |now| now.acked >= 20)?;
    // Add a diskless VM. No volume epoch can fence it, so only its host can prevent it from running twice.
    let (memory, cmdline) = ("64MiB", PROBE_IDLE);
    pool.create_vm(&VmSpec { name: "bare", memory, disks: &[], cmdline, ha: "restart" })?;
    pool.start_vm("bare", Some("h3"))?;
    let before = pool.vm("web")?["epoch"].as_u64().context("an epoch")?;
    let backup = pool.dir().join("pool.backup").to_string_lossy().into_owned();
    pool.poolctl(&["pool", "backup", &backup])?.ok()?;
    pool.poolctl(&["pool", "backup", &backup])?.expect_code(1)?;
    for host in ["h2", "h3"] {
        pool.host_named(host)?.kill9_host()?;
    }
    let survivor = pool.host_named("h1")?;
    survivor.kill9_daemon()?;
    let data = survivor.data_dir().to_string_lossy().into_owned();
    let careless = pool.poold_at(0, &["recover", "--data", &data])?.expect_code(2)?;
    assert!(careless.stderr.contains("--the-majority-is-gone"), "{}", careless.stderr);
    pool.poold_at(0, &["recover", "--data", &data, "--the-majority-is-gone", "--from", &backup])?.ok()?;
    survivor.start_daemon()?;
    // Start the VM on the surviving host, which has all acknowledged writes. The start must succeed even if it arrives
    // before that host has reported its replica inventory.
    pool.start_vm("web", None)?;
    assert_eq!(pool.json(&["pool", "status"])?["hosts"], 1);
    let booted =
        pool.wait_probe("web", SOON, "boots at the survivor", |now| now.beat > 0 && now.verified > 0)?;
    assert!(booted.disk_counter >= last.acked && booted.errors.is_empty(), "{last:?} → {booted:?}");
    assert!(pool.vm("web")?["epoch"].as_u64().is_some_and(|epoch| epoch > before + 1_000));
    pool.start_vm("bare", None)?;
    // Restart the other two hosts. They form a quorum of the old membership, which must not cause a split brain.
    for host in ["h2", "h3"] {
        pool.host_named(host)?.start_daemon()?;
    }
    for host in ["h2", "h3"] {
        let host = pool.host_named(host)?;
        wait_for(SOON, "a host that was removed ends", || Ok(host.daemon().is_none()))?;
        assert!(host.log_tail().contains("no member of the pool any more"), "{}", host.log_tail());
        assert!(host.vm_processes().is_empty(), "{} runs its old VMs", host.name());
    }
    let now = pool.wait_beats("web", 5, SOON)?;
    assert!(now.boots == booted.boots && now.errors.is_empty(), "{now:?}");
    assert_eq!(pool.json(&["pool", "status"])?["hosts"], 1);
    Ok(())
}

#[test]
fn a_recovery_is_refused_while_the_other_hosts_have_a_leader_and_names_are_kept() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    wait_for(SOON, "three hosts vote", || {
        Ok(pool.json(&["pool", "status"])?["voters"].as_array().is_some_and(|voters| voters.len() == 3))
    })?;
    let host = pool.host(2);
    host.kill9_host()?;
    let data = host.data_dir().to_string_lossy().into_owned();
    let hasty = ["recover", "--data", &data, "--the-majority-is-gone", "--yes"];
    let refused = pool.poold_at(2, &hasty)?.expect_code(4)?.stderr;
    assert!(refused.contains("the pool works") && refused.contains("poold serve --data"), "{refused}");
    // `recover --follow`, which would discard the host's Raft log and vote, is refused too.
    let follow = ["recover", "--data", &data, "--follow", "--the-majority-is-gone", "--yes"];
    let refused = pool.poold_at(2, &follow)?.expect_code(4)?.stderr;
    assert!(refused.contains("needs the vote of this host"), "{refused}");

    // Changing `host_name` in the configuration must not rename the host.
    host.configure("host_name", "db3")?;
    host.start_daemon()?;
    pool.wait_hosts_up()?;
    wait_for(SOON, "the log says that it keeps its name", || {
        Ok(host.log_tail().contains("write `host_name = \"h3\"`"))
    })
}
