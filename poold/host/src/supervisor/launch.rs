//! Launch settings of VM processes: program, privileges and inherited descriptors.

use super::{CachedMemory, ProcessKey, Subject, qemu_ability::QemuPrograms};
use proto::VmId;
use std::{
    ffi::OsString,
    io,
    os::fd::{AsRawFd, OwnedFd, RawFd},
    path::{Path, PathBuf},
};

/// First of the user ids for VM processes, one for each VM. Above the range that systems and containers use (systemd:
/// below 0x7000_0000).
const UID_FIRST: u32 = 0x7000_0000;

/// Size of the user id range: far more than a host has VMs, so that no two share an id.
const UID_COUNT: u32 = 1 << 24;

/// Distance from the user id of a VM process to that of its QEMU. Download processes use the range in between.
const QEMU_UID_OFFSET: u32 = 2 * UID_COUNT;

/// Settings for starting VM processes on this host.
#[derive(Debug, Clone)]
pub struct Launch {
    /// Path of the `poold-vm` program.
    pub binary: PathBuf,
    /// Directory of the block replica server's socket.
    pub replica_dir: PathBuf,
    /// The daemon's privileges, which determine how processes are sandboxed.
    pub privilege: Privilege,
}

/// Whether the daemon may change users, mounts and networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Privilege {
    /// The daemon runs as root, so each VM process gets its own user ID and its own file system root.
    Root,
    /// The daemon is not root: VM processes run as its user, with seccomp and Landlock, and have no networks.
    None,
}

impl Privilege {
    /// Returns the privilege level of this process.
    pub fn of_this_process() -> Self {
        if nix::unistd::Uid::effective().is_root() { Self::Root } else { Self::None }
    }
}

impl Launch {
    /// Returns the command line arguments for the process of `key` in `directory`.
    pub fn arguments(&self, key: ProcessKey, directory: &Path, inherited: &Inherited) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = vec!["--dir".into(), directory.into()];
        let Subject::Vm(vm) = key.subject else {
            arguments.push("--volume".into());
            return arguments;
        };
        arguments.extend(["--replica-dir".into(), self.replica_dir.clone().into()]);
        if self.privilege == Privilege::Root {
            arguments.extend(["--uid".into(), uid_of(vm).to_string().into()]);
        }
        if let Some(QemuPrograms { qemu, swtpm, accelerator }) = &inherited.qemu {
            arguments.extend([
                "--qemu".into(),
                qemu.into(),
                "--accelerator".into(),
                accelerator.as_str().into(),
            ]);
            arguments.extend(swtpm.iter().flat_map(|swtpm| ["--swtpm".into(), swtpm.into()]));
            if self.privilege == Privilege::Root {
                arguments.extend(["--qemu-uid".into(), (uid_of(vm) + QEMU_UID_OFFSET).to_string().into()]);
            }
        }
        let mut inherits = |option: &str, fd: RawFd| arguments.extend([option.into(), fd.to_string().into()]);
        for tap in &inherited.taps {
            inherits("--tap", tap.as_raw_fd());
        }
        if let Some(kept) = &inherited.kept {
            inherits("--kept-memory-fd", kept.memory.as_raw_fd());
            inherits("--kept-index-fd", kept.index.as_raw_fd());
        }
        arguments
    }
}

/// The open files and programs that a new VM process gets from the daemon.
#[derive(Debug, Default)]
pub struct Inherited {
    /// A tap for each NIC of the VM.
    pub taps: Vec<OwnedFd>,
    /// The VM's cached memory from an earlier stay on this host.
    pub kept: Option<CachedMemory>,
    /// The programs of a q35 VM.
    pub qemu: Option<QemuPrograms>,
}

impl Inherited {
    /// Returns the raw file descriptors of all inherited files.
    pub fn descriptors(&self) -> Vec<RawFd> {
        let kept = self.kept.iter().flat_map(|kept| [kept.memory.as_raw_fd(), kept.index.as_raw_fd()]);
        self.taps.iter().map(AsRawFd::as_raw_fd).chain(kept).collect()
    }
}

/// Returns the user id of a VM's processes.
fn uid_of(vm: VmId) -> u32 {
    let number = u32::try_from(vm.0 % u64::from(UID_COUNT)).expect("below the count");
    UID_FIRST + number
}

/// Places a file read-only into a process's directory, by a hard link if possible and otherwise by a copy.
///
/// # Errors
/// Fails on a file system error.
pub fn give_file(directory: &Path, name: &str, file: &Path) -> io::Result<PathBuf> {
    let given = directory.join(name);
    match std::fs::hard_link(file, &given) {
        // An earlier call already placed the image file in the directory. Images are immutable, so the content is
        // identical.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(given),
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            std::fs::copy(file, &given)?;
        }
        other => other?,
    }
    // Make the file world-readable for the unprivileged process. This is safe, since only root can enter the data
    // directory.
    std::fs::set_permissions(&given, std::os::unix::fs::PermissionsExt::from_mode(0o444))?;
    Ok(given)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_vm_has_a_user_and_its_epochs_share_it() {
        assert_ne!(uid_of(VmId(7)), uid_of(VmId(8)));
        assert!(uid_of(VmId(u64::MAX)) < UID_FIRST + UID_COUNT);
    }

    #[test]
    fn a_given_file_is_readable_for_all_and_giving_again_is_harmless() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("image");
        std::fs::write(&file, "kernel").unwrap();
        let directory = root.path().join("vm");
        std::fs::create_dir(&directory).unwrap();
        for _ in 0..2 {
            let given = give_file(&directory, "kernel", &file).unwrap();
            assert_eq!(std::fs::read_to_string(&given).unwrap(), "kernel");
            let mode = std::os::unix::fs::MetadataExt::mode(&std::fs::metadata(&given).unwrap());
            assert_eq!(mode & 0o777, 0o444);
        }
        assert!(give_file(&directory, "other", &root.path().join("none")).is_err());
    }
}
