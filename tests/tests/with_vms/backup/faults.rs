//! Failures in the middle of a run or a restore.

use super::support::{Folder, MIB, back_up, import, names, noise, restored, text, wait_alert, wait_idle};
use anyhow::Result;
use serde_json::Value;
use std::fs;
use tests::{
    Pool, ProcessId, in_turn,
    pool::Timing,
    vms::PROBE_LIGHT,
    wait::{PATIENCE, wait_for, wait_until},
};

/// Waits until a task has made progress, and returns its host and that host's backup process.
fn under_way(pool: &Pool, task: &Value) -> Result<(String, ProcessId)> {
    wait_until(PATIENCE, "the task is under way", || {
        let task = pool.run(&format!("task show {}", text(&task["id"])))?;
        assert_eq!(task["state"], "running", "{task}");
        let host = pool.host_named(text(&task["executor"]))?;
        let process = host.daemon().and_then(|daemon| daemon.backup_processes().next());
        Ok(process
            .filter(|_| task["progress"]["done_bytes"].as_u64() > Some(0))
            .map(|it| (host.name().to_owned(), it)))
    })
}

#[test]
#[ignore = "slows runs down, and waits for lost hosts: `cargo xtask test --long`"]
fn a_run_outlives_its_vm_its_process_and_its_host() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(3).timing(Timing::Default).start()?;
    Folder::add(&pool)?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some("h2"))?;
    let content = import(&pool, "data", noise("data", 384 * MIB))?;
    pool.run("vm stop web --force")?;
    pool.run("vm set web --add-disk data")?;
    pool.run("backup target set nas --bandwidth 4MiB")?;
    let task = pool.run("backup run web --no-wait")?;
    let first = under_way(&pool, &task)?;
    pool.start_vm("web", Some("h2"))?;
    pool.run("vm migrate web --to h3")?;
    assert_eq!(under_way(&pool, &task)?, first);
    first.1.kill9()?;
    let host = pool.host_named(&under_way(&pool, &task)?.0)?;
    host.kill9_host()?;
    pool.run("backup target set nas --bandwidth 0")?;
    pool.run(&format!("task wait {}", text(&task["id"])))?;
    host.start_daemon()?;
    pool.wait_hosts_up()?;
    assert!(restored(&pool, "web@latest", 1)? == content);

    let task = pool.run("backup restore web@latest --name copy --no-wait")?;
    under_way(&pool, &task)?;
    pool.run(&format!("task cancel {}", text(&task["id"])))?;
    wait_for(PATIENCE, "the restore leaves nothing", || Ok(names(&pool, "volume")? == ["data", "web-disk"]))?;

    let task = pool.run("backup restore web@latest --name copy --no-wait")?;
    pool.host_named(&under_way(&pool, &task)?.0)?.kill9_host()?;
    pool.run(&format!("task wait {}", text(&task["id"])))?;
    assert_eq!(names(&pool, "volume")?, ["copy-disk0", "copy-disk1", "data", "web-disk"]);
    assert!(tests::contents::exported(&pool, "copy-disk1")? == content);
    Ok(())
}

#[test]
#[ignore = "waits for repeated attempts: `cargo xtask test --long`"]
fn an_unmounted_share_gets_no_files_and_raises_an_alert() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let target = Folder::add(&pool)?;
    import(&pool, "data", noise("data", MIB))?;
    back_up(&pool, "data")?;
    wait_idle(&pool)?;
    target.bash("mv nas away; mkdir nas")?;
    pool.refuses("backup run data", "target.json")?;
    wait_alert(&pool, "backup-failed", true)?;
    assert_eq!(fs::read_dir(&target.0)?.count(), 0);

    target.bash("rmdir nas; mv away nas")?;
    assert_eq!(back_up(&pool, "data")?["read_bytes"], 0);
    wait_alert(&pool, "backup-failed", false)
}
