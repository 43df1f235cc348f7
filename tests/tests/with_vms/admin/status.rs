//! Tests of status reporting for RAM-backed disks, hosts that are switched off on purpose, and VMs without automatic
//! restart.

use anyhow::Result;
use std::fs;
use tests::disks::SpareDisk;
use tests::vms::{PROBE_IDLE, VmSpec};
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, pool::Timing};

#[test]
fn a_device_is_refused_as_a_disk_and_memory_is_accepted_only_on_request() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let point = pool.dir().join("ram");
    SpareDisk::new(pool.dir(), "ram", 4 << 30)?.mount_at(&point)?;
    let folder = point.join("pool");
    let add = ["disk", "add", "h1", &folder.to_string_lossy()];
    let refused = pool.poolctl(&add)?.expect_code(4)?;
    assert!(
        refused.stderr.contains("tmpfs") && refused.stderr.contains("--allow-volatile"),
        "{}",
        refused.stderr
    );
    assert_eq!(fs::read_dir(&point)?.count(), 0, "a refusal leaves nothing behind");
    let device = pool.poolctl(&["disk", "add", "h1", "/dev/null", "--allow-volatile"])?.expect_code(4)?;
    assert!(device.stderr.contains("mount"), "{}", device.stderr);

    let added = pool.poolctl(&[&add[..], &["--allow-volatile"]].concat())?.ok()?;
    assert!(added.stderr.contains("loses its data at a reboot"), "{}", added.stderr);
    // Once accepted, a volatile disk must be reopened after a daemon restart without needing `--allow-volatile` again.
    pool.host(0).restart_daemon()?;
    let name = format!("h1:{}", add[3]);
    wait_for(PATIENCE, "the disk is open and marked", || {
        let disk = pool.json(&["disk", "show", &name])?;
        Ok(disk["state"] == "up" && disk["volatile"] == true)
    })?;
    pool.json(&["disk", "remove", &name])?;
    wait_for(PATIENCE, "the folder that the daemon made is gone", || Ok(!folder.exists()))
}

#[test]
fn a_vm_without_automatic_restart_is_named_before_and_after_its_host_fails() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    pool.import_probe()?;
    pool.create_volume("logs-disk", "16MiB", 3)?;
    let disks = &["logs-disk"];
    pool.create_vm(&VmSpec { name: "logs", memory: "64MiB", disks, cmdline: PROBE_IDLE, ha: "none" })?;
    let volumes = pool.poolctl(&["volume", "list"])?.ok()?.stdout;
    assert!(volumes.contains("vm logs (stopped)"), "{volumes}");
    let shown = pool.json(&["host", "show", "h2"])?;
    assert_eq!(pool.items(&["host", "list"])?[1]["web_fingerprint"], shown["web_fingerprint"]);

    let victim = pool.host_besides(&[pool.leader()?.name()])?;
    pool.start_vm("logs", Some(victim.name()))?;
    let plan = pool.poolctl(&["ha", "plan"])?;
    assert!(plan.stderr.contains("stay down") && plan.stderr.contains("logs"), "{}", plan.stderr);
    victim.kill9_host()?;
    pool.wait_host_state(victim.name(), "lost", PATIENCE)?;
    let refused = pool.poolctl(&["vm", "start", "logs"])?.expect_code(4)?;
    assert!(refused.stderr.contains("confirm-dead"), "{}", refused.stderr);
    let confirmed = pool.poolctl(&["host", "confirm-dead", victim.name()])?.ok()?;
    assert!(confirmed.stderr.contains("poolctl vm start logs"), "{}", confirmed.stderr);
    pool.start_vm("logs", None)
}

#[test]
#[ignore = "the pool notes an alert only after 10 s: `cargo xtask test --long`"]
fn a_drained_host_that_is_switched_off_raises_no_critical_alert() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let host = pool.host_besides(&[pool.leader()?.name()])?;
    pool.json(&["host", "drain", host.name()])?;
    host.kill9_host()?;
    let object = format!("host {}", host.name());
    let mut alerts = Vec::new();
    wait_for(PATIENCE, "the host has an alert", || {
        alerts = pool.items(&["alert", "list"])?;
        alerts.retain(|alert| alert["object"] == object.as_str());
        Ok(!alerts.is_empty())
    })?;
    for alert in alerts {
        assert!(alert["alert"] == "host-maintenance" && alert["state"] == "pending", "{alert}");
    }
    let hosts = pool.poolctl(&["host", "list"])?.ok()?.stdout;
    assert!(hosts.contains("off (maintenance)"), "{hosts}");
    Ok(())
}
