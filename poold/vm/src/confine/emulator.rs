//! The sandbox of QEMU and swtpm. Their keeper enters it, and they inherit it.
//!
//! ```text
//!  /                 a small tmpfs
//!  ├─ usr, lib, …    the host's programs and libraries, read-only
//!  ├─ dev/           kvm, null, urandom
//!  ├─ proc/          of their own PID namespace
//!  └─ tmp/           the TPM's state file
//! ```
//! The jail also has its own user and no network. Without root, only Landlock applies. QEMU and swtpm install their own
//! seccomp filters.

use super::jail::{NOTHING, change_root, drop_privileges, failed, leave_namespaces, refused};
use super::{ConfineError, landlock, limits};
use nix::mount::{MsFlags, mount};
use nix::sys::stat::{Mode, SFlag, mknod, umask};
use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, chown, fchown, symlink};
use std::path::{Path, PathBuf};
use std::{env, fs, io};

pub(super) const SYSTEM: [&str; 7] =
    ["/usr", "/bin", "/lib", "/lib64", "/etc/ld.so.cache", "/etc/alternatives", "/etc/crypto-policies"];
const DEVICES: [&str; 3] = ["/dev/kvm", "/dev/null", "/dev/urandom"];
/// The working directory in the jail. Ubuntu's AppArmor profile of swtpm allows few others.
const WORK: &str = "tmp";

/// Sandboxes this process, with a working directory below `dir`. With `uid`, it must already have its own PID and
/// network namespaces. The programs may open the nameless `memory_files` through `/proc/self/fd`.
///
/// # Errors
/// A step failed; the process must exit.
pub fn enter(
    dir: &Path,
    programs: &[&Path],
    memory_files: &[File],
    uid: Option<u32>,
) -> Result<(), ConfineError> {
    limits::set()?;
    let mut readable: Vec<PathBuf> = SYSTEM.iter().map(PathBuf::from).filter(|path| path.exists()).collect();
    for prefix in programs.iter().filter_map(|program| prefix(program)) {
        if !readable.iter().any(|known| prefix.starts_with(known)) {
            readable.push(prefix.to_owned());
        }
    }
    let mut work = dir.join("emulator");
    fs::DirBuilder::new().mode(0o700).create(&work).map_err(failed("create QEMU's directory"))?;
    if let Some(uid) = uid {
        memory_files
            .iter()
            .try_for_each(|file| fchown(file, Some(uid), None))
            .map_err(failed("give QEMU its memory"))?;
        leave_namespaces()?;
        build_root(&work, &readable, uid).map_err(failed("build QEMU's root directory"))?;
        change_root(&work).map_err(refused("change the root directory"))?;
        drop_privileges(uid)?;
        work = Path::new("/").join(WORK);
    }
    env::set_current_dir(&work).map_err(failed("enter QEMU's directory"))?;
    readable.push("/proc".into());
    let memory = memory_files.iter().map(|file| format!("/proc/self/fd/{}", file.as_raw_fd()).into());
    let writable: Vec<PathBuf> = DEVICES.iter().map(PathBuf::from).chain([work]).chain(memory).collect();
    landlock::restrict_programs(&readable, &writable)
}

/// Returns the directory with a program's libraries and data, such as `/opt/qemu` for `/opt/qemu/bin/qemu`.
fn prefix(program: &Path) -> Option<&Path> {
    let directory = program.parent()?;
    let prefix = if directory.ends_with("bin") { directory.parent()? } else { directory };
    prefix.parent().and(Some(prefix))
}

fn build_root(root: &Path, readable: &[PathBuf], uid: u32) -> io::Result<()> {
    let inside = |path: &Path| root.join(path.strip_prefix("/").unwrap_or(path));
    let harmless = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    umask(Mode::from_bits_truncate(0o022));
    mount(Some("tmpfs"), root, Some("tmpfs"), harmless, Some("size=4m,nr_inodes=256,mode=755"))?;
    for name in ["dev", "etc", "proc", WORK] {
        fs::create_dir(root.join(name))?;
    }
    chown(root.join(WORK), Some(uid), Some(uid))?;
    bind_read_only(root, readable)?;
    for device in DEVICES.iter().map(Path::new).filter(|device| device.exists()) {
        mknod(&inside(device), SFlag::S_IFCHR, Mode::S_IRUSR | Mode::S_IWUSR, device.metadata()?.rdev())?;
        chown(inside(device), Some(uid), Some(uid))?;
    }
    Ok(mount(Some("proc"), &root.join("proc"), Some("proc"), harmless | MsFlags::MS_NODEV, NOTHING)?)
}

/// Makes the host's paths appear at the same places below `root`.
pub(super) fn bind_read_only(root: &Path, readable: &[PathBuf]) -> io::Result<()> {
    for path in readable {
        let to = root.join(path.strip_prefix("/").unwrap_or(path));
        if let Ok(target) = fs::read_link(path) {
            symlink(target, to)?;
            continue;
        }
        if path.is_dir() {
            fs::create_dir_all(&to)?
        } else {
            fs::write(&to, [])?
        }
        mount(Some(path), &to, NOTHING, MsFlags::MS_BIND, NOTHING)?;
        let read_only = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(NOTHING, &to, NOTHING, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | read_only, NOTHING)?;
    }
    Ok(())
}
