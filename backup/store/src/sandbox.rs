//! Confines the backup process to its target.
//!
//! A folder becomes the process's root directory, and is used as its owner, or as [`UID`] if root owns it. The process
//! keeps `CAP_DAC_OVERRIDE`, which the root directory and Landlock each limit to the folder. That way files that root
//! has copied or repaired, read-only media, and SMB and exFAT mounts work without any change of ownership. The process
//! must not look up users or hosts afterwards, since the C library would take its modules from the target.

use crate::error::TargetError;
use crate::folder::Folder;
use crate::target::first_entry;
use landlock::{
    ABI, Access as _, AccessFs, AccessNet, NetPort, PathBeneath, Ruleset, RulesetAttr as _, RulesetCreated,
    RulesetCreatedAttr as _, RulesetError, Scope, make_bitflags, path_beneath_rules,
};
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::prctl;
use nix::sys::statfs::{FUSE_SUPER_MAGIC, NFS_SUPER_MAGIC, fstatfs};
use nix::unistd::{Gid, Uid, chroot, fchdir, fchownat, geteuid, setgroups, setresgid, setresuid};
use std::io;

/// User and group of backup processes. It follows those of VM processes and downloads, and has no account.
const UID: u32 = 0x7100_0001;
/// An older kernel enforces the subset that it supports.
const LANDLOCK_ABI: ABI = ABI::V6;
/// What the C library reads to resolve a host name, including its modules.
const RESOLVER_FILES: [&str; 10] = [
    "/etc/resolv.conf",
    "/etc/hosts",
    "/etc/host.conf",
    "/etc/nsswitch.conf",
    "/etc/gai.conf",
    "/etc/ld.so.cache",
    "/lib",
    "/lib64",
    "/usr/lib",
    "/usr/lib64",
];
/// DNS uses TCP for long answers.
const DNS_PORT: u16 = 53;
// From <linux/capability.h>.
const CAPABILITY_VERSION_3: u32 = 0x2008_0522;
const CAP_DAC_OVERRIDE: u32 = 1 << 1;
const CAP_SYS_CHROOT: u32 = 1 << 18;

/// Limits the process to the regular files and directories in a folder.
pub(crate) fn enter_folder(folder: &Folder) -> Result<(), TargetError> {
    if geteuid().is_root() {
        let (user, group) = folder.at("open", "", || choose_user(folder))?;
        drop_root(user, group, CAP_DAC_OVERRIDE | CAP_SYS_CHROOT).map_err(refused)?;
        // This follows the change of user, because an NFS server may refuse root.
        folder.at("open", "", || Ok(fchdir(folder.root())?))?;
        chroot(".").and_then(|()| set_capabilities(CAP_DAC_OVERRIDE)).map_err(refused)?;
    }
    let access = make_bitflags!(AccessFs::{ReadFile | ReadDir | WriteFile | MakeReg | MakeDir | RemoveFile | RemoveDir});
    restrict(|rules| rules.add_rule(PathBeneath::new(folder.root(), access)))
}

/// Limits the process to resolving names and connecting to one TCP port.
pub(crate) fn enter_network(port: u16) -> Result<(), TargetError> {
    if geteuid().is_root() {
        drop_root(UID.into(), UID.into(), 0).map_err(refused)?;
    }
    restrict(|rules| {
        rules
            .add_rules(path_beneath_rules(RESOLVER_FILES, AccessFs::ReadFile))?
            .add_rules([port, DNS_PORT].map(|port| Ok(NetPort::new(port, AccessNet::ConnectTcp))))
    })
}

fn choose_user(folder: &Folder) -> io::Result<(Uid, Gid)> {
    let stat = rustix::fs::fstat(folder.root())?;
    let unprivileged = |id| if id == 0 { UID } else { id };
    let (user, group) = (Uid::from_raw(unprivileged(stat.st_uid)), Gid::from_raw(unprivileged(stat.st_gid)));
    // A server that checks permissions itself knows nothing of capabilities, so it needs a new folder handed over.
    let is_remote = [NFS_SUPER_MAGIC, FUSE_SUPER_MAGIC].contains(&fstatfs(folder.root())?.filesystem_type());
    if stat.st_uid == 0 && is_remote && matches!(first_entry(folder), Ok(None)) {
        // With root_squash this fails, and the first write names the remedy.
        fchownat(folder.root(), ".", Some(user), None, AtFlags::empty()).ok();
    }
    Ok((user, group))
}

fn drop_root(user: Uid, group: Gid, capabilities: u32) -> nix::Result<()> {
    let death_signal = prctl::get_pdeathsig()?;
    prctl::set_keepcaps(true)?;
    setgroups(&[])?;
    setresgid(group, group, group)?;
    // The real and saved IDs keep the folder's owner from signalling or tracing this process.
    setresuid(UID.into(), user, UID.into())?;
    set_capabilities(capabilities)?;
    // The change of user has cleared it.
    prctl::set_pdeathsig(death_signal)
}

fn set_capabilities(mask: u32) -> nix::Result<()> {
    let mut header = [CAPABILITY_VERSION_3, 0];
    // Effective, permitted and inheritable, for the lower and the upper 32 capabilities.
    let sets = [mask, mask, 0, 0, 0, 0];
    // SAFETY: both arrays have the layout that capset(2) expects for version 3, and outlive the call.
    Errno::result(unsafe { libc::syscall(libc::SYS_capset, header.as_mut_ptr(), sets.as_ptr()) }).map(drop)
}

/// Denies all files, TCP ports and other processes, except for what `allow` adds.
fn restrict(
    allow: impl FnOnce(RulesetCreated) -> Result<RulesetCreated, RulesetError>,
) -> Result<(), TargetError> {
    let restricted = Ruleset::default()
        .handle_access(AccessFs::from_all(LANDLOCK_ABI))
        .and_then(|rules| rules.handle_access(AccessNet::from_all(LANDLOCK_ABI)))
        .and_then(|rules| allow(rules.scope(Scope::from_all(LANDLOCK_ABI))?.create()?)?.restrict_self());
    restricted.map(drop).map_err(|error| TargetError::Sandbox(io::Error::other(error)))
}

fn refused(errno: Errno) -> TargetError {
    TargetError::Sandbox(errno.into())
}
