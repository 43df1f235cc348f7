//! Tests of q35 VMs in a pool. QEMU emulates the CPU, so that they take the same time on every machine.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tests::vms::{BOOT_DEADLINE, PROBE_IMAGE, PROBE_LIGHT};
use tests::wait::{PATIENCE, wait_for};
use tests::{Accelerator, Pool, guest::probe::Summary, in_turn, pool::Timing};

fn run(pool: &Pool, line: &str) -> Result<Value> {
    pool.json(&line.split(' ').collect::<Vec<_>>())
}

fn assert_refused(pool: &Pool, line: &str, reason: &str) -> Result<()> {
    let output = pool.poolctl(&line.split(' ').collect::<Vec<_>>())?;
    assert!(output.code != 0 && output.stderr.contains(reason), "{line}: {}", output.stderr);
    Ok(())
}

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
    let before = process.probe().unwrap_or_default();
    wait_for(BOOT_DEADLINE, "the guest beats and writes", || {
        process.probe().map(|now| now.beat > before.beat && now.acked > before.acked)
    })?;
    let now = process.probe()?;
    assert!(now.errors.is_empty(), "{now:?}");
    Ok(now)
}

/// Returns the first and the last value of the guest's TPM counter on the console of a VM's current process.
fn tpm_counters(pool: &Pool, vm: &str) -> Result<(u64, u64)> {
    let console = tests::machine::Machine::connect(&pool.vm_process(vm)?.dir)?.console(0)?.data;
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
    assert_refused(&pool, "image delete setup", "--eject setup")?;
    let desk = run(&pool, "vm set desk --eject setup --disk-model virtio --boot cdrom,disk")?;
    assert_eq!(fields(desk, "cdroms disk_model boot"), json!([["", "drivers"], "virtio", ["cdrom", "disk"]]));
    let bsd =
        run(&pool, "vm create bsd --cdrom setup --firmware bios --disk-size 20GiB --vcpus 2 --memory 2GiB")?;
    assert_eq!(fields(bsd, "os disk_model firmware_volume"), json!(["other", "sata", ""]));
    assert_eq!(
        run(&pool, "vm create web --os linux --disk-size 1GiB --vcpus 1 --memory 1GiB")?["machine"],
        "builtin"
    );
    assert_refused(&pool, "vm set web --cdrom setup", "--machine q35")?;
    assert_refused(&pool, "volume delete desk-firmware", "UEFI variables")?;
    pool.poolctl(&["vm", "delete", "desk", "bsd", "web", "--disks"])?.ok()?;
    assert!(pool.items(&["volume", "list"])?.is_empty());
    Ok(())
}

#[test]
fn a_vm_migrates_with_its_running_hardware_and_is_reverted_and_cloned() -> Result<()> {
    let _turn = in_turn();
    let pool = pool_with_cds(2)?;
    start_web(&pool)?;
    let changed = run(&pool, "vm set web --eject setup --cdrom drivers --disk-model sata")?;
    assert_eq!(
        (&changed["pc"]["cdroms"], &changed["pending"]),
        (&json!(["drivers"]), &json!(["disk_model"]))
    );
    assert_refused(&pool, "vm migrate web --policy post-copy", "q35")?;
    run(&pool, "vm migrate web --to h2")?;
    let before = writes(&pool, "web")?;
    assert_eq!((pool.vm_host("web")?.as_str(), pool.probe("web")?.boots), ("h2", 1));
    run(&pool, "vm set web --disk-model virtio")?;
    let (_, tpm_before) = tpm_counters(&pool, "web")?;
    run(&pool, "vm snapshot web early")?;
    writes(&pool, "web")?;
    let later = writes(&pool, "web")?;
    let (_, tpm_later) = tpm_counters(&pool, "web")?;
    run(&pool, "vm stop web --force")?;
    run(&pool, "vm revert web@early")?;
    let twin = run(&pool, "vm clone web@early twin")?;
    assert_ne!(twin["pc"]["uuid"], changed["pc"]["uuid"]);
    assert_eq!(run(&pool, "volume show twin-firmware")?["origin"], "web-firmware@early");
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
    let (host, backup) = (pool.host(0), pool.dir().join("backup").to_string_lossy().into_owned());
    start_web(&pool)?;
    pool.poolctl(&["pool", "backup", &backup])?.ok()?;
    writes(&pool, "web")?;
    let (_, before) = tpm_counters(&pool, "web")?;
    run(&pool, "vm stop web --force")?;
    host.kill9_host()?;
    let data = host.data_dir().to_string_lossy();
    pool.poold_at(0, &["recover", "--data", &data, "--from", &backup, "--the-majority-is-gone"])?.ok()?;
    host.start_daemon()?;
    wait_for(BOOT_DEADLINE, "the guest boots with its TPM", || Ok(tpm_counters(&pool, "web")?.0 > before))?;

    let (_, before) = tpm_counters(&pool, "web")?;
    run(&pool, "vm stop web --force")?;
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
        Ok(run(&pool, "vm explain web")?.to_string().contains("host h2 can't run q35 VMs"))
    })?;
    assert_refused(&pool, "vm migrate web --to h2", "can't run q35 VMs")?;
    run(&pool, "vm snapshot web live --memory")?;
    run(&pool, "vm set web --eject setup")?;
    run(&pool, "vm stop web --force")?;
    run(&pool, "vm revert web@live")?;
    run(&pool, "vm resume web --to h1")?;
    writes(&pool, "web")?;
    run(&pool, "vm suspend web")?;
    assert_refused(&pool, "vm resume web --to h2", "can't run q35 VMs")?;
    run(&pool, "vm resume web --to h3")?;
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
    run(&pool, "vm stop web --force")?;
    pool.json(&["vm", "set", "web", "--machine", "builtin", "--cmdline", PROBE_LIGHT])?;
    pool.start_vm("web", Some("h2"))?;
    assert!(writes(&pool, "web")?.disk_counter >= last.acked);
    Ok(())
}
