//! Tests of the migration of a q35 VM's memory as pages.

use super::live::{post_copy_outlasts_its_link, start_with_noise};
use anyhow::{Context as _, Result};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, pool::Timing};

fn pool() -> Result<Pool> {
    Pool::builder().timing(Timing::Default).emulated().start()
}

/// Migrates the VM, and waits until its guest has checked its whole working set on the target.
fn migrate(pool: &Pool, options: &str) -> Result<Value> {
    let record = pool.run(&format!("vm migrate web --policy must-finish {options}"))?;
    assert_eq!(record["outcome"], "done", "{record}");
    let before = pool.probe("web")?;
    let after = pool.wait_probe("web", PATIENCE, "two passes", |now| now.pass >= before.pass + 2)?;
    assert!(after.errors.is_empty() && after.boots == 1, "{after:?}");
    Ok(record)
}

fn number(value: &Value) -> Result<u64> {
    value.as_u64().with_context(|| format!("{value} is no number"))
}

fn wait_resident_below(pool: &Pool, mib: u64) -> Result<()> {
    wait_for(PATIENCE, "the unused memory is freed", || {
        Ok(number(&pool.run("vm stats web --interval 100ms")?["memory_resident_bytes"])? < mib << 20)
    })
}

#[test]
fn memory_is_compressed_and_verified_and_a_return_sends_only_changes() -> Result<()> {
    let _turn = in_turn();
    let pool = pool()?;
    start_with_noise(&pool, "256MiB", 32, "wss=4M rate=4M disk=1", "h1")?;
    let there = migrate(&pool, "--to h2 --bandwidth 20MiB --connections 3")?;
    assert!(there["memory_proved_fully"] == true && there["connections"] == 3, "{there}");
    assert!(number(&there["pages"]["compressed"])? > 0, "{there}");
    wait_for(PATIENCE, "the source has ended", || Ok(pool.host(0).vm_processes().is_empty()))?;
    let back = migrate(&pool, "--to h1 --bandwidth 20MiB")?;
    assert!(number(&back["bytes_sent"])? * 4 < number(&there["bytes_sent"])?, "{there} {back}");
    // QEMU has read all of the retained memory, and reads it again for each of these.
    wait_resident_below(&pool, 128)?;
    pool.run("vm snapshot web now --memory")?;
    wait_resident_below(&pool, 128)?;
    pool.run("vm suspend web")?;
    pool.run("vm resume web")?;
    wait_resident_below(&pool, 128)?;
    assert_eq!(migrate(&pool, "--connections 1")?["memory_proved"], true);
    Ok(())
}

#[test]
fn a_region_for_hot_plug_migrates_whichever_block_is_larger() -> Result<()> {
    let _turn = in_turn();
    let pool = pool()?;
    start_with_noise(&pool, "256MiB", 1, "wss=4M rate=4M disk=1", "h1")?;
    for max in ["384MiB", "1GiB"] {
        pool.run("vm stop web --force")?;
        pool.run(&format!("vm set web --memory-max {max}"))?;
        pool.start_vm("web", Some("h1"))?;
        pool.wait_beats("web", 2, PATIENCE)?;
        for to in ["--to h2", "--to h1"] {
            assert_eq!(migrate(&pool, to)?["memory_proved_fully"], true);
        }
    }
    Ok(())
}

#[test]
fn post_copy_waits_for_its_link_and_completes_the_memory() -> Result<()> {
    skip::require(skip::Need::Root);
    post_copy_outlasts_its_link(Pool::builder().emulated())
}

#[test]
fn an_unknown_ram_record_repeats_the_attempt_on_the_plain_stream() -> Result<()> {
    let _turn = in_turn();
    let pool = pool()?;
    // This QEMU writes a page that changes again as a difference.
    let (folder, qemu) =
        (pool.dir().join("qemu"), skip::tools::find("qemu-system-x86_64").context("no QEMU")?);
    let wrapper = folder.join("qemu-with-xbzrle");
    fs::create_dir(&folder)?;
    fs::write(
        &wrapper,
        format!("#!/bin/sh\nexec {} \"$@\" -global migration.x-xbzrle=on\n", qemu.display()),
    )?;
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
    pool.host(0).configure("qemu", wrapper.to_string_lossy())?;
    pool.host(0).restart_daemon()?;
    pool.wait_hosts_up()?;
    start_with_noise(&pool, "64MiB", 8, "wss=4M initrd=1 light=1 disk=1", "h1")?;
    let record = pool.run("vm migrate web --to h2 --bandwidth 8MiB")?;
    assert!(record["outcome"] == "done" && record["memory_proved"] == false, "{record}");
    assert_eq!(migrate(&pool, "--to h1")?["memory_proved"], true, "the other QEMU writes known records");
    Ok(())
}
