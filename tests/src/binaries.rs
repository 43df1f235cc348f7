//! Builds the binaries under test and locates them in this build's target directory.

use anyhow::{Context, Result, bail};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Environment variable that tells the harness that everything is already built.
pub const PREBUILT: &str = "POOL_TESTS_PREBUILT";

/// Environment variable that names a directory with other programs to test, such as those of a release.
pub const OTHER_PROGRAMS: &str = "POOL_TESTS_PROGRAMS";

/// Cargo arguments that select the packages to build. The selection is fixed, because a different one changes the
/// features of shared dependencies and rebuilds them. It excludes xtask, which is running during the build.
pub const ALL_PACKAGES: [&str; 3] = ["--workspace", "--exclude", "xtask"];

/// Cargo argument that selects all binaries.
pub const PROGRAMS: &str = "--bins";

/// The programs that a pool runs.
pub const POOL_PROGRAMS: [&str; 5] = ["poold", "poold-vm", "poold-backup", "poolctl", "poold-guest"];

/// Paths of the binaries under test.
#[derive(Debug, Clone)]
pub struct Binaries {
    /// Path of the daemon.
    pub poold: PathBuf,
    /// Path of the VM process binary.
    pub poold_vm: PathBuf,
    /// Path of the backup process binary.
    pub poold_backup: PathBuf,
    /// Path of the command-line client.
    pub poolctl: PathBuf,
}

impl Binaries {
    /// Builds the binaries, once per process, so that a test never runs a stale binary.
    ///
    /// # Errors
    /// Fails if the build fails, or if [`PREBUILT`] is set and a binary is missing or stale.
    pub fn build() -> Result<Self> {
        static BUILT: OnceLock<Result<(), String>> = OnceLock::new();
        if let Some(dir) = std::env::var_os(OTHER_PROGRAMS) {
            return Self::in_dir(Path::new(&dir));
        }
        let built = BUILT.get_or_init(|| {
            if std::env::var_os(PREBUILT).is_some() {
                return check_prebuilt().map_err(|e| format!("{e:#}"));
            }
            // No extra locking is needed across test processes: Cargo's lock on the target directory serialises
            // concurrent builds.
            let programs = POOL_PROGRAMS.map(|name| ["--bin", name]);
            cargo(&[&["build", "--workspace"], programs.as_flattened()].concat())
                .map_err(|e| format!("{e:#}"))
        });
        if let Err(error) = built {
            bail!("{error}");
        }
        Self::in_dir(&target_dir()?)
    }

    /// Locates prebuilt binaries in `dir`.
    ///
    /// # Errors
    /// Fails if a binary is missing; the error names it.
    pub fn in_dir(dir: &Path) -> Result<Self> {
        let find = |name: &str| {
            let path = dir.join(name);
            if !path.is_file() {
                bail!("{} is missing; run `cargo build -p {name}`", path.display());
            }
            Ok(path)
        };
        Ok(Self {
            poold: find("poold")?,
            poold_vm: find("poold-vm")?,
            poold_backup: find("poold-backup")?,
            poolctl: find("poolctl")?,
        })
    }
}

/// Checks that the prebuilt binaries are up to date. Building only the tests does not rebuild them, and most tests
/// would still pass with stale ones.
fn check_prebuilt() -> Result<()> {
    let (dir, test) = (target_dir()?, std::env::current_exe().context("find the running program")?);
    for program in ["poold", "poold-vm", "poold-backup", "poolctl"].map(|name| dir.join(name)) {
        if let Some(source) = missed_source(&program, &test) {
            bail!(
                "{} is older than {}; run `cargo build {} {PROGRAMS}`, or unset {PREBUILT}",
                program.display(),
                source.display(),
                ALL_PACKAGES.join(" ")
            );
        }
    }
    Ok(())
}

/// Returns a source file that changed after `program` was built and before `test` was built. Changes during the test
/// run are ignored. Returns `None` if cargo's dep-info file is absent, as in the lab.
fn missed_source(program: &Path, test: &Path) -> Option<PathBuf> {
    let changed = |path: &Path| fs::metadata(path).ok().filter(fs::Metadata::is_file)?.modified().ok();
    // Cargo keeps a program whose libraries were rebuilt to the same bytes, but then still writes its dep-info file.
    let program_built = changed(program)?.max(changed(&program.with_extension("d"))?);
    let test_built = changed(test)?;
    let noted = fs::read_to_string(program.with_extension("d")).ok()?;
    let (_, sources) = noted.split_once(": ")?;
    let is_missed = |source: &PathBuf| {
        changed(source).is_some_and(|changed| changed > program_built && changed <= test_built)
    };
    shlex::split(sources)?.into_iter().map(PathBuf::from).find(is_missed)
}

