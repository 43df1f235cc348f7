//! Tests of a pool with two hosts and a witness, which must survive the failure of any one of the three.

use anyhow::Result;
use serde_json::json;
use std::time::Duration;
use tests::vms::{PROBE_LIGHT, VmSpec};
use tests::wait::wait_for;
use tests::{Pool, in_turn, pool::Timing};

/// Timeout that covers host-down detection, an election, a boot and a resync, on two busy cores.
const SOON: Duration = Duration::from_secs(120);

#[test]
fn two_hosts_with_a_witness_survive_the_loss_of_any_one() -> Result<()> {
    let _turn = in_turn();
    let mut pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    let index = pool.prepare_host()?.index();
    let token = pool.create_token(&[])?;
    let host = pool.host(index);
    let (data, listen) = (host.data_dir().to_string_lossy().into_owned(), host.address().to_string());
    let join = ["join", "--witness", "--data", &data, "--host-name", "w", "--listen", &listen, &token];
    pool.poold_at(index, &join)?.ok()?;
    pool.host(index).start_daemon()?;
    wait_for(SOON, "all three vote", || {
        Ok(pool.json(&["pool", "status"])?["voters"].as_array().is_some_and(|voters| voters.len() == 3))
    })?;
    let hosts = pool.items(&["host", "list"])?;
    let witness = hosts.iter().find(|host| host["name"] == "w").cloned().unwrap_or_default();
    assert_eq!((&witness["witness"], &witness["problem"]), (&json!(true), &json!("")), "{witness}");
    assert_eq!(pool.json(&["pool", "status"])?["warnings"], json!([]));
    assert!(pool.poolctl(&["host", "list"])?.stdout.contains("(witness)"));
    let network = pool.json(&["net", "create", "lan", "--bridge", "br-missing"])?;
    assert_eq!(network["hosts"].as_array().map(Vec::len), Some(2), "none for the witness: {network}");

    pool.import_probe()?;
    pool.create_volume("web-disk", "16MiB", 2)?;
    let disks = &["web-disk"];
    pool.create_vm(&VmSpec { name: "web", memory: "64MiB", disks, cmdline: PROBE_LIGHT, ha: "restart" })?;
    pool.start_vm("web", Some("h1"))?;
    pool.wait_probe("web", SOON, "boots and writes", |now| now.beat > 0 && now.acked > 0)?;
    pool.json(&["volume", "create", "data", "--size", "16MiB"])?;
    pool.poolctl(&["vm", "migrate", "web", "--to", "w"])?.expect_code(4)?;
    let both = || -> Result<bool> {
        let images = pool.items(&["image", "list"])?;
        let volume = pool.json(&["volume", "show", "data"])?;
        assert!(
            !format!("{images:?}{volume}").contains("\"w\""),
            "the witness has data: {images:?} {volume}"
        );
        Ok(images.iter().all(|image| image["hosts"] == json!(["h1", "h2"])))
    };
    wait_for(SOON, "both hosts have the images", both)?;

    for (dead, other) in [(0, "h2"), (1, "h1")] {
        pool.host(dead).kill9_host()?;
        wait_for(SOON, "the VM runs at the other host", || {
            Ok(pool.vm_host("web").is_ok_and(|host| host == other)
                && pool.probe("web").is_ok_and(|now| now.beat > 2))
        })?;
        pool.host(dead).start_daemon()?;
        pool.wait_host_state(pool.host(dead).name(), "up", SOON)?;
        // Wait for the resync before the next host is killed: until it ends, only that host has the latest writes.
        pool.wait_in_sync("web-disk", 2, SOON)?;
    }
    pool.host(index).kill9_daemon()?;
    pool.json(&["volume", "create", "more", "--size", "16MiB"])?;
    assert_eq!(pool.vm("web")?["state"], "running");
    pool.host(index).start_daemon()?;
    pool.wait_host_state("w", "up", SOON)
}
