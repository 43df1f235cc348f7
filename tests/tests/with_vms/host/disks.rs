//! Tests of hosts with several disks: adding and removing disks under load, the failure of a single disk, and detecting
//! a wrong disk.

use anyhow::{Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use tests::disks::{SpareDisk, empty_folder, unmount, unmount_unused};
use tests::nbd::qemu_io;
use tests::pool_disks::{add, replicas, show, wait_problem, wait_up};
use tests::vms::PROBE_LIGHT;
use tests::wait::{PATIENCE, wait_for};
use tests::{Injection, Pool, in_turn, pool::Timing};

/// Size of each spare disk, far more than the tests write.
const DISK_BYTES: u64 = 4 << 30;

/// Creates a spare disk and a mount point for it.
fn disk(pool: &Pool, name: &str) -> Result<(SpareDisk, PathBuf)> {
    let point = pool.dir().join("mnt").join(name);
    fs::create_dir_all(&point)?;
    Ok((SpareDisk::new(pool.dir(), name, DISK_BYTES)?, point))
}

fn is_empty(folder: &Path) -> Result<bool> {
    Ok(fs::read_dir(folder)?.next().is_none())
}

/// Checks that the three replicas of a volume are on different hosts.
fn check_hosts(pool: &Pool, volume: &str) -> Result<()> {
    let shown = pool.json(&["volume", "show", volume])?;
    let mut hosts: Vec<&str> =
        shown["replicas"].as_array().into_iter().flatten().filter_map(|it| it["host"].as_str()).collect();
    hosts.sort_unstable();
    let all = hosts.len();
    hosts.dedup();
    ensure!(all == 3 && hosts.len() == 3, "{shown}");
    Ok(())
}

#[test]
fn a_disk_joins_a_running_host_gets_copies_and_leaves_while_a_guest_writes() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let (ssd, point) = disk(&pool, "ssd")?;
    let path = point.to_string_lossy().into_owned();
    let refused = pool.poolctl(&["disk", "add", "h1", &path])?.expect_code(4)?;
    ensure!(refused.stderr.contains("no disk is mounted") && is_empty(&point)?, "{}", refused.stderr);
    ssd.mount_at(&point)?;
    let name = add(&pool, "h1", &point)?;
    assert_eq!(add(&pool, "h1", &point)?, name, "it is so already");
    // Drain the host's first disk, so that its replicas are placed on the new disk.
    pool.json(&["disk", "remove", "h1"])?;
    assert_eq!(show(&pool, "h1")?["state"], "unused");
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some("h1"))?;
    pool.wait_probe("web", PATIENCE, "writes", |now| now.acked >= 10)?;
    assert_eq!((replicas(&pool, &name)?, replicas(&pool, "h1")?), (1, 0));
    check_hosts(&pool, "web-disk")?;

    pool.json(&["disk", "use", "h1"])?;
    pool.json(&["disk", "remove", &name])?;
    pool.poolctl(&["disk", "show", &name])?.expect_code(3)?;
    assert_eq!(replicas(&pool, "h1")?, 1);
    pool.wait_in_sync("web-disk", 3, PATIENCE)?;
    check_hosts(&pool, "web-disk")?;
    let last = pool.wait_beats("web", 3, PATIENCE)?;
    ensure!(last.errors.is_empty() && last.boots == 1, "{last:?}");
    wait_for(PATIENCE, "the disk can be used for something else", || is_empty(&point))?;
    wait_for(PATIENCE, "the disk can be unmounted", || Ok(unmount_unused(&point).is_ok()))
}

