//! `cargo xtask lab --processors`: downloads the prerequisites of the test `vmm::cpu::recorded::emulated` and runs it.
//!
//! Debian 12's QEMU does not emulate FSRM, so the backports version is unpacked into the cache. It uses the libraries
//! and firmware of the installed QEMU. The host's package sources are not changed.

use crate::{build, machine};
use anyhow::Result;
use tests::debian::kernel::Kernel;
use tests::debian::systems::newer_qemu;

/// Module path of the CPU emulation test, which other runs of the long tests skip.
pub const TEST: &str = "cpu::recorded::emulated";

/// Boots Debian's kernel with each recorded CPU feature set.
pub fn run() -> Result<()> {
    machine::prepare_lab()?;
    let (kernel, qemu) = (Kernel::fetch()?, newer_qemu()?);
    let mut test = build::cargo(&["test", "--workspace", "--lib", TEST, "--", "--ignored", "--nocapture"]);
    build::run(test.env("PROCESSORS_KERNEL", kernel.image).env("PROCESSORS_QEMU", qemu))
}
