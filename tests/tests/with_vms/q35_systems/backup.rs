//! Debian is backed up while it runs, and comes back as single files and as a VM.

use super::debian::{boot, log_in, pool_with_vm};
use super::support::VM;
use crate::backup::Folder;
use anyhow::Result;
use tests::wait::{PATIENCE, wait_for};
use tests::{alone, nbd::tool};

#[test]
#[ignore = "boots Debian three times on an emulated CPU: `cargo xtask test --long`"]
fn debian_is_restored_with_its_unsynced_files_its_tpm_and_its_address() -> Result<()> {
    let _turn = alone();
    let pool = pool_with_vm("--secure-boot --tpm --net lan")?;
    Folder::add(&pool)?;
    let mut guest = boot(&pool, "h1")?;
    wait_for(PATIENCE, "the agent connects", || Ok(pool.vm(VM)?["guest"]["agent"] == "connected"))?;
    pool.run(&format!("backup run {VM}"))?;
    guest.run("tpm2_nvdefine -C o -s 3 0x1500016 && printf key | tpm2_nvwrite -C o -i - 0x1500016")?;
    // Only the freeze writes this file to the disk.
    let sum = guest.run("head -c 3000000 /dev/urandom > /etc/precious; sha256sum /etc/precious")?;
    let (slots, nics) = (guest.run("ls /sys/bus/pci/devices")?, pool.vm(VM)?["spec"]["nics"].clone());
    pool.run(&format!("backup run {VM}"))?;
    guest.run("rm /etc/precious; tpm2_nvundefine -C o 0x1500016; sync")?;

    let etc = pool.dir().join("etc").to_string_lossy().into_owned();
    pool.poolctl(&["backup", "files", &format!("{VM}@latest"), "get", "/etc", "--to", &etc])?.ok()?;
    assert_eq!(tool("sha256sum", &[&format!("{etc}/precious")])?.stdout[..64], sum[..64]);

    pool.run(&format!("backup test {VM}@latest --screenshot {etc}.png"))?;
    assert!(std::fs::read(format!("{etc}.png"))?.starts_with(b"\x89PNG"));
    pool.run(&format!("backup restore {VM}@latest --replace --start"))?;
    let mut guest = log_in(&pool)?;
    assert_eq!(guest.run("sha256sum /etc/precious")?, sum);
    assert_eq!(guest.run("tpm2_nvread -C o -s 3 0x1500016; echo")?, "key");
    assert_eq!((guest.run("ls /sys/bus/pci/devices")?, &pool.vm(VM)?["spec"]["nics"]), (slots, &nics));
    Ok(())
}
