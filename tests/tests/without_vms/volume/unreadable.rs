//! Tests of blocks that no replica can read, and of a stuck resync: the pool reports both, and an export can still save
//! the remaining data.

use super::segments::flip_bits;
use anyhow::Result;
use serde_json::{Value, json};
use std::fs;
use tests::nbd::{qemu_io, tool};
use tests::wait::{PATIENCE, wait_for};
use tests::{DiskKind, Pool, in_turn, pool::Timing};

const BLOCK: usize = 4096;
const MIB: usize = 1 << 20;

/// Byte range of the damaged blocks: the second and third block of the second MiB.
const DAMAGED: std::ops::Range<usize> = MIB + BLOCK..MIB + 3 * BLOCK;

/// Imports the volume `data` with one replica, snapshots it and corrupts it. Returns its contents with zeros in the
/// damaged blocks.
fn damaged_volume(pool: &Pool) -> Result<Vec<u8>> {
    let (file, mut content) = (pool.dir().join("in.raw"), vec![0x11; 2 * MIB]);
    content[DAMAGED].fill(0x5a);
    fs::write(&file, &content)?;
    pool.json(&["volume", "import", "data", &file.to_string_lossy(), "--replicas", "1"])?;
    pool.json(&["volume", "snapshot", "data", "gold"])?;
    pool.hosts().iter().try_for_each(|host| flip_bits(host, 0x5a, 2))?;
    content[DAMAGED].fill(0);
    Ok(content)
}

fn damage(pool: &Pool, volume: &str) -> Result<Value> {
    Ok(pool.json(&["volume", "show", volume])?["damage"].clone())
}

fn has_alert(pool: &Pool, word: &str, text: &str) -> Result<bool> {
    let says = |alert: &Value| alert["message"].as_str().is_some_and(|message| message.contains(text));
    Ok(pool.items(&["alert", "list"])?.iter().any(|alert| alert["alert"] == word && says(alert)))
}

#[test]
fn damage_is_reported_until_it_is_overwritten_and_exports_skip_only_the_damaged_blocks() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let expected = damaged_volume(&pool)?;
    let path = |name: &str| pool.dir().join(name).display().to_string();

    let refused = pool.poolctl(&["volume", "export", "data", &path("none.raw")])?;
    assert!(refused.stderr.contains("--skip-damaged"), "{}", refused.stderr);
    assert!(refused.code == 1 && !fs::exists(path("none.raw"))?);
    pool.poolctl(&["volume", "health"])?.expect_code(4)?;

    let range = format!("skipped damaged bytes {}-{}", DAMAGED.start, DAMAGED.end - 1);
    for (file, option) in [("now.raw", &[][..]), ("gold.raw", &["--snapshot", "gold"])] {
        let export = ["volume", "export", "data", &path(file), "--skip-damaged"];
        let skipped = pool.poolctl(&[&export, option].concat())?.expect_code(1)?;
        assert!(skipped.stderr.contains(&range), "{}", skipped.stderr);
        assert!(fs::read(path(file))? == expected, "{file} differs");
    }
    pool.json(&["vm", "create", "web", "--vcpus", "1", "--memory", "64MiB", "--disk", "data"])?;
    let skipped =
        pool.poolctl(&["vm", "export", "web", &path("web.ova"), "--skip-damaged"])?.expect_code(1)?;
    assert!(skipped.stderr.contains(&range), "{}", skipped.stderr);
    tool("tar", &["-xf", &path("web.ova"), "-C", &path(""), "web-disk1.vmdk"])?;
    tool("qemu-img", &["compare", "-F", "raw", &path("web-disk1.vmdk"), &path("now.raw")])?;

    let ranges = json!([{ "offset": DAMAGED.start, "length": DAMAGED.len() }]);
    let found = damage(&pool, "data")?;
    assert_eq!(
        (&found["blocks"], &found["ranges"], &found["snapshots"]),
        (&2.into(), &ranges, &json!(["gold"]))
    );
    let explained = pool.poolctl(&["volume", "explain", "data"])?.ok()?.stdout;
    assert!(explained.contains("is damaged") && explained.contains("2 blocks"), "{explained}");
    pool.json(&["volume", "clone", "data@gold", "twin"])?;
    assert_eq!(damage(&pool, "twin")?["ranges"], ranges, "a linked clone shares the damage");
    pool.json(&["volume", "delete", "twin"])?;

    // Overwrite the damaged blocks through a new owner that has never read them, and stop that owner at once. The pool
    // must still clear them from its damage record.
    let uri = pool.serve_nbd("data", "h1")?;
    qemu_io(&uri, &[&format!("write {} {}", DAMAGED.start, DAMAGED.len())])?;
    pool.json(&["volume", "nbd", "data", "--stop"])?;
    let found = damage(&pool, "data")?;
    assert_eq!((&found["blocks"], &found["snapshots"]), (&0.into(), &json!(["gold"])));
    pool.json(&["snapshot", "delete", "data@gold"])?;
    pool.poolctl(&["volume", "health"])?.expect_code(0)?;
    pool.poolctl(&["volume", "export", "data", &path("whole.raw"), "--skip-damaged"])?.expect_code(0)?;
    Ok(())
}

