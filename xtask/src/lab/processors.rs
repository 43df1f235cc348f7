//! `cargo xtask lab --processors`: downloads the prerequisites of the test `vmm::cpu::recorded::emulated` and runs it.
//!
//! Debian 12's QEMU does not emulate FSRM, so the backports version is unpacked into the cache. It uses the libraries
//! and firmware of the installed QEMU. The host's package sources are not changed.

use super::kernel::Kernel;
use crate::{build, machine};
use anyhow::{Context, Result};
use std::fs;
use tests::guest::systems::newer_qemu;

/// Module path of the CPU emulation test, which other runs of the long tests skip.
pub const TEST: &str = "cpu::recorded::emulated";

/// Boots Debian's kernel with each recorded CPU feature set.
pub fn run() -> Result<()> {
    machine::prepare_lab()?;
    let cache = super::cache();
    fs::create_dir_all(&cache).with_context(|| format!("create {}", cache.display()))?;
    let (kernel, qemu) = (Kernel::fetch(&cache)?, newer_qemu()?);
    let mut test = build::cargo(&["test", "-p", "vmm", "--lib", TEST, "--", "--ignored", "--nocapture"]);
    build::run(test.env("PROCESSORS_KERNEL", kernel.image).env("PROCESSORS_QEMU", qemu))
}
