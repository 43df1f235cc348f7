//! The final phase of a run: waits for the pool to heal, verifies all data, deletes everything and checks for leaks.

use anyhow::Result;
use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::time::Duration;

use tests::guest::probe::Summary;
use tests::host::FAULT_SOCKET;
use tests::wait::{wait_for, wait_until};
use tests::{Host, Pool};

use crate::model::HEALED_DEADLINE;
use crate::observation::{Part, Recorder, Seen};
use crate::stamps;
use crate::workload::{record_raced, record_state};

/// Deadline for running tasks to end once no fault is active.
const TASKS_DEADLINE: Duration = Duration::from_secs(60);
/// Deadline for deleted objects to disappear from every host.
const GONE_DEADLINE: Duration = Duration::from_secs(30);

/// Waits for the pool to heal, verifies its data, deletes everything and checks for leftovers.
///
/// # Errors
/// Fails if the pool is unreachable.
pub fn run(pool: &Pool, recorder: &Recorder, vms: &[String]) -> Result<()> {
    run_beside(pool, recorder, vms, || {})
}

/// Runs the final phase of a campaign like [`run`], and also calls `verify` on another thread while the guests reboot.
///
/// # Errors
/// Fails if the pool is unreachable.
pub fn run_beside(
    pool: &Pool,
    recorder: &Recorder,
    vms: &[String],
    verify: impl FnOnce() + Send,
) -> Result<()> {
    recorder.add(Seen::Part { part: Part::Healing });
    wait_healed(pool, recorder, vms);
    recorder.add(Seen::Part { part: Part::Healed });
    wait_tasks_end(pool, recorder);
    std::thread::scope(|scope| {
        scope.spawn(verify);
        if let Err(error) = stamps::read_back(pool, recorder) {
            recorder.add(Seen::Stuck { what: format!("the stamped volume: {error:#}") });
        }
        reboot_all(pool, recorder, vms);
    });
    record_objects(pool, recorder)?;
    delete_all(pool, recorder)?;
    wait_tasks_end(pool, recorder);
    Ok(())
}

/// Waits until every host is up and every VM sends heartbeats.
pub fn wait_healed(pool: &Pool, recorder: &Recorder, vms: &[String]) {
    if let Err(error) = pool.wait_hosts_up() {
        recorder.add(Seen::Stuck { what: format!("a host does not come back: {error:#}") });
    }
    for vm in vms {
        if let Err(error) = wait_beating(pool, vm, HEALED_DEADLINE) {
            recorder
                .add(Seen::Stuck { what: format!("vm {vm} does not run after the last fault: {error:#}") });
        }
    }
}

/// Waits until the VM runs and its guest's heartbeat and acknowledged writes advance.
///
/// # Errors
/// Fails if the deadline passes.
pub fn wait_beating(pool: &Pool, vm: &str, deadline: Duration) -> Result<Summary> {
    let mut before: Option<Summary> = None;
    wait_until(deadline, &format!("vm {vm} runs and beats"), || {
        // Accept `migrating` too: on a busy machine, a VM that migrates constantly is seldom seen as `running`.
        let shown = pool.vm(vm)?;
        if !["running", "migrating"].contains(&shown["state"].as_str().unwrap_or_default()) {
            before = None;
            return Ok(None);
        }
        let now = pool.probe(vm)?;
        let has_written = |before: &Summary| now.acked > before.acked || shown["disks"][0].is_null();
        let beats = before.as_ref().is_some_and(|before| now.beat > before.beat && has_written(before));
        before.get_or_insert_with(|| now.clone());
        Ok(beats.then_some(now))
    })
}

/// Waits until no task is running, and records the final task list.
pub fn wait_tasks_end(pool: &Pool, recorder: &Recorder) {
    let ended = wait_for(TASKS_DEADLINE, "every task has ended", || {
        Ok(pool.items(&["task", "list"])?.iter().all(|task| task["state"] != "running"))
    });
    if let Err(error) = ended {
        recorder.add(Seen::Note { text: format!("{error:#}") });
    }
    record_state(pool, recorder);
}

/// Restarts every VM, so that each guest reads its disk back and verifies all acknowledged writes.
pub fn reboot_all(pool: &Pool, recorder: &Recorder, vms: &[String]) {
    for vm in vms {
        let again = pool
            .json(&["vm", "stop", vm, "--force"])
            .and_then(|_| pool.start_vm(vm, None))
            .and_then(|()| wait_beating(pool, vm, HEALED_DEADLINE));
        if let Err(error) = again {
            recorder.add(Seen::Stuck { what: format!("vm {vm} does not stop and start again: {error:#}") });
        }
    }
}

