//! Gives a file the owner, mode, extended attributes and time of its entry.

use super::reader::{Entry, Kind};
use crate::error::{ImageError, Result};
use rustix::fs::{
    AtFlags, CWD, Timespec, Timestamps, XattrFlags, llistxattr, llistxattr_query, lremovexattr, lsetxattr,
    utimensat,
};
use rustix::io::Errno;
use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{PermissionsExt as _, lchown};
use std::path::Path;

const CAPABILITY: &str = "security.capability";

/// Returns whether an attribute belongs to the image. Others, such as SELinux labels, describe the builder's machine.
fn is_kept(name: &[u8]) -> bool {
    name == CAPABILITY.as_bytes() || name.starts_with(b"user.") || name.starts_with(b"system.posix_acl_")
}

pub fn apply(path: &Path, entry: &Entry) -> Result<()> {
    let out_of_range = || ImageError::Owner { uid: entry.uid, gid: entry.gid };
    let id = |id: u64| i32::try_from(id).map(i32::cast_unsigned).map_err(|_| out_of_range());
    // The owner comes first, since changing it clears capabilities and the set-user-ID bit.
    match lchown(path, Some(id(entry.uid)?), Some(id(entry.gid)?)) {
        Err(error) if error.kind() == ErrorKind::InvalidInput => return Err(out_of_range()),
        changed => changed?,
    }
    if matches!(entry.kind, Kind::File | Kind::Folder) {
        replace_xattrs(path, entry)?;
    }
    if entry.kind != Kind::Symlink {
        fs::set_permissions(path, Permissions::from_mode(entry.mode))?;
    }
    set_modified(path, entry.modified_s)
}

/// Also removes the attributes that a folder had in a lower layer, and inherited ACLs.
fn replace_xattrs(path: &Path, entry: &Entry) -> Result<()> {
    let mut names = vec![0; llistxattr_query(path).unwrap_or(0)];
    if !names.is_empty() {
        llistxattr(path, &mut names[..])?;
    }
    for name in names.split(|byte| *byte == 0).filter(|name| is_kept(name)) {
        lremovexattr(path, name)?;
    }
    for (name, value) in entry.xattrs.iter().filter(|(name, _)| is_kept(name.as_bytes())) {
        match lsetxattr(path, name, value, XattrFlags::empty()) {
            Ok(()) => {}
            Err(Errno::NOTSUP) if name.starts_with("user.") => {}
            Err(errno) => return Err(ImageError::Attribute { name: name.clone(), source: errno.into() }),
        }
    }
    Ok(())
}

pub fn set_modified(path: &Path, seconds: i64) -> Result<()> {
    let time = Timespec { tv_sec: seconds, tv_nsec: 0 };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
