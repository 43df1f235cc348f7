//! Caches the cloud image after its first boot. Scenarios start from it, because cloud-init's first-boot setup takes
//! minutes under emulation.
//!
//! ```text
//!  the cloud image ──copy──▶ a lab machine that persists writes to it: `first-boot` ──▶ cached as `booted`
//! ```

use super::cloud::Cloud;
use super::qemu::{self, Ending, LabMachine};
use super::scenarios;
use crate::build;
use anyhow::{Result, bail};
use std::path::{Path, PathBuf};
use std::process::Command;
use tests::artefact_cache::CacheEntry;

/// Name of the lab scenario that boots the cloud image for the first time, and name of the lab disk with that image.
const FIRST_BOOT: &str = "first-boot";
const DISK: &str = "cloud";

/// Source code of the first-boot scenario. It is part of the cache key, so changing it rebuilds the booted image.
const RECIPE: &str = include_str!("../../../vmm/examples/lab/first_boot.rs");

/// Maximum number of starts of the lab machine, which crashes occasionally.
const STARTS_MAX: u32 = 2;

/// Returns the path of a cloud image that has completed its first boot, creating it in `cache` if necessary. That boot
/// runs in `lab`, which must contain all programs; the disks configured in `lab` are ignored.
pub fn make(cache: &Path, cloud: &Cloud, scratch: &Path, lab: &LabMachine<'_>) -> Result<PathBuf> {
    let image = cloud.ext4();
    let made = CacheEntry::of("booted", &(&image, RECIPE)).make(cache, |folder| {
        println!("Booting the cloud image for the first time (once, takes several minutes) …");
        let disk = folder.join("disk");
        for _ in 0..STARTS_MAX {
            build::run(Command::new("cp").arg("--sparse=always").arg(&image).arg(&disk))?;
            let disks = [("scratch", scratch.to_owned()), (DISK, disk.clone())];
            if boot(&LabMachine { disks: &disks, persistent_disk: Some(DISK), ..*lab })? {
                return Ok(());
            }
        }
        bail!("the lab machine died {STARTS_MAX} times during the first boot of the cloud image")
    })?;
    Ok(made.join("disk"))
}

/// Runs the first-boot scenario. Returns `false` if the lab machine crashed before it finished.
fn boot(lab: &LabMachine<'_>) -> Result<bool> {
    let mut exit = None;
    let ending = lab.run(&scenarios::named(&[FIRST_BOOT])?, |report| {
        if report["event"] == "scenario" {
            exit = report["exit"].as_i64();
        }
    })?;
    match (ending, exit) {
        (Ending::Done, Some(0)) => Ok(true),
        (Ending::Died { how }, _) => {
            println!("the lab machine exited ({how}) during the first boot");
            Ok(false)
        }
        (ending, _) => {
            let console = qemu::tail(&lab.dir.join("console.log"));
            bail!("the first boot of the cloud image failed ({ending:?}):\n{console}")
        }
    }
}
