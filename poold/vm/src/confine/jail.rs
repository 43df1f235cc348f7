//! The jail: a private root directory, a dedicated user and no capabilities.
//!
//! ```text
//!  /                 the process's directory: root owns it, the process's group may add files and remove its own (sticky)
//!  ├─ lock, log      owned by the daemon
//!  ├─ kernel, initrd linked by the daemon, not writable
//!  ├─ pid, machine.sock
//!  └─ run/           the replica server's directory, read-only: a restarted daemon's socket appears in it
//! ```

use super::{ConfineError, REPLICA_DIR};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::unistd::{Gid, Uid, chdir, chroot, pivot_root, setgroups, setresgid, setresuid};
use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;

/// Mode of the process's directory: sticky, so that the process can add files but remove only its own.
const OWN_MODE: u32 = 0o1770;

/// Width of a capability set. Kernels define fewer capabilities and return EINVAL for the rest.
const CAPABILITY_BITS: u32 = 64;

pub(super) const NOTHING: Option<&str> = None;

pub(super) fn failed(action: &'static str) -> impl FnOnce(io::Error) -> ConfineError {
    move |source| ConfineError::Jail { action, source }
}

pub(super) fn refused(action: &'static str) -> impl FnOnce(Errno) -> ConfineError {
    move |errno| ConfineError::Jail { action, source: errno.into() }
}

/// Makes `dir` the root directory and switches to `uid` as user and group.
pub(super) fn enter(dir: &Path, replica_dir: Option<&Path>, uid: u32) -> Result<(), ConfineError> {
    hand_over(dir, uid).map_err(failed("change the owner of the process directory"))?;
    leave_namespaces()?;
    bind(dir, dir, MsFlags::empty())?;
    if let Some(replicas) = replica_dir {
        bind(replicas, &dir.join(REPLICA_DIR), MsFlags::MS_RDONLY)?;
    }
    change_root(dir).map_err(refused("change the root directory"))?;
    drop_privileges(uid)
}

/// Gives this process its own mounts, IPC and host name.
pub(super) fn leave_namespaces() -> Result<(), ConfineError> {
    let spaces = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS;
    unshare(spaces).map_err(refused("create new namespaces"))?;
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(NOTHING, "/", NOTHING, private, NOTHING).map_err(refused("make the mounts private"))
}

/// Gives the jailed process's group write access to its jail directory `dir`. Root stays the owner, so that the process
/// can't remove the daemon's files.
fn hand_over(dir: &Path, uid: u32) -> io::Result<()> {
    chown(dir, Some(0), Some(uid))?;
    fs::set_permissions(dir, fs::Permissions::from_mode(OWN_MODE))?;
    match fs::create_dir(dir.join(REPLICA_DIR)) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Bind-mounts `from` at `to` with `nosuid`, `nodev` and `noexec`.
pub(super) fn bind(from: &Path, to: &Path, more: MsFlags) -> Result<(), ConfineError> {
    mount(Some(from), to, NOTHING, MsFlags::MS_BIND, NOTHING).map_err(refused("bind a directory"))?;
    let harmless = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | harmless | more;
    mount(NOTHING, to, NOTHING, flags, NOTHING).map_err(refused("protect a directory"))
}

pub(super) fn change_root(dir: &Path) -> Result<(), Errno> {
    chdir(dir)?;
    match pivot_root(".", ".") {
        // The old root is now mounted on top of the new one; detach it.
        Ok(()) => umount2(".", MntFlags::MNT_DETACH)?,
        // `pivot_root` can't leave an initramfs root, so mount the new root over it instead.
        Err(Errno::EINVAL) => {
            mount(Some("."), "/", NOTHING, MsFlags::MS_MOVE, NOTHING)?;
            chroot(".")?;
        }
        Err(errno) => return Err(errno),
    }
    chdir("/")
}

pub(super) fn drop_privileges(uid: u32) -> Result<(), ConfineError> {
    for capability in 0..CAPABILITY_BITS {
        // SAFETY: this `prctl` call takes only integer arguments.
        let dropped = unsafe { libc::prctl(libc::PR_CAPBSET_DROP, libc::c_ulong::from(capability), 0, 0, 0) };
        match Errno::result(dropped) {
            // EINVAL means that the kernel does not define this capability.
            Ok(_) | Err(Errno::EINVAL) => {}
            Err(errno) => return Err(refused("drop a capability")(errno)),
        }
    }
    let (user, group) = (Uid::from_raw(uid), Gid::from_raw(uid));
    setgroups(&[]).map_err(refused("drop the supplementary groups"))?;
    setresgid(group, group, group).map_err(refused("set the group ID"))?;
    // The kernel clears all capabilities when the last user id changes away from root.
    setresuid(user, user, user).map_err(refused("set the user ID"))?;
    prctl::set_dumpable(false).map_err(refused("make the process non-dumpable"))
}
