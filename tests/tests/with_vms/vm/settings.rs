//! Tests of changing a running VM's settings: they show as pending, survive a live migration, and take effect at the
//! next boot.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tests::vms::{BOOT_DEADLINE, PROBE_LIGHT};
use tests::{Pool, in_turn, pool::Timing, wait::wait_for};

/// Returns the vCPU count, memory size and disks that the running VM process reports.
fn machine(pool: &Pool, name: &str) -> Result<(usize, u64, Vec<String>)> {
    let stats = pool.json(&["vm", "stats", name, "--interval", "100ms"])?;
    let list = |key: &str| stats[key].as_array().cloned().with_context(|| format!("no {key}: {stats}"));
    let volume = |disk: &Value| disk["volume"].as_str().unwrap_or_default().to_owned();
    let disks = list("disks")?.iter().map(volume).collect();
    Ok((list("vcpus")?.len(), stats["memory_bytes"].as_u64().context("its memory")?, disks))
}

/// Tries to delete a volume and returns whether that succeeded. It fails while the volume is attached to a VM or
/// pending attachment.
fn is_free(pool: &Pool, volume: &str) -> Result<bool> {
    let deleted = pool.poolctl(&["volume", "delete", volume])?;
    // Exit code 4 means that the pool's state does not allow the request.
    assert!([0, 4].contains(&deleted.code), "{}", deleted.stderr);
    Ok(deleted.code == 0)
}

#[test]
fn a_running_vm_gets_another_size_and_other_disks_at_its_next_boot_and_another_name_at_once() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some("h1"))?;
    // Switch the VM to the MMIO bus, which has no hot-plug, so that a new disk appears only at the next boot.
    pool.json(&["vm", "set", "web", "--bus", "mmio"])?;
    pool.json(&["vm", "reboot", "web", "--force"])?;
    pool.create_volume("more", "16MiB", 2)?;
    let small = (1, 64 << 20, vec!["web-disk".to_owned()]);
    let large = (2, 96 << 20, vec!["web-disk".to_owned(), "more".to_owned()]);

    let set = ["vm", "set", "web", "--vcpus", "2", "--memory", "96MiB", "--add-disk", "more"];
    let vm = pool.json(&set)?;
    assert_eq!(vm["pending"], json!(["vcpus", "memory_bytes", "disks"]), "{vm}");
    assert_eq!((&vm["vcpus"], &vm["spec"]["vcpus"]), (&json!(1), &json!(2)), "{vm}");
    let shown = pool.poolctl(&["vm", "show", "web"])?.ok()?.stdout;
    assert!(shown.contains("vcpus 2; memory 96 MiB; disks web-disk,more"), "{shown}");
    assert_eq!(machine(&pool, "web")?, small);
    assert!(!is_free(&pool, "more")?, "it is to have it");

    // A live migration starts a new process but does not apply the pending settings.
    pool.json(&["vm", "migrate", "web", "--to", "h2"])?;
    assert_eq!((machine(&pool, "web")?, &pool.vm("web")?["pending"]), (small, &vm["pending"]));
    pool.json(&["vm", "reboot", "web", "--force"])?;
    assert_eq!((machine(&pool, "web")?, &pool.vm("web")?["pending"]), (large, &json!([])));
    pool.wait_probe("web", BOOT_DEADLINE, "boots again and writes", |now| now.beat > 0 && now.acked > 0)?;

    let vm = pool.json(&["vm", "set", "web", "--name", "www", "--remove-disk", "more"])?;
    assert_eq!((&vm["name"], &vm["pending"]), (&json!("www"), &json!(["disks"])), "{vm}");
    assert!(!is_free(&pool, "more")?, "its machine has it still");
    pool.json(&["vm", "stop", "www", "--force"])?;
    assert!(is_free(&pool, "more")?);
    pool.start_vm("www", None)?;
    assert_eq!(machine(&pool, "www")?, (2, 96 << 20, vec!["web-disk".to_owned()]));
    let now = pool.wait_probe("www", BOOT_DEADLINE, "finds its disk", |now| now.beat > 0 && now.acked > 0)?;
    assert!(now.errors.is_empty() && now.disk_counter > 0, "{now:?}");
    Ok(())
}

#[test]
fn a_disk_comes_and_goes_while_its_vm_runs_and_moves_with_it() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some("h1"))?;
    pool.create_volume("more", "16MiB", 2)?;
    let has_both = || {
        let disks = || Ok(machine(&pool, "web")?.2 == ["web-disk", "more"]);
        wait_for(BOOT_DEADLINE, "the machine has both disks", disks)
    };
    let vm = pool.json(&["vm", "set", "web", "--add-disk", "more"])?;
    assert_eq!((&vm["pending"], &vm["spec"]["bus"]), (&json!([]), &json!("pci")), "{vm}");
    has_both()?;
    pool.json(&["vm", "migrate", "web", "--to", "h2"])?;
    has_both()?;
    assert!(!is_free(&pool, "more")?);
    // The probe guest never releases a disk, so the hot-unplug needs `--force`.
    let vm = pool.json(&["vm", "set", "web", "--remove-disk", "more", "--force"])?;
    assert_eq!(vm["pending"], json!([]), "{vm}");
    assert!(is_free(&pool, "more")?);
    let now = pool.wait_probe("web", BOOT_DEADLINE, "goes on", |now| now.beat > 0 && now.acked > 0)?;
    assert!(now.errors.is_empty(), "{now:?}");
    Ok(())
}
