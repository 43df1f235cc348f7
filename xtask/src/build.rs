//! Builds the workspace's programs and tests with cargo.

use ::tests::binaries::{ALL_PACKAGES, PROGRAMS, forget_this_package, workspace_dir};
pub use ::tests::running::end_with_us;
use anyhow::{Context, Result, bail};
use std::path::PathBuf;
use std::process::Command;

/// The packages of a release. Cargo unifies the features of all packages in a build, and the simulations enable
/// features that can switch safety rules off, so a release is built from these packages alone.
pub const RELEASED_PACKAGES: [&str; 10] =
    ["-p", "poold", "-p", "poold-vm", "-p", "poold-backup", "-p", "poolctl", "-p", "poold-guest"];

/// The Cargo profile and features with which the programs are built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// The development build, which is quick to compile and used by the tests.
    Dev,
    /// The optimised release build.
    Release,
    /// Like `Dev`, with the `sabotage` feature that allows disabling a safety rule.
    Sabotage,
}

impl Profile {
    /// Returns the directory in which cargo puts the programs built with this profile.
    pub fn directory(self) -> PathBuf {
        ::tests::binaries::target_root().join(match self {
            Self::Dev => "debug",
            Self::Release => "release",
            Self::Sabotage => "sabotage/debug",
        })
    }

    /// Returns a cargo command, such as `build` or `test`, that uses this profile.
    pub fn cargo(self, subcommand: &str) -> Command {
        let mut command = cargo(&[subcommand]);
        match self {
            Self::Dev => {}
            // The test run sets clippy as the compiler wrapper. Unset it, so that all commands share one release build.
            Self::Release => _ = command.arg("--release").env_remove("RUSTC_WORKSPACE_WRAPPER"),
            Self::Sabotage => {
                let directory = ::tests::binaries::target_root().join("sabotage");
                command.args(["--features", "chaos/sabotage", "--target-dir"]).arg(directory);
            }
        }
        command
    }
}

/// Returns a cargo command that runs in the workspace directory.
pub fn cargo(arguments: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    forget_this_package(command.current_dir(workspace_dir()).args(arguments));
    command
}

/// Returns the output of a git command in the workspace, or `None` if it fails.
pub fn git(arguments: &[&str]) -> Option<String> {
    let root = workspace_dir();
    let mut git = Command::new("git");
    // Set `safe.directory`, because the tests may run as root in a repository that belongs to another user.
    git.args(["--no-optional-locks", "-c", &format!("safe.directory={}", root.display())]);
    let output = git.args(arguments).current_dir(root).output().ok().filter(|it| it.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Runs a command with inherited output, and fails if it exits unsuccessfully.
pub fn run(command: &mut Command) -> Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let status = command.status().with_context(|| format!("start {program}"))?;
    if !status.success() {
        let arguments: Vec<_> = command.get_args().map(|word| word.to_string_lossy()).collect();
        bail!("`{program} {}` failed ({status})", arguments.join(" "));
    }
    Ok(())
}

/// Returns whether the programs are prebuilt, as in the lab, which cannot build them.
pub fn is_prebuilt() -> bool {
    std::env::var_os(::tests::binaries::PREBUILT).is_some()
}

/// Builds the programs and the probe guest; returns the directory of the programs. A release has only the programs that
/// are packaged.
pub fn programs(profile: Profile) -> Result<PathBuf> {
    let packages = if profile == Profile::Release { &RELEASED_PACKAGES[..] } else { &ALL_PACKAGES };
    build(profile, packages, &[PROGRAMS])
}

/// Builds only these programs of the development build, and the probe guest; returns the directory of the programs.
pub fn selected(programs: &[&str]) -> Result<PathBuf> {
    build(
        Profile::Dev,
        &["--workspace"],
        &programs.iter().flat_map(|name| ["--bin", name]).collect::<Vec<_>>(),
    )
}

fn build(profile: Profile, packages: &[&str], targets: &[&str]) -> Result<PathBuf> {
    let folder = profile.directory();
    if is_prebuilt() {
        return Ok(folder);
    }
    run(profile.cargo("build").args(packages).args(targets))?;
    ::tests::build_probe()?;
    Ok(folder)
}

/// Builds the Cargo example `name` and returns the path of its binary.
pub fn example(profile: Profile, name: &str) -> Result<PathBuf> {
    Ok(build(profile, &ALL_PACKAGES, &["--example", name])?.join("examples").join(name))
}

/// Builds `pool-csi` and returns its directory.
pub fn csi_driver(profile: Profile) -> Result<PathBuf> {
    if profile == Profile::Release {
        build(profile, &["-p", "pool-csi"], &[PROGRAMS])
    } else {
        programs(profile)
    }
}

/// Builds the `pool-load` load generator and returns its path.
pub fn load_program(profile: Profile) -> Result<PathBuf> {
    // Build it together with the released packages, so that it reuses their libraries.
    let packages = [&RELEASED_PACKAGES[..], &["-p", "test-clients"]].concat();
    Ok(build(profile, &packages, &["--bin", "pool-load"])?.join("pool-load"))
}

/// Sets the environment variable that tells the test harness in `command` that all programs are already built.
pub fn prebuilt(command: &mut Command) -> &mut Command {
    command.env(::tests::binaries::PREBUILT, "1")
}
