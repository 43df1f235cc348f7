//! Tests of changing volumes, networks and groups while they are in use.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::time::{Duration, Instant};
use test_clients::machine;
use tests::fabric::Network;
use tests::links::links;
use tests::vms::{BOOT_DEADLINE, PROBE_LIGHT};
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, VmProcess, VmSpec, alone, in_turn, pool::Timing};

/// Maximum stall of guest writes while the replica count changes. It is far below Linux's 30 s disk timeout.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Waits until a volume has exactly `replicas` replicas, all in sync. Returns the longest gap between two acknowledged
/// guest writes.
fn settle(pool: &Pool, volume: &str, replicas: usize, process: &VmProcess) -> Result<Duration> {
    let (mut last, mut since, mut longest) = (machine::probe(process)?.acked, Instant::now(), Duration::ZERO);
    wait_for(PATIENCE, &format!("{volume} has {replicas} replicas in sync"), || {
        let acked = machine::probe(process)?.acked;
        longest = longest.max(since.elapsed());
        if acked > last {
            (last, since) = (acked, Instant::now());
        }
        let shown = pool.json(&["volume", "show", volume])?;
        let found = shown["replicas"].as_array().context("replicas")?;
        let settled = found.len() == replicas && found.iter().all(|replica| replica["state"] == "in-sync");
        assert!(!settled || shown["pending"] == "", "{shown}");
        Ok(settled)
    })?;
    Ok(longest)
}

#[test]
fn a_volume_gets_more_and_fewer_replicas_while_a_guest_writes() -> Result<()> {
    let _turn = alone();
    let pool = Pool::builder().hosts(3).timing(Timing::Fast).start()?;
    pool.import_probe()?;
    let disk = pool.create_volume("web-disk", "64MiB", 1)?;
    let home = disk["replicas"][0]["host"].as_str().context("a replica")?.to_owned();
    let spec =
        VmSpec { name: "web", memory: "64MiB", disks: &["web-disk"], cmdline: PROBE_LIGHT, ha: "restart" };
    pool.create_vm(&spec)?;
    pool.start_vm("web", Some(&home))?;
    pool.wait_probe("web", BOOT_DEADLINE, "writes", |now| now.acked >= 10)?;
    let process = pool.vm_process("web")?;

    let refused = pool.poolctl(&["volume", "set", "web-disk", "--replicas", "4"])?.expect_code(4)?;
    ensure!(refused.stderr.contains("at most 3 replicas"), "{}", refused.stderr);
    let set = pool.json(&["volume", "set", "web-disk", "--replicas", "3", "--name", "data"])?;
    assert_eq!((set["name"].as_str(), set["replicas_wanted"].as_u64()), (Some("data"), Some(3)), "{set}");
    assert_eq!(set["pending"], "2 replicas will be added, one after the other", "{set}");
    let growing = settle(&pool, "data", 3, &process)?;
    pool.json(&["volume", "set", "data", "--replicas", "2"])?;
    let shrinking = settle(&pool, "data", 2, &process)?;
    eprintln!("writes waited {growing:?} at most while replicas came, and {shrinking:?} while one went");
    ensure!(growing.max(shrinking) < PAUSE_MAX, "writes waited {growing:?} and {shrinking:?}");
    assert_eq!(pool.vm("web")?["disks"][0], "data", "its VM knows it by its new name");
    pool.poolctl(&["volume", "show", "web-disk"])?.expect_code(3)?;

    // Kill the VM's host, and check that the other replica holds every write that was acknowledged to the guest.
    let last = machine::probe(&process)?;
    ensure!(last.boots == 1 && last.errors.is_empty(), "{last:?}");
    pool.host_named(&home)?.kill9_host()?;
    let booted = pool.wait_probe("web", PATIENCE, "boots elsewhere", |now| now.boots >= 1 && now.beat > 0)?;
    ensure!(booted.disk_counter >= last.acked && booted.verified > 0, "{last:?}, then {booted:?}");
    assert_ne!(pool.vm_host("web")?, home);
    Ok(())
}

