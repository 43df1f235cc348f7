//! Sandbox of the VM process: drops all privileges that serving a guest does not need.
//!
//! ```text
//!  main, one thread ─▶ devices opened ─▶ limits ─▶ jail: own root, own user ─▶ Landlock ─▶ seccomp ─▶ threads, guest
//! ```
//! - [`jail`]: makes the process's directory its root, containing only its own files and the replica server's
//!   directory, then switches to a dedicated user without capabilities. Requires root; a non-root daemon starts its VMs
//!   without the jail.
//! - [`limits`]: resource limits for open files and threads, and no core dumps.
//! - [`landlock`]: denies files outside of the directory, TCP, abstract unix sockets and signals to other processes, as
//!   far as the kernel supports this. Needs no privilege.
//! - [`filter`]: seccomp allowlist. Any other system call terminates the process, and its number is logged.
//! - [`emulator`]: the separate sandbox of QEMU and swtpm.
//! - [`unpacker`]: the separate sandbox in which container images are unpacked.
//!
//! Invariants: the sandbox can't be undone (`no_new_privs`), and it is in force before the first byte from a guest, a
//! peer or the daemon is read. Devices, taps, the log, the lock and UDP sockets with large buffers are file descriptors
//! opened beforehand.
//!
//! The jail deliberately uses root rather than a user namespace, because the daemon needs root for taps and bridges
//! anyway and many hosts forbid user namespaces.

pub mod emulator;
mod filter;
mod jail;
mod landlock;
mod limits;
pub mod unpacker;

#[cfg(test)]
mod tests;

use clap::Args;
use std::io;
use std::path::{Path, PathBuf};

/// Path of the replica server's directory inside the jail.
const REPLICA_DIR: &str = "run";

/// Sandbox settings of this process.
#[derive(Debug, Clone, Args)]
pub struct ConfineArguments {
    /// User and group id to switch to; requires root. Without it, the process keeps its user and only Landlock
    /// restricts its access to the host's files.
    #[arg(long, value_name = "UID")]
    pub uid: Option<u32>,
    /// Directory of the block replica server's socket.
    #[arg(long, value_name = "DIR")]
    pub replica_dir: Option<PathBuf>,
}

/// Reasons why the process can't be sandboxed.
#[derive(Debug, thiserror::Error)]
pub enum ConfineError {
    /// A step in setting up the jail failed.
    #[error("can't {action}: {source}; poold starts VM processes as root with all capabilities")]
    Jail {
        action: &'static str,
        #[source]
        source: io::Error,
    },
    /// A resource limit could not be set.
    #[error("can't limit {what}: {source}")]
    Limit {
        what: &'static str,
        #[source]
        source: io::Error,
    },
    /// The process's directory could not be opened, so Landlock can't restrict the process to it.
    #[error("can't open the directory of this process: {0}")]
    Directory(#[from] ::landlock::PathFdError),
    /// The Landlock ruleset could not be applied.
    #[error("can't apply the Landlock ruleset: {0}")]
    Landlock(#[from] ::landlock::RulesetError),
    /// The seccomp filter could not be installed.
    #[error("the seccomp filter can't be installed: {0}; the kernel needs CONFIG_SECCOMP_FILTER")]
    Filter(#[from] seccompiler::Error),
}

/// Translates host paths to the paths that the sandboxed process sees.
#[derive(Debug, Clone)]
pub struct SandboxPaths {
    /// Pairs of a host directory and its path inside the sandbox.
    mapped: Vec<(PathBuf, PathBuf)>,
    /// Path of the process's own directory inside the sandbox.
    own: PathBuf,
}

impl SandboxPaths {
    /// Returns the mapping from host paths to the paths that a jailed process sees.
    pub(crate) fn jailed(dir: &Path, replica_dir: Option<&Path>) -> Self {
        let mut mapped = vec![(dir.to_owned(), PathBuf::from("/"))];
        mapped.extend(replica_dir.map(|outside| (outside.to_owned(), Path::new("/").join(REPLICA_DIR))));
        Self { mapped, own: PathBuf::from("/") }
    }

    /// Returns the identity mapping for an unsandboxed process that needs only the files in its own directory.
    #[must_use]
    pub fn unconfined(dir: &Path) -> Self {
        Self { mapped: vec![(dir.to_owned(), dir.to_owned())], own: dir.to_owned() }
    }

    /// Returns the process's own directory, as seen inside the sandbox.
    #[must_use]
    pub fn own(&self) -> &Path {
        &self.own
    }

    /// Translates a host path to its path inside the sandbox, or returns `None` if it is not reachable.
    #[must_use]
    pub fn inside(&self, outside: &Path) -> Option<PathBuf> {
        self.mapped.iter().find_map(|(from, to)| Some(to.join(outside.strip_prefix(from).ok()?)))
    }
}

/// Sandboxes this process irreversibly. The process must still be single-threaded.
///
/// # Errors
/// A step failed. The process is then only partly sandboxed and must exit.
pub fn enter(dir: &Path, arguments: &ConfineArguments) -> Result<SandboxPaths, ConfineError> {
    limits::set()?;
    let replica_dir = arguments.replica_dir.as_deref();
    let views = match arguments.uid {
        Some(uid) => {
            jail::enter(dir, replica_dir, uid)?;
            SandboxPaths::jailed(dir, replica_dir)
        }
        None => {
            let same = |path: &Path| (path.to_owned(), path.to_owned());
            let mapped = std::iter::once(dir).chain(replica_dir).map(same).collect();
            SandboxPaths { mapped, own: dir.to_owned() }
        }
    };
    landlock::restrict(Some(views.own()))?;
    filter::install()?;
    Ok(views)
}

/// Sandboxes only the calling thread (Landlock, seccomp) before it parses untrusted data. The thread can't open any
/// file and depends on other threads for I/O.
///
/// # Errors
/// A step failed; the thread must exit.
pub fn enter_thread() -> Result<(), ConfineError> {
    landlock::restrict(None)?;
    filter::install()
}
