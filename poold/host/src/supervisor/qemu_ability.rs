//! Checks whether q35 VMs can run on this host. The programs are probed again only when their files change.

use super::ability::{Stamp, in_path};
use pool_state::state::QemuSupport;
use poold_core::config::QemuSettings;
use proto::pc::Accelerator;
use qemu::host::{Qemu, probe_qemu, probe_swtpm};
use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// Directories of QEMU's modules on Debian and Fedora. SPICE is a separate package there.
const MODULE_DIRECTORIES: [&str; 2] = ["/usr/lib/x86_64-linux-gnu/qemu", "/usr/lib64/qemu"];

/// Time after which a failed probe is repeated, since its cause may lie outside the program, as a missing KVM does.
const RETRY: Duration = Duration::from_secs(60);

/// Reasons why this host has no QEMU.
#[derive(Debug, thiserror::Error)]
pub enum NoQemu {
    #[error("QEMU is turned off on this host; see the key `qemu` in poold.toml")]
    TurnedOff,
    #[error("the program {} is missing; install the packages qemu-system-x86, ovmf and swtpm", .0.display())]
    Missing(PathBuf),
}

/// The installed programs with which the process of a q35 VM is started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QemuPrograms {
    pub qemu: PathBuf,
    pub swtpm: Option<PathBuf>,
    pub accelerator: Accelerator,
}

impl QemuPrograms {
    /// Finds the configured programs, without running them.
    ///
    /// # Errors
    /// QEMU is turned off or not installed.
    pub fn find(settings: &QemuSettings) -> Result<Self, NoQemu> {
        let locate = |name: &Path| {
            let paths = if name.is_absolute() { vec![name.to_owned()] } else { in_path(name.as_os_str()) };
            paths.iter().find_map(|path| path.canonicalize().ok())
        };
        let name = settings.qemu.as_ref().ok_or(NoQemu::TurnedOff)?;
        let qemu = locate(name).ok_or_else(|| NoQemu::Missing(name.clone()))?;
        Ok(Self {
            qemu,
            swtpm: settings.swtpm.as_deref().and_then(locate),
            accelerator: settings.accelerator,
        })
    }
}

/// The result of a probe, and the conditions under which it stays valid.
#[derive(Debug)]
struct Probed {
    programs: QemuPrograms,
    files: Vec<(PathBuf, Option<Stamp>)>,
    retry_at: Option<Instant>,
    support: QemuSupport,
}

impl Probed {
    fn new(programs: QemuPrograms) -> Self {
        let stamped = |path: PathBuf| (path.clone(), Stamp::of(&path));
        let paths = [programs.qemu.clone()].into_iter().chain(programs.swtpm.clone());
        let mut files: Vec<_> = paths.chain(MODULE_DIRECTORIES.map(PathBuf::from)).map(stamped).collect();
        let qemu = probe_qemu(&programs.qemu, programs.accelerator);
        let library = programs.swtpm.as_deref().map(probe_swtpm).transpose();
        let retry_at = (qemu.is_err() || library.is_err()).then(|| Instant::now() + RETRY);
        let library = library.inspect_err(|error| tracing::warn!("no VM with a TPM can run here: {error}"));
        let (libtpms, path) = library.ok().flatten().map(|it| (it.version, it.path)).unzip();
        files.extend(path.flatten().map(stamped));
        let support = match qemu {
            Ok(Qemu { version, machine_types, deprecated_types, spice }) => QemuSupport {
                version,
                machine_types,
                deprecated_types,
                spice,
                libtpms,
                problem: String::new(),
            },
            Err(error) => unusable(error.to_string()),
        };
        Self { programs, files, retry_at, support }
    }

    fn is_current(&self, programs: &QemuPrograms) -> bool {
        self.programs == *programs
            && self.retry_at.is_none_or(|at| Instant::now() < at)
            && self.files.iter().all(|(path, stamp)| Stamp::of(path) == *stamp)
    }
}

fn unusable(problem: String) -> QemuSupport {
    QemuSupport { problem, ..QemuSupport::default() }
}

/// Cache of this host's support for q35 VMs.
#[derive(Debug, Default)]
pub struct QemuAbility(Option<Probed>);

impl QemuAbility {
    /// Returns this host's current support for q35 VMs. May block for seconds.
    pub fn check(&mut self, settings: &QemuSettings) -> QemuSupport {
        let programs = match QemuPrograms::find(settings) {
            Ok(programs) => programs,
            Err(NoQemu::TurnedOff) => return QemuSupport::default(),
            Err(error) => return unusable(error.to_string()),
        };
        self.0.take_if(|probed| !probed.is_current(&programs));
        self.0.get_or_insert_with(|| Probed::new(programs)).support.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, os::unix::fs::symlink};

    #[test]
    fn qemu_is_probed_once_for_each_installation() {
        skip::require_tools(skip::tools::Q35);
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("qemu");
        let settings = QemuSettings { qemu: Some(path.clone()), swtpm: None, accelerator: Accelerator::Tcg };
        let mut ability = QemuAbility::default();
        assert!(ability.check(&settings).problem.contains("install the packages"));
        symlink("/bin/false", &path).unwrap();
        assert!(ability.check(&settings).problem.contains("does not start"));
        let first = ability.0.as_ref().unwrap().retry_at;
        ability.check(&settings);
        assert_eq!(ability.0.as_ref().unwrap().retry_at, first, "the probe was repeated");
        fs::remove_file(&path).unwrap();
        symlink("/usr/bin/qemu-system-x86_64", &path).unwrap();
        let support = ability.check(&settings);
        assert_eq!((support.problem.as_str(), support.libtpms), ("", None));
    }
}
