//! Tests that install, use and remove the packages as an administrator would: a short one in every check, and a long
//! one in a clean Debian.

use super::{Form, pack, safety};
use crate::build::{self, Profile};
use crate::install::install;
use crate::machine;
use ::tests::binaries::{build_probe, forget_this_package, workspace_dir};
use ::tests::containers::Image;
use ::tests::examples;
use anyhow::{Context, Result};
use std::path::Path;
use std::process::Command;

/// Packages the built programs and installs them in a disposable copy of this system.
pub fn in_short(programs: &Path) -> Result<()> {
    safety::check_without_release(programs)?;
    let packages = pack(Form::Debian, Profile::Dev, programs)?;
    if Path::new("/var/lib/poold").exists() {
        skip::record("tests/packages/in-short", skip::Need::Machine("a machine that is no host of a pool"));
        return Ok(());
    }
    build::run(script("in-short")?.args(packages))
}

/// Builds the packages, the tarball and the programs with the commands of the manual, runs lintian, and tests all three in a
/// clean Debian with systemd. `cloud_image` stands in for the one that Debian publishes.
pub fn at_length(cloud_image: &Path) -> Result<()> {
    install(&["mmdebstrap systemd-nspawn lintian zstd ip umoci skopeo"])?;
    install(&["pipx openssl python3 qemu-img ssh-keygen", skip::tools::Q35])?;
    let packages = run_documented("cargo xtask package ")?;
    // Fail on any lintian warning, since it would also be reported when the package is uploaded.
    let mut lintian = Command::new("lintian");
    lintian.args(["--allow-root", "--fail-on", "error,warning"]);
    build::run(lintian.args(&packages))?;
    let tarball = run_documented("cargo xtask package --tar")?;
    run_documented("cargo build ")?;
    let image = Image::Busybox.docker_archive()?;
    let mut trial = script("in-debian")?;
    trial
        .arg(build_probe()?)
        .args(packages)
        .args(tarball)
        .arg(image)
        .env("BUILT", Profile::Release.directory())
        .env("CLOUD_IMAGE", cloud_image)
        .envs(machine::linux_guests_are_missing()?.map(|_| ("EMULATE_LINUX", "1")));
    ["bookworm", "trixie"]
        .into_iter()
        .try_for_each(|suite| build::run(trial.env("SUITE", suite)).context(suite))
}

/// Runs the command of the installation guide that starts with `start`, and returns the paths of the files that it prints.
fn run_documented(start: &str) -> Result<Vec<String>> {
    let mut shell = Command::new("sh");
    forget_this_package(shell.args(["-c", &examples::command("docs/install.md", start)?]));
    let printed = super::output(shell.current_dir(workspace_dir()).env_remove("RUSTC_WORKSPACE_WRAPPER"))?;
    Ok(printed.lines().filter(|line| Path::new(line).is_file()).map(str::to_owned).collect())
}

fn script(name: &str) -> Result<Command> {
    let path = workspace_dir().join("tests/packages").join(name);
    Ok(Command::new(path.canonicalize().with_context(|| format!("find {}", path.display()))?))
}
