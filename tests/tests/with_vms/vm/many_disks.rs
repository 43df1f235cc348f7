//! Tests a VM that fills all disk slots of the PCI bus.

use anyhow::{Result, ensure};
use tests::vms::{BOOT_DEADLINE, PROBE_LIGHT, VmSpec};
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, pool::Timing};

/// Starts the test guest as `web` with the disks `d1` to `d15`, and hot-plugs `d16`. `d17` is spare.
fn start_with_sixteen_disks(pool: &Pool) -> Result<Vec<String>> {
    pool.import_probe()?;
    let mut names: Vec<String> = (1..=17).map(|number| format!("d{number}")).collect();
    for name in &names {
        pool.json(&["volume", "create", name, "--size", "8MiB"])?;
    }
    let disks: Vec<&str> = names[..15].iter().map(String::as_str).collect();
    pool.create_vm(&VmSpec {
        name: "web",
        memory: "64MiB",
        disks: &disks,
        cmdline: PROBE_LIGHT,
        ha: "restart",
    })?;
    pool.start_vm("web", Some("h1"))?;
    pool.wait_probe("web", BOOT_DEADLINE, "boots and writes", |now| now.acked > 0)?;
    pool.json(&["vm", "set", "web", "--add-disk", "d16"])?;
    wait_for(PATIENCE, "the running VM has 16 disks", || {
        Ok(pool.vm("web")?["disks"].as_array().is_some_and(|disks| disks.len() == 16))
    })?;
    names.truncate(16);
    Ok(names)
}

#[test]
fn a_guest_boots_with_sixteen_disks_and_more_are_refused() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    start_with_sixteen_disks(&pool)?;
    for (change, words) in
        [(["--add-disk", "d17"], "17 is out of range (0 to 16)"), (["--bus", "mmio"], "--bus pci")]
    {
        let refused = pool.poolctl(&[&["vm", "set", "web"], &change[..]].concat())?;
        ensure!(refused.code != 0 && refused.stderr.contains(words), "{}", refused.stderr);
    }
    pool.json(&["vm", "stop", "web"])?;
    pool.start_vm("web", None)?;
    let booted = pool.wait_probe("web", BOOT_DEADLINE, "boots with all of them", |now| now.acked > 0)?;
    ensure!(booted.errors.is_empty(), "{booted:?}");
    Ok(())
}

#[test]
#[ignore = "takes 16 disks through every operation on a VM: `cargo xtask test --long`"]
fn sixteen_disks_migrate_and_are_snapshotted_suspended_cloned_and_exported() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let names = start_with_sixteen_disks(&pool)?;
    pool.json(&["vm", "migrate", "web", "--to", "h2"])?;
    pool.json(&["vm", "snapshot", "web", "all"])?;
    pool.json(&["vm", "suspend", "web"])?;
    pool.json(&["vm", "resume", "web"])?;
    let resumed = pool.wait_beats("web", 2, PATIENCE)?;
    ensure!(resumed.errors.is_empty(), "{resumed:?}");
    pool.json(&["vm", "stop", "web"])?;
    pool.json(&["vm", "revert", "web@all"])?;
    let archive = pool.dir().join("web.ova").to_string_lossy().into_owned();
    pool.json(&["vm", "export", "web", &archive])?;
    pool.json(&["vm", "import", &archive, "--name", "back"])?;
    pool.json(&["vm", "clone", "web", "twin"])?;
    for vm in ["back", "twin"] {
        ensure!(pool.vm(vm)?["disks"].as_array().is_some_and(|disks| disks.len() == 16), "{vm}");
    }
    // The guest writes to the first disk that it finds. Remove all other disks, so that it uses the one in the last
    // slot.
    let removals = names[..15].iter().flat_map(|name| ["--remove-disk", name]);
    pool.json(&["vm", "set", "web"].into_iter().chain(removals).collect::<Vec<_>>())?;
    pool.start_vm("web", None)?;
    pool.wait_probe("web", BOOT_DEADLINE, "writes to its last disk", |now| {
        now.acked > 0 && now.errors.is_empty()
    })?;
    Ok(())
}