/// Records which of the objects created by the API clients exist at the end of the chaos run.
///
/// # Errors
/// Fails if the pool is unreachable.
pub fn record_objects(pool: &Pool, recorder: &Recorder) -> Result<()> {
    record_raced(pool, recorder)?;
    let volumes = pool.items(&["volume", "list"])?;
    let objects = volumes.iter().filter_map(|volume| Some(format!("volume {}", volume["name"].as_str()?)));
    let mut objects: Vec<String> = objects.collect();
    for snapshot in pool.items(&["snapshot", "list"])? {
        objects.push(format!("snapshot {}", whole_name(&snapshot)));
    }
    recorder.add(Seen::FinalObjects { objects });
    Ok(())
}

/// Returns a snapshot's full name, `VOLUME@NAME`.
fn whole_name(snapshot: &serde_json::Value) -> String {
    let text = |key: &str| snapshot[key].as_str().unwrap_or_default().to_owned();
    format!("{}@{}", text("volume"), text("name"))
}

/// Deletes every VM, snapshot, volume and image, and records any leftovers.
///
/// # Errors
/// Fails if the pool is unreachable.
pub fn delete_all(pool: &Pool, recorder: &Recorder) -> Result<()> {
    let name = |item: &serde_json::Value| item["name"].as_str().unwrap_or_default().to_owned();
    for vm in pool.items(&["vm", "list"])? {
        pool.poolctl(&["vm", "stop", &name(&vm), "--force"])?;
        note_failure(recorder, pool.json(&["vm", "delete", &name(&vm)]));
    }
    for volume in pool.items(&["volume", "list"])?.iter().filter(|volume| volume["nbd"].is_object()) {
        note_failure(recorder, pool.json(&["volume", "nbd", &name(volume), "--stop"]));
    }
    for snapshot in pool.items(&["snapshot", "list"])? {
        note_failure(recorder, pool.json(&["snapshot", "delete", &whole_name(&snapshot)]));
    }
    for kind in ["volume", "image"] {
        for item in pool.items(&[kind, "list"])? {
            note_failure(recorder, pool.json(&[kind, "delete", &name(&item)]));
        }
    }
    let mut left = Vec::new();
    let gone = wait_for(GONE_DEADLINE, "everything is gone", || {
        left = inventory(pool)?;
        Ok(left.is_empty())
    });
    if gone.is_err() {
        for (kind, name) in left {
            recorder.add(Seen::Leftover { kind, name });
        }
    }
    Ok(())
}

fn note_failure<T>(recorder: &Recorder, result: Result<T>) {
    if let Err(error) = result {
        recorder.add(Seen::Stuck { what: format!("deleting failed: {error:#}") });
    }
}

/// Lists the objects and resources that remain in the pool and on its hosts, as (kind, name).
fn inventory(pool: &Pool) -> Result<Vec<(String, String)>> {
    let mut left = Vec::new();
    for kind in ["vm", "volume", "image"] {
        for item in pool.items(&[kind, "list"])? {
            left.push((kind.to_owned(), item["name"].to_string()));
        }
    }
    for item in pool.items(&["host", "list"])? {
        let reserved = item["vm_memory_reserved_bytes"].as_u64().unwrap_or(0);
        if reserved > 0 {
            left.push(("memory reservation".to_owned(), format!("{reserved} bytes at {}", item["name"])));
        }
    }
    for host in pool.hosts() {
        inventory_of_host(host, &mut left);
    }
    Ok(left)
}

fn inventory_of_host(host: &Host, left: &mut Vec<(String, String)>) {
    for process in host.vm_processes() {
        left.push((
            "process".to_owned(),
            format!("pid {} of {}", process.process.pid, process.dir.display()),
        ));
    }
    for folder in ["vms", "images"] {
        for entry in fs::read_dir(host.data_dir().join(folder)).into_iter().flatten().flatten() {
            left.push((format!("file in {folder}"), entry.path().display().to_string()));
        }
    }
    sockets_below(host.data_dir(), &mut |path| {
        // Don't report the `replica` sockets as leftovers, since each of the host's disks has one.
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if !name.starts_with("replica") && !path.ends_with(FAULT_SOCKET) {
            left.push(("socket".to_owned(), path.display().to_string()));
        }
    });
}

fn sockets_below(dir: &Path, found: &mut impl FnMut(&Path)) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(kind) = entry.file_type() else { continue };
        if kind.is_socket() {
            found(&entry.path());
        } else if kind.is_dir() {
            sockets_below(&entry.path(), found);
        }
    }
}
