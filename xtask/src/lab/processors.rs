//! `cargo xtask lab --processors`: downloads the prerequisites of the test `vmm::cpu::recorded::emulated` and runs it.
//!
//! Debian 12's QEMU does not emulate FSRM, so the backports version is unpacked into the cache. It uses the libraries
//! and firmware of the installed QEMU. The host's package sources are not changed.

use super::kernel::{Kernel, only_entry};
use crate::{build, machine};
use anyhow::{Context, Result};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// Module path of the CPU emulation test, which other runs of the long tests skip.
pub const TEST: &str = "cpu::recorded::emulated";

const BACKPORTS: &str = "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] \
                         http://deb.debian.org/debian bookworm-backports main\n";

/// Boots Debian's kernel with each recorded CPU feature set.
pub fn run() -> Result<()> {
    machine::prepare_lab()?;
    let cache = super::cache();
    fs::create_dir_all(&cache).with_context(|| format!("create {}", cache.display()))?;
    let (kernel, qemu) = (Kernel::fetch(&cache)?, newer_qemu()?);
    let mut test = build::cargo(&["test", "-p", "vmm", "--lib", TEST, "--", "--ignored", "--nocapture"]);
    build::run(test.env("PROCESSORS_KERNEL", kernel.image).env("PROCESSORS_QEMU", qemu))
}

/// Returns the path of the QEMU from Debian's backports, downloading it if necessary.
pub fn newer_qemu() -> Result<PathBuf> {
    let cache = super::cache();
    let root = cache.join("qemu-backports");
    if !root.is_dir() {
        println!("fetching QEMU from bookworm-backports");
        let work = cache.join("qemu-backports.download");
        drop(fs::remove_dir_all(&work));
        fs::create_dir_all(work.join("lists/partial"))?;
        fs::write(work.join("sources.list"), BACKPORTS)?;
        for arguments in [&["update"][..], &["download", "qemu-system-x86/bookworm-backports"]] {
            let mut apt = Command::new("apt-get");
            for (option, path) in [
                ("Dir::Etc::SourceList", "sources.list"),
                ("Dir::Etc::SourceParts", "lists/partial"),
                ("Dir::State::Lists", "lists"),
                ("Dir::Cache", "lists"),
            ] {
                apt.arg("-o").arg(format!("{option}={}", work.join(path).display()));
            }
            build::run(apt.arg("-qq").args(arguments).current_dir(&work))?;
        }
        let unpacked = work.join("unpacked");
        build::run(Command::new("dpkg-deb").arg("-x").arg(only_entry(&work, "qemu-system")?).arg(&unpacked))?;
        fs::rename(&unpacked, &root)?;
        fs::remove_dir_all(&work)?;
    }
    Ok(root.join("usr/bin/qemu-system-x86_64"))
}
