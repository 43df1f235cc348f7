//! Checks that a release can't switch a safety rule off.
//!
//! The features `simulation` and `sabotage` compile such switches in. Cargo enables a feature for a whole build if any
//! package in it asks for it, so one wrong dependency would put them into the packages.

use super::files::PACKAGES;
use super::output;
use crate::build::{RELEASED_PACKAGES, cargo};
use anyhow::{Context, Result, bail, ensure};
use std::path::Path;
use std::process::Command;

/// The cargo features that compile in a switch for disabling safety rules.
const FEATURES: [&str; 2] = ["simulation", "sabotage"];

/// The symbol of a thread-local that the feature `simulation` leaves in an unstripped program.
const SIMULATION_MARKER: &str = "TAKEN_OUT";

/// The name of the environment variable that the feature `sabotage` reads.
const SABOTAGE_MARKER: &str = "POOL_SABOTAGE";

/// Fails if a program that is about to be packaged contains a switch that disables safety rules.
pub fn check_release(programs: &Path) -> Result<()> {
    check_features()?;
    check_programs(programs, &[SIMULATION_MARKER, SABOTAGE_MARKER])
}

/// Runs the checks against shipping a switch that disables safety rules, as far as they need no release build.
pub fn check_without_release(programs_under_test: &Path) -> Result<()> {
    check_features()?;
    // The test build has the feature `simulation`, so its daemon shows that this marker is up to date.
    let daemon = programs_under_test.join("poold");
    ensure!(
        find_marker(&daemon, &[SIMULATION_MARKER])?.is_some(),
        "{} does not contain {SIMULATION_MARKER}: update the marker",
        daemon.display()
    );
    // It lacks the feature `sabotage`. Code that names the variable all the same would also be in a release.
    check_programs(programs_under_test, &[SABOTAGE_MARKER])
}

/// Fails if one of the packaged programs in the directory `programs` contains one of `markers`.
fn check_programs(programs: &Path, markers: &[&str]) -> Result<()> {
    for name in PACKAGES.iter().flat_map(|package| package.programs) {
        let path = programs.join(name);
        if let Some(marker) = find_marker(&path, markers)? {
            bail!(
                "{} contains {marker}, so it can disable safety rules: don't package it, and put the code that uses \
                 this name behind its cargo feature",
                path.display()
            );
        }
    }
    Ok(())
}

fn check_features() -> Result<()> {
    let mut tree =
        cargo(&["tree", "--locked", "--edges", "normal", "--prefix", "none", "--format", "{f} {p}"]);
    let tree = output(tree.args(RELEASED_PACKAGES))?;
    let wrong = with_switch(&tree);
    ensure!(wrong.is_empty(), "a release could disable safety rules:\n{}", wrong.join("\n"));
    Ok(())
}

/// Returns the lines of the dependency tree, each of the form `FEATURE,FEATURE PACKAGE`, that enable one of
/// [`FEATURES`].
fn with_switch(tree: &str) -> Vec<&str> {
    let has_feature = |line: &&str| {
        line.split_once(' ').is_some_and(|(features, _)| features.split(',').any(|it| FEATURES.contains(&it)))
    };
    tree.lines().filter(has_feature).collect()
}

/// Returns the first of `markers` that `program` contains.
fn find_marker<'a>(program: &Path, markers: &[&'a str]) -> Result<Option<&'a str>> {
    for marker in markers {
        // This program is not optimised, and would take seconds to search a daemon.
        let mut grep = Command::new("grep");
        grep.env("LC_ALL", "C").args(["--quiet", "--fixed-strings", marker]).arg(program);
        let status = grep.status().context("run grep")?;
        match status.code() {
            Some(0) => return Ok(Some(marker)),
            Some(1) => {}
            _ => bail!("{} can't be searched: grep failed ({status})", program.display()),
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_feature_that_adds_a_switch_is_found() {
        let tree = " poold v0.3.0 (/simulation)\ndefault,simulation storage v0.3.0\nstd serde v1\nsabotage types v0.3.0\n";
        assert_eq!(with_switch(tree), ["default,simulation storage v0.3.0", "sabotage types v0.3.0"]);
    }

    #[test]
    fn a_program_with_a_switch_is_refused() {
        let programs = tempfile::tempdir().unwrap();
        let markers = [SIMULATION_MARKER, SABOTAGE_MARKER];
        assert!(check_programs(programs.path(), &markers).is_err(), "missing programs pass");
        for name in PACKAGES.iter().flat_map(|package| package.programs) {
            fs::write(programs.path().join(name), b"\xffmain\0").unwrap();
        }
        check_programs(programs.path(), &markers).unwrap();
        for bytes in [&b"\xff_ZN7storage6safety9TAKEN_OUT\0"[..], b"\0\xffno_proxyPOOL_SABOTAGEstart"] {
            fs::write(programs.path().join("poold-backup"), bytes).unwrap();
            let error = check_programs(programs.path(), &markers).unwrap_err().to_string();
            assert!(error.contains("poold-backup contains"), "{error}");
        }
    }

    #[test]
    fn the_sabotage_marker_is_the_name_of_the_variable() {
        let source = ::tests::binaries::workspace_dir().join("common/types/src/sabotage.rs");
        let definition = format!("const VARIABLE: &str = \"{SABOTAGE_MARKER}\";");
        assert!(fs::read_to_string(source).unwrap().contains(&definition));
    }
}
