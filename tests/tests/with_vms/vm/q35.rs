//! Tests of q35 VMs in a pool. QEMU emulates the CPU, so that they take the same time on every machine.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use test_clients::machine;
use tests::vms::{BOOT_DEADLINE, PROBE_IMAGE, PROBE_LIGHT};
use tests::wait::{PATIENCE, wait_for};
use tests::{Accelerator, Pool, guest::probe::Summary, in_turn, pool::Timing};

/// Starts a pool with QEMU and the CDs `setup` and `drivers`.
fn pool_with_cds(hosts: usize) -> Result<Pool> {
    let pool = Pool::builder().hosts(hosts).timing(Timing::Default).qemu(Accelerator::Tcg).start()?;
    for name in ["setup", "drivers"] {
        let path = pool.dir().join(name);
        std::fs::write(&path, name.repeat(1 << 16))?;
        pool.json(&["image", "import", name, &path.to_string_lossy()])?;
    }
    Ok(pool)
}

/// Starts the probe guest as the VM `web` on h1, with a TPM and a CD.
fn start_web(pool: &Pool) -> Result<()> {
    pool.import_probe()?;
    start_probe(pool, "--disk-size 16MiB --cdrom setup")
}

fn start_probe(pool: &Pool, flags: &str) -> Result<()> {
    let cmdline = format!("{PROBE_LIGHT} tpm=1");
    let create = format!("vm create web --vcpus 1 --memory 64MiB --tpm {flags}");
    pool.json(
        &create.split(' ').chain(["--kernel", PROBE_IMAGE, "--cmdline", &cmdline]).collect::<Vec<_>>(),
    )?;
    pool.start_vm("web", Some("h1"))?;
    writes(pool, "web").map(drop)
}

/// Waits until a VM's current process has shown new heartbeats and writes.
fn writes(pool: &Pool, vm: &str) -> Result<Summary> {
    let process = pool.vm_process(vm)?;
    let before = machine::probe(&process).unwrap_or_default();
    wait_for(BOOT_DEADLINE, "the guest beats and writes", || {
        machine::probe(&process).map(|now| now.beat > before.beat && now.acked > before.acked)
    })?;
    let now = machine::probe(&process)?;
    assert!(now.errors.is_empty(), "{now:?}");
    Ok(now)
}

/// Returns the first and the last value of the guest's TPM counter on the console of a VM's current process.
fn tpm_counters(pool: &Pool, vm: &str) -> Result<(u64, u64)> {
    let console = machine::Machine::connect(&pool.vm_process(vm)?.dir)?.console(0)?.data;
    let console = String::from_utf8_lossy(&console);
    let counter = |line: &str| line.strip_prefix("PROBE tpm counter=")?.split_once(' ')?.0.parse().ok();
    console.lines().find_map(counter).zip(console.lines().rev().find_map(counter)).context("no TPM counter")
}

#[test]
fn an_installation_gets_its_hardware_from_one_command() -> Result<()> {
    let _turn = in_turn();
    let pool = pool_with_cds(1)?;
    let create =
        "vm create desk --os windows --cdrom setup --cdrom drivers --disk-size 80GiB --vcpus 4 --memory 8GiB";
    let output = pool.poolctl(&create.split(' ').collect::<Vec<_>>())?.ok()?;
    assert!(output.stderr.contains("since the built-in machine runs only Linux"), "{}", output.stderr);
    let fields = |vm: Value, keys: &str| keys.split(' ').map(|key| vm["pc"][key].clone()).collect::<Value>();
    assert_eq!(
        fields(pool.vm("desk")?, "firmware secure_boot tpm disk_model nic_model firmware_volume"),
        json!(["uefi", true, true, "sata", "e1000e", "desk-firmware"])
    );
    pool.refuses("image delete setup", "--eject setup")?;
    let desk = pool.run("vm set desk --eject setup --disk-model virtio --boot cdrom,disk")?;
    assert_eq!(fields(desk, "cdroms disk_model boot"), json!([["", "drivers"], "virtio", ["cdrom", "disk"]]));
    let bsd =
        pool.run("vm create bsd --cdrom setup --firmware bios --disk-size 20GiB --vcpus 2 --memory 2GiB")?;
    assert_eq!(fields(bsd, "os disk_model firmware_volume"), json!(["other", "sata", ""]));
    assert_eq!(
        pool.run("vm create web --os linux --disk-size 1GiB --vcpus 1 --memory 1GiB")?["machine"],
        "builtin"
    );
    pool.refuses("vm set web --cdrom setup", "--machine q35")?;
    pool.refuses("volume delete desk-firmware", "UEFI variables")?;
    pool.poolctl(&["vm", "delete", "desk", "bsd", "web", "--disks"])?.ok()?;
    assert!(pool.items(&["volume", "list"])?.is_empty());
    Ok(())
}

