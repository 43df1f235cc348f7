//! Makes a small ext4 file system from a folder. The guest grows it to the size of its disk.

use crate::error::{ImageError, Result};
use crate::layer::Tree;
use nix::sys::{prctl::set_pdeathsig, signal::Signal};
use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

/// The file system has whole block groups with ext4's usual number of inodes, which the added groups inherit.
const GROUP_BYTES: u64 = 128 << 20;
const GROUP_INODES: u64 = 8192;
/// The part of a group that remains beside inode tables, group descriptors and extent trees.
const GROUP_DATA_BYTES: u64 = 120 << 20;
/// The journal does not grow with the file system.
const JOURNAL_MIB: u64 = 32;
/// Free space and inodes with which a container can start even if its root does not grow.
const SPARE_BYTES: u64 = 32 << 20;
const SPARE_INODES: u64 = 1024;

/// A fixed list, since a newer `mke2fs` has defaults that the guest's kernel may not know.
const FEATURES: &str = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,\
                        large_file,huge_file,dir_nlink,extra_isize,metadata_csum";
/// Leaves the file sparse, and reserves group descriptors for 2 TiB.
const OPTIONS: &str = "lazy_itable_init=1,lazy_journal_init=1,root_owner=0:0,resize=536870912";

/// Writes the folder `root` of `tree` to the new file `disk`.
pub fn make(tree: &Tree, root: &Path, disk: &Path) -> Result<File> {
    tree.space.require(tree.space.used_bytes)?;
    let bytes = tree.space.used_bytes + (JOURNAL_MIB << 20) + SPARE_BYTES;
    let groups = bytes.div_ceil(GROUP_DATA_BYTES).max((tree.files + SPARE_INODES).div_ceil(GROUP_INODES));
    let file = File::create_new(disk)?;
    file.set_len(groups * GROUP_BYTES)?;
    let mut command = Command::new("mke2fs");
    command.env_clear().env("PATH", "/usr/sbin:/sbin:/usr/bin:/bin").env("EXT2FS_NO_MTAB_OK", "1");
    command.args(["-q", "-F", "-b", "4096", "-I", "256", "-m", "0", "-O", FEATURES, "-E", OPTIONS]);
    command.args(["-N", &(groups * GROUP_INODES).to_string(), "-J", &format!("size={JOURNAL_MIB}")]);
    // The sandbox has no /dev/null.
    command.arg("-d").arg(root).arg(disk).stdin(Stdio::piped());
    // SAFETY: the closure makes one system call, and does not allocate.
    unsafe { command.pre_exec(|| Ok(set_pdeathsig(Signal::SIGKILL)?)) };
    let done = command.output().map_err(ImageError::NoMke2fs)?;
    if !done.status.success() {
        let output = String::from_utf8_lossy(&done.stderr).trim().replace('\n', "; ");
        return Err(ImageError::Mke2fs { status: done.status, output });
    }
    Ok(file)
}
