//! Tests of recovering volumes whose in-sync replicas are permanently lost, and of data that belongs to no volume
//! (lost-found).

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::fs;
use tests::contents::{exported, import};
use tests::nbd::qemu_io;
use tests::wait::{PATIENCE, wait_for};
use tests::{Host, Pool, in_turn, pool::Timing};

fn health(pool: &Pool, name: &str) -> Result<Value> {
    Ok(pool.json(&["volume", "show", name])?["health"].clone())
}

#[test]
fn a_volume_goes_on_with_the_copy_that_an_operator_chooses_and_with_none_before() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let content = import(&pool, "data", 0x3c, "2")?;
    let shown = pool.json(&["volume", "show", "data"])?;
    let name = |at: usize| shown["replicas"][at]["host"].as_str().context("two replicas");
    let (good, behind) = (pool.host_named(name(0)?)?, pool.host_named(name(1)?)?);
    behind.kill9_host()?;
    pool.wait_host_state(behind.name(), "lost", PATIENCE)?;
    // Take a snapshot, so that the surviving replica is ahead of the one whose host is down.
    pool.json(&["volume", "snapshot", "data", "later"])?;
    for more in [&[][..], &["--yes"]] {
        let recover = ["volume", "recover", "data", "--from", behind.name()];
        let early = pool.poolctl(&[&recover, more].concat())?.ok()?;
        assert_eq!(early.stdout, "volume data is available; there is nothing to recover\n");
    }
    pool.poolctl(&["volume", "recover", "data", "--from", "h9"])?.expect_code(3)?;
    good.empty_store()?;
    wait_for(PATIENCE, "the loss is noticed", || Ok(health(&pool, "data")? == "unavailable"))?;
    let plan = pool.json(&["volume", "recover", "data"])?;
    let copy = |plan: &Value, host: &str| {
        let copies = plan["copies"].as_array().cloned().unwrap_or_default();
        copies.into_iter().find(|copy| copy["host"] == host).unwrap_or_default()
    };
    assert_eq!(copy(&plan, behind.name())["state"], "unreachable", "{plan}");
    let absent = ["volume", "recover", "data", "--from", behind.name(), "--yes"];
    pool.poolctl(&absent)?.expect_code(4)?;

    behind.start_daemon()?;
    // Poll until the replica's last write time is reported; the host determines it shortly after its daemon starts.
    wait_for(PATIENCE, "its copy is described", || {
        let described = copy(&pool.json(&["volume", "recover", "data"])?, behind.name());
        Ok(described["state"] == "whole" && described["written_ms"].as_u64().is_some_and(|ms| ms > 0))
    })?;
    let plan = pool.json(&["volume", "recover", "data"])?;
    let described = copy(&plan, behind.name());
    assert!(described["used_bytes"].as_u64().is_some_and(|bytes| bytes >= 2 << 20), "{plan}");
    assert_eq!(copy(&plan, good.name())["state"], "none", "{plan}");
    // Check that `volume recover` requires `--yes` when there is no terminal, and refuses an emptied store as the
    // source.
    for format in ["table", "json"] {
        let recover = ["volume", "recover", "data", "--from", behind.name(), "-o", format];
        let unasked = pool.poolctl(&recover)?.expect_code(2)?;
        assert!(unasked.stderr.contains("--yes"), "{}", unasked.stderr);
    }
    pool.poolctl(&["volume", "recover", "data", "--from", good.name(), "--yes"])?.expect_code(4)?;
    assert_eq!(health(&pool, "data")?, "unavailable");

    pool.json(&absent)?;
    wait_for(PATIENCE, "both copies are whole", || Ok(health(&pool, "data")? == "healthy"))?;
    assert!(exported(&pool, "data")? == content, "the volume is not what the copy held");
    let shown = pool.json(&["volume", "show", "data"])?;
    assert_eq!(shown["snapshots"], serde_json::json!([]), "the copy had none");
    let audit = pool.poolctl(&["event", "audit", "-o", "json"])?.ok()?.stdout;
    assert!(audit.contains("volume.recover"), "{audit}");
    Ok(())
}