/// Returns the root directory of the workspace.
#[must_use]
pub fn workspace_dir() -> PathBuf {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    own.parent().unwrap_or(own).to_owned()
}

/// Returns the directory that holds this build's binaries, e.g. `target/debug`.
///
/// # Errors
/// Fails if the directory of the running executable can't be determined.
pub fn target_dir() -> Result<PathBuf> {
    let own = std::env::current_exe().context("find the running program")?;
    let folder = own.parent().context("the running program has a folder")?;
    // Cargo puts a test program into `build/CRATE/HASH/out`.
    let dir = folder.ancestors().nth(4).filter(|_| folder.ends_with("out")).unwrap_or(folder);
    Ok(dir.to_owned())
}

/// Removes the package variables that the parent cargo has set from a cargo command's environment. Otherwise build
/// scripts that read them would rerun, and their dependents would be rebuilt.
pub fn forget_this_package(command: &mut Command) -> &mut Command {
    let about_us = std::env::vars_os().map(|(name, _)| name);
    for name in about_us.filter(|name| {
        let name = name.to_string_lossy();
        name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") || name == "OUT_DIR"
    }) {
        command.env_remove(name);
    }
    command
}

/// Runs cargo in the workspace with the profile of this build.
fn cargo(arguments: &[&str]) -> Result<()> {
    let mut command = Command::new(cargo_path());
    forget_this_package(command.current_dir(workspace_dir()).args(arguments));
    if target_dir()?.ends_with("release") {
        command.arg("--release");
    }
    run_cargo(&mut command)
}

fn cargo_path() -> std::ffi::OsString {
    std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

fn run_cargo(command: &mut Command) -> Result<()> {
    let output = command.output().context("start cargo")?;
    if !output.status.success() {
        bail!("{} failed:\n{}", crate::output::show(command), String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

/// Builds the probe guest, once per process, and returns the path of its ELF file.
///
/// # Errors
/// Fails if the build fails.
pub fn build_probe() -> Result<PathBuf> {
    static BUILT: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    BUILT
        .get_or_init(|| try_build_probe().map_err(|error| format!("{error:#}")))
        .clone()
        .map_err(anyhow::Error::msg)
}

fn try_build_probe() -> Result<PathBuf> {
    let target = guests_dir();
    let folder = workspace_dir().join("tests/guests/probe");
    if std::env::var_os(PREBUILT).is_none() {
        let mut command = Command::new(cargo_path());
        command.args(["build", "--quiet", "--release", "--target-dir"]).arg(&target);
        // Don't build the probe guest through an inherited clippy wrapper: it is a separate workspace and is not
        // linted.
        command.env_remove("RUSTC_WORKSPACE_WRAPPER");
        // Cargo reads the guest's cargo configuration only when run in the guest's directory.
        run_cargo(command.current_dir(&folder))?;
    }
    let path = target.join("x86_64-unknown-linux-gnu/release/probe");
    if !path.is_file() {
        bail!("{} is missing; run `cargo xtask build`", path.display());
    }
    // `cargo build` alone does not rebuild the guest. A stale guest may lack devices, and tests of those devices would
    // time out.
    let test = std::env::current_exe().context("find the running program")?;
    if let Some(source) = missed_source(&path, &test) {
        bail!("{} is older than {}; run `cargo xtask build`", path.display(), source.display());
    }
    Ok(path)
}

/// Returns the build directory for guests. It lies beside the profile directories, because all profiles use the same
/// guest.
fn guests_dir() -> PathBuf {
    target_root().join("guests")
}

/// Returns cargo's target directory.
#[must_use]
pub fn target_root() -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
    target.unwrap_or_else(|| workspace_dir().join("target"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, UNIX_EPOCH};

    #[test]
    fn a_program_that_lacks_a_change_which_its_test_has_is_noticed() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let file = |name: &str, second: u64| -> Result<PathBuf> {
            let path = dir.path().join(name);
            fs::File::create(&path)?.set_modified(UNIX_EPOCH + Duration::from_secs(second))?;
            Ok(path)
        };
        let (program, test, source) = (file("poolctl", 20)?, file("test", 40)?, file("a source.rs", 30)?);
        assert_eq!(missed_source(&program, &test), None, "its sources are not known");
        let noted =
            format!("{}: {}\n", program.display(), source.display()).replace("a source", "a\\ source");
        let dep_info = dir.path().join("poolctl.d");
        fs::write(&dep_info, noted)?;
        for (checked, second, expected) in
            [(20, 10, None), (20, 30, Some(&source)), (20, 50, None), (35, 30, None)]
        {
            fs::File::open(&dep_info)?.set_modified(UNIX_EPOCH + Duration::from_secs(checked))?;
            file("a source.rs", second)?;
            assert_eq!(missed_source(&program, &test).as_ref(), expected, "changed at {second}");
        }
        Ok(())
    }
}
