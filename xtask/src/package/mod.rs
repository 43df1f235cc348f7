//! `cargo xtask package`: builds Debian packages of the programs, or a tarball for other distributions.
//!
//! ```text
//!                       ┌─ debian ──▶ poold_V_amd64.deb, poolctl_V_amd64.deb, poold-guest_V_amd64.deb
//!  programs ─▶ files ───┤
//!                       └─ tarball ─▶ pool-V-x86_64.tar.gz, with install.sh
//! ```
//!
//! Packaging is reproducible: the same programs, commit and Debian packages give the same bytes for any user at any
//! time. All timestamps come from the commit or from `SOURCE_DATE_EPOCH`.

pub mod csi;
mod debian;
mod files;
mod guest;
pub mod notices;
mod safety;
mod tarball;
mod trial;

pub use trial::{at_length, in_short};

use crate::build::{self, Profile};
use crate::install::install;
use ::tests::binaries::{target_root, workspace_dir};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Version of the packages, taken from the workspace.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The package format to build.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    Debian,
    Tarball,
}

/// Builds and packages the programs, and prints the paths of the packages.
#[expect(clippy::print_stdout, reason = "a program that talks to a person")]
pub fn run(form: Form, profile: Profile) -> Result<()> {
    let programs = build::programs(profile)?;
    for package in pack(form, profile, &programs)? {
        println!("{}", package.display());
    }
    Ok(())
}

/// Packages already built programs and returns the paths of the packages.
fn pack(form: Form, profile: Profile, programs: &Path) -> Result<Vec<PathBuf>> {
    install(&["strip gzip"])?;
    if profile == Profile::Release {
        safety::check_release(programs)?;
    }
    let packer = Packer::new(programs, profile)?;
    match form {
        Form::Debian => {
            install(&["dpkg-deb dpkg-shlibdeps"])?;
            files::PACKAGES.iter().map(|package| debian::pack(&packer, package)).collect()
        }
        Form::Tarball => Ok(vec![tarball::pack(&packer)?]),
    }
}

/// Settings shared by all release packages that one `xtask` invocation builds.
struct Packer<'a> {
    /// Directory of the built programs.
    programs: &'a Path,
    profile: Profile,
    /// Timestamp of all packaged files, in seconds since the Unix epoch.
    date: String,
    /// Output directory for the packages.
    folder: PathBuf,
}

impl<'a> Packer<'a> {
    fn new(programs: &'a Path, profile: Profile) -> Result<Self> {
        // Packages of unoptimised builds go to a separate directory, so that they are not shipped by mistake.
        let folder =
            target_root().join(if profile == Profile::Release { "packages" } else { "packages-of-tests" });
        Ok(Self { programs, profile, date: date()?, folder })
    }

    /// Creates an empty staging directory for the files of the package `name`.
    fn tree(&self, name: &str) -> Result<PathBuf> {
        let tree = self.folder.join("files").join(name);
        if tree.exists() {
            fs::remove_dir_all(&tree).with_context(|| format!("empty {}", tree.display()))?;
        }
        fs::create_dir_all(&tree).with_context(|| format!("create {}", tree.display()))?;
        Ok(tree)
    }
}

/// Returns `SOURCE_DATE_EPOCH` if it is set, and otherwise the time of the current commit.
fn date() -> Result<String> {
    if let Ok(given) = std::env::var("SOURCE_DATE_EPOCH") {
        ensure!(given.parse::<u64>().is_ok(), "SOURCE_DATE_EPOCH is {given}, not a number of seconds");
        return Ok(given);
    }
    let mut git = Command::new("git");
    // Mark the checkout as a safe git directory, since another user than the package builder may own it.
    let safe = format!("safe.directory={}", workspace_dir().display());
    git.args(["-c", &safe, "log", "-1", "--format=%ct"]).current_dir(workspace_dir());
    let date = output(&mut git).context("read the commit time; without git, set SOURCE_DATE_EPOCH")?;
    Ok(date.trim().to_owned())
}

/// Runs a command and returns its standard output.
fn output(command: &mut Command) -> Result<String> {
    let done = command.output().with_context(|| format!("run {command:?}"))?;
    let why = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success(), "{command:?} failed ({}): {}", done.status, why.trim());
    String::from_utf8(done.stdout).with_context(|| format!("read the output of {command:?}"))
}
