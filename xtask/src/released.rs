//! Runs the compatibility tests against released versions, in `tests/released/`.
//!
//! - `check`: the data of a released pool whose hosts were killed opens without loss.
//! - `mixed`: hosts running a release and hosts running the current version work in one pool, as during an upgrade.
//! - `interface`: programs written against a release's commands, values, metrics and settings still work.

use crate::build;
use ::tests::binaries::workspace_dir;
use anyhow::Result;
use std::path::Path;
use std::process::Command;

/// Commit hashes of releases 0.1 and 0.2.
const OLDER: &str = "c9ed305";
const NEWEST: &str = "d682a4e8";

/// The compatibility scripts that start VMs and therefore need KVM.
const NEED_KVM: [&str; 2] = ["mixed", "interface"];

/// Checks that the binaries in `programs` can open the stored pool data of all earlier releases. With KVM, also runs
/// them together with the newest release.
pub fn run(programs: &Path, has_kvm: bool) -> Result<()> {
    for release in [OLDER, NEWEST] {
        script("check", release, programs)?;
    }
    NEED_KVM.iter().filter(|_| has_kvm).try_for_each(|name| script(name, NEWEST, programs))
}

/// Runs the compatibility tests between the binaries in `programs` and the `OLDER` release.
pub fn run_older(programs: &Path) -> Result<()> {
    NEED_KVM.iter().try_for_each(|name| script(name, OLDER, programs))
}

fn script(name: &str, release: &str, programs: &Path) -> Result<()> {
    let path = workspace_dir().join("tests/released").join(name);
    let placeholder = ::tests::preload::kvm_placeholder(programs)?;
    build::run(Command::new(path).arg(programs).env("RELEASE", release).envs(placeholder))
}
