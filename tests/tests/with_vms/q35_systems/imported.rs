//! A guest from another hypervisor finds the machine that it expects.

use super::debian::{boot, log_in, pool_with_vm};
use super::support::{VM, import, migrate, poolctl, restarted_by, start_pool};
use anyhow::{Context as _, Result};
use proto::pc::DiskModel;
use std::process::Command;
use tests::debian::systems;
use tests::guest::{grub, serial::BOOT_PATIENCE};
use tests::wait::{PATIENCE, wait_for};
use tests::{Follower, Pool, alone, output};

const UUID: &str = "421c7a1e-5d3b-4c8e-9f60-0123456789ab";
const PPI: &str = "/sys/class/tpm/tpm0/ppi";
const CLOCK_YEAR: &str = "cut -d- -f1 /sys/class/rtc/rtc0/date";

#[test]
#[ignore = "boots ten times on an emulated CPU: `cargo xtask test --long`"]
fn both_firmwares_start_a_loader_with_every_disk_model() -> Result<()> {
    let _turn = alone();
    let (debian, pool) = (systems::build("debian")?.join("debian.raw"), start_pool()?);
    import(&pool, "volume", "uefi", &debian)?;
    import(&pool, "volume", "bios", &grub::write_cd(pool.dir())?)?;
    for (firmware, sign) in [("bios", "Type a line."), ("uefi", "Welcome to GRUB")] {
        for model in DiskModel::NAMES {
            let name = format!("{firmware}-{model}");
            let vm = poolctl(
                &pool,
                &format!(
                    "vm create {name} --vcpus 1 --memory 256MiB --disk {firmware} --firmware {firmware} --disk-model {model}"
                ),
            )?;
            let is_replaced = ["uefi-pvscsi", "uefi-lsi-sas"].contains(&name.as_str());
            assert_eq!(vm["pc"]["disk_models"][firmware] == "sata", is_replaced, "{vm}");
            pool.start_vm(&name, None)?;
            let console = Follower::open(&pool, &name)?;
            wait_for(PATIENCE, &name, || Ok(console.text().contains(sign)))
                .with_context(|| console.text())?;
            poolctl(&pool, &format!("vm stop {name} --force"))?;
            poolctl(&pool, &format!("vm delete {name}"))?;
        }
    }
    Ok(())
}

/// Imports the firmware image `newer` with the command from the manual.
fn import_keys_of_2023(pool: &Pool) -> Result<()> {
    let line = tests::examples::command("docs/install.md", "virt-fw-vars ")?;
    skip::check_tools("virtualenv")?;
    let script = format!("virtualenv -q venv; venv/bin/pip -q install virt-firmware==26.10; venv/bin/{line}");
    output::run(Command::new("sh").args(["-ec", &script]).current_dir(pool.dir()), BOOT_PATIENCE)?.ok()?;
    let store = pool.dir().join("OVMF_VARS_2023.fd");
    let imported =
        pool.poolctl(&["firmware", "import", "--name", "newer", "--vars", &store.to_string_lossy()])?.ok()?;
    assert!(!imported.stderr.contains("keys"), "{}", imported.stderr);
    Ok(())
}

#[test]
#[ignore = "boots Debian three times on an emulated CPU: `cargo xtask test --long`"]
fn a_reboot_adds_new_keys_and_keeps_the_identity_the_clock_and_a_tpm_request() -> Result<()> {
    let _turn = alone();
    let pool = pool_with_vm(&format!(
        "--secure-boot --tpm --disk-model virtio-scsi --uuid {UUID} --serial-number VMware-42,1c"
    ))?;
    let mut guest = boot(&pool, "h1")?;
    let identity = "cd /sys/class/dmi/id; cat product_uuid product_serial";
    assert_eq!(guest.run(identity)?, format!("{UUID}\nVMware-42,1c"));
    guest.run("grep '^/dev/sda2 / ' /proc/mounts")?;
    let new_keys = "cd /sys/firmware/efi/efivars; cat KEK-* db-* | strings | grep -oE '(KEK 2K|Windows UEFI) CA 2023' | uniq";
    assert_eq!(guest.run(new_keys)?, "");
    guest.run("tpm2_nvdefine -C o -s 3 0x1500016")?;
    // Operation 5 clears the TPM.
    guest.run(&format!("date -s 2035-06-01 && hwclock -uw && echo 5 > {PPI}/request"))?;
    migrate(&pool, "h2")?;

    import_keys_of_2023(&pool)?;
    poolctl(&pool, "vm set guest --firmware-image newer --update-keys --serial-number uuid")?;
    restarted_by(&pool, || guest.type_line("reboot"))?;
    let console = Follower::open(&pool, VM)?;
    wait_for(PATIENCE, "the firmware asks", || Ok(console.text().contains("Press F12")))?;
    restarted_by(&pool, || pool.poolctl(&["console", "keys", VM, "f12"])?.ok().map(drop))?;
    guest = log_in(&pool)?;
    migrate(&pool, "h3")?;
    assert_eq!(guest.run(CLOCK_YEAR)?, "2035");
    assert_eq!(guest.run(&format!("cat {PPI}/response"))?, "5 0: Success");
    assert_eq!(guest.run("tpm2_getcap handles-nv-index")?, "");
    assert_eq!(guest.run(identity)?, format!("{UUID}\n{UUID}"));

    // A power cycle on the host of the reboot repeats no request, and the keys are stored.
    poolctl(&pool, "vm set guest --update-keys=off")?;
    poolctl(&pool, "vm stop guest --force")?;
    guest = boot(&pool, "h2")?;
    assert_ne!(guest.run(CLOCK_YEAR)?, "2035");
    guest.run(&format!("grep 'No Recent Request' {PPI}/response && dmesg | grep 'Secure boot enabled'"))?;
    assert_eq!(guest.run(new_keys)?, "KEK 2K CA 2023\nWindows UEFI CA 2023");
    Ok(())
}

#[test]
#[ignore = "boots Debian on an emulated CPU: `cargo xtask test --long`"]
fn a_snapshot_waits_for_the_slow_freeze_of_a_windows_vm() -> Result<()> {
    let _turn = alone();
    let pool = pool_with_vm("--os windows --tpm=off")?;
    let mut guest = boot(&pool, "h1")?;
    guest.run(r"printf '#!/bin/sh\n[ $1 = thaw ] || sleep 80\n' > /hook; chmod +x /hook; killall qemu-ga")?;
    let wait_agent =
        |is_connected| {
            wait_for(PATIENCE, "the agent", || {
                Ok((pool.vm(VM)?["guest"]["agent"] == "connected") == is_connected)
            })
        };
    guest.wait_for("! pidof qemu-ga")?;
    wait_agent(false)?;
    guest.run("qemu-ga --daemonize --statedir /run --pidfile /run/agent --path /dev/vport*p1 -F/hook")?;
    wait_agent(true)?;
    let mut command = pool.poolctl_command(&["vm", "snapshot", VM, "slow", "-o", "json"]);
    assert_eq!(output::run(&mut command, BOOT_PATIENCE)?.ok()?.json()?["frozen"], true);
    Ok(())
}
