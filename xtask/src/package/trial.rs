//! Tests that install, use and remove the packages as an administrator would: a short one in every check, and a long
//! one in a clean Debian.

use super::{Form, pack, safety};
use crate::build::{self, Profile};
use crate::install::install;
use ::tests::binaries::{build_probe, workspace_dir};
use ::tests::containers::Image;
use anyhow::{Context, Result};
use std::path::Path;
use std::process::Command;

/// Lintian tags to ignore for test packages, which are uncompressed because compression would take longer than the
/// test.
const TAGS_OF_TESTS: &str = "uses-no-compression-for-data-tarball,uses-no-compression-for-control-tarball";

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

/// Runs lintian, then tests in a clean Debian with systemd: installing the packages, upgrading from 0.1, and installing
/// the tarball.
pub fn at_length(programs: &Path) -> Result<()> {
    install(&["mmdebstrap systemd-nspawn lintian zstd ip umoci skopeo"])?;
    let packages = pack(Form::Debian, Profile::Dev, programs)?;
    // Fail on any lintian warning, since it would also be reported when the package is uploaded.
    let mut lintian = Command::new("lintian");
    lintian.args(["--allow-root", "--fail-on", "error,warning", "--suppress-tags", TAGS_OF_TESTS]);
    build::run(lintian.args(&packages))?;
    let tarball = pack(Form::Tarball, Profile::Dev, programs)?;
    let image = Image::Busybox.docker_archive()?;
    let mut trial = script("in-debian")?;
    trial.arg(build_probe()?).args(packages).args(tarball).arg(image);
    ["bookworm", "trixie"]
        .into_iter()
        .try_for_each(|suite| build::run(trial.env("SUITE", suite)).context(suite))
}

fn script(name: &str) -> Result<Command> {
    let path = workspace_dir().join("tests/packages").join(name);
    Ok(Command::new(path.canonicalize().with_context(|| format!("find {}", path.display()))?))
}