/// Returns the named link of a network namespace, if it exists.
fn link(namespace: &str, name: &str) -> Result<Option<Value>> {
    Ok(links(namespace)?.into_iter().find(|link| link["ifname"] == name))
}

#[test]
fn a_network_is_changed_without_cutting_off_a_guest() -> Result<()> {
    let _turn = in_turn();
    skip::require(skip::Need::Root);
    let pool = Pool::builder().hosts(1).network(Network::Namespaces).timing(Timing::Fast).start()?;
    pool.connect_guests()?;
    pool.import_probe()?;
    let (host, _) = pool.namespaces(0)?;
    let number = |net: &Value| net["id"].as_str().unwrap_or_default().trim_start_matches("net-").to_owned();
    let lab = pool.json(&["net", "create", "lab", "--nat", "10.8.0.0/24", "--dns", "10.8.0.1"])?;
    let machine = ["--vcpus", "1", "--memory", "64MiB", "--kernel", "probe", "--cmdline", "wss=2M net=1"];
    pool.json(&[&["vm", "create", "web", "--net", "lab"][..], &machine].concat())?;
    pool.start_vm("web", None)?;
    pool.wait_probe("web", PATIENCE, "has its address", |now| now.address == "10.8.0.2")?;

    let refused = pool.poolctl(&["network", "set", "lab", "--subnet", "10.9.0.0/24"])?.expect_code(4)?;
    ensure!(refused.stderr.contains("poolctl vm stop web"), "{}", refused.stderr);
    let set = pool.json(&["net", "set", "lab", "--name", "demo", "--dns", "9.9.9.9"])?;
    assert_eq!((&set["dns"][0], &set["pending_vms"][0]), (&"9.9.9.9".into(), &"web".into()), "{set}");
    pool.json(&["vm", "stop", "web"])?;
    let set = pool.json(&["net", "set", "demo", "--subnet", "10.9.0.0/24"])?;
    assert_eq!(
        (set["gateway"].as_str(), set["pending_vms"].as_array().map(Vec::len)),
        (Some("10.9.0.1"), Some(0))
    );
    let bridge = format!("pnet{}", number(&lab));
    wait_for(PATIENCE, "the host has the new gateway and not the old one", || {
        let link = link(&host, &bridge)?.context("the bridge stays")?;
        let found = link["addr_info"].as_array().into_iter().flatten();
        let found: Vec<&Value> = found.filter(|it| it["family"] == "inet").map(|it| &it["local"]).collect();
        Ok(found == ["10.9.0.1"])
    })?;
    pool.start_vm("web", None)?;
    pool.wait_probe("web", PATIENCE, "has its new address", |now| now.address == "10.9.0.2")?;
    Ok(())
}

#[test]
fn a_group_gets_another_rule_with_its_hosts_at_once() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    pool.json(&["group", "create", "spread", "--rule", "apart"])?;
    let refused = pool.poolctl(&["group", "set", "spread", "--rule", "on-hosts"])?;
    ensure!(refused.code != 0 && refused.stderr.contains("number of hosts 0"), "{refused:?}");
    let set = ["group", "set", "spread", "--name", "licence", "--rule", "on-hosts", "--host", "h1"];
    let group = pool.json(&[&set[..], &["--strength", "should"]].concat())?;
    assert_eq!(
        (group["name"].as_str(), group["rule"].as_str()),
        (Some("licence"), Some("on-hosts")),
        "{group}"
    );
    assert_eq!((&group["strength"], &group["hosts"][0]), (&"should".into(), &"h1".into()), "{group}");
    let audit = pool.items(&["event", "audit"])?;
    ensure!(audit.iter().any(|record| record["action"] == "group.set"), "{audit:?}");
    Ok(())
}