#[test]
fn damage_ends_when_it_is_discarded_right_after_a_new_owner_has_found_it() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    damaged_volume(&pool)?;
    pool.json(&["snapshot", "delete", "data@gold"])?;
    pool.poolctl(&["volume", "scrub", "data"])?.expect_code(1)?;
    assert_eq!(damage(&pool, "data")?["blocks"], 2);
    let failed_reads =
        || anyhow::Ok(fs::read_to_string(pool.host(0).log_path())?.matches("can't be read").count());
    wait_for(PATIENCE, "the volume to close", || Ok(pool.json(&["volume", "show", "data"])?["owner"] == ""))?;
    let before = failed_reads()?;
    let uri = pool.serve_nbd("data", "h1")?;
    // The discard must come before the daemon next looks at the owner's list of unreadable blocks.
    wait_for(PATIENCE, "the new owner's check", || Ok(failed_reads()? >= before + 2))?;
    qemu_io(&uri, &[&format!("discard {} {}", DAMAGED.start, DAMAGED.len())])?;
    wait_for(PATIENCE, "the end of the damage", || Ok(damage(&pool, "data")?.is_null()))
}

#[test]
#[ignore = "a new leader raises alerts only after seconds: `cargo xtask test --long`"]
fn a_failed_scrub_raises_an_alert_that_outlasts_a_restart_and_ends_with_the_damage() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    damaged_volume(&pool)?;
    pool.poolctl(&["volume", "scrub", "data"])?.expect_code(1)?;
    assert_eq!(damage(&pool, "data")?["blocks"], 2);
    let host = pool.host(0);
    host.configure_metrics()?;
    host.kill9_host()?;
    host.start_daemon()?;
    pool.wait_hosts_up()?;
    wait_for(PATIENCE, "the alert", || has_alert(&pool, "volume-damaged", "2 blocks"))?;
    assert_eq!(host.metric("pool_volume_unreadable_blocks{volume=\"data\"}")?, Some(2));
    pool.json(&["snapshot", "delete", "data@gold"])?;
    let uri = pool.serve_nbd("data", "h1")?;
    qemu_io(&uri, &[&format!("discard {} {}", DAMAGED.start, DAMAGED.len())])?;
    wait_for(PATIENCE, "its end while the volume is open", || Ok(!has_alert(&pool, "volume-damaged", "")?))?;
    pool.poolctl(&["volume", "health"])?.expect_code(0).map(drop)
}

#[test]
#[ignore = "fills a disk, and waits for an alert: `cargo xtask test --long`"]
fn a_removal_whose_target_is_full_says_so_and_continues_when_there_is_space() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).disk(DiskKind::Memory, 1200 << 20).start()?;
    let file = pool.dir().join("in.raw");
    fs::write(&file, vec![0x11; 256 * MIB])?;
    let volume = pool.json(&["volume", "import", "data", &file.to_string_lossy(), "--replicas", "1"])?;
    let source = volume["replicas"][0]["host"].as_str().unwrap_or_default();
    let target = pool.host_besides(&[source])?.data_dir();
    // Fill the target disk so that it is still chosen for a replica but can't hold all of the data.
    let space = nix::sys::statvfs::statvfs(target)?;
    let bytes = (space.blocks_available() - space.blocks() * 18 / 100) * space.fragment_size();
    let ballast = target.join("ballast");
    tool("fallocate", &["-l", &bytes.to_string(), &ballast.to_string_lossy()])?;

    let task = pool.json(&["disk", "remove", source, "--async"])?;
    let id = task["id"].as_str().unwrap_or_default();
    let full = "its disk is full";
    wait_for(PATIENCE, "the alert", || has_alert(&pool, "task-waiting", full))?;
    for command in [&["task", "show", id][..], &["task", "list"], &["volume", "explain", "data"]] {
        let shown = pool.poolctl(command)?.ok()?.stdout;
        assert!(shown.contains(full) && !shown.contains(" is brought up to date"), "{shown}");
    }
    let waited = pool.poolctl(&["--timeout", "8s", "task", "wait", id])?.expect_code(6)?;
    assert!(waited.stderr.contains(full), "{}", waited.stderr);
    fs::remove_file(ballast)?;
    pool.json(&["task", "wait", id])?;
    wait_for(PATIENCE, "the end of the alert", || Ok(!has_alert(&pool, "task-waiting", "")?))
}
