//! Compatibility with released versions: `tests/released/`.
//!
//! - `check`: a pool that a release left when its hosts were killed opens whole.
//! - `mixed`: hosts of a release and today's work in one pool, as during an upgrade.
//! - `interface`: programs written against a release's commands, values, metrics and settings still work.

use crate::build;
use ::tests::binaries::workspace_dir;
use anyhow::Result;
use std::path::Path;
use std::process::Command;

/// Commits of versions 0.1 and 0.2.
const OLDER: &str = "c9ed305";
const NEWEST: &str = "d682a4e8";

/// The scripts that start VMs.
const NEED_KVM: [&str; 2] = ["mixed", "interface"];

/// Opens the pools of all releases with the programs in a folder. With KVM, also runs them beside the newest release.
pub fn run(programs: &Path, has_kvm: bool) -> Result<()> {
    for release in [OLDER, NEWEST] {
        script("check", release, programs)?;
    }
    NEED_KVM.iter().filter(|_| has_kvm).try_for_each(|name| script(name, NEWEST, programs))
}

/// Runs the programs in a folder beside the older release.
pub fn run_older(programs: &Path) -> Result<()> {
    NEED_KVM.iter().try_for_each(|name| script(name, OLDER, programs))
}

fn script(name: &str, release: &str, programs: &Path) -> Result<()> {
    let path = workspace_dir().join("tests/released").join(name);
    build::run(Command::new(path).arg(programs).env("RELEASE", release))
}
