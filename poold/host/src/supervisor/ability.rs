//! Checks whether VMs can run on this host: the `poold-vm` program and KVM must be usable.
//!
//! The check is repeated, since operators install programs and load modules while the daemon runs. A program that has
//! passed is run again only when its file changes.
//!
//! A version mismatch between `poold-vm` and the daemon is an error only until the daemon has once seen a matching
//! version. A later mismatch means that a rolling upgrade has yet to restart this daemon, and VMs must be able to start
//! on all hosts meanwhile.

use std::{
    ffi::OsStr,
    fs::{self, OpenOptions},
    io::{self, ErrorKind, Read as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

/// Name of the program that runs VM processes.
const PROGRAM: &str = "poold-vm";

/// Timeout for `poold-vm --version`, which takes milliseconds on an idle host.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Polling interval while waiting for `poold-vm --version`.
const VERSION_POLL: Duration = Duration::from_millis(5);

/// Maximum number of bytes read from the output of `poold-vm --version`.
const OUTPUT_BYTES_MAX: u64 = 200;

/// File metadata that changes when the file is replaced, written or given other permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    file: (u64, u64),
    bytes: u64,
    changed: (i64, i64),
}

impl Stamp {
    pub(super) fn of(path: &Path) -> Option<Self> {
        let it = fs::metadata(path).ok()?;
        Some(Self { file: (it.dev(), it.ino()), bytes: it.len(), changed: (it.ctime(), it.ctime_nsec()) })
    }
}

/// Checks whether VMs can run on this host, and remembers which version of the VM program's file passed the check.
#[derive(Debug)]
pub struct Ability {
    /// Candidate paths of `poold-vm`, in order of preference; never empty.
    places: Vec<PathBuf>,
    passed: Option<(PathBuf, Stamp)>,
    version_matched: bool,
}

impl Ability {
    /// Creates the check that `poold-vm` is usable on this host. It looks at `$POOLD_VM` if set; otherwise beside
    /// `poold`, beside the link through which `poold` was invoked, and in `PATH`.
    #[must_use]
    pub fn of_this_host() -> Self {
        let places = match std::env::var_os("POOLD_VM") {
            Some(path) => vec![PathBuf::from(path)],
            None => {
                let own = own_paths();
                let beside = own.iter().rev().filter_map(|path| path.parent()).map(|dir| dir.join(PROGRAM));
                beside.chain(in_path(OsStr::new(PROGRAM))).collect()
            }
        };
        Self::at(places)
    }

    fn at(mut places: Vec<PathBuf>) -> Self {
        if places.is_empty() {
            places.push(Path::new("/usr/bin").join(PROGRAM));
        }
        Self { places, passed: None, version_matched: false }
    }

    /// Returns the most likely path of `poold-vm`, for use until one of the candidate paths has been verified.
    #[must_use]
    pub fn likeliest(&self) -> PathBuf {
        self.places.iter().find(|path| path.is_file()).unwrap_or(&self.places[0]).clone()
    }

    /// Checks the program and KVM, and returns the program's path. May block for seconds.
    ///
    /// # Errors
    /// Fails with one sentence for an operator that gives the cause and the remedy.
    pub fn check(&mut self) -> Result<PathBuf, String> {
        let program = self.program()?;
        kvm()?;
        Ok(program)
    }

    /// Discards the cached result of the VM program's check, so that the next check runs the program again. Called
    /// after a VM process has failed to start.
    pub fn invalidate(&mut self) {
        self.passed = None;
    }

    fn program(&mut self) -> Result<PathBuf, String> {
        if let Some((path, stamp)) = &self.passed
            && Stamp::of(path) == Some(*stamp)
        {
            return Ok(path.clone());
        }
        self.passed = None;
        let mut first_problem = None;
        let there: Vec<PathBuf> = self.places.iter().filter(|path| path.exists()).cloned().collect();
        for path in there {
            let stamp = Stamp::of(&path);
            match version(&path).and_then(|version| self.check_version(&path, &version)) {
                Ok(()) => {
                    self.passed = stamp.map(|stamp| (path.clone(), stamp));
                    return Ok(path);
                }
                Err(problem) => drop(first_problem.get_or_insert(problem)),
            }
        }
        Err(first_problem.unwrap_or_else(|| {
            let mut folders: Vec<String> = Vec::new();
            for folder in self.places.iter().filter_map(|path| path.parent()) {
                let folder = folder.display().to_string();
                if !folders.contains(&folder) {
                    folders.push(folder);
                }
            }
            format!(
                "the program {PROGRAM} is missing: install it beside poold (looked in {})",
                folders.join(", ")
            )
        }))
    }

    fn check_version(&mut self, path: &Path, version: &str) -> Result<(), String> {
        let own = env!("CARGO_PKG_VERSION");
        self.version_matched |= version == own;
        if self.version_matched {
            return Ok(());
        }
        let path = path.display();
        Err(format!("{path} has version {version}, but poold has {own}: install the same version of both"))
    }
}

/// Returns this program's paths: the link through which it was invoked, if known, and its real path.
#[must_use]
pub fn own_paths() -> Vec<PathBuf> {
    let Ok(own) = std::env::current_exe() else { return Vec::new() };
    let called = std::env::args_os().next().unwrap_or_default();
    let called = if Path::new(&called).components().count() > 1 {
        std::path::absolute(&called).into_iter().collect()
    } else {
        in_path(&called)
    };
    let leads_here = |path: &PathBuf| path.canonicalize().is_ok_and(|path| path == own) && *path != own;
    called.into_iter().find(leads_here).into_iter().chain([own.clone()]).collect()
}

/// Returns a program's candidate paths in the directories of `PATH`, whether or not they exist.
pub(super) fn in_path(name: &OsStr) -> Vec<PathBuf> {
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&folders).filter(|folder| folder.is_absolute());
    folders.map(|folder| folder.join(name)).collect()
}

