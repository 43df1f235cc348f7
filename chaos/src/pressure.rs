//! Memory pressure for one host: moves its processes into a cgroup with a memory limit.
//!
//! Memory that the processes already use stays charged to their former cgroup. New allocations (a VM that boots or
//! migrates in, page cache) must fit in the limit, or the OOM killer ends one of the processes.

use ::tests::Host;
use anyhow::{Context, Result, bail};
use std::fs;
use std::path::{Path, PathBuf};

/// Mount point and limit file of the memory controller, for cgroup v1 and v2.
const HIERARCHIES: [(&str, &str); 2] =
    [("/sys/fs/cgroup/memory", "memory.limit_in_bytes"), ("/sys/fs/cgroup", "memory.max")];

/// The error number for "no such process".
const ESRCH: i32 = 3;

/// A cgroup with a memory limit; `release` removes it.
#[derive(Debug, Clone)]
pub struct Squeezed {
    group: PathBuf,
    /// The processes' original cgroup, to which they return on release.
    home: PathBuf,
}

/// Whether this machine has a cgroup memory controller.
#[must_use]
pub fn is_limited() -> bool {
    HIERARCHIES.iter().any(|(root, limit)| has_limit(Path::new(root), limit))
}

/// Puts a host's processes and their future children under a memory limit.
///
/// # Errors
/// Fails if the machine has no memory controller, or if the host's daemon isn't running.
pub fn squeeze(host: &Host, mebibytes: u64) -> Result<Squeezed> {
    let daemon = host.daemon().context("its daemon does not run")?;
    let Some((root, limit)) = HIERARCHIES.iter().find(|(root, limit)| has_limit(Path::new(root), limit))
    else {
        bail!("this machine limits no memory: there is no control group for it");
    };
    let home = home(Path::new(root), &daemon.pid.to_string())?;
    let group = Path::new(root).join(format!("pool-chaos-{}-{}", std::process::id(), host.name()));
    let squeezed = Squeezed { group, home };
    fs::create_dir(&squeezed.group).with_context(|| format!("create {}", squeezed.group.display()))?;
    let vms = host.vm_processes().into_iter().flat_map(|process| process.process.family());
    let pids = vms.chain(host.volume_processes()).chain([daemon]);
    let moved = fs::write(squeezed.group.join(limit), (mebibytes << 20).to_string())
        .map_err(anyhow::Error::from)
        .and_then(|()| pids.into_iter().try_for_each(|process| enter(&squeezed.group, process.pid)));
    if let Err(error) = moved {
        release(&squeezed).ok();
        return Err(error).context("put a host under a limit of memory");
    }
    Ok(squeezed)
}

/// Moves all processes back to their original cgroup and removes the limited one.
///
/// # Errors
/// Fails if the cgroup can't be emptied.
pub fn release(squeezed: &Squeezed) -> Result<()> {
    // Loop until the memory-limited cgroup is empty, because processes forked in the meantime also belong to it.
    while let Some(pid) = first_process(&squeezed.group)? {
        enter(&squeezed.home, pid)?;
    }
    fs::remove_dir(&squeezed.group).with_context(|| format!("remove {}", squeezed.group.display()))
}

fn has_limit(root: &Path, limit: &str) -> bool {
    // The root of a cgroup v2 hierarchy has no limit file, so also check whether it enables the memory controller for
    // its children.
    root.join(limit).exists()
        || fs::read_to_string(root.join("cgroup.subtree_control"))
            .is_ok_and(|controllers| controllers.split_ascii_whitespace().any(|name| name == "memory"))
}

/// Returns the memory cgroup of a process.
fn home(root: &Path, pid: &str) -> Result<PathBuf> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let of_memory = |line: &str| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        let is_it = if root.ends_with("memory") { controllers == "memory" } else { controllers.is_empty() };
        is_it.then(|| root.join(path.trim_start_matches('/')))
    };
    let home = groups.lines().find_map(of_memory).context("a process has a group")?;
    // Inside a container, the container's cgroup appears as the root.
    Ok(if home.is_dir() { home } else { root.to_owned() })
}

fn enter(group: &Path, pid: i32) -> Result<()> {
    match fs::write(group.join("cgroup.procs"), pid.to_string()) {
        // Ignore a process that has already exited.
        Err(error) if error.raw_os_error() == Some(ESRCH) => Ok(()),
        result => result.with_context(|| format!("put process {pid} into {}", group.display())),
    }
}

fn first_process(group: &Path) -> Result<Option<i32>> {
    let text = fs::read_to_string(group.join("cgroup.procs"))?;
    Ok(text.lines().next().and_then(|line| line.parse().ok()))
}