#[test]
fn data_that_a_recovered_pool_does_not_know_is_restored_under_a_name_or_deleted() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let backup = pool.dir().join("old.bak").to_string_lossy().into_owned();
    pool.poolctl(&["pool", "backup", &backup])?.ok()?;
    let content = import(&pool, "precious", 0x77, "1")?;
    import(&pool, "rubbish", 0x11, "1")?;
    let id = |name: &str| -> Result<String> {
        pool.json(&["volume", "show", name])?["id"].as_str().map(ToOwned::to_owned).context("an id")
    };
    let (precious, rubbish) = (id("precious")?, id("rubbish")?);
    let host = pool.host(0);
    host.kill9_host()?;
    let data = host.data_dir().to_string_lossy();
    pool.poold_at(0, &["recover", "--data", &data, "--from", &backup, "--the-majority-is-gone"])?.ok()?;
    host.start_daemon()?;
    pool.wait_hosts_up()?;
    let listed = || pool.items(&["volume", "lost-found", "list"]);
    wait_for(PATIENCE, "both are listed", || Ok(listed()?.len() == 2))?;
    let found = listed()?;
    let of = |id: &str| found.iter().find(|it| it["id"] == id).cloned().unwrap_or_default();
    assert_eq!(
        (&of(&precious)["name"], &of(&precious)["host"]),
        (&"precious".into(), &"h1".into()),
        "{found:?}"
    );
    assert_eq!(of(&rubbish)["state"], "kept", "{found:?}");
    assert_eq!(of(&rubbish)["name"], "rubbish", "the name of the newest volume is recorded too");

    pool.json(&["volume", "lost-found", "restore", &precious, "h1", "back"])?;
    let back = pool.json(&["volume", "show", "back"])?;
    assert_eq!((&back["id"], &back["size_bytes"]), (&precious.clone().into(), &(2 << 20).into()), "{back}");
    assert!(exported(&pool, "back")? == content, "the volume is not what it was");
    let unasked = pool.poolctl(&["volume", "lost-found", "delete", &rubbish, "h1"])?.expect_code(2)?;
    assert!(unasked.stderr.contains("--yes"), "{}", unasked.stderr);
    pool.json(&["volume", "lost-found", "delete", &rubbish, "h1", "--yes"])?;
    wait_for(PATIENCE, "it is freed", || Ok(listed()?.is_empty()))?;
    let log = fs::read_to_string(host.log_path())?;
    let freed = |id: &str| log.lines().any(|line| line.contains("freed the data") && line.ends_with(id));
    assert!(freed(&rubbish) && !freed(&precious), "only what was given up is freed");
    pool.poolctl(&["volume", "lost-found", "delete", &rubbish, "h1", "--yes"])?.expect_code(3)?;
    Ok(())
}

/// Deletes a stopped host's Raft state, recovers the pool on it from a backup, and returns the printed plan.
fn recover_without_state(pool: &Pool, host: &Host, backup: &str, more: &[&str]) -> Result<String> {
    for part in ["raft", "snapshots", "before-recovery"].map(|part| host.data_dir().join(part)) {
        if part.exists() {
            fs::remove_dir_all(part)?;
        }
    }
    recover(pool, host, backup, more)
}

fn recover(pool: &Pool, host: &Host, backup: &str, more: &[&str]) -> Result<String> {
    let data = host.data_dir().to_string_lossy();
    let recover = ["recover", "--data", &data, "--from", backup, "--the-majority-is-gone"];
    Ok(pool.poold_at(host.index(), &[&recover, more].concat())?.ok()?.stderr)
}

fn snapshot_names(pool: &Pool, volume: &str) -> Result<Vec<String>> {
    let snapshots = pool.items(&["snapshot", "list"])?;
    let names = snapshots.iter().filter(|it| it["volume"] == volume).filter_map(|it| it["name"].as_str());
    Ok(names.map(ToOwned::to_owned).collect())
}

