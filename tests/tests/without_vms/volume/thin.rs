//! Tests of thin provisioning: discarding unwritten space uses no space, and a full disk recovers.

use anyhow::{Result, ensure};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use tests::disks::SpareDisk;
use tests::nbd::qemu_io;
use tests::pool_disks::{add, replicas};
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, pool::Timing};

/// Disk size, slightly above the minimum that the pool accepts.
const DISK_BYTES: u64 = 1100 << 20;

/// Returns the allocated size in bytes of all files below a directory.
fn allocated(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(dir)? {
        // Skip temporary files that have disappeared since the listing.
        let Ok((path, file)) = entry.and_then(|entry| Ok((entry.path(), entry.metadata()?))) else {
            continue;
        };
        bytes += if file.is_dir() { allocated(&path)? } else { file.blocks() * 512 };
    }
    Ok(bytes)
}

fn segments(disk: &Path) -> Result<usize> {
    let files = fs::read_dir(disk.join("segments"))?.flatten();
    Ok(files.filter(|file| file.path().extension().is_some_and(|extension| extension == "seg")).count())
}

/// Fills the file system completely, as another program might.
fn fill(disk: &SpareDisk) -> Result<()> {
    let file = File::options().write(true).create(true).truncate(false).open(disk.content().join("other"))?;
    for step in [16 << 20, 1 << 20, 4096] {
        while nix::fcntl::posix_fallocate(&file, file.metadata()?.len().try_into()?, step).is_ok() {}
    }
    Ok(())
}

#[test]
fn each_command_that_creates_a_disk_warns_if_it_can_never_fit() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).start()?;
    for (line, disk) in [
        ("volume create data --size 60TiB", "data"),
        ("vm create web --vcpus 1 --memory 64MiB --disk 60TiB", "web-disk0"),
        ("vm set web --add-disk 60TiB", "web-disk1"),
    ] {
        let stderr = pool.poolctl(&Vec::from_iter(line.split(' ')))?.ok()?.stderr;
        ensure!(stderr.lines().any(|it| it.contains(disk) && it.contains("never hold")), "{line}: {stderr}");
    }
    Ok(())
}

#[test]
fn discarding_an_empty_tebibyte_takes_no_space() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    pool.create_volume("thin", "1TiB", 1)?;
    let uri = pool.serve_nbd("thin", "h1")?;
    let before = allocated(pool.host(0).data_dir())?;
    let discards: Vec<String> = (0..1024).map(|gibibyte| format!("discard -q {gibibyte}G 1G")).collect();
    let mut commands: Vec<&str> = discards.iter().map(String::as_str).collect();
    commands.extend(["write -z -u 0 1G", "flush", "read -P 0 1023G 1M"]);
    qemu_io(&uri, &commands)?;
    let grown = allocated(pool.host(0).data_dir())?.saturating_sub(before);
    ensure!(grown < 16 << 20, "the data folder has grown by {grown} bytes");
    Ok(())
}

#[test]
#[ignore = "fills a disk; unit tests of `storage` show the same without daemons: `cargo xtask test --long`"]
fn a_disk_without_a_free_block_recovers_by_each_way_of_deleting() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let (disk, point) = (SpareDisk::new(pool.dir(), "small", DISK_BYTES)?, pool.dir().join("small"));
    disk.mount_at(&point)?;
    let name = add(&pool, "h1", &point)?;
    pool.json(&["disk", "remove", "h1"])?;
    for volume in ["deleted", "kept", "discarded"] {
        pool.create_volume(volume, "2GiB", 1)?;
    }
    let (kept, discarded) = (pool.serve_nbd("kept", "h1")?, pool.serve_nbd("discarded", "h1")?);
    qemu_io(&pool.serve_nbd("deleted", "h1")?, &["write -P 1 0 320M", "flush"])?;
    pool.json(&["volume", "nbd", "deleted", "--stop"])?;
    qemu_io(&kept, &["write -P 2 0 192M"])?;
    pool.json(&["volume", "snapshot", "kept", "old"])?;
    qemu_io(&kept, &["discard 0 192M", "write -P 3 0 8M", "flush"])?;
    let refused = qemu_io(&discarded, &["write -P 4 0 1G"]).err().map(|error| format!("{error:#}"));
    ensure!(refused.as_ref().is_some_and(|error| error.contains("No space")), "{refused:?}");

    let frees_space = |what: &str, act: &dyn Fn() -> Result<()>| {
        fill(&disk)?;
        let before = segments(&point)?;
        act()?;
        wait_for(PATIENCE, &format!("{what} frees space"), || Ok(segments(&point)? + 2 <= before))
    };
    frees_space("deleting a snapshot", &|| pool.json(&["snapshot", "delete", "kept@old"]).map(drop))?;
    frees_space("discarding", &|| qemu_io(&discarded, &["discard 0 1G", "flush"]).map(drop))?;
    frees_space("deleting a volume after a restart", &|| {
        pool.host(0).restart_daemon()?;
        pool.wait_hosts_up()?;
        pool.json(&["volume", "delete", "deleted"]).map(drop)
    })?;

    fill(&disk)?;
    pool.json(&["disk", "use", "h1"])?;
    pool.json(&["disk", "remove", &name])?;
    assert_eq!(replicas(&pool, "h1")?, 2);
    qemu_io(&kept, &["read -P 3 0 8M", "read -P 0 8M 184M", "write -P 5 0 1M"]).map(drop)
}