/// Checks that this process may use KVM.
///
/// # Errors
/// Fails with one sentence for an operator that gives the cause and the remedy.
pub fn kvm() -> Result<(), String> {
    let opened = OpenOptions::new().read(true).write(true).open("/dev/kvm");
    opened.map(drop).map_err(|error| kvm_problem(&error))
}

fn kvm_problem(error: &io::Error) -> String {
    let remedy = match error.kind() {
        ErrorKind::PermissionDenied => {
            "add the user to the group `kvm` (`usermod -aG kvm USER`, then log in again), or run as root"
        }
        _ => "enable virtualisation in the firmware, and load kvm_intel or kvm_amd",
    };
    format!("/dev/kvm can't be opened ({error}): {remedy}")
}

/// Runs a program with `--version` and returns its version.
fn version(path: &Path) -> Result<String, String> {
    let shown = path.display();
    let failed = |error: io::Error| format!("{shown} can't be run ({error}): reinstall it");
    let deadline = Instant::now() + VERSION_TIMEOUT;
    let mut command = Command::new(path);
    command.arg("--version").current_dir("/");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = loop {
        match command.spawn() {
            // Retry until the deadline while the executable is still being written (`ETXTBSY`).
            Err(error) if error.kind() == ErrorKind::ExecutableFileBusy && Instant::now() < deadline => {
                std::thread::sleep(VERSION_POLL);
            }
            spawned => break spawned.map_err(failed)?,
        }
    };
    let status = loop {
        match child.try_wait().map_err(failed)? {
            Some(status) => break status,
            None if Instant::now() < deadline => std::thread::sleep(VERSION_POLL),
            None => {
                // The child may have just exited, so errors are ignored.
                let _ = child.kill();
                let _ = child.wait();
                return Err(format!("{shown} does not report its version: reinstall it"));
            }
        }
    };
    let words = |stream: Option<&mut dyn io::Read>| {
        let mut bytes = Vec::new();
        // Ignore read errors: unreadable output of the child process counts as empty.
        let _ = stream.map(|stream| stream.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes));
        String::from_utf8_lossy(&bytes).trim().to_owned()
    };
    let printed = words(child.stdout.as_mut().map(|stream| stream as &mut dyn io::Read));
    match printed.strip_prefix(PROGRAM).map(str::trim).filter(|_| status.success()) {
        Some(version) => Ok(version.to_owned()),
        None => {
            let why = words(child.stderr.as_mut().map(|stream| stream as &mut dyn io::Read));
            let why = why.lines().next().unwrap_or_default().to_owned();
            Err(format!("{shown} can't be run ({status}) {why}: reinstall it"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    /// Installs a fake program that prints this version.
    fn install(folder: &Path, version: &str, mode: u32) -> PathBuf {
        fs::create_dir_all(folder).unwrap();
        let (path, new) = (folder.join(PROGRAM), folder.join("new"));
        fs::write(&new, format!("#!/bin/sh\necho '{PROGRAM} {version}'\n")).unwrap();
        fs::set_permissions(&new, fs::Permissions::from_mode(mode)).unwrap();
        fs::rename(new, &path).unwrap();
        path
    }

    const OWN: &str = env!("CARGO_PKG_VERSION");

    #[test]
    fn the_program_is_found_in_any_place_and_as_soon_as_it_is_there() {
        let root = tempfile::tempdir().unwrap();
        let folders = ["a", "b"].map(|name| root.path().join(name));
        let mut ability = Ability::at(folders.iter().map(|folder| folder.join(PROGRAM)).collect());
        let problem = ability.program().unwrap_err();
        assert!(problem.contains("missing") && problem.contains(folders[1].to_str().unwrap()), "{problem}");
        let second = install(&folders[1], OWN, 0o755);
        assert_eq!(ability.program(), Ok(second.clone()));
        fs::remove_file(second).unwrap();
        assert!(ability.program().is_err());
    }

    #[test]
    fn a_program_that_cannot_be_run_is_passed_over_or_named() {
        let root = tempfile::tempdir().unwrap();
        let folders = ["a", "b"].map(|name| root.path().join(name));
        let mut ability = Ability::at(folders.iter().map(|folder| folder.join(PROGRAM)).collect());
        install(&folders[0], OWN, 0o644);
        let problem = ability.program().unwrap_err();
        assert!(problem.contains("can't be run") && problem.contains("denied"), "{problem}");
        let second = install(&folders[1], OWN, 0o755);
        assert_eq!(ability.program(), Ok(second));
    }

    #[test]
    fn another_version_counts_unless_it_came_after_the_right_one() {
        let root = tempfile::tempdir().unwrap();
        let path = install(root.path(), "0.0.1", 0o755);
        let mut ability = Ability::at(vec![path.clone()]);
        let problem = ability.program().unwrap_err();
        assert!(problem.contains("0.0.1") && problem.contains(OWN), "{problem}");
        install(root.path(), OWN, 0o755);
        assert_eq!(ability.program(), Ok(path.clone()));
        install(root.path(), "99.0.0", 0o755);
        assert_eq!(ability.program(), Ok(path), "an upgrade is under way");
    }

    #[test]
    fn who_may_not_use_kvm_is_told_how() {
        let printed = |kind: ErrorKind| kvm_problem(&kind.into());
        assert!(printed(ErrorKind::PermissionDenied).contains("group `kvm`"));
        assert!(printed(ErrorKind::NotFound).contains("kvm_intel"));
    }
}