#[test]
fn a_recovery_keeps_a_clone_that_finished_after_the_backup_and_lists_the_snapshots_in_the_store() -> Result<()>
{
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let (host, backup) = (pool.host(0), pool.dir().join("nightly.bak").to_string_lossy().into_owned());
    let original = import(&pool, "base", 0x11, "1")?;
    pool.json(&["volume", "snapshot", "base", "gold"])?;
    // Stop the origin volume's process with SIGSTOP, so that the clone is still unfinished when the backup is taken.
    pool.serve_nbd("base", "h1")?;
    let origin = host.volume_processes().pop().context("the process of the origin")?;
    origin.signal(Signal::SIGSTOP)?;
    pool.json(&["volume", "clone", "base@gold", "copy", "--full", "--async"])?;
    pool.poolctl(&["pool", "backup", &backup])?.ok()?;
    origin.signal(Signal::SIGCONT)?;
    let is_idle = || Ok(pool.items(&["task", "list", "--state", "running"])?.is_empty());
    wait_for(PATIENCE, "the clone is done", is_idle)?;
    qemu_io(&pool.serve_nbd("copy", "h1")?, &["write -P 0x22 0 4k", "flush"])?;
    pool.json(&["volume", "nbd", "copy", "--stop"])?;
    let (written, id) = (exported(&pool, "copy")?, pool.json(&["volume", "show", "copy"])?["id"].clone());
    pool.json(&["snapshot", "delete", "base@gold"])?;
    pool.json(&["volume", "snapshot", "base", "later"])?;

    host.kill9_host()?;
    let plan = recover(&pool, host, &backup, &[])?;
    for line in
        ["volume copy: its clone finished", "snapshot base@gold: deleted", "snapshot base@later: taken"]
    {
        assert!(plan.contains(line), "{plan}");
    }
    host.start_daemon()?;
    wait_for(PATIENCE, "the clone is available", || {
        Ok(health(&pool, "copy").is_ok_and(|it| it == "healthy"))
    })?;
    assert!(exported(&pool, "copy")? == written, "the clone was overwritten");
    assert_eq!(snapshot_names(&pool, "base")?, ["later"]);

    host.kill9_host()?;
    let plan = recover_without_state(&pool, host, &backup, &[])?;
    for line in
        ["volume copy: its clone was in progress", "snapshot base@gold: deleted", "snapshot base@found"]
    {
        assert!(plan.contains(line), "{plan}");
    }
    host.start_daemon()?;
    let listed = || pool.items(&["volume", "lost-found", "list"]);
    wait_for(PATIENCE, "the clone is listed", || Ok(listed().is_ok_and(|found| found.len() == 1)))?;
    pool.json(&["volume", "lost-found", "restore", id.as_str().context("an id")?, "h1", "copy"])?;
    assert!(exported(&pool, "copy")? == written, "the clone was overwritten");
    let found = snapshot_names(&pool, "base")?.pop().context("a snapshot")?;
    pool.json(&["volume", "clone", &format!("base@{found}"), "again"])?;
    assert!(exported(&pool, "again")? == original, "the snapshot has other content");
    Ok(())
}

#[test]
#[ignore = "long: `cargo xtask test --long` runs it"]
fn a_survivor_reports_the_snapshots_that_the_recovering_host_does_not_store() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    let content = import(&pool, "data", 0x33, "1")?;
    let shown = pool.json(&["volume", "show", "data"])?;
    let holder = pool.host_named(shown["replicas"][0]["host"].as_str().context("a replica")?)?;
    let leader = pool.host_besides(&[holder.name()])?;
    pool.json(&["volume", "snapshot", "data", "old"])?;
    let backup = pool.dir().join("nightly.bak").to_string_lossy().into_owned();
    pool.poolctl(&["pool", "backup", &backup])?.ok()?;
    pool.json(&["snapshot", "delete", "data@old"])?;
    pool.json(&["volume", "snapshot", "data", "new"])?;
    pool.hosts().iter().try_for_each(Host::kill9_host)?;
    let plan = recover_without_state(&pool, leader, &backup, &["--survivor", holder.name()])?;
    assert!(plan.contains("Other survivors may have newer data"), "{plan}");
    let data = holder.data_dir().to_string_lossy();
    pool.poold_at(holder.index(), &["recover", "--data", &data, "--follow", "--the-majority-is-gone"])?
        .ok()?;
    pool.hosts().iter().try_for_each(Host::start_daemon)?;
    let is_found = |names: Vec<String>| matches!(&names[..], [name] if name.starts_with("found"));
    wait_for(PATIENCE, "only the new snapshot is listed", || {
        Ok(snapshot_names(&pool, "data").is_ok_and(is_found))
    })?;
    let found = snapshot_names(&pool, "data")?.concat();
    pool.json(&["volume", "clone", &format!("data@{found}"), "again"])?;
    assert!(exported(&pool, "again")? == content, "the snapshot has other content");
    Ok(())
}
