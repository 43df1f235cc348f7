//! Tests of the order and the progress of resyncs to one disk.

use anyhow::Result;
use serde_json::Value;
use tests::nbd::qemu_io;
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, pool::Timing};

fn resyncing(pool: &Pool, name: &str) -> Result<Value> {
    let volume = pool.json(&["volume", "show", name])?;
    let mut replicas = volume["replicas"].as_array().into_iter().flatten();
    Ok(replicas.find(|replica| !replica["sync"].is_null()).cloned().unwrap_or_default())
}

#[test]
fn the_time_left_includes_the_snapshots_that_are_still_to_be_copied() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.json(&["pool", "set", "resync-rate=1MiB"])?;
    pool.create_volume("data", "16MiB", 1)?;
    let uri = pool.serve_nbd("data", "h1")?;
    for name in ["first", "second"] {
        qemu_io(&uri, &["write -P 0x11 0 16M"])?;
        pool.json(&["volume", "snapshot", "data", name])?;
    }
    pool.json(&["volume", "set", "data", "--replicas", "2"])?;
    wait_for(PATIENCE, "more than one snapshot's 16 s are left", || {
        Ok(resyncing(&pool, "data")?["sync"]["remaining_ms"].as_u64() > Some(17_000))
    })
}

#[test]
fn an_open_volume_with_one_replica_overtakes_one_with_two() -> Result<()> {
    let _turn = in_turn();
    let mut pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.json(&["pool", "set", "resync-rate=12MiB", "disk-balance=off"])?;
    let mut uris = Vec::new();
    for (name, size, replicas) in [("two", "56M", 2), ("one", "64M", 1)] {
        pool.create_volume(name, "64MiB", replicas)?;
        let uri = pool.serve_nbd(name, "h1")?;
        qemu_io(&uri, &[&format!("write -P 0x11 0 {size}")])?;
        uris.push(uri);
    }
    pool.add_host()?;
    pool.wait_hosts_up()?;
    for (host, zone) in [("h1", "zone=old"), ("h2", "zone=old"), ("h3", "zone=new")] {
        pool.json(&["host", "label", host, zone])?;
    }
    pool.json(&["volume", "set", "one", "--replicas", "2"])?;
    pool.json(&["volume", "set", "two", "--replicas", "3"])?;
    pool.wait_in_sync("one", 2, PATIENCE)?;
    let waiting = resyncing(&pool, "two")?;
    assert!(waiting["used_bytes"].as_u64().is_some_and(|bytes| bytes < 48 << 20), "{waiting}");
    qemu_io(&uris[0], &["write -P 0x22 0 1M", "flush"])?;
    pool.json(&["pool", "set", "resync-rate=unlimited"])?;
    pool.wait_in_sync("two", 3, PATIENCE)
}
