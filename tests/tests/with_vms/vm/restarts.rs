//! Tests of restarting crashed VMs, and of the order in which a failed host's VMs are restarted.

use anyhow::Result;
use serde_json::json;
use std::time::{Duration, Instant};
use tests::vms::PROBE_IDLE;
use tests::wait::wait_for;
use tests::{Pool, VmSpec, in_turn, pool::Timing};

/// Timeout that covers a host failure, the backoff of three restarts and several boots, on two busy cores.
const SOON: Duration = Duration::from_secs(120);

fn create_with_priority(pool: &Pool, name: &str, priority: &str) -> Result<()> {
    let arguments = ["vm", "create", name, "--vcpus", "1", "--memory", "64MiB", "--kernel", "probe"];
    pool.json(&[&arguments[..], &["--cmdline", PROBE_IDLE, "--ha-priority", priority]].concat())?;
    Ok(())
}

#[test]
fn a_guest_that_crashes_is_started_again_ever_later_and_given_up_at_last() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    pool.import_probe()?;
    let disks: &[&str] = &[];
    pool.create_vm(&VmSpec {
        name: "web",
        memory: "64MiB",
        disks,
        cmdline: "wss=1M turns=1 crash=1",
        ha: "restart",
    })?;
    let begun = Instant::now();
    pool.start_vm("web", None)?;
    let explained = |word: &str| Ok(pool.json(&["vm", "explain", "web"])?.to_string().contains(word));
    wait_for(SOON, "it is said to crash", || explained("the guest crashed"))?;
    wait_for(SOON, "it is given up", || Ok(pool.vm("web")?["state"] == "failed"))?;
    // The first restart is immediate, and the next four back off for 0.2, 0.4, 0.8 and 1.6 s: 3 s in total.
    assert!(begun.elapsed() > Duration::from_secs(3), "no back-off: {:?}", begun.elapsed());
    assert!(explained("given up after 5 restarts in a row")?, "{}", pool.json(&["vm", "explain", "web"])?);
    assert_eq!(pool.host(0).vm_processes(), [], "its last process is left");
    // Check that a manual start resets the failure count, and that the VM can be stopped during the restart backoff.
    pool.start_vm("web", None)?;
    wait_for(SOON, "three restarts are counted", || {
        let why = pool.json(&["vm", "explain", "web"])?.to_string();
        if why.contains("given up after") {
            // If the pool has already given up on the VM, start it again: on a busy machine, polling can miss the two
            // seconds of back-off.
            pool.start_vm("web", None)?;
        }
        Ok((3..=4).any(|times| why.contains(&format!("consecutive failures after start: {times}"))))
    })?;
    pool.json(&["vm", "stop", "web", "--force"])?;
    assert_eq!(pool.vm("web")?["state"], "stopped");
    Ok(())
}

#[test]
fn the_vm_of_higher_priority_comes_back_first_and_the_other_when_there_is_room() -> Result<()> {
    let _turn = in_turn();
    // Give each host enough memory for two of the test's VMs.
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).vm_memory_bytes(130 << 20).start()?;
    pool.import_probe()?;
    for (name, priority, host) in [("low", "1", "h2"), ("high", "200", "h2"), ("filler", "100", "h1")] {
        create_with_priority(&pool, name, priority)?;
        pool.start_vm(name, Some(host))?;
    }
    let plan = pool.poolctl(&["ha", "plan", "--fail", "1", "-o", "json"])?.expect_code(4)?.json()?;
    assert_eq!(plan["unplaced"], json!(["low"]), "{plan}");
    pool.host(1).kill9_host()?;
    pool.wait_probe("high", SOON, "boots at the other host", |now| now.beat > 2)?;
    assert_eq!((pool.vm_host("high")?.as_str(), &pool.vm("low")?["state"]), ("h1", &"recovering".into()));
    let why = pool.json(&["vm", "explain", "low"])?.to_string();
    assert!(why.contains("no other host can run it"), "{why}");
    pool.json(&["vm", "stop", "filler", "--force"])?;
    pool.wait_probe("low", SOON, "boots when there is room", |now| now.beat > 2)?;
    Ok(())
}

#[test]
fn the_plan_for_two_dead_hosts_is_what_happens_when_they_die() -> Result<()> {
    let _turn = in_turn();
    // Give each host enough memory for two of the test's VMs.
    let pool = Pool::builder().hosts(5).timing(Timing::Fast).vm_memory_bytes(130 << 20).start()?;
    pool.import_probe()?;
    for host in pool.hosts() {
        // Wait until every host has the kernel image: a VM can't restart if only failed hosts hold it.
        wait_for(SOON, "every host holds the kernel", || {
            let images = pool.items(&["image", "list"])?;
            Ok(images[0]["hosts"].as_array().is_some_and(|holders| holders.contains(&host.name().into())))
        })?;
    }
    let vms =
        [("a1", "90", "h1"), ("a2", "10", "h1"), ("b1", "80", "h2"), ("b2", "70", "h2"), ("c", "60", "h3")];
    for (name, priority, host) in vms {
        create_with_priority(&pool, name, priority)?;
        pool.start_vm(name, Some(host))?;
    }
    let plan = |code| pool.poolctl(&["ha", "plan", "--fail", "2", "-o", "json"])?.expect_code(code)?.json();
    let enough = plan(0)?;
    assert_eq!((&enough["unplaced"], &enough["worst"]), (&json!([]), &json!(["h1", "h2"])), "{enough}");
    for (name, priority, host) in [("d", "50", "h4"), ("e", "40", "h5")] {
        create_with_priority(&pool, name, priority)?;
        pool.start_vm(name, Some(host))?;
    }
    let short = plan(4)?;
    assert_eq!((&short["unplaced"], &short["worst"]), (&json!(["a2"]), &json!(["h1", "h2"])), "{short}");
    assert_eq!(pool.poolctl(&["ha", "plan", "--fail", "1"])?.code, 0, "one may die");

    pool.host(0).kill9_host()?;
    pool.host(1).kill9_host()?;
    for name in ["a1", "b1", "b2"] {
        pool.wait_probe(name, SOON, "boots elsewhere", |now| now.beat > 2)?;
    }
    assert_eq!(pool.vm("a2")?["state"], "recovering");
    for name in ["c", "d", "e"] {
        assert_eq!(pool.probe(name)?.boots, 1, "{name} was touched");
    }
    Ok(())
}
