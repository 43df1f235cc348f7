//! Debian with Secure Boot, whose TPM and UEFI variables have to follow the VM.

use super::debian::{boot, log_in, pool_with_vm};
use super::support::{VM, migrate, poolctl, restarted_by};
use anyhow::Result;
use tests::alone;
use tests::guest::serial::Guest;
use tests::wait::{PATIENCE, wait_for};

const NV_INDEX: &str = "0x1500016";
const VARIABLE: &str = "/sys/firmware/efi/efivars/Test-6b1f4c0e-8f3a-4d52-9c77-2a5e0d9b1c34";

/// Reads the measurements of the firmware, the loaders and the Secure Boot policy.
const BOOT_PCRS: &str = "tpm2_pcrread sha256:0,4,7";
const ALL_PCRS: &str = "tpm2_pcrread sha256";

/// Writes three letters to the TPM, a non-volatile UEFI variable and the disk.
fn store(guest: &mut Guest<'_>, value: &str) -> Result<()> {
    guest.run(&format!("printf {value} | tpm2_nvwrite -C o -i - {NV_INDEX}"))?;
    guest.run(&format!(
        r"touch {VARIABLE}; /usr/bin/chattr -i {VARIABLE}; printf '\7\0\0\0{value}' > {VARIABLE}"
    ))?;
    guest.run(&format!("echo {value} > /value && sync")).map(drop)
}

fn expect_stored(guest: &mut Guest<'_>, value: &str) -> Result<()> {
    guest.run("dmesg | grep 'Secure boot enabled'")?;
    let read = format!("tpm2_nvread -C o -s 3 {NV_INDEX} && cat {VARIABLE} | tail -c 3 && cat /value");
    assert_eq!(guest.run(&read)?, value.repeat(3));
    Ok(())
}

#[test]
#[ignore = "boots Debian three times on an emulated CPU: `cargo xtask test --long`"]
fn the_tpm_and_uefi_variables_survive_migration_host_loss_and_revert() -> Result<()> {
    let _turn = alone();
    let pool = pool_with_vm("--secure-boot --tpm")?;
    let mut guest = boot(&pool, "h1")?;
    guest.run(&format!("tpm2_nvdefine -C o -s 3 {NV_INDEX}"))?;
    store(&mut guest, "one")?;
    wait_for(PATIENCE, "the agent answers", || Ok(pool.vm(VM)?["guest"]["agent"] == "connected"))?;
    assert_eq!(poolctl(&pool, "vm snapshot guest first")?["frozen"], true);

    store(&mut guest, "two")?;
    guest.run("tpm2_pcrevent 16 /value")?;
    let (boot_pcrs, all_pcrs) = (guest.run(BOOT_PCRS)?, guest.run(ALL_PCRS)?);
    assert!(!boot_pcrs.contains(&"0".repeat(64)), "the boot was not measured: {boot_pcrs}");
    migrate(&pool, "h2")?;
    assert_eq!(guest.run(ALL_PCRS)?, all_pcrs);
    expect_stored(&mut guest, "two")?;

    store(&mut guest, "six")?;
    restarted_by(&pool, || pool.host_named("h2")?.kill9_host())?;
    guest = log_in(&pool)?;
    expect_stored(&mut guest, "six")?;
    assert_eq!(guest.run(BOOT_PCRS)?, boot_pcrs, "a key that is sealed to these PCRs would be lost");

    poolctl(&pool, "vm stop guest")?;
    poolctl(&pool, "vm revert guest@first")?;
    expect_stored(&mut boot(&pool, "h3")?, "one")
}

#[test]
#[ignore = "boots Debian on an emulated CPU: `cargo xtask test --long`"]
fn a_vm_from_a_template_boots_without_a_fallback_loader() -> Result<()> {
    let _turn = alone();
    let pool = pool_with_vm("--secure-boot")?;
    // A system that was installed from a CD has its loader only in its UEFI variables.
    poolctl(&pool, "vm set guest --name origin --efi-loader=")?;
    poolctl(&pool, "template create golden --from-vm origin")?;
    poolctl(&pool, "vm create guest --from golden --no-start")?;
    boot(&pool, "h1")?.run("dmesg | grep 'Secure boot enabled'").map(drop)
}