#[test]
fn a_disk_breaks_alone_and_is_replaced() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).injection(Injection::Faults).start()?;
    // If the machine's disk is fuller than a spare one, the balancer would move replicas while this test counts them.
    pool.json(&["pool", "set", "disk-balance=off"])?;
    pool.create_volume("other", "16MiB", 3)?;
    let (ssd, point) = disk(&pool, "ssd")?;
    ssd.mount_at(&point)?;
    let name = add(&pool, "h1", &point)?;
    // Create a volume. Its replica on h1 must go to the new disk, which has more free space or fewer replicas than h1's
    // first disk.
    pool.create_volume("data", "64MiB", 3)?;
    assert_eq!((replicas(&pool, &name)?, replicas(&pool, "h1")?), (1, 1));
    let uri = pool.serve_nbd("data", "h2")?;
    qemu_io(&uri, &["write -P 0x5a 0 16M", "flush"])?;
    let daemon = pool.host(0).daemon();

    pool.host(0).inject(&format!("disk-at {} fail-syncs", point.display()))?;
    qemu_io(&uri, &["write -P 0x5b 16M 16M", "flush"])?;
    wait_problem(&pool, &name, "Input/output error")?;
    pool.wait_in_sync("other", 3, PATIENCE)?;
    assert_eq!(pool.host(0).daemon(), daemon, "the daemon ended with the disk");
    let other = pool.serve_nbd("other", "h1")?;
    qemu_io(&other, &["write -P 0x77 0 1M", "flush"])?;

    // Replace the failed disk with an empty one.
    unmount(&point)?;
    pool.host(0).inject(&format!("disk-at {} clear", point.display()))?;
    wait_problem(&pool, &name, "no disk is mounted")?;
    let (new, _) = disk(&pool, "new")?;
    new.mount_at(&point)?;
    wait_problem(&pool, &name, "is empty")?;
    ensure!(is_empty(&point)?, "a disk was filled that nobody has added");
    pool.json(&["disk", "replace", &name, "--allow-volatile"])?;
    wait_up(&pool, &name)?;
    pool.wait_in_sync("data", 3, PATIENCE)?;
    check_hosts(&pool, "data")?;
    // Create a new volume to check that the new disk receives replicas. The old volume can't show this, since its
    // replica may have been rebuilt on the host's other disk.
    pool.create_volume("later", "16MiB", 3)?;
    ensure!(replicas(&pool, &name)? >= 1, "nothing comes to the new disk");
    qemu_io(&uri, &["read -P 0x5a 0 16M", "read -P 0x5b 16M 16M"]).map(drop)
}

#[test]
fn a_disk_that_is_not_mounted_or_another_one_is_named_and_never_served() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    let (one, first) = disk(&pool, "one")?;
    let (two, second) = disk(&pool, "two")?;
    one.mount_at(&first)?;
    two.mount_at(&second)?;
    let names = (add(&pool, "h1", &first)?, add(&pool, "h2", &second)?);
    for host in ["h1", "h2"] {
        pool.json(&["disk", "remove", host])?;
    }
    let (content, file) = (vec![0xa5; 2 << 20], pool.dir().join("data.raw"));
    fs::write(&file, &content)?;
    pool.poolctl(&["volume", "import", "data", &file.to_string_lossy(), "--replicas", "1"])?.ok()?;
    let ((name, point), host) = match replicas(&pool, &names.0)? {
        1 => ((&names.0, &first), pool.host(0)),
        _ => ((&names.1, &second), pool.host(1)),
    };
    let (right, wrong) = if host.name() == "h1" { (&one, &two) } else { (&two, &one) };
    let exported = pool.dir().join("data.out");
    let export = || pool.poolctl(&["volume", "export", "data", &exported.to_string_lossy()]);

    // Mount another disk in place of the one in use. The store's remaining writes must not reach the newly mounted
    // disk.
    let (other, _) = disk(&pool, "other")?;
    let checkpoints = other.content().join("checkpoints");
    fs::create_dir(&checkpoints)?;
    unmount(point)?;
    other.mount_at(point)?;
    wait_problem(&pool, name, "holds `checkpoints`")?;
    ensure!(is_empty(&checkpoints)?, "a checkpoint was written to another disk");
    unmount(point)?;
    right.mount_at(point)?;
    wait_up(&pool, name)?;

    // Unmount the disk while it is in use, and restart the daemon with the disk still missing.
    unmount(point)?;
    wait_problem(&pool, name, "unmounted")?;
    host.restart_daemon()?;
    wait_problem(&pool, name, "no disk is mounted")?;
    export()?.expect_code(4)?;
    ensure!(is_empty(point)?, "a mount point was filled");
    // Mount another host's disk at the missing disk's mount point.
    wrong.mount_at(point)?;
    wait_problem(&pool, name, "another one: it belongs to disk h")?;
    export()?.expect_code(4)?;
    unmount(point)?;
    right.mount_at(point)?;
    wait_up(&pool, name)?;
    wait_for(PATIENCE, "the volume is back", || {
        Ok(pool.json(&["volume", "show", "data"])?["health"] != "unavailable")
    })?;
    export()?.ok()?;
    ensure!(fs::read(exported)? == content, "the volume is not what it was");
    // Delete all files on the disk. It must be marked failed, because later writes would be lost when the daemon exits.
    empty_folder(point)?;
    wait_problem(&pool, name, "is empty")
}
