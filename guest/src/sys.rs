//! Wrappers of system calls.

use anyhow::{Context as _, Result};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, OpenHow, ResolveFlag, fcntl, openat2};
use nix::mount::MsFlags;
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::{AsFd, AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// Prints an error. Unlike `eprintln!`, this survives a hang-up of the console.
pub fn warn(error: &anyhow::Error) {
    let _ = writeln!(io::stderr(), "poold-guest: {error:#}");
}

/// Prints the error of a step without which the container still works.
pub fn tolerate<T>(result: Result<T>) -> Option<T> {
    result.inspect_err(warn).ok()
}

/// Lets the allocator reuse the buffers of frames. Otherwise each frame of a copy faults its pages in again.
pub fn retain_buffers() {
    // SAFETY: the calls take no pointers.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 1 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 4 << 20);
    }
}

pub fn set_nonblocking(fd: impl AsFd) -> io::Result<()> {
    Ok(fcntl(fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map(drop)?)
}

/// Opens a device for non-blocking reads and writes.
pub fn open_device(path: &str) -> io::Result<File> {
    File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(path)
}

/// Returns the read end and the write end of a pipe.
pub fn pipe() -> io::Result<(File, File)> {
    let (reader, writer) = nix::unistd::pipe2(OFlag::O_CLOEXEC)?;
    Ok((reader.into(), writer.into()))
}

/// Returns a pipe for a child's output, whose read end does not block.
pub fn output_pipe() -> io::Result<(File, File)> {
    let (reader, writer) = pipe()?;
    set_nonblocking(&reader)?;
    Ok((reader, writer))
}

/// Reads a text file without its final line break. An unreadable file counts as empty.
pub fn text(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).trim_end().to_owned()
}

/// Lists the names in a folder in order. An unreadable folder counts as empty.
pub fn names(folder: impl AsRef<Path>) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.map(|entry| entry.file_name().to_string_lossy().into()).collect();
    names.sort_unstable();
    names
}

/// Translates a path of the container into one of the agent, following links as the container would.
pub fn resolve_in_root(path: &str) -> io::Result<PathBuf> {
    let how = OpenHow::new().flags(OFlag::O_PATH).resolve(ResolveFlag::RESOLVE_IN_ROOT);
    let found = openat2(File::open("root")?, path, how)?;
    fs::read_link(format!("/proc/self/fd/{}", found.as_raw_fd()))
}

/// Reads a configuration file of the container, unless its size or type could stall the agent.
pub fn root_text(path: &str) -> Option<String> {
    let is_small =
        |path: &PathBuf| path.metadata().is_ok_and(|found| found.is_file() && found.len() <= 64 << 10);
    resolve_in_root(path).ok().filter(is_small).map(text)
}

/// Creates a folder and its parents, including the targets of dangling links.
pub fn create_folder(path: &Path) -> io::Result<()> {
    match (fs::metadata(path), path.parent()) {
        (Err(error), Some(parent)) if error.kind() == io::ErrorKind::NotFound => match fs::read_link(path) {
            Ok(target) => create_folder(&parent.join(target)),
            Err(_) => create_folder(parent).and_then(|()| fs::create_dir_all(path)),
        },
        _ => fs::create_dir_all(path),
    }
}

/// Creates a mount point and mounts a file system on it.
pub fn mount(kind: &str, source: &str, target: &str, flags: MsFlags, options: &str) -> Result<()> {
    create_folder(target.as_ref())
        .and_then(|()| Ok(nix::mount::mount(Some(source), target, Some(kind), flags, Some(options))?))
        .with_context(|| format!("can't mount {source} on {target}"))
}

/// Mounts a file system that has no device.
pub fn mount_virtual(kind: &str, target: &str, options: &str) -> Result<()> {
    mount(kind, kind, target, MsFlags::MS_NOSUID, options)
}

/// Makes one mount read-only, but not its file system.
pub fn protect(target: &str) -> Result<()> {
    mount("", target, target, MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY, "")
}

/// A detached bind mount, which can be attached after a change of the root folder.
pub struct Tree(File);

impl Tree {
    /// Clones a file or folder with all mounts below it.
    pub fn of(path: &str) -> Result<Self> {
        let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC | libc::AT_RECURSIVE as u32;
        let name = CString::new(path)?;
        // SAFETY: `name` is a valid string, and the call returns a new descriptor.
        let tree = unsafe {
            Errno::result(libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, name.as_ptr(), flags))
                .map(|fd| OwnedFd::from_raw_fd(fd as i32))
        };
        Ok(Self(tree.with_context(|| format!("can't bind {path}"))?.into()))
    }

    /// Creates the mount point and attaches the tree to it.
    pub fn attach(self, target: &str) -> Result<()> {
        let path = Path::new(target);
        if self.0.metadata()?.is_dir() {
            create_folder(path)?;
        } else if path.exists() {
            anyhow::ensure!(!path.is_dir(), "it is a folder");
        } else {
            create_folder(path.parent().unwrap_or(path))?;
            File::create(path)?;
        }
        let flags = libc::MOVE_MOUNT_F_EMPTY_PATH | libc::MOVE_MOUNT_T_SYMLINKS;
        let (fd, name) = (self.0.as_raw_fd(), CString::new(target)?);
        // SAFETY: both strings are valid, and the descriptor is open.
        Errno::result(unsafe {
            libc::syscall(libc::SYS_move_mount, fd, c"".as_ptr(), libc::AT_FDCWD, name.as_ptr(), flags)
        })?;
        Ok(())
    }
}
