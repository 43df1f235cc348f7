//! Tests of `poolctl apply` on a running VM: its power state, and the prediction of the settings that need a reboot.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tests::wait::{PATIENCE, wait_for};
use tests::{Output, Pool, in_turn, pool::Timing, vms::PROBE_LIGHT};

fn apply(pool: &Pool, text: &str, options: &[&str]) -> Result<Output> {
    let file = pool.dir().join("f.yaml");
    std::fs::write(&file, text)?;
    pool.poolctl(&[&["apply", "-o", "json", "-f", &file.to_string_lossy()], options].concat())
}

fn pending(object: &Value) -> BTreeSet<&str> {
    object["pending"].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

#[test]
fn a_dry_run_names_the_settings_that_the_pool_then_reports_as_pending() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    pool.import_probe()?;
    for volume in ["a", "b", "c"] {
        pool.create_volume(volume, "16MiB", 1)?;
    }
    let web = |settings: &str| format!("{{kind: Vm, name: web, {settings}}}");
    let new =
        format!("vcpus: 1, memory: 64MiB, kernel: probe, cmdline: {PROBE_LIGHT}, disks: [a], power: running");
    apply(&pool, &web(&new), &[])?.ok()?;
    for (settings, count) in [
        ("ha: none, ha_priority: 7, freeze: off, stop_timeout: 1s, disk_size: 32MiB, disks: [b]", 0),
        ("vcpus: 2, memory: 96MiB, hostname: www, cmdline: quiet, cpu_profile: host", 5),
        ("vcpus: 1, memory: 64MiB, disks: [b, a]", 4),
        ("bus: mmio, disks: [a, b, c]", 5),
    ] {
        let step = &apply(&pool, &web(settings), &["--dry-run"])?.ok()?.json()?["items"][0];
        ensure!(step["action"] == "change" && pending(step).len() == count, "{step}");
        apply(&pool, &web(settings), &[])?.ok()?;
        wait_for(PATIENCE, settings, || Ok(pending(&pool.vm("web")?) == pending(step)))?;
    }
    let again = apply(&pool, &pool.vm("web")?.to_string(), &[])?.ok()?;
    ensure!(again.json()?["items"][0]["action"] == "unchanged" && again.stderr.is_empty(), "{again:?}");
    let pruned = apply(&pool, "{kind: Vm, name: db, vcpus: 1, memory: 64MiB}", &["--prune", "--all"])?
        .expect_code(4)?;
    ensure!(pruned.stderr.contains("VM_NOT_STOPPED") && pool.vm("db").is_err(), "{pruned:?}");

    pool.run("vm pause web")?;
    for power in ["running", "stopped"] {
        apply(&pool, &web(&format!("power: {power}")), &[])?.ok()?;
        assert_eq!(pool.vm("web")?["state"], power);
    }
    assert_eq!(pool.vm("web")?["disks"], json!(["a", "b", "c"]));
    Ok(())
}

#[test]
fn an_unlisted_disk_stays_in_the_guest_until_its_next_boot_unless_it_is_unplugged() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.import_probe()?;
    for volume in ["a", "b", "c", "d"] {
        pool.create_volume(volume, "16MiB", 1)?;
    }
    let web = |disks: &str| {
        format!(
            "{{kind: Vm, name: web, vcpus: 1, memory: 64MiB, kernel: probe, cmdline: {PROBE_LIGHT}, disks: [{disks}], power: running}}"
        )
    };
    let effect = |output: Output| anyhow::Ok(output.ok()?.json()?["items"][0]["fields"][0]["effect"].clone());
    let has_disks = |disks: Value| {
        wait_for(PATIENCE, &format!("the guest has {disks}"), || Ok(pool.vm("web")?["disks"] == disks))
    };
    apply(&pool, &web("a, b, c, d"), &[])?.ok()?;
    assert_eq!(effect(apply(&pool, &web("a, d"), &[])?)?, "reboot");
    assert_eq!(effect(apply(&pool, &web("a"), &["--unplug"])?)?, "hot-plug");
    // The probe guest ejects no disk. Force takes all that it has been asked to eject, and so shows which those are.
    pool.run("vm set web --remove-disk c --force")?;
    has_disks(json!(["a", "b"]))?;
    pool.run("vm migrate web")?;
    assert_eq!(pool.vm("web")?["disks"], json!(["a", "b"]));
    pool.run("vm reboot web --force")?;
    has_disks(json!(["a"]))?;

    apply(&pool, &web("a, b"), &[])?.ok()?;
    has_disks(json!(["a", "b"]))?;
    apply(&pool, &web("a"), &[])?.ok()?;
    pool.run("vm set web --force")?;
    has_disks(json!(["a"]))
}
