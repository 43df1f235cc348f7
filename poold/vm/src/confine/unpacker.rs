//! The sandbox in which a container image is unpacked and `mke2fs` runs.
//!
//! ```text
//!  /                 a small tmpfs
//!  ├─ usr, lib, …    the host's programs and libraries, read-only
//!  ├─ input/         the download or upload, read-only
//!  └─ work/          the only writable directory
//! ```
//! Files need their owners and capabilities, so the process is root in a user namespace whose IDs the host does not
//! use. Its mounts and its empty network belong to the host's root, so it can't change them.

use super::emulator::{SYSTEM, bind_read_only};
use super::jail::{bind, change_root, failed, leave_namespaces, refused};
use super::{ConfineError, filter, limits};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, clone, setns, unshare};
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::stat::{Mode, umask};
use nix::sys::wait::waitpid;
use nix::unistd::{Gid, Uid, close, read, setgroups, setresgid, setresuid};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

pub const INPUT: &str = "/input";
pub const WORK: &str = "/work";

/// The namespace gets the upper half of the host's IDs, without -2 and -1. Images have owners far above 65,535, for
/// example those built for OpenShift.
const ID_FIRST: u32 = 1 << 31;
const ID_COUNT: u32 = ID_FIRST - 2;

/// Limit on the heap. The largest user is the xz decoder, with up to 256 MiB.
const DATA_BYTES_MAX: u64 = 1 << 30;

/// The system calls that are needed beyond those of a VM process.
const CALLS: &[libc::c_long] = &[
    // Building the folder, and reading it.
    libc::SYS_mkdir,
    libc::SYS_mkdirat,
    libc::SYS_rmdir,
    libc::SYS_mknodat,
    libc::SYS_symlink,
    libc::SYS_symlinkat,
    libc::SYS_linkat,
    libc::SYS_lchown,
    libc::SYS_fchownat,
    libc::SYS_utimensat,
    libc::SYS_llistxattr,
    libc::SYS_lgetxattr,
    libc::SYS_lsetxattr,
    libc::SYS_lremovexattr,
    libc::SYS_chdir,
    libc::SYS_fchdir,
    // Running a program.
    libc::SYS_execve,
    libc::SYS_wait4,
    libc::SYS_dup2,
    libc::SYS_mmap,
    libc::SYS_mprotect,
    libc::SYS_prctl,
    libc::SYS_arch_prctl,
    libc::SYS_set_tid_address,
];

/// Sandboxes this process, which must be root and still single-threaded.
///
/// # Errors
/// A step failed; the process must exit.
pub fn enter(input: &Path, work: &Path) -> Result<(), ConfineError> {
    limits::set()?;
    setrlimit(Resource::RLIMIT_DATA, DATA_BYTES_MAX, DATA_BYTES_MAX).map_err(refused("limit the memory"))?;
    fs::write("/proc/self/oom_score_adj", "1000").map_err(failed("drop the daemon's OOM protection"))?;
    let users =
        user_namespace().map_err(failed("create a user namespace (sysctl user.max_user_namespaces)"))?;
    leave_namespaces()?;
    unshare(CloneFlags::CLONE_NEWNET).map_err(refused("leave the network"))?;
    let (root, files) = (work.join("jail"), work.join("files"));
    build_root(&root, input, &files).map_err(failed("build the root directory"))?;
    bind(input, &root.join(&INPUT[1..]), MsFlags::MS_RDONLY)?;
    bind(&files, &root.join(&WORK[1..]), MsFlags::empty())?;
    change_root(&root).map_err(refused("change the root directory"))?;
    let (user, group) = (Uid::from_raw(0), Gid::from_raw(0));
    setgroups(&[])
        .and_then(|()| setns(users, CloneFlags::CLONE_NEWUSER))
        .and_then(|()| setresgid(group, group, group))
        .and_then(|()| setresuid(user, user, user))
        .map_err(refused("enter the user namespace"))?;
    // `mke2fs` would flush the whole image to the disk that also holds the Raft log.
    filter::skip_syncs()?;
    filter::install_for_program(CALLS)
}

/// Creates a user namespace in a child, since only a process outside of it can map its IDs.
fn user_namespace() -> io::Result<File> {
    let (reader, writer) = io::pipe()?;
    let wait = || close(writer.as_raw_fd()).and_then(|()| read(&reader, &mut [0])).map_or(1, |_| 0);
    let mut stack = vec![0; 64 << 10];
    // SAFETY: the child has its own copy of the memory, and only makes two system calls.
    let child = unsafe { clone(Box::new(wait), &mut stack, CloneFlags::CLONE_NEWUSER, Some(libc::SIGCHLD)) }?;
    for map in ["uid_map", "gid_map"] {
        fs::write(format!("/proc/{child}/{map}"), format!("0 {ID_FIRST} {ID_COUNT}"))?;
    }
    let namespace = File::open(format!("/proc/{child}/ns/user"))?;
    drop(writer);
    waitpid(child, None)?;
    Ok(namespace)
}

fn build_root(root: &Path, input: &Path, files: &Path) -> io::Result<()> {
    umask(Mode::from_bits_truncate(0o022));
    fs::set_permissions(input, Permissions::from_mode(0o755))?;
    fs::create_dir(files)?;
    chown(files, Some(ID_FIRST), Some(ID_FIRST))?;
    fs::create_dir(root)?;
    mount(Some("tmpfs"), root, Some("tmpfs"), MsFlags::MS_NOEXEC, Some("size=1m,mode=755"))?;
    for name in ["/etc", INPUT, WORK] {
        fs::create_dir(root.join(&name[1..]))?;
    }
    let system = SYSTEM.iter().chain(&["/sbin"]).map(PathBuf::from).filter(|path| path.exists());
    bind_read_only(root, &system.collect::<Vec<_>>())
}
