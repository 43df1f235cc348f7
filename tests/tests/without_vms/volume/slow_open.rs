//! Tests of a daemon whose first block store takes long to open.

use anyhow::{Context, Result};
use nix::sys::{signal::Signal, stat::Mode};
use std::fs;
use tests::nbd::qemu_io;
use tests::wait::{PATIENCE, wait_for, wait_until};
use tests::{Pool, in_turn};

#[test]
fn a_restarted_daemon_holds_its_lease_while_its_store_opens() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(3).start()?;
    pool.create_volume("data", "16MiB", 3)?;
    let host = pool.host(1);
    let daemon = host.daemon().context("the daemon has ended")?;
    daemon.signal(Signal::SIGTERM)?;
    daemon.wait_gone(PATIENCE)?;
    // The store blocks on its checkpoint until the test writes it to the pipe.
    let path = host.data_dir().join("store/checkpoints/checkpoint");
    let checkpoint = fs::read(&path)?;
    fs::remove_file(&path)?;
    nix::unistd::mkfifo(&path, Mode::S_IRWXU)?;
    host.restart_daemon()?;
    // A volume process serves only while its host has a lease.
    let uri = wait_until(PATIENCE, "h2 exports the volume", || Ok(pool.serve_nbd("data", "h2").ok()))?;
    qemu_io(&uri, &["write -P 0x11 0 1M"])?;
    wait_for(PATIENCE, "the volume lacks a replica", || {
        Ok(pool.json(&["volume", "show", "data"])?["health"] != "healthy")
    })?;
    fs::write(&path, checkpoint)?;
    pool.wait_in_sync("data", 3, PATIENCE)?;
    qemu_io(&uri, &["read -P 0x11 0 1M"]).map(drop)
}
