//! Attaches volumes to VMs of a real pool. Their guest never releases a disk, like a node that hangs.

use crate::client::*;
use anyhow::Result;
use serde_json::{Value, json};
use tests::vms::PROBE_LIGHT;
use tests::wait::{PATIENCE, wait_for};
use tests::{Network, Pool, in_turn};
use tonic::Code::{Aborted, FailedPrecondition, NotFound, ResourceExhausted, Unavailable};

const ATTACH: &str = "ControllerPublishVolume";
const DETACH: &str = "ControllerUnpublishVolume";

fn from(volume: &str, node: &str) -> Value {
    json!({"volumeId": volume, "nodeId": node})
}

fn to(volume: &str, node: &str) -> Value {
    with(&from(volume, node), json!({"volumeCapability": capability("ext4")}))
}

/// Creates the running node `node1` on `h1` and the stopped node `node2`.
fn start(pool: &Pool) -> Result<Driver> {
    pool.start_probe("node1", "64MiB", PROBE_LIGHT, Some("h1"))?;
    pool.run("vm label node1 k8s=a")?;
    pool.run("vm create node2 --kernel probe --vcpus 1 --memory 64MiB --label k8s=a --hostname worker")?;
    Driver::controller(pool, "a", &["--unplug-timeout=100ms"])
}

#[test]
fn a_volume_is_attached_to_one_node_of_its_cluster() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).start()?;
    let driver = start(&pool)?;
    let id = driver.create(&new_volume("a"));
    pool.run("vm create foreign --kernel probe --vcpus 1 --memory 64MiB")?;
    pool.run("vm create old --kernel probe --vcpus 1 --memory 64MiB --label k8s=a --bus mmio")?;
    driver.requires(ATTACH, &to(&id, "node1"), &["volumeId", "nodeId", "volumeCapability"]);
    driver.requires(DETACH, &from(&id, "node1"), &["volumeId"]);
    for (volume, node) in [("absent", "node1"), ("node1-disk", "node1"), (&id, "node"), (&id, "foreign")] {
        driver.fails(ATTACH, &to(volume, node), NotFound);
        driver.ok(DETACH, &from(volume, node));
    }
    driver.delete("node1-disk");
    driver.fails("CreateSnapshot", &json!({"name": "s", "sourceVolumeId": "node1-disk"}), NotFound);
    assert!(driver.fails(ATTACH, &to(&id, "old"), FailedPrecondition).contains("--bus pci"));

    driver.ok(ATTACH, &to(&id, "node1.example.org"));
    assert!(driver.fails(ATTACH, &to(&id, "node2"), FailedPrecondition).contains("node1"));
    driver.fails("DeleteVolume", &json!({"volumeId": id}), FailedPrecondition);
    driver.ok(DETACH, &from(&id, "node2"));
    assert_eq!(pool.vm("node1")?["disks"], json!(["node1-disk", id]));
    pool.run("vm pause node1")?;
    assert!(driver.fails(DETACH, &from(&id, "node1"), Unavailable).contains("paused"));
    pool.run("vm resume node1")?;
    driver.ok(DETACH, &from(&id, ""));

    driver.ok(ATTACH, &to(&id, "worker"));
    assert_eq!(pool.vm("node2")?["disks"], json!([id]));
    pool.run("vm set old --hostname worker")?;
    driver.fails(DETACH, &from(&id, "worker"), FailedPrecondition);
    pool.run("vm delete node2 --disks --yes")?;
    driver.ok(DETACH, &from(&id, "node2"));

    // One volume more than fits, all at once.
    let ids: Vec<_> = (0..15).map(|it| driver.create(&new_volume(&it.to_string()))).chain([id]).collect();
    let for_all = |call, request: fn(&str, &str) -> Value| {
        let answers = driver.call_all(call, &ids.iter().map(|id| request(id, "node1")).collect::<Vec<_>>());
        answers.into_iter().filter_map(Result::err).collect::<Vec<_>>()
    };
    let errors = for_all(ATTACH, to);
    assert!(matches!(&errors[..], [error] if error.code() == ResourceExhausted), "{errors:?}");
    assert_eq!(pool.vm("node1")?["disks"].as_array().unwrap().len(), 16);
    let errors = for_all(DETACH, from);
    assert!(errors.is_empty(), "{errors:?}");
    assert_eq!(pool.vm("node1")?["disks"], json!(["node1-disk"]));
    Ok(())
}

#[test]
#[ignore = "waits for a recovery and for timeouts: `cargo xtask test --long`"]
fn calls_survive_a_migration_and_a_dead_host_and_fail_without_quorum() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().network(Network::Namespaces).start()?;
    let driver = start(&pool)?;
    let [a, b] = ["a", "b"].map(|name| driver.create(&new_volume(name)));
    driver.ok(ATTACH, &to(&a, "node1"));
    for (host, call, request) in [("h2", ATTACH, to(&b, "node1")), ("h1", DETACH, from(&b, "node1"))] {
        pool.run(&format!("vm migrate node1 --to {host} --async"))?;
        driver.ok(call, &request);
        wait_for(PATIENCE, "the migration ends", || {
            Ok(pool.vm_host("node1")? == host && pool.vm("node1")?["state"] == "running")
        })?;
    }
    // The host has both the node and the driver's connection.
    pool.host(0).kill9_host()?;
    driver.eventually(DETACH, &from(&a, "node1"))?;
    driver.ok(ATTACH, &to(&a, "node2"));

    // The last host still answers from its old state, which does not prove that a volume is absent.
    pool.host(1).kill9_host()?;
    let request = json!({"volumeId": "absent"});
    let answers = driver.call_all("DeleteVolume", &[request.clone(), request]);
    let codes: Vec<_> = answers.into_iter().map(|it| it.unwrap_err().code()).collect();
    assert!(codes.contains(&Aborted) && codes.contains(&Unavailable), "{codes:?}");
    assert_eq!(driver.call("Probe", &json!({}))?, json!({"ready": {}}));
    pool.host(0).start_daemon()?;
    driver.eventually("DeleteVolume", &json!({"volumeId": b})).map(drop)
}
