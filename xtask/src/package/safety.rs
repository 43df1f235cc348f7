//! Checks that a release can't switch a safety rule off.
//!
//! The features `simulation` and `sabotage` compile such switches in. Cargo enables a feature for a whole build if any
//! package in it asks for it, so one wrong dependency would put them into the packages.

use super::files::PACKAGES;
use super::output;
use crate::build::{RELEASED_PACKAGES, cargo};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::Path;

/// The cargo features that compile in a switch for disabling safety rules.
const FEATURES: [&str; 2] = ["simulation", "sabotage"];

/// Strings that reveal a switch for disabling safety rules in an unstripped program: the symbol of a thread-local, and
/// the name of an environment variable.
const MARKERS: [&str; 2] = ["TAKEN_OUT", "POOL_SABOTAGE"];

/// Fails if a program that is about to be packaged contains a switch that disables safety rules.
pub fn check_release(programs: &Path) -> Result<()> {
    check_features()?;
    for name in PACKAGES.iter().flat_map(|package| package.programs) {
        let path = programs.join(name);
        ensure!(!has_switch(&path)?, "{} can disable safety rules: don't package it", path.display());
    }
    Ok(())
}

/// Runs the checks against shipping the switch that disables safety rules, as far as they need no release build. The
/// test build of the daemon must contain that switch, which shows that `MARKERS` is up to date.
pub fn check_without_release(programs_under_test: &Path) -> Result<()> {
    check_features()?;
    let daemon = programs_under_test.join("poold");
    ensure!(has_switch(&daemon)?, "{} contains none of {MARKERS:?}: update the markers", daemon.display());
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

fn has_switch(program: &Path) -> Result<bool> {
    let bytes = fs::read(program).with_context(|| format!("read {}", program.display()))?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(MARKERS.iter().any(|marker| text.contains(marker)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_that_adds_a_switch_is_found() {
        let tree = " poold v0.3.0 (/simulation)\ndefault,simulation storage v0.3.0\nstd serde v1\nsabotage types v0.3.0\n";
        assert_eq!(with_switch(tree), ["default,simulation storage v0.3.0", "sabotage types v0.3.0"]);
    }

    #[test]
    fn a_program_with_a_switch_is_found() {
        let program = tempfile::NamedTempFile::new().unwrap();
        for (bytes, expected) in [(&b"\xffmain\0"[..], false), (b"\xff_ZN7storage6safety9TAKEN_OUT\0", true)]
        {
            fs::write(&program, bytes).unwrap();
            assert_eq!(has_switch(program.path()).unwrap(), expected);
        }
    }
}
