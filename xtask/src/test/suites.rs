//! Builds the test executables and runs them.
//!
//! They are run directly. `cargo test` would wait for the lock on the target directory, which a build in the background
//! holds for minutes.

use super::record;
use crate::build::{Profile, cargo, prebuilt};
use crate::together::{self, Job};
use ::tests::binaries::{PROGRAMS, build_probe, forget_this_package};
use ::tests::preload::kvm_placeholder;
use ::tests::turn::TIMES_VARIABLE;
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Files in which the builds list their test executables for later steps.
const END_TO_END_LIST: &str = "e2e-executables.json";
const FULL_LIST: &str = "all-executables.json";

/// Package whose unit tests create pools, which refuse a host without `/dev/kvm`.
const CREATES_POOLS: &str = "poold";

/// Tests without a real-time deadline, which can therefore run at idle priority: a package and a filter for test names.
/// The other tests of the package run with the unit tests.
const SIMULATIONS: [(&str, &str); 4] = [
    ("pool-state", "every_history_keeps_the_invariants"),
    ("poold-core", "consensus::tests::simulated::"),
    ("sim", ""),
    ("storage", "simulation::"),
];

/// Number of test threads for end-to-end tests. It is high because a test that needs the machine to itself occupies a
/// thread while it waits for the other tests.
const END_TO_END_THREADS: &str = "32";

/// A built test executable and how to run it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Suite {
    package: String,
    /// The name of an integration test; none for the unit tests of a library or program.
    integration: Option<String>,
    executable: PathBuf,
    /// The package's directory, which cargo would use as the test's working directory.
    directory: PathBuf,
}

impl Suite {
    /// The test executable that a JSON message of cargo announces.
    fn from_message(message: &Value) -> Option<Self> {
        let executable = message["executable"].as_str().filter(|_| message["profile"]["test"] == true)?;
        let directory = Path::new(message["manifest_path"].as_str()?).parent()?;
        // Cargo's package id ends with `#NAME@VERSION`, or with `/NAME#VERSION` if the directory has the package's
        // name.
        let (path, rest) = message["package_id"].as_str()?.rsplit_once('#')?;
        let package = rest.split_once('@').map(|(name, _)| name).or(path.rsplit('/').next())?;
        let target = &message["target"];
        let integration = target["name"].as_str().filter(|_| target["kind"][0] == "test");
        Some(Self {
            package: package.to_owned(),
            integration: integration.map(str::to_owned),
            executable: executable.into(),
            directory: directory.to_owned(),
        })
    }

    fn is_one_of(&self, integration_tests: &[&str]) -> bool {
        self.integration.as_deref().is_some_and(|name| integration_tests.contains(&name))
    }

    fn simulation_filter(&self) -> Option<&'static str> {
        SIMULATIONS.iter().find(|(package, _)| *package == self.package).map(|(_, filter)| *filter)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(Profile::Dev.directory().join("test-runner"));
        command.arg(&self.executable);
        prebuilt(forget_this_package(command.current_dir(&self.directory)));
        command
    }

    /// Returns a job that runs the suite's tests and prints the duration of each.
    fn job(&self, arguments: &[&str]) -> Job {
        let mut command = self.command();
        // `--report-time` is an unstable option of the test harness; `rust-toolchain.toml` pins the version.
        command.args(["-Zunstable-options", "--report-time"]).env("RUSTC_BOOTSTRAP", "1").args(arguments);
        let name = self.integration.iter().fold(self.package.clone(), |name, test| format!("{name}/{test}"));
        Job { name, command }
    }
}

/// Builds the programs, these integration tests and the probe guest.
pub fn build_programs(end_to_end: &[&str]) -> Result<()> {
    let tests = end_to_end.iter().flat_map(|name| ["--test", name]);
    build(cargo(&["build", "--workspace", PROGRAMS]).args(tests), END_TO_END_LIST)?;
    build_probe().map(drop)
}

/// Builds all tests and examples.
pub fn build_tests() -> Result<()> {
    build(&mut cargo(&["build", "--workspace", "--tests", "--examples", "--keep-going"]), FULL_LIST)
}

/// Runs a build, and writes its test executables to the file `list`.
fn build(cargo: &mut Command, list: &str) -> Result<()> {
    cargo.args(["--message-format", "json-render-diagnostics"]).stderr(Stdio::inherit());
    let output = cargo.output().context("start cargo")?;
    ensure!(output.status.success(), "the build failed ({})", output.status);
    let mut suites = Vec::new();
    for message in serde_json::Deserializer::from_slice(&output.stdout).into_iter() {
        suites.extend(Suite::from_message(&message.context("read cargo's messages")?));
    }
    ensure!(!suites.is_empty(), "cargo has reported no test executable");
    suites.sort();
    let path = record::directory().join(list);
    fs::write(&path, serde_json::to_vec(&suites)?).with_context(|| format!("write {}", path.display()))
}

fn built(list: &str) -> Result<Vec<Suite>> {
    let path = record::directory().join(list);
    let text = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("read {}", path.display()))
}

/// Runs these end-to-end test executables with the given arguments, one after the other.
pub fn end_to_end(names: &[&str], arguments: &[&str]) -> Result<()> {
    end_to_end_with(None, names, arguments)
}

