//! Cleanup after test runs that were killed.
//!
//! Each run keeps its files in `/tmp/pool-tests/TAG`, with a file `owner` that identifies its process. Once that
//! process has exited, the next run kills the remaining processes (found by the path in their command line), unmounts
//! file systems, and deletes namespaces and files. A run that has a watcher is cleaned up as soon as it is killed
//! ([`collect_after`]).

use anyhow::{Context, Result};
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::process::{ProcessId, processes_below};
use crate::{fabric, process};

/// Returns the parent directory of this user's test runs. It is short because a Unix socket path is limited to 107 bytes.
#[must_use]
pub fn runs_dir() -> PathBuf {
    let user = nix::unistd::geteuid();
    if user.is_root() { "/tmp/pool-tests".into() } else { format!("/tmp/pool-tests-{user}").into() }
}

/// Maximum time to wait for a process to exit after its files were closed.
const DEATH_DEADLINE: Duration = Duration::from_secs(60);

/// The scratch directory of one test run, and the tag that identifies the run's resources.
#[derive(Debug)]
pub struct Run {
    pub(crate) tag: String,
    /// Directory that holds the run's files.
    pub dir: PathBuf,
}

impl Run {
    /// Creates a run directory with a unique tag below `root`.
    ///
    /// # Errors
    /// Fails if the directory can't be created.
    pub fn new(root: &Path) -> Result<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        collect(root);
        let own = ProcessId::of(pid_of_this()).context("find the own process in /proc")?;
        let tag = format!("pt{:x}-{}", own.pid, NEXT.fetch_add(1, Ordering::Relaxed));
        let dir = root.join(&tag);
        fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
        fs::write(dir.join("owner"), format!("{} {}", own.pid, own.start_ticks))?;
        Ok(Self { tag, dir })
    }
}

/// Cleans up each test run below `root` whose test process has exited.
pub fn collect(root: &Path) {
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        let dir = entry.path();
        let owner = fs::read_to_string(dir.join("owner")).unwrap_or_default();
        let mut numbers = owner.split_ascii_whitespace();
        let pid = numbers.next().and_then(|n| n.parse().ok());
        let start = numbers.next().and_then(|n| n.parse().ok());
        // Skip a directory without an `owner` file: it either doesn't belong to a test run or is still being created.
        let (Some(pid), Some(start_ticks)) = (pid, start) else { continue };
        if !(ProcessId { pid, start_ticks }).alive() {
            remove_run(&dir);
        }
    }
}

/// Runs [`collect`] after the process `owner` has exited. `alive` is the read end of a pipe that reaches end of file
/// when `owner` dies. The kernel closes the pipe just before the process is gone, so this function then waits for the
/// exit itself.
pub fn collect_after(mut alive: impl Read, owner: ProcessId, root: &Path) {
    // Block until the pipe's write end is closed; treat a read error the same way.
    let _ = io::copy(&mut alive, &mut io::sink());
    // Ignore a timeout: if `owner` is still alive, `collect` leaves its test runs alone.
    let _ = owner.wait_gone(DEATH_DEADLINE);
    collect(root);
}

/// Kills all processes that refer to `dir`, then removes the run's mounts, namespaces and files.
pub fn remove_run(dir: &Path) {
    thaw_below(dir);
    // Kill daemons before VM processes, since a live daemon would restart them. Do it twice, to catch a process that
    // was just starting.
    for _ in 0..2 {
        let (vms, others): (Vec<ProcessId>, Vec<ProcessId>) = processes_below(dir)
            .into_iter()
            .filter(|process| process.pid != pid_of_this())
            .partition(|process| process.arguments().first().is_some_and(|name| name.ends_with("poold-vm")));
        for process in others.into_iter().chain(vms) {
            process.kill9().ok();
        }
    }
    unmount_below(dir);
    if let Some(tag) = dir.file_name().and_then(|name| name.to_str()) {
        fabric::remove_namespaces(tag);
    }
    remove_links_to(dir);
    fs::remove_dir_all(dir).ok();
}

/// Removes the symlinks into a test run's directory that its daemons created to shorten paths.
fn remove_links_to(dir: &Path) {
    for link in process::link_dirs().iter().flat_map(fs::read_dir).flatten().flatten() {
        if fs::read_link(link.path()).is_ok_and(|target| target.starts_with(dir)) {
            fs::remove_file(link.path()).ok();
        }
    }
}

/// Unmounts all file systems at or below `dir`, newest first.
pub(crate) fn unmount_below(dir: &Path) {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    for path in mounts.lines().rev().filter_map(|line| line.split(' ').nth(1)).map(Path::new) {
        if path.starts_with(dir) {
            nix::mount::umount2(path, nix::mount::MntFlags::MNT_DETACH).ok();
        }
    }
}

/// Thaws the volatile disks below `dir`. A process that writes to a frozen one can't be killed.
pub(crate) fn thaw_below(dir: &Path) {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let points = mounts.lines().filter_map(|line| line.strip_prefix("/dev/loop")?.split(' ').nth(1));
    for point in points.filter(|point| Path::new(point).parent() == Some(dir)) {
        std::process::Command::new("fsfreeze").args(["--unfreeze", point]).output().ok();
    }
}

fn pid_of_this() -> i32 {
    nix::unistd::getpid().as_raw()
}

/// Returns whether any process still refers to `dir`. Used to test the cleanup.
#[must_use]
pub fn anything_runs_below(dir: &Path) -> bool {
    !process::processes_below(dir).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    #[test]
    fn a_run_of_a_dead_process_is_collected_and_a_live_one_stays() {
        let root = tempfile::tempdir().unwrap();
        let live = Run::new(root.path()).unwrap();
        let dead = root.path().join("ptdead-0");
        fs::create_dir(&dead).unwrap();
        let mut child =
            Command::new("tail").arg("-F").arg(dead.join("log")).stderr(Stdio::null()).spawn().unwrap();
        crate::wait::wait_for(DEATH_DEADLINE, "the child shows", || Ok(anything_runs_below(&dead))).unwrap();
        // Write an owner file with a start time that no process has, so that the run's owner counts as dead.
        fs::write(dead.join("owner"), format!("{} 1", pid_of_this())).unwrap();
        // Run the cleanup as if the test process had died: the pipe from it is at end of file, and no process has its
        // start time.
        collect_after(io::empty(), ProcessId { pid: pid_of_this(), start_ticks: 1 }, root.path());
        assert!(live.dir.exists());
        assert!(!dead.exists());
        assert!(!anything_runs_below(&dead));
        child.wait().unwrap();
    }
}
