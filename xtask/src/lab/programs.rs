//! Prepares our programs for the lab machine: builds and strips them, and finds their shared libraries.

use super::scenarios::{Need, Scenario};
use crate::build::{Profile, RELEASED_PACKAGES};
use ::tests::binaries::{ALL_PACKAGES, PROGRAMS};
use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Cargo flags that select integration tests: only those of the VMM and the VM process, or all of them.
const OWN_TESTS: [&str; 4] = ["--test", "machine", "--test", "process"];
const ALL_TESTS: [&str; 2] = ["--test", "*"];

/// Cargo flags that select the examples that lab scenarios run.
const EXAMPLES: [&str; 4] = ["--example", "lab", "--example", "stock_guest"];

/// A built executable and the name of its cargo target.
#[derive(Debug, Clone)]
pub struct Program {
    pub name: String,
    pub path: PathBuf,
}

/// The kind of cargo target that an executable was built from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Program,
    Example,
    Test,
}

impl Kind {
    fn of(message: &Value) -> Option<Self> {
        // The unit tests of a binary are also an executable of kind `bin`; skip them.
        match (message["target"]["kind"][0].as_str()?, message["profile"]["test"].as_bool()?) {
            ("bin", false) => Some(Self::Program),
            ("example", false) => Some(Self::Example),
            ("test", _) => Some(Self::Test),
            _ => None,
        }
    }
}

/// All executables that cargo has built for the lab.
pub struct Programs(Vec<(Kind, Program)>);

impl Programs {
    /// Builds the programs, tests and examples that scenarios run.
    ///
    /// With [`Profile::Release`] the pool's programs are those of a release, and the VMM's example is optimised for the
    /// benchmarks. The tests that drive them stay unoptimised, which saves a second release build of the workspace.
    pub fn build(profile: Profile, scenarios: &[&Scenario]) -> Result<Self> {
        let mut built = Vec::new();
        if profile == Profile::Release {
            built.extend(Self::run(profile.cargo("build").args(RELEASED_PACKAGES).arg(PROGRAMS))?);
        }
        if profile == Profile::Release && scenarios.iter().any(|it| it.script.contains("vmm-lab")) {
            built.extend(Self::run(profile.cargo("build").args(["-p", "vmm", "--example", "lab"]))?);
        }
        let tests =
            if scenarios.iter().any(|it| it.needs(Need::Tests)) { &ALL_TESTS[..] } else { &OWN_TESTS };
        let mut command = Profile::Dev.cargo("build");
        built.extend(Self::run(command.args(ALL_PACKAGES).arg(PROGRAMS).args(tests).args(EXAMPLES))?);
        Ok(Self(built))
    }

    /// Runs `cargo build` and returns the executables that it reports.
    fn run(command: &mut Command) -> Result<Vec<(Kind, Program)>> {
        command.args(["--message-format", "json-render-diagnostics"]);
        let output = command.stderr(Stdio::inherit()).output().context("start cargo")?;
        ensure!(output.status.success(), "`{command:?}` failed ({})", output.status);
        let mut built = Vec::new();
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            let message: Value = serde_json::from_str(line).context("read cargo's messages")?;
            let (path, name) = (message["executable"].as_str(), message["target"]["name"].as_str());
            if let (Some(path), Some(name), Some(kind)) = (path, name, Kind::of(&message)) {
                // Test names are not unique across packages, so prefix them with the package's directory.
                let package = message["manifest_path"].as_str().map(Path::new).and_then(Path::parent);
                let package =
                    package.and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned());
                let name = match (kind, package) {
                    (Kind::Test | Kind::Example, Some(package)) => format!("{package}-{name}"),
                    _ => name.to_owned(),
                };
                built.push((kind, Program { name, path: PathBuf::from(path) }));
            }
        }
        Ok(built)
    }

    /// Returns the first executable with this kind and name. Tests and examples are named `DIRECTORY-TARGET`.
    pub fn get(&self, kind: Kind, name: &str) -> Result<Program> {
        let found = self.0.iter().find(|(of, program)| *of == kind && program.name == name);
        found.map(|(_, program)| program.clone()).with_context(|| format!("{kind:?} {name} is not built"))
    }

    /// Returns all integration tests of the package in the directory `folder`.
    pub fn tests_of(&self, folder: &str) -> Vec<Program> {
        let prefix = format!("{folder}-");
        let of =
            self.0.iter().filter(|(kind, program)| *kind == Kind::Test && program.name.starts_with(&prefix));
        of.map(|(_, program)| program.clone()).collect()
    }
}

/// Copies an executable without its debug information, because the lab machine holds it in memory.
pub fn strip(from: &Path, to: &Path) -> Result<()> {
    let status = Command::new("strip").arg("-o").arg(to).arg(from).status();
    let status = status.context("start strip (Debian's package binutils)")?;
    ensure!(status.success(), "strip {} failed ({status})", from.display());
    Ok(())
}

/// Returns the shared libraries that `programs` load, including the dynamic loader.
pub fn libraries(programs: &[PathBuf]) -> Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    for program in programs {
        let output = Command::new("ldd").arg(program).output().context("start ldd")?;
        let text = String::from_utf8_lossy(&output.stdout);
        if text.contains("not found") {
            bail!("{} lacks a library:\n{text}", program.display());
        }
        // `ldd` prints lines like `libc.so.6 => /lib/x86_64-linux-gnu/libc.so.6 (0x…)`; the loader's line has no arrow.
        let words = text.split_whitespace().filter(|word| word.starts_with('/'));
        found.extend(words.map(PathBuf::from));
    }
    Ok(found)
}

/// Returns the path of a program installed on the host.
pub fn find(name: &str) -> Result<PathBuf> {
    skip::tools::find(name).with_context(|| format!("`{name}` is not installed"))
}