/// Like [`end_to_end`], with the programs of another directory if one is given.
pub fn end_to_end_with(programs: Option<&std::path::Path>, names: &[&str], arguments: &[&str]) -> Result<()> {
    let suites = built(END_TO_END_LIST)?;
    let mut failed = Vec::new();
    for name in names {
        let suite = suites.iter().find(|suite| suite.is_one_of(&[name]));
        let mut command = suite.with_context(|| format!("{name} is not built"))?.command();
        command.args(["--quiet", "--test-threads", END_TO_END_THREADS]).args(arguments);
        command.envs(programs.map(|dir| (::tests::binaries::OTHER_PROGRAMS, dir)));
        if !command.status().with_context(|| format!("start {name}"))?.success() {
            failed.push(*name);
        }
    }
    ensure!(failed.is_empty(), "tests failed in {}", failed.join(" and "));
    Ok(())
}

/// Fails if one of the filters matches no end-to-end test, as after a test was renamed.
pub fn check_filters(filters: &[&str]) -> Result<()> {
    let mut names = String::new();
    for suite in built(END_TO_END_LIST)? {
        names += &String::from_utf8_lossy(&suite.command().arg("--list").output()?.stdout);
    }
    let unused: Vec<_> = filters.iter().filter(|filter| !names.contains(**filter)).collect();
    ensure!(unused.is_empty(), "no end-to-end test matches {unused:?}");
    Ok(())
}

/// Runs the tests that [`SIMULATIONS`] names.
pub fn simulations() -> Result<()> {
    let jobs = built(FULL_LIST)?.into_iter().filter_map(|it| Some(it.job(&[it.simulation_filter()?])));
    together::run(vec![jobs.collect()], show)
}

/// Runs all tests except the simulations and the end-to-end tests. They spend half of their time waiting, so two
/// executables run at a time.
pub fn unit(end_to_end: &[&str]) -> Result<()> {
    let (mut unit, mut integration) = (Vec::new(), Vec::new());
    for suite in built(FULL_LIST)?.iter().filter(|suite| !suite.is_one_of(end_to_end)) {
        let skipped = suite.simulation_filter().into_iter();
        let mut job = suite.job(&skipped.flat_map(|filter| ["--skip", filter]).collect::<Vec<_>>());
        if suite.package == CREATES_POOLS {
            job.command.envs(kvm_placeholder(&record::directory())?);
        }
        if suite.integration.is_none() {
            unit.push(job);
        } else {
            integration.push(job);
        }
    }
    together::run(vec![unit, integration], show)
}

/// Runs the tests that are marked as ignored, except the end-to-end tests, those of one package and those that match
/// `except_tests`. Most executables have only one, so two executables run at a time.
pub fn ignored(end_to_end: &[&str], except_package: &str, except_tests: &[&str]) -> Result<()> {
    let arguments: Vec<_> =
        except_tests.iter().flat_map(|test| ["--skip", test]).chain(["--ignored"]).collect();
    let suites = built(FULL_LIST)?
        .into_iter()
        .filter(|suite| suite.package != except_package && !suite.is_one_of(end_to_end));
    let lanes: [Vec<_>; 2] = suites.partition(|suite| suite.integration.is_none()).into();
    together::run(lanes.map(|lane| lane.iter().map(|suite| suite.job(&arguments)).collect()).into(), show)
}

/// Prints the output of a test executable. The lines of tests that have passed go to the file of test times instead.
fn show(suite: &str, output: &str) {
    let mut times = String::new();
    println!("{suite}");
    for line in output.lines().filter(|line| !line.is_empty()) {
        match passed_test(line) {
            Some((name, seconds)) => times += &format!("{seconds} {suite}: {name}\n"),
            None => println!("{line}"),
        }
    }
    if let Some(path) = std::env::var_os(TIMES_VARIABLE) {
        // Ignore errors: the recorded test times are only informational.
        drop(File::options().append(true).open(path).and_then(|mut file| file.write_all(times.as_bytes())));
    }
}

/// The name and seconds in a line `test NAME ... ok <0.012s>`.
fn passed_test(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix("test ")?.strip_suffix("s>")?.split_once(" ... ok <")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn test_executables_are_found_among_the_messages_of_cargo() {
        let found = |id: &str, kind: &str, is_test: bool| {
            let message = json!({
                "package_id": id, "manifest_path": "/a/vm/Cargo.toml", "executable": "/a/target/x",
                "target": { "name": "process", "kind": [kind] }, "profile": { "test": is_test },
            });
            Suite::from_message(&message).map(|suite| suite.job(&[]).name)
        };
        assert_eq!(found("path+file:///a/vm#poold-vm@0.3.0", "test", true).unwrap(), "poold-vm/process");
        assert_eq!(found("path+file:///a/vm#0.3.0", "lib", true).unwrap(), "vm");
        assert_eq!(found("path+file:///a/vm#0.3.0", "bin", false), None);
    }

    #[test]
    fn only_the_lines_of_passed_tests_are_hidden() {
        assert_eq!(passed_test("test a::b ... ok <1.250s>"), Some(("a::b", "1.250")));
        assert_eq!(passed_test("test a::b ... FAILED <1.250s>"), None);
        assert_eq!(passed_test("test result: ok. 1 passed; 0 failed; finished in 1.25s"), None);
    }
}
