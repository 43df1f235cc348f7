//! Checks for Node and installs the web console's npm packages from the lock file. Node itself is not installed
//! automatically, because Debian 12's version is too old.

use crate::build;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

/// The oldest major version of Node that runs the build tools.
const MAJOR_MIN: u32 = 26;

/// Fails with installation advice if Node is missing or too old.
pub fn require() -> Result<()> {
    let version =
        Command::new("node").arg("--version").output().ok().filter(|answer| answer.status.success());
    let text =
        version.map(|answer| String::from_utf8_lossy(&answer.stdout).trim().to_owned()).unwrap_or_default();
    ensure!(
        major(&text).is_some_and(|major| major >= MAJOR_MIN),
        "building the web console needs Node {MAJOR_MIN} or newer, but {}; install Node and npm",
        if text.is_empty() { "Node was not found".to_owned() } else { format!("found {text}") }
    );
    Ok(())
}

/// Checks the Node version and installs the npm packages if they differ from the lock file.
pub fn prepare(web: &Path) -> Result<()> {
    require()?;
    let wanted = versions(&web.join("package-lock.json"))?;
    // Read the installed versions from the hidden lock file that npm writes after each installation.
    let there = versions(&web.join("node_modules/.package-lock.json")).unwrap_or_default();
    if wanted.iter().all(|(name, version)| there.get(name) == Some(version)) {
        return Ok(());
    }
    let mut install = Command::new("npm");
    install.current_dir(web).args(["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]);
    build::run(&mut install).context("install the packages of the web console")
}

/// Parses the major number of a Node version such as `v20.20.2`.
fn major(version: &str) -> Option<u32> {
    version.strip_prefix('v')?.split('.').next()?.parse().ok()
}

/// Returns the packages and versions in a lock file, excluding optional, platform-specific packages.
fn versions(lock: &Path) -> Result<BTreeMap<String, String>> {
    let text = fs::read_to_string(lock).with_context(|| format!("read {}", lock.display()))?;
    let lock: Value = serde_json::from_str(&text).with_context(|| format!("read {}", lock.display()))?;
    let packages = lock["packages"].as_object().into_iter().flatten();
    let here = packages.filter(|(path, package)| !path.is_empty() && package["optional"] != true);
    let version = |package: &Value| package["version"].as_str().unwrap_or_default().to_owned();
    Ok(here.map(|(path, package)| (path.clone(), version(package))).collect())
}

/// Returns an npm command that runs offline in `web/`.
pub fn npm(web: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new("npm");
    command.current_dir(web).arg("--offline").args(arguments);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_missing_is_named_with_the_command_that_helps() {
        assert_eq!((major("v20.20.2"), major("v8"), major("")), (Some(20), Some(8), None));
        let folder = tempfile::tempdir().unwrap();
        let lock = r#"{"packages": {"": {}, "node_modules/a": {"version": "1.0.0"}, "node_modules/b": {"version": "1.0.0", "optional": true}}}"#;
        fs::write(folder.path().join("package-lock.json"), lock).unwrap();
        let wanted = versions(&folder.path().join("package-lock.json")).unwrap();
        assert_eq!(
            wanted.into_iter().collect::<Vec<_>>(),
            [("node_modules/a".to_owned(), "1.0.0".to_owned())]
        );
    }
}
