//! Skips tests that can't run on this machine, and reports them with the reason.
//!
//! ```text
//!  test ─▶ require(Need) ─▶ record in a file, unwind ─▶ libtest: FAILED ─▶ test-runner: "skipped, needs root"
//! ```
//! Rust's test harness can't skip a test that has started. A test therefore records what it lacks and fails, and
//! `test-runner`, through which cargo and xtask start every test executable, reports it as skipped. Call [`require`] on
//! the test's own thread, in the helper that has the need, so that new tests inherit it.
//!
//! Invariant: a test that did not run never passes. Without the runner it fails and names what it needs.

pub mod report;
pub mod tools;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fmt, panic, thread};
use tools::Source;

/// Environment variable that names the file to which skipped tests are appended.
pub const RECORDS_VARIABLE: &str = "POOL_TESTS_SKIPS";

/// Environment variable that makes this machine count as one without KVM.
pub const NO_KVM: &str = "POOL_NO_KVM";

/// A prerequisite of a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need<'a> {
    Root,
    Kvm,
    /// A program or file; [`tools`] knows its package.
    Program(&'a str),
    /// A property of the machine, such as a kernel feature, that the test has found to be missing.
    Machine(&'a str),
    /// The programs of a released version, which the caller has found to be missing.
    ReleasedPrograms,
}

impl Need<'_> {
    #[must_use]
    pub fn is_met(self) -> bool {
        match self {
            Self::Root => fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0),
            Self::Kvm => {
                env::var_os(NO_KVM).is_none()
                    && File::options().read(true).write(true).open("/dev/kvm").is_ok()
            }
            Self::Program(name) => tools::find(name).is_some(),
            Self::Machine(_) | Self::ReleasedPrograms => false,
        }
    }

    /// Returns whether the full check may lack this prerequisite, because it can't provide it on every machine.
    fn is_optional(self) -> bool {
        match self {
            Self::Root => false,
            Self::Program(name) => matches!(tools::source(name), Some(Source::Conda(_) | Source::Manual(_))),
            Self::Kvm | Self::Machine(_) | Self::ReleasedPrograms => true,
        }
    }
}

impl fmt::Display for Need<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => write!(out, "needs root"),
            Self::Kvm => write!(out, "needs access to /dev/kvm"),
            Self::Program(name) => match tools::source(name) {
                Some(source) => write!(out, "needs {name} ({source})"),
                None => write!(out, "needs {name}"),
            },
            Self::Machine(property) => write!(out, "needs {property}"),
            Self::ReleasedPrograms => write!(out, "needs the released programs (set POOL_RELEASED_PROGRAMS)"),
        }
    }
}

/// The record of a skipped test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Skipped {
    pub test: String,
    pub reason: String,
    /// Whether the full check accepts this skip.
    pub is_allowed: bool,
}

impl Skipped {
    fn new(test: &str, need: Need<'_>) -> Self {
        Self { test: test.to_owned(), reason: need.to_string(), is_allowed: need.is_optional() }
    }

    /// Reads the records in a file.
    pub fn read(path: &Path) -> io::Result<Vec<Self>> {
        let parse = |line: &str| {
            let mut fields = line.split('\t').map(str::to_owned);
            Some(Self {
                test: fields.next()?,
                reason: fields.next()?,
                is_allowed: fields.next()?.parse().ok()?,
            })
        };
        Ok(fs::read_to_string(path)?.lines().filter_map(parse).collect())
    }

    /// Appends the record to the file that [`RECORDS_VARIABLE`] names, if it is set.
    pub fn append(&self) -> io::Result<()> {
        let Some(path) = env::var_os(RECORDS_VARIABLE) else { return Ok(()) };
        let line = format!("{}\t{}\t{}\n", self.test, self.reason, self.is_allowed);
        File::options().append(true).open(path)?.write_all(line.as_bytes())
    }
}

/// Reports a skipped check that is not a Rust test, such as a script.
pub fn record(test: &str, need: Need<'_>) {
    eprintln!("test {test} ... skipped, {need}");
    Skipped::new(test, need).append().expect("the file of skipped tests is writable");
}

/// Like [`require`], for code that programs such as the demo use too.
///
/// # Errors
/// Fails if the prerequisite is missing and the caller is not a test under the runner.
pub fn check(need: Need<'_>) -> io::Result<()> {
    if need.is_met() { Ok(()) } else { Err(unwind(need)) }
}

/// Skips the calling test unless the machine has the prerequisite.
pub fn require(need: Need<'_>) {
    if !need.is_met() {
        skip(need);
    }
}

/// Skips the calling test.
pub fn skip(need: Need<'_>) -> ! {
    panic!("{}", unwind(need))
}

/// Ends the calling test as skipped. Returns only if the caller is not a test under the runner.
fn unwind(need: Need<'_>) -> io::Error {
    if let Some(test) = thread::current().name().filter(|name| *name != "main")
        && env::var_os(RECORDS_VARIABLE).is_some()
        && Skipped::new(test, need).append().is_ok()
    {
        panic::resume_unwind(Box::new(()));
    }
    io::Error::other(format!("this {need}"))
}

/// Returns the path of an installed program, or skips the calling test.
#[must_use]
pub fn program(name: &str) -> PathBuf {
    tools::find(name).unwrap_or_else(|| skip(Need::Program(name)))
}

/// Returns a command for an installed program, or skips the calling test.
#[must_use]
pub fn command(name: &str) -> Command {
    Command::new(program(name))
}

/// Like [`require_tools`], with the errors of [`check`].
pub fn check_tools(script: &str) -> io::Result<()> {
    tools::named_in(script).try_for_each(|name| check(Need::Program(name)))
}

/// Skips the calling test unless all known tools that a shell script or a list names are installed.
pub fn require_tools(script: &str) {
    tools::named_in(script).for_each(|name| require(Need::Program(name)));
}
