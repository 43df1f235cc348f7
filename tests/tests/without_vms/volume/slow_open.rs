//! Tests of a daemon whose first block store takes long to open.

use anyhow::{Context, Result};
use nix::sys::{signal::Signal, stat::Mode};
use std::fs;
use tests::nbd::qemu_io;
use tests::wait::{PATIENCE, wait_for, wait_until};
use tests::{Binaries, Host, Pool, in_turn};

/// Stops a daemon. Its store opens again only after a call of the returned function.
fn stop_and_block_store(host: &Host) -> Result<impl FnOnce() -> std::io::Result<()>> {
    let daemon = host.daemon().context("the daemon has ended")?;
    daemon.signal(Signal::SIGTERM)?;
    daemon.wait_gone(PATIENCE)?;
    // The store blocks on its checkpoint until the test writes it to the pipe.
    let path = host.data_dir().join("store/checkpoints/checkpoint");
    let checkpoint = fs::read(&path)?;
    fs::remove_file(&path)?;
    nix::unistd::mkfifo(&path, Mode::S_IRWXU)?;
    Ok(move || fs::write(path, checkpoint))
}

#[test]
fn a_restarted_daemon_holds_its_lease_while_its_store_opens() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(3).start()?;
    pool.create_volume("data", "16MiB", 3)?;
    let host = pool.host(1);
    let unblock = stop_and_block_store(host)?;
    host.restart_daemon()?;
    // A volume process serves only while its host has a lease.
    let uri = wait_until(PATIENCE, "h2 exports the volume", || Ok(pool.serve_nbd("data", "h2").ok()))?;
    qemu_io(&uri, &["write -P 0x11 0 1M"])?;
    wait_for(PATIENCE, "the volume lacks a replica", || {
        Ok(pool.json(&["volume", "show", "data"])?["health"] != "healthy")
    })?;
    unblock()?;
    pool.wait_in_sync("data", 3, PATIENCE)?;
    qemu_io(&uri, &["read -P 0x11 0 1M"]).map(drop)
}

#[test]
fn a_rebooted_leader_delays_no_election_while_its_store_opens() -> Result<()> {
    skip::require(skip::Need::Root);
    let _turn = in_turn();
    let (pool, poold) = (Pool::builder().hosts(3).start()?, Binaries::build()?.poold);
    pool.create_volume("data", "16MiB", 3)?;
    wait_for(PATIENCE, "three hosts vote", || Ok(pool.run("pool status")?["voters"][2].is_string()))?;
    let host = pool.leader()?;
    let unblock = stop_and_block_store(host)?;
    let logged = fs::read(host.log_path())?.len();
    host.boot(&poold)?;
    wait_for(PATIENCE, "another host leads", || Ok(pool.leader()?.name() != host.name()))?;
    unblock()?;
    let log = fs::read_to_string(host.log_path())?.split_off(logged);
    assert!(!log.contains("stepping down"), "it has acted as the leader:\n{log}");
    pool.wait_in_sync("data", 3, PATIENCE)
}
