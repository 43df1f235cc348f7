//! Installs the tools of [`skip::tools`]: Debian's packages as root, and servers into the user's cache.

use crate::build;
use ::tests::debian::systems;
use anyhow::{Context as _, Result, ensure};
use skip::Need;
use skip::tools::{self, Source};
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

/// Timeout for the installation of a server, so that a machine without network access does not stall the check.
const SERVER_INSTALL_LIMIT: Duration = Duration::from_secs(120);

/// Installs the missing tools of these lists, whose names are separated by spaces. Without root, the error names the
/// packages. A server that can't be installed is only reported, because its tests are then skipped.
pub fn install(lists: &[&'static str]) -> Result<()> {
    // The lab machine already contains all required tools.
    if build::is_prebuilt() {
        return Ok(());
    }
    let names: BTreeSet<_> = lists.iter().flat_map(|list| list.split_whitespace()).collect();
    let packages = install_packages(&names);
    for name in names {
        let installed =
            match tools::source(name).with_context(|| format!("no package is known for {name}"))? {
                _ if tools::find(name).is_some() => continue,
                Source::Debian(_) | Source::Manual(_) => continue,
                Source::Unpacked => unpack(name),
                Source::Conda(package) => install_from_conda(name, package),
            };
        if let Err(error) = installed {
            println!("{name} can't be installed: {error:#}");
        }
    }
    packages
}

fn unpack(name: &'static str) -> Result<()> {
    let folder = tools::prefix(name).join("bin");
    let unfinished = folder.join("unfinished");
    fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
    fs::copy(systems::build(name)?.join("usr/bin").join(name), &unfinished)?;
    Ok(fs::rename(unfinished, folder.join(name))?)
}

fn install_from_conda(name: &str, package: &str) -> Result<()> {
    let mut command = Command::new(tools::find("micromamba").context("micromamba is not on PATH")?);
    command.args(["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge", package]);
    ::tests::output::run(command.arg("--prefix").arg(tools::prefix(name)), SERVER_INSTALL_LIMIT)?
        .ok()
        .map(drop)
}

fn install_packages(names: &BTreeSet<&str>) -> Result<()> {
    let missing = missing_packages(names);
    if missing.is_empty() {
        return Ok(());
    }
    ensure!(
        tools::find("apt-get").is_some(),
        "packages are missing and there is no apt-get; install the equivalents of the Debian packages {missing}"
    );
    ensure!(
        Need::Root.is_met(),
        "packages are missing; run `sudo apt-get install --no-install-recommends {missing}`"
    );
    let before =
        tools::ALL.iter().map(|(name, _)| *name).filter(|name| tools::find(name).is_some()).collect();
    println!("installing {missing}");
    // Update apt's package lists first: on a fresh machine they may be empty or outdated.
    apt_get("update")?;
    apt_get(&format!("install --no-install-recommends {missing}"))?;
    // apt may have removed another tool's package because of a conflict, e.g. with backports.
    let removed = missing_packages(&before);
    if !removed.is_empty() {
        apt_get(&format!("install --no-install-recommends {removed}"))?;
    }
    let left = missing_packages(names);
    ensure!(
        left.is_empty(),
        "the files of {left} are still missing after the installation; install all packages from the same Debian release"
    );
    Ok(())
}

/// Returns the Debian packages of those tools that are not installed, separated by spaces.
fn missing_packages(names: &BTreeSet<&str>) -> String {
    let package = |name: &&str| match tools::source(name) {
        Some(Source::Debian(packages)) if tools::find(name).is_none() => Some(packages),
        _ => None,
    };
    Vec::from_iter(names.iter().filter_map(package).collect::<BTreeSet<_>>()).join(" ")
}

fn apt_get(arguments: &str) -> Result<()> {
    let mut command = Command::new("apt-get");
    // An offline `systemctl` ignores a package's request to start its services.
    command.envs([("DEBIAN_FRONTEND", "noninteractive"), ("SYSTEMD_OFFLINE", "1")]);
    build::run(command.args(["-qq", "-y", "-o", "DPkg::Lock::Timeout=120"]).args(arguments.split(' ')))
}
