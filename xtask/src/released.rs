//! Runs the compatibility tests against released versions, in `tests/released/`.
//!
//! - `check`: the data of a released pool whose hosts were killed opens without loss.
//! - `mixed`: hosts running a release and hosts running the current version work in one pool, as during an upgrade.
//! - `interface`: programs written against a release's commands, values, metrics and settings still work.
//! - `refusals`: the current version refuses to run beside hosts and VM processes that are too old.
//!
//! All but the first need KVM and the release's programs, which the script `unpack-programs` finds or builds.

use crate::build;
use crate::together::{self, Job};
use ::tests::binaries::{POOL_PROGRAMS, workspace_dir};
use ::tests::clock;
use ::tests::skip::{self, Need};
use anyhow::{Context as _, Result, bail};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

/// Commit hashes of releases 0.1 to 0.4.
const RELEASES: [&str; 4] = ["c9ed305", "d682a4e8", "8b646838", PREVIOUS];

/// The only release whose programs may run together with this version's.
const PREVIOUS: &str = "438664e8";

/// The Unix time at which the stored pools are opened: 2027-01-09, before their certificates expire.
const OPENING_TIME: i64 = 1_799_452_800;

/// Exit code of `unpack-programs` for programs that are neither given nor cached.
const NOT_FOUND: i32 = 3;

/// Checks that the binaries in `programs` can open the stored pools of all releases. With KVM, also runs them together
/// with the previous release, if its programs are available.
pub fn run(programs: &Path, has_kvm: bool) -> Result<()> {
    let mut available = &[PREVIOUS][..];
    if !has_kvm || !has_programs(PREVIOUS)? {
        available = &[];
        for name in ["mixed", "interface"] {
            let need = if has_kvm { Need::ReleasedPrograms } else { Need::Kvm };
            skip::record(&format!("released::{name}::{PREVIOUS}"), need);
        }
    }
    run_scripts(programs, [("check", &RELEASES), ("mixed", available), ("interface", available)])
}

/// Runs the binaries in `programs` together with the previous release, and checks that they refuse to run beside the one
/// before. Builds missing releases.
pub fn run_at_length(programs: &Path) -> Result<()> {
    let [.., too_old, _] = RELEASES;
    for release in [too_old, PREVIOUS] {
        build::run(Command::new(script("unpack-programs")).args(["--build", release]))?;
    }
    run_scripts(programs, [("mixed", &[PREVIOUS]), ("interface", &[PREVIOUS]), ("refusals", &[too_old])])
}

/// Returns a directory with the binaries in `programs`, but with the last release's VM process, as after an upgrade.
pub fn with_released_vm_process(programs: &Path) -> Result<tempfile::TempDir> {
    let dir = tempfile::tempdir_in(programs)?;
    build::run(
        Command::new(script("unpack-programs")).args(["--build", PREVIOUS]).arg(dir.path().join("released")),
    )?;
    for name in POOL_PROGRAMS {
        std::fs::copy(programs.join(name), dir.path().join(name)).with_context(|| format!("copy {name}"))?;
    }
    // A daemon starts only a VM program of its own version. Overwriting the copy keeps it executable.
    let version = env!("CARGO_PKG_VERSION");
    let wrapper = format!("#!/bin/sh\n[ \"$1\" != --version ] || exec echo poold-vm {version}\n");
    std::fs::write(dir.path().join("poold-vm"), wrapper + "exec \"${0%/*}/released/poold-vm\" \"$@\"\n")?;
    Ok(dir)
}

fn has_programs(release: &str) -> Result<bool> {
    let status =
        Command::new(script("unpack-programs")).arg(release).status().context("start unpack-programs")?;
    match status.code() {
        Some(0) => Ok(true),
        Some(NOT_FOUND) => Ok(false),
        _ => bail!("`unpack-programs {release}` failed ({status})"),
    }
}

/// Runs the scripts concurrently. Each has its own fixed loopback addresses, so it takes its releases in sequence.
fn run_scripts<const N: usize>(programs: &Path, scripts: [(&str, &[&str]); N]) -> Result<()> {
    let placeholder = ::tests::preload::kvm_placeholder(programs)?;
    let clock = clock::wrong_by(OPENING_TIME - i64::try_from(UNIX_EPOCH.elapsed()?.as_secs())?, programs)?;
    let job = |name: &str, release: &str| {
        // The scheduler's autogroups divide CPU time among sessions, and each busy guest has its own.
        let mut command = Command::new("setsid");
        command.arg("--wait").arg(script(name));
        command.arg(programs).env("RELEASE", release).envs(placeholder.clone());
        if name == "check" {
            command.envs(clock.clone());
        }
        Job { name: format!("RELEASE={release} tests/released/{name}"), command }
    };
    let lanes = scripts.map(|(name, releases)| releases.iter().map(|release| job(name, release)).collect());
    together::run(lanes.into(), |name, output| print!("{name}\n{output}"))
}

fn script(name: &str) -> PathBuf {
    workspace_dir().join("tests/released").join(name)
}
