//! Tests that commands affect only the objects they name, and that a rejected command changes neither the pool nor
//! local files.

use anyhow::{Result, ensure};
use std::{fs, process::Command};
use tests::{Pool, in_turn, pool::Timing};

/// Returns the names of all volumes and snapshots.
fn objects(pool: &Pool) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for kind in ["volume", "snapshot"] {
        let list = pool.poolctl(&[kind, "list", "-o", "name"])?.ok()?.stdout;
        names.extend(list.lines().map(ToOwned::to_owned));
    }
    Ok(names)
}

#[test]
fn a_command_hits_what_it_names_or_nothing() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    for name in ["db1", "db2", "data-old"] {
        pool.json(&["volume", "create", name, "--size", "1MiB"])?;
    }
    for (volume, snapshot) in [("db1", "nightly"), ("db2", "nightly"), ("db1", "day-10")] {
        pool.json(&["volume", "snapshot", volume, snapshot])?;
    }
    let before = objects(&pool)?;
    let cases: &[(&[&str], i32, &str)] = &[
        (&["volume", "delete", "data"], 3, "data-old"),
        (&["volume", "delete", "vol-"], 3, "vol-"),
        (&["volume", "resize", "data", "1GiB"], 3, "data-old"),
        (&["volume", "set", "data", "--iops", "1"], 3, "data-old"),
        (&["volume", "snapshot", "db", "x"], 3, "`db1` or `db2`"),
        (&["volume", "revert", "nightly"], 2, "write db1@nightly"),
        (&["volume", "clone", "nightly", "copy"], 2, "write db1@nightly"),
        (&["volume", "clone", "nightly", "copy", "--full"], 2, "write db1@nightly"),
        (&["volume", "revert", "db1@night"], 3, "nightly"),
        (&["volume", "revert", "db1"], 3, "VOLUME@SNAPSHOT"),
        (&["volume", "revert", "db1", "nightly"], 2, "db1@nightly"),
        (&["snapshot", "delete", "nightly"], 2, "write db1@nightly"),
        (&["snapshot", "delete", "db1@day-1"], 3, "day-10"),
        (&["vm", "create", "web", "--vcpus", "1", "--memory", "64MiB", "--disk", "data"], 3, "data-old"),
        (&["host", "cordon", "h"], 3, "h1"),
        (&["user", "role", "adm", "viewer"], 3, "admin"),
        (&["vm", "create", "web", "--vcpus", "1", "--memory", "2048"], 2, "2048MiB"),
        (&["host", "token", "create", "--ttl", "90d"], 2, "7d"),
    ];
    for (arguments, code, named) in cases {
        let output = pool.poolctl(arguments)?.expect_code(*code)?;
        ensure!(output.stderr.contains(named), "{arguments:?} doesn't name `{named}`: {}", output.stderr);
    }
    ensure!(objects(&pool)? == before, "{before:?} became {:?}", objects(&pool)?);
    pool.poolctl(&["snapshot", "show", "db1@day"])?.expect_code(3)?;

    let reverted = pool.poolctl(&["volume", "revert", "db2@nightly"])?.ok()?.stdout;
    ensure!(reverted.contains("volume db2: reverting to snapshot nightly"), "{reverted}");
    pool.json(&["volume", "resize", "db1", "+1MiB"])?;
    ensure!(pool.json(&["volume", "show", "db1"])?["size_bytes"] == 2 << 20);
    let twin = pool.poolctl(&["volume", "create", "DB1", "--size", "1MiB"])?.ok()?;
    ensure!(twin.stderr.contains("`db1`"), "{}", twin.stderr);

    // Check that `cluster add` is atomic: if one of the named VMs does not exist, none is added.
    pool.json(&["vm", "create", "web", "--vcpus", "1", "--memory", "64MiB"])?;
    pool.json(&["cluster", "create", "fast"])?;
    pool.poolctl(&["cluster", "add", "fast", "--vm", "web,mail"])?.expect_code(3)?;
    ensure!(pool.json(&["vm", "show", "web"])?["cluster"] == "default");
    files_are_whole_or_not_there(&pool)
}

fn files_are_whole_or_not_there(pool: &Pool) -> Result<()> {
    let dir = pool.dir().join("files");
    fs::create_dir(&dir)?;
    let at = |name: &str| dir.join(name).to_string_lossy().into_owned();
    let missing = pool.poolctl(&["user", "rotate", "admin", "--out", &at("missing/x")])?.expect_code(1)?;
    ensure!(missing.stderr.contains("there is no directory"), "{}", missing.stderr);
    // The failed rotation has left the administrator's key valid.
    pool.json(&["user", "create", "ann", "--role", "viewer", "--out", &at("ann.toml")])?;
    let mut backup = Command::new(pool.poolctl_command(&[]).get_program());
    backup.args(["pool", "backup", &at("pool.bak")]).env("POOLCTL_CONFIG", at("ann.toml"));
    ensure!(backup.output()?.status.code() == Some(7), "a viewer gets no backup");
    pool.poolctl(&["user", "create", "ann", "--role", "viewer", "--out", &at("twice.toml")])?
        .expect_code(4)?;
    let names: Vec<_> =
        fs::read_dir(&dir)?.filter_map(|it| it.ok()?.file_name().into_string().ok()).collect();
    ensure!(names.iter().all(|name| name.starts_with("ann.")), "something is left: {names:?}");
    Ok(())
}