#[test]
fn a_vm_migrates_with_its_running_hardware_and_is_reverted_and_cloned() -> Result<()> {
    let _turn = in_turn();
    let pool = pool_with_cds(2)?;
    start_web(&pool)?;
    let changed = pool.run("vm set web --eject setup --cdrom drivers --disk-model sata")?;
    assert_eq!(
        (&changed["pc"]["cdroms"], &changed["pending"]),
        (&json!(["drivers"]), &json!(["disk_model"]))
    );
    pool.run("vm migrate web --to h2")?;
    let before = writes(&pool, "web")?;
    assert_eq!((pool.vm_host("web")?.as_str(), pool.probe("web")?.boots), ("h2", 1));
    pool.run("vm set web --disk-model virtio")?;
    let (_, tpm_before) = tpm_counters(&pool, "web")?;
    pool.run("vm snapshot web early")?;
    writes(&pool, "web")?;
    let later = writes(&pool, "web")?;
    let (_, tpm_later) = tpm_counters(&pool, "web")?;
    pool.run("vm stop web --force")?;
    pool.run("vm revert web@early")?;
    let twin = pool.run("vm clone web@early twin")?;
    assert_ne!(twin["pc"]["uuid"], changed["pc"]["uuid"]);
    assert_eq!(pool.run("volume show twin-firmware")?["origin"], "web-firmware@early");
    for vm in ["web", "twin"] {
        pool.start_vm(vm, None)?;
        let booted = writes(&pool, vm)?;
        let (tpm, _) = tpm_counters(&pool, vm)?;
        assert!(tpm_before < tpm && tpm <= tpm_later, "TPM of {vm}: {tpm_before} {tpm} {tpm_later}");
        assert!(
            (before.acked..later.acked).contains(&booted.disk_counter),
            "{before:?} {booted:?} {later:?}"
        );
    }
    Ok(())
}

#[test]
fn the_tpm_survives_a_recovery_from_a_backup_and_the_deletion_of_its_vm() -> Result<()> {
    let _turn = in_turn();
    let pool = pool_with_cds(1)?;
    let backup = pool.dir().join("backup").to_string_lossy().into_owned();
    start_web(&pool)?;
    pool.poolctl(&["pool", "backup", &backup])?.ok()?;
    writes(&pool, "web")?;
    let (_, before) = tpm_counters(&pool, "web")?;
    pool.run("vm stop web --force")?;
    pool.recover_from(backup.as_ref())?;
    wait_for(BOOT_DEADLINE, "the guest boots with its TPM", || Ok(tpm_counters(&pool, "web")?.0 > before))?;

    let (_, before) = tpm_counters(&pool, "web")?;
    pool.run("vm stop web --force")?;
    let said = pool.poolctl(&["vm", "delete", "web"])?.ok()?.stderr;
    assert!(said.contains("volume delete web-disk0 web-firmware"), "{said}");
    start_probe(&pool, "--disk web-disk0 --firmware-volume web-firmware")?;
    assert!(tpm_counters(&pool, "web")?.0 > before);
    Ok(())
}

#[test]
#[ignore = "waits for lost hosts: `cargo xtask test --long`"]
fn a_vm_is_resumed_and_recovered_only_on_hosts_with_qemu() -> Result<()> {
    let _turn = in_turn();
    let pool = pool_with_cds(3)?;
    let without = pool.host_named("h2")?;
    without.configure("qemu", "none")?;
    without.kill9_daemon()?;
    without.start_daemon()?;
    start_web(&pool)?;
    wait_for(PATIENCE, "h2 reports that it has no QEMU", || {
        Ok(pool.run("vm explain web")?.to_string().contains("host h2 can't run q35 VMs"))
    })?;
    pool.refuses("vm migrate web --to h2", "can't run q35 VMs")?;
    pool.run("vm snapshot web live --memory")?;
    pool.run("vm set web --eject setup")?;
    pool.run("vm stop web --force")?;
    pool.run("vm revert web@live")?;
    pool.run("vm resume web --to h1")?;
    writes(&pool, "web")?;
    pool.run("vm suspend web")?;
    pool.refuses("vm resume web --to h2", "can't run q35 VMs")?;
    pool.run("vm resume web --to h3")?;
    let last = writes(&pool, "web")?;
    assert_eq!(last.disk_counter, 0, "the guest has not booted again");
    let (_, tpm) = tpm_counters(&pool, "web")?;
    pool.host_named("h3")?.kill9_host()?;
    pool.wait_probe("web", BOOT_DEADLINE, "boots elsewhere", |now| {
        now.disk_counter >= last.acked && now.beat > 0
    })?;
    assert_eq!(pool.vm_host("web")?, "h1");
    assert!(tpm_counters(&pool, "web")?.0 > tpm, "the TPM has lost an acknowledged increment");
    // On the built-in machine, the same disk boots without QEMU.
    pool.run("vm stop web --force")?;
    pool.json(&["vm", "set", "web", "--machine", "builtin", "--cmdline", PROBE_LIGHT])?;
    pool.start_vm("web", Some("h2"))?;
    assert!(writes(&pool, "web")?.disk_counter >= last.acked);
    Ok(())
}

#[test]
fn a_backup_brings_the_tpm_and_the_firmware_into_another_pool() -> Result<()> {
    let _turn = in_turn();
    let old = pool_with_cds(1)?;
    start_web(&old)?;
    let target = crate::backup::Folder::add(&old)?;
    let (_, before) = tpm_counters(&old, "web")?;
    old.run("backup run web")?;
    old.run("vm stop web --force")?;

    let new = Pool::builder().hosts(1).timing(Timing::Default).qemu(Accelerator::Tcg).start()?;
    target.add_existing(&new)?;
    let said = new.poolctl(&["backup", "restore", "web@latest", "--start"])?.ok()?.stderr;
    assert!(said.contains("lacks the CD setup"), "{said}");
    assert!(writes(&new, "web")?.disk_counter > 0);
    assert!(tpm_counters(&new, "web")?.0 > before);
    let mut expected = old.vm("web")?["pc"].clone();
    expected["cdroms"] = json!([""]);
    assert_eq!(new.vm("web")?["pc"], expected);
    new.refuses("backup restore web@latest --target nas --disk firmware-volume --name keys", "has no disk")
}
