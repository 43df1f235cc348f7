//! `cargo xtask test -p CRATE`: runs the tests of one crate on the workspace's build.
//!
//! Cargo derives the libraries' features from the selected packages, so `cargo test -p CRATE` compiles many of them again.
//! This command selects so many packages that the features stay the same, and narrows the build by its targets.

use crate::build::{self, cargo};
use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use std::process::Stdio;

#[derive(Debug, Deserialize)]
struct Workspace {
    packages: Vec<Package>,
}

#[derive(Debug, Deserialize)]
struct Package {
    name: String,
    targets: Vec<Target>,
}

#[derive(Debug, Deserialize)]
struct Target {
    name: String,
    kind: [String; 1],
    test: bool,
}

impl Workspace {
    fn read() -> Result<Self> {
        serde_json::from_str(&output(&["metadata", "--no-deps", "--format-version", "1"])?)
            .context("read cargo's metadata")
    }

    /// Returns the arguments that select all packages without a library. They depend on all others, and `--lib`
    /// builds nothing of them.
    fn select_programs(&self) -> Vec<&str> {
        let programs =
            self.packages.iter().filter(|it| it.targets.iter().all(|target| target.kind != ["lib"]));
        programs.flat_map(|package| ["-p", &package.name]).collect()
    }
}

fn output(arguments: &[&str]) -> Result<String> {
    let output = cargo(arguments).stderr(Stdio::inherit()).output().context("start cargo")?;
    ensure!(output.status.success(), "`cargo {}` failed ({})", arguments.join(" "), output.status);
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs the tests of the crate `name`, and passes `filters` to the test harness.
pub fn run(name: &str, filters: &[String]) -> Result<()> {
    let workspace = Workspace::read()?;
    let package = workspace.packages.iter().find(|package| package.name == name).with_context(|| {
        let names: Vec<_> = workspace.packages.iter().map(|package| package.name.as_str()).collect();
        format!("there is no crate `{name}`; the crates are {}", names.join(", "))
    })?;
    let (libraries, others): (Vec<_>, Vec<_>) =
        package.targets.iter().filter(|target| target.test).partition(|target| target.kind == ["lib"]);
    ensure!(!libraries.is_empty() || !others.is_empty(), "the crate {name} has no tests");
    if !libraries.is_empty() {
        build::run(
            cargo(&["test", "--lib", "-p", name]).args(workspace.select_programs()).arg("--").args(filters),
        )?;
    }
    if !others.is_empty() {
        let targets = others.iter().map(|target| format!("--{}={}", target.kind[0], target.name));
        build::run(cargo(&["test", "--workspace"]).args(targets).arg("--").args(filters))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ::tests::binaries::ALL_PACKAGES;
    use std::collections::BTreeSet;

    /// Returns each package that a build needs, with its features. Build dependencies are left out, since `cargo tree`
    /// mixes up their features with those of the same libraries in programs.
    fn features(packages: &[&str], edges: &str) -> BTreeSet<String> {
        let tree = ["tree", "--offline", "--prefix", "none", "--format", "{p} {f}", "--edges", edges];
        output(&[&tree, packages].concat()).unwrap().lines().map(|line| line.replace(" (*)", "")).collect()
    }

    #[test]
    fn demo_and_tests_build_libraries_with_the_same_features() {
        let (workspace, all) = (Workspace::read().unwrap(), features(&["--workspace"], "normal,dev"));
        for (packages, edges) in [
            (&["--workspace"][..], "normal"),
            (&ALL_PACKAGES, "normal"),
            (&workspace.select_programs(), "normal,dev"),
        ] {
            let other = &features(packages, edges) - &all;
            assert!(
                other.is_empty(),
                "{packages:?} builds these again; add the missing features: {other:#?}"
            );
        }
    }

    #[test]
    fn integration_tests_have_unique_names() {
        let mut names = BTreeSet::new();
        for target in Workspace::read().unwrap().packages.into_iter().flat_map(|package| package.targets) {
            assert!(target.kind != ["test"] || names.insert(target.name.clone()), "{target:?}");
        }
    }
}
