//! Caches the cloud image after its first boot, which saves its scenario the slowest part of cloud-init's work.
//!
//! That boot runs in QEMU outside the lab, with one level of emulation. The scenario `life` tests first boots on the VMM.

use super::cloud::Cloud;
use super::qemu;
use crate::build;
use anyhow::{Context as _, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tests::artefact_cache::CacheEntry;

const TIMEOUT: Duration = Duration::from_secs(1500);

/// The guest powers off after all other steps of cloud-init. The timeout lets cloud-init finish its writes.
const SEED: [(&str, &str); 3] = [
    ("meta-data", "instance-id: first-boot\n"),
    ("network-config", "config: disabled\n"),
    ("user-data", "#cloud-config\npower_state: {mode: poweroff, timeout: 600}\n"),
];

const MACHINE: &str = "-accel tcg -m 768 -nodefaults -no-user-config -no-reboot -display none -serial file:console.log \
     -drive if=virtio,format=raw,cache=unsafe,file=disk -drive if=virtio,driver=vvfat,readonly=on,label=CIDATA,dir=seed";

/// Returns the path of a cloud image that has completed its first boot, creating it in `cache` if necessary.
pub fn make(cache: &Path, cloud: &Cloud) -> Result<PathBuf> {
    let image = cloud.with_grub(cache)?;
    let made = CacheEntry::of("booted", &(&image, SEED, MACHINE)).make(cache, |folder| {
        println!("Booting the cloud image for the first time (once, a few minutes) …");
        build::run(Command::new("cp").arg("--sparse=always").arg(&image).arg(folder.join("disk")))?;
        fs::create_dir(folder.join("seed"))?;
        SEED.iter().try_for_each(|(name, text)| fs::write(folder.join("seed").join(name), text))?;
        let mut machine = Command::new("qemu-system-x86_64");
        build::end_with_us(machine.args(MACHINE.split(' ')).current_dir(folder));
        let ended = tests::output::run(&mut machine, TIMEOUT);
        let console = qemu::tail(&folder.join("console.log"));
        ended.with_context(|| console.clone())?.ok()?;
        ensure!(
            console.contains("reboot: Power down"),
            "the first boot did not end with a power-off:\n{console}"
        );
        Ok(())
    })?;
    Ok(made.join("disk"))
}
