//! Tests of host addresses: addresses that appear late, that change on one or all hosts, and separate networks for
//! storage and live migration.

use anyhow::{Context, Result, ensure};
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;
use tests::fabric::ip;
use tests::vms::PROBE_LIGHT;
use tests::wait::wait_for;
use tests::{Host, Network, Pool, VmSpec, in_turn, pool::Timing};

/// Timeout for hosts to reconnect and replicas to resync, on two busy cores.
const SOON: Duration = Duration::from_secs(120);

fn wait_at(pool: &Pool, host: &str, address: SocketAddr) -> Result<()> {
    wait_for(SOON, &format!("{host} is up at {address}"), || {
        let host = pool.json(&["host", "show", host])?;
        Ok(host["state"] == "up" && host["address"] == address.to_string())
    })
}

#[test]
fn one_host_moves_and_then_all_of_them_and_no_data_is_lost() -> Result<()> {
    let _turn = in_turn();
    // Prepare four spare hosts that never join the pool; the test only needs their unused addresses.
    let pool = Pool::builder().spares(4).timing(Timing::Fast).start()?;
    pool.create_volume("data", "16MiB", 3)?;
    let free: Vec<SocketAddr> = pool.spares().iter().map(Host::address).collect();
    let moved = pool.host(2);
    moved.kill9_host()?;
    pool.create_volume("meanwhile", "16MiB", 2)?;
    moved.configure("listen", free[0].to_string())?;
    moved.start_daemon()?;
    wait_at(&pool, "h3", free[0])?;

    let old = [pool.host(0).address(), pool.host(1).address(), free[0]];
    for host in &pool.hosts()[..3] {
        host.kill9_host()?;
    }
    let words: Vec<String> = (1..4).map(|at| format!("h{at}={}", free[at])).collect();
    for host in &pool.hosts()[..3] {
        let data = host.data_dir().to_str().context("a path of text")?;
        let unknown =
            pool.poold_at(host.index(), &["readdress", "--data", data, "h9=127.0.0.9"])?.expect_code(4)?;
        ensure!(unknown.stderr.contains("its hosts are h1, h2, h3"), "{unknown:?}");
        let mut arguments = vec!["readdress", "--data", data];
        arguments.extend(words.iter().map(String::as_str));
        pool.poold_at(host.index(), &arguments)?.ok()?;
    }
    let config = pool.admin_config();
    let text = fs::read_to_string(&config)?;
    fs::write(
        &config,
        (0..3).fold(text, |text, at| text.replace(&old[at].to_string(), &free[at + 1].to_string())),
    )?;
    for host in &pool.hosts()[..3] {
        host.start_daemon()?;
    }
    for (at, address) in free.iter().enumerate().skip(1) {
        wait_at(&pool, &format!("h{at}"), *address)?;
    }
    pool.wait_in_sync("data", 3, SOON)?;
    pool.wait_in_sync("meanwhile", 2, SOON)?;
    pool.create_volume("afterwards", "16MiB", 3)?;
    // The `moved` file, in which a host notes the changed addresses, is deleted once the pool state records them.
    wait_for(SOON, "the note is gone", || Ok(!pool.host(0).data_dir().join("moved").exists()))
}

#[test]
fn storage_and_moves_have_addresses_and_ports_of_their_own() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).spares(4).timing(Timing::Fast).start()?;
    let free: Vec<SocketAddr> = pool.spares().iter().map(Host::address).collect();
    for (at, host) in pool.hosts()[..2].iter().enumerate() {
        host.configure("storage_address", free[at].to_string())?;
        host.configure("migration_address", free[at + 2].ip().to_string())?;
        host.configure("migration_ports", "50000-50031")?;
        host.restart_daemon()?;
    }
    wait_for(SOON, "the pool knows the addresses", || {
        let host = pool.json(&["host", "show", "h2"])?;
        Ok(host["storage_address"] == free[1].to_string() && host["migration_ports"] == "50000-50031")
    })?;
    pool.import_probe()?;
    pool.create_volume("disk", "16MiB", 2)?;
    let disks: &[&str] = &["disk"];
    pool.create_vm(&VmSpec { name: "web", memory: "64MiB", disks, cmdline: PROBE_LIGHT, ha: "restart" })?;
    pool.start_vm("web", Some("h1"))?;
    pool.wait_probe("web", SOON, "writes", |now| now.acked > 0)?;
    pool.wait_in_sync("disk", 2, SOON)?;
    pool.json(&["vm", "migrate", "web", "--to", "h2"])?;
    let log = pool.vm_process("web")?.log()?;
    let expected = format!("address={}:500", free[3].ip());
    ensure!(log.contains(&expected), "{expected} is not in the log of the target: {log}");
    Ok(())
}

#[test]
fn a_host_waits_for_an_address_that_comes_late() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).network(Network::Namespaces).timing(Timing::Fast).start()?;
    let (namespace, _) = pool.namespaces(0)?;
    let address = |change: &str| ip(&["-n", &namespace, "addr", change, "10.99.0.1/24", "dev", "eth0"]);
    let host = pool.host(0);
    host.kill9_daemon()?;
    address("del")?;
    host.start_daemon()?;
    wait_for(SOON, "it says what it waits for", || {
        Ok(host.log_tail().contains("does not have the address 10.99.0.1 yet"))
    })?;
    ensure!(host.daemon().is_some(), "it has given up");
    address("add")?;
    wait_at(&pool, "h1", host.address())
}
