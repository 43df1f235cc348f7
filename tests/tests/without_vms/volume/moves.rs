//! Tests of replicas that move between disks, by command and because a disk fills.

use anyhow::Result;
use std::fs;
use std::path::PathBuf;
use tests::disks::SpareDisk;
use tests::nbd::qemu_io;
use tests::pool_disks::{add, replicas, wait_up};
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, pool::Timing};

fn mount_disk(pool: &Pool, name: &str) -> Result<(SpareDisk, PathBuf)> {
    let (disk, point) = (SpareDisk::new(pool.dir(), name, 1 << 30)?, pool.dir().join("mnt").join(name));
    fs::create_dir_all(&point)?;
    disk.mount_at(&point)?;
    Ok((disk, point))
}

fn add_disk(pool: &Pool, name: &str) -> Result<(SpareDisk, String)> {
    let (disk, point) = mount_disk(pool, name)?;
    Ok((disk, add(pool, "h1", &point)?))
}

#[test]
fn the_only_replica_of_an_open_volume_moves_to_another_host_and_back_with_its_snapshot() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.create_volume("data", "16MiB", 1)?;
    let [first, second] = if replicas(&pool, "h1")? == 1 { ["h1", "h2"] } else { ["h2", "h1"] };
    let uri = pool.serve_nbd("data", "h1")?;
    qemu_io(&uri, &["write -P 0x11 0 4M"])?;
    pool.json(&["volume", "snapshot", "data", "before"])?;
    for (from, to) in [(first, second), (second, first)] {
        let refused =
            pool.poolctl(&["volume", "move", "data", "--from", from, "--to", from])?.expect_code(4)?;
        assert!(refused.stderr.contains("has it already"), "{}", refused.stderr);
        pool.json(&["volume", "move", "data", "--from", from, "--to", to])?;
        assert_eq!((replicas(&pool, from)?, replicas(&pool, to)?), (0, 1));
        qemu_io(&uri, &["read -P 0x11 1M 3M", "write -P 0x22 0 1M"])?;
    }
    pool.json(&["volume", "clone", "data@before", "old"])?;
    qemu_io(&pool.serve_nbd("old", "h1")?, &["read -P 0x11 0 4M"]).map(drop)
}

#[test]
fn a_new_disk_takes_a_share_of_the_replicas() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let (_old, old) = add_disk(&pool, "old")?;
    pool.json(&["disk", "remove", "h1"])?;
    let mut uris = Vec::new();
    for name in ["a", "b"] {
        pool.create_volume(name, "80MiB", 1)?;
        let uri = pool.serve_nbd(name, "h1")?;
        qemu_io(&uri, &["write -P 0x11 0 80M"])?;
        uris.push(uri);
    }
    let (_new, new) = add_disk(&pool, "new")?;
    wait_for(PATIENCE, "one replica on each disk", || {
        Ok((replicas(&pool, &old)?, replicas(&pool, &new)?) == (1, 1))
    })?;
    assert_eq!(pool.json(&["pool", "set", "disk-balance=off"])?["disk_balance"], false);
    uris.iter().try_for_each(|uri| qemu_io(uri, &["read -P 0x11 0 80M"]).map(drop))
}

#[test]
fn a_disk_can_be_added_as_soon_as_a_new_host_answers() -> Result<()> {
    let _turn = in_turn();
    let mut pool = Pool::builder().hosts(1).start()?;
    let (_disk, point) = mount_disk(&pool, "new")?;
    pool.add_host()?;
    wait_for(PATIENCE, "the pool has the disk", || {
        Ok(add(&pool, "h2", &point).is_ok() || pool.items(&["disk", "list"])?.len() == 3)
    })?;
    wait_up(&pool, &format!("h2:{}", point.display()))
}
