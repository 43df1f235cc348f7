//! Process inspection through `/proc`: finds the VM processes of a data directory, reads memory use and CPU time, and
//! sends signals that are safe against pid reuse.

use anyhow::{Context, Result, bail};
use nix::errno::Errno;
pub use nix::sys::signal::Signal;
use nix::sys::signal::kill;
use nix::unistd::Pid;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::wait::wait_for;

/// Timeout for a process to exit after SIGKILL. The kernel has to free the guest memory first.
const DEATH_DEADLINE: Duration = Duration::from_secs(60);

/// The kernel's flag of a thread that is exiting.
const PF_EXITING: u32 = 0x4;

/// The kernel's flag of a process that was forked and has not executed a program since.
const PF_FORKNOEXEC: u32 = 0x40;

/// Identifies a process by pid and start time, which is safe against pid reuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ProcessId {
    pub pid: i32,
    /// Start time in clock ticks since boot. It distinguishes the process from later ones with the same pid.
    pub start_ticks: u64,
}

/// A thread and the CPU time that it has used.
#[derive(Debug, Clone)]
pub struct ThreadTime {
    pub id: i32,
    pub name: String,
    pub cpu: Duration,
}

impl ProcessId {
    /// Returns the threads of the process; none if it has ended.
    #[must_use]
    pub fn threads(self) -> Vec<ThreadTime> {
        let read = |task: fs::DirEntry| {
            let [name, times] =
                ["comm", "schedstat"].map(|file| fs::read_to_string(task.path().join(file)).ok());
            let nanoseconds = times.and_then(|times| times.split(' ').next()?.parse().ok());
            Some(ThreadTime {
                id: task.file_name().to_str()?.parse().ok()?,
                name: name?.trim_end().to_owned(),
                cpu: Duration::from_nanos(nanoseconds.unwrap_or(0)),
            })
        };
        fs::read_dir(format!("/proc/{}/task", self.pid))
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(read)
            .collect()
    }

    /// Returns the process that currently has this pid, or `None` if there is none or it is a zombie.
    #[must_use]
    pub fn of(pid: i32) -> Option<Self> {
        let fields = stat_fields(pid)?;
        let dead = matches!(fields.first()?.as_str(), "Z" | "X");
        (!dead).then_some(())?;
        Some(Self { pid, start_ticks: fields.get(19)?.parse().ok()? })
    }

    /// Returns the process, followed by its descendants. Those of a q35 VM are the keeper, QEMU and swtpm.
    #[must_use]
    pub fn family(self) -> Vec<Self> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid)).into_iter().flatten().flatten();
        let listed: String =
            threads.filter_map(|it| fs::read_to_string(it.path().join("children")).ok()).collect();
        let children = listed.split_whitespace().filter_map(|pid| Self::of(pid.parse().ok()?));
        std::iter::once(self).chain(children.flat_map(Self::family)).collect()
    }

    /// Returns the backup processes of this daemon.
    pub fn backup_processes(self) -> impl Iterator<Item = Self> {
        self.family()
            .into_iter()
            .filter(|it| it.arguments().first().is_some_and(|name| name.ends_with("poold-backup")))
    }

    /// Returns whether the process is still running.
    #[must_use]
    pub fn alive(self) -> bool {
        Self::of(self.pid) == Some(self)
    }

    /// Sends a signal to the process. Succeeds if the process has already exited.
    ///
    /// # Errors
    /// Fails if the kernel rejects the signal.
    pub fn signal(self, signal: Signal) -> Result<()> {
        if !self.alive() {
            return Ok(());
        }
        match kill(Pid::from_raw(self.pid), signal) {
            Ok(()) | Err(Errno::ESRCH) => Ok(()),
            Err(error) => Err(error).with_context(|| format!("send {signal} to {}", self.pid)),
        }
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    /// Fails if the process is still running after a minute.
    pub fn kill9(self) -> Result<()> {
        self.signal(Signal::SIGKILL)?;
        self.wait_gone(DEATH_DEADLINE)
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// Fails if the process is still running at the deadline.
    pub fn wait_gone(self, deadline: Duration) -> Result<()> {
        wait_for(deadline, &format!("end of process {}", self.pid), || Ok(!self.alive()))
    }

    /// Returns the resident set size in bytes.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn rss_bytes(self) -> Result<u64> {
        self.memory_field("status", "VmRSS:")
    }

    /// Returns the resident memory without mapped files and shared memory, in bytes.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn anonymous_bytes(self) -> Result<u64> {
        self.memory_field("status", "RssAnon:")
    }

    /// Returns the highest resident set size so far, in bytes.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn peak_rss_bytes(self) -> Result<u64> {
        self.memory_field("status", "VmHWM:")
    }

    /// Returns the resident memory with its page tables, in bytes. Shared pages are divided among their processes.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn proportional_bytes(self) -> Result<u64> {
        Ok(self.memory_field("smaps_rollup", "Pss:")? + self.memory_field("status", "VmPTE:")?)
    }

    fn memory_field(self, file: &str, key: &str) -> Result<u64> {
        let text = fs::read_to_string(format!("/proc/{}/{file}", self.pid))?;
        kib_field(&text, key).with_context(|| format!("no {key} in /proc/PID/{file}"))
    }

    /// Returns the process's command-line arguments.
    #[must_use]
    pub fn arguments(self) -> Vec<String> {
        arguments(self.pid)
    }
}

/// A `poold-vm` process that runs, or has run, one instance of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct VmProcess {
    pub process: ProcessId,
    /// The process's directory, e.g. `DIR/vms/vm-17-e3`.
    pub dir: PathBuf,
    /// Numeric ID of the VM, e.g. 17 for `vm-17-e3`.
    pub vm: u64,
    /// Placement epoch for which the process was started, e.g. 3 for `vm-17-e3`.
    pub epoch: u64,
}

impl VmProcess {
    /// Returns the process's log.
    ///
    /// # Errors
    /// Fails if the daemon has removed the process's directory.
    pub fn log(&self) -> Result<String> {
        let path = self.dir.join("log");
        fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
    }

    /// Returns the CPU time used by the vCPU threads. It increases while guest code runs, and stays constant while the
    /// VM is paused or fenced.
    ///
    /// # Errors
    /// Fails if the process has exited or has no vCPU thread yet.
    pub fn vcpu_time(&self) -> Result<Duration> {
        let threads = self.process.family().into_iter().flat_map(ProcessId::threads);
        threads
            .filter(|thread| thread.name.starts_with("vcpu") || thread.name.starts_with("CPU "))
            // The last thread of a killed process frees its memory, which takes CPU time but runs no guest code.
            .filter(|thread| kernel_flags(thread.id).is_some_and(|flags| flags & PF_EXITING == 0))
            .map(|thread| thread.cpu)
            .reduce(|sum, cpu| sum + cpu)
            .context("no thread of the process is named vcpu…")
    }

    /// Returns the amount of resident guest memory in bytes.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn guest_resident_bytes(&self) -> Result<u64> {
        let smaps = fs::read_to_string(format!("/proc/{}/smaps", self.process.pid))?;
        Ok(guest_resident_bytes(&smaps))
    }

    /// Returns the allocated guest memory, mapped or not, and the process's other resident memory with its page tables.
    ///
    /// # Errors
    /// Fails if the process has exited, or does not run the built-in engine.
    pub fn held_bytes(&self) -> Result<[u64; 2]> {
        let files = fs::read_dir(format!("/proc/{}/map_files", self.process.pid))?;
        let is_guest =
            |link: &PathBuf| fs::read_link(link).is_ok_and(|to| is_guest_memory(&to.to_string_lossy()));
        let guest =
            files.flatten().map(|file| file.path()).find(is_guest).context("no guest memory is mapped")?;
        let own =
            self.process.memory_field("smaps_rollup", "Rss:")?.saturating_sub(self.guest_resident_bytes()?);
        Ok([fs::metadata(guest)?.blocks() * 512, own + self.process.memory_field("status", "VmPTE:")?])
    }
}

/// Returns whether a mapping name denotes guest memory: the `guest` memfd, or an unnamed file on a private file system.
fn is_guest_memory(name: &str) -> bool {
    name.contains("guest") || name.starts_with("/#")
}

/// Sums `Rss` over the guest memory mappings in `smaps`.
fn guest_resident_bytes(smaps: &str) -> u64 {
    let mut in_guest = false;
    let mut sum = 0;
    for line in smaps.lines() {
        let is_header = line.split(' ').next().is_some_and(|word| word.contains('-'));
        if is_header {
            in_guest = line.split_ascii_whitespace().nth(5).is_some_and(is_guest_memory);
        } else if in_guest {
            sum += kib_field(line, "Rss:").unwrap_or(0);
        }
    }
    sum
}

fn kib_field(text: &str, key: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(key))?;
    rest.split_ascii_whitespace().next()?.parse::<u64>().ok().map(|kib| kib * 1024)
}

/// Returns the fields of `/proc/PID/stat` after the command name, which may contain any character.
fn stat_fields(pid: i32) -> Option<Vec<String>> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    Some(stat[stat.rfind(')')? + 1..].split_ascii_whitespace().map(str::to_owned).collect())
}

/// Returns the kernel's flags of a process or thread.
fn kernel_flags(id: i32) -> Option<u32> {
    stat_fields(id)?.get(6)?.parse().ok()
}

fn arguments(pid: i32) -> Vec<String> {
    let bytes = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let words = bytes.split(|&b| b == 0).filter(|word| !word.is_empty());
    words.map(|word| String::from_utf8_lossy(word).into_owned()).collect()
}

/// Returns all live processes that have an argument naming `path` or a path below it.
#[must_use]
pub fn processes_below(path: &Path) -> Vec<ProcessId> {
    let is_below = |word: &String| resolve_short_link(Path::new(word)).starts_with(path);
    all_pids().filter(|&pid| arguments(pid).iter().any(is_below)).filter_map(ProcessId::of).collect()
}

/// Returns all live VM processes whose directory is below `path`, sorted by VM and epoch.
#[must_use]
pub fn vm_processes_below(path: &Path) -> Vec<VmProcess> {
    let mut found: Vec<VmProcess> =
        all_pids().filter_map(vm_process).filter(|process| process.dir.starts_with(path)).collect();
    found.sort_by_key(|process| (process.vm, process.epoch, process.process.pid));
    found
}

/// Returns the live processes below `path` that own a volume without a VM, each with its directory (e.g.
/// `DIR/vms/vol-20-e3`).
#[must_use]
pub fn volume_processes_below(path: &Path) -> Vec<(ProcessId, PathBuf)> {
    let found = all_pids().filter_map(|pid| {
        let dir = process_dir(pid)?;
        let is_volume = dir.file_name()?.to_str()?.starts_with("vol-") && dir.starts_with(path);
        is_volume.then_some((ProcessId::of(pid)?, dir))
    });
    found.collect()
}

/// Returns the processes that have a file `log` below `path` open for writing. A daemon's child has its log from the fork
/// on, before its arguments identify it.
pub(crate) fn log_writers_below(path: &Path) -> Vec<ProcessId> {
    let is_log = |fd: fs::DirEntry| {
        fs::read_link(fd.path()).is_ok_and(|file| file.starts_with(path) && file.ends_with("log"))
            && fd.metadata().is_ok_and(|link| !link.permissions().readonly())
    };
    let writes =
        |pid: &i32| fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten().any(is_log);
    all_pids()
        .filter(|pid| pid.cast_unsigned() != std::process::id())
        .filter(writes)
        .filter_map(ProcessId::of)
        .collect()
}

/// Parses the VM ID and the epoch from a directory name such as `vm-17-e3`.
///
/// # Errors
/// Fails if the name has a different format.
pub fn parse_vm_dir(name: &str) -> Result<(u64, u64)> {
    let numbers = || {
        let (vm, epoch) = name.strip_prefix("vm-")?.split_once("-e")?;
        Some((vm.parse().ok()?, epoch.parse().ok()?))
    };
    match numbers() {
        Some(numbers) => Ok(numbers),
        None => bail!("`{name}` is no directory of a VM process"),
    }
}

/// Returns the `--dir` argument of a `poold-vm` process, or `None` for any other process.
fn process_dir(pid: i32) -> Option<PathBuf> {
    let arguments = arguments(pid);
    Path::new(arguments.first()?).file_name().filter(|name| *name == "poold-vm")?;
    let after = arguments.iter().position(|word| word == "--dir")? + 1;
    Some(resolve_short_link(Path::new(arguments.get(after)?)))
}

/// Directories in which daemons create symlinks to data directories whose paths are too long for Unix sockets.
pub(crate) fn link_dirs() -> [String; 2] {
    ["/run/poold".to_owned(), format!("/tmp/poold-{}", nix::unistd::geteuid())]
}

/// If `path` starts with a symlink in one of the [`link_dirs`], resolves that symlink; otherwise returns `path`
/// unchanged.
fn resolve_short_link(path: &Path) -> PathBuf {
    let mut parts = path.components();
    let link: PathBuf = parts.by_ref().take(4).collect();
    let is_short = link_dirs().iter().any(|links| link.parent() == Some(Path::new(links)));
    match is_short.then(|| fs::read_link(link)) {
        Some(Ok(target)) => target.join(parts.as_path()),
        _ => path.to_owned(),
    }
}

fn vm_process(pid: i32) -> Option<VmProcess> {
    let dir = process_dir(pid)?;
    // The keeper of a q35 VM is a fork of the VM process, and has the same arguments.
    kernel_flags(pid).filter(|flags| flags & PF_FORKNOEXEC == 0)?;
    let (vm, epoch) = parse_vm_dir(dir.file_name()?.to_str()?).ok()?;
    Some(VmProcess { process: ProcessId::of(pid)?, dir, vm, epoch })
}

fn all_pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    #[test]
    fn a_process_is_found_by_its_path_and_gone_after_kill() {
        let path = format!("/tmp/pool-tests-no-such-{}", std::process::id());
        let mut command = Command::new("tail");
        let mut child = command.args(["-F", &format!("{path}/file")]).stderr(Stdio::null()).spawn().unwrap();
        let look = || processes_below(Path::new(&path));
        wait_for(DEATH_DEADLINE, "the process shows", || Ok(look().len() == 1)).unwrap();
        let process = look()[0];
        assert_eq!(process.pid, i32::try_from(child.id()).unwrap());
        let other_life = ProcessId { start_ticks: process.start_ticks + 1, ..process };
        other_life.kill9().unwrap();
        assert!(process.alive(), "a pid of another life was hit");
        process.kill9().unwrap();
        assert!(look().is_empty());
        child.wait().unwrap();
    }

    #[test]
    fn a_child_is_found_by_the_log_that_it_writes() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let is_found = [fs::File::create(&log), fs::File::open(&log)].map(|file| {
            let child =
                crate::Running(Command::new("sleep").arg("60").stdout(file.unwrap()).spawn().unwrap());
            log_writers_below(dir.path()).iter().any(|it| it.pid.cast_unsigned() == child.id())
        });
        assert_eq!(is_found, [true, false]);
    }

    #[test]
    fn directories_name_vm_and_epoch() {
        assert_eq!(parse_vm_dir("vm-17-e3").unwrap(), (17, 3));
        assert!(parse_vm_dir("vm-17").is_err());
        assert!(parse_vm_dir("vm-x-e3").is_err());
    }

    #[test]
    fn only_mappings_of_the_guest_count_as_guest_memory() {
        let smaps = "7f00-7f01 rw-s 00000000 00:01 5  /memfd:guest (deleted)\nSize: 8 kB\nRss:   8 kB\n\
            7f01-7f02 rw-s 00000000 00:27 2  /#2 (deleted)\nSize: 8 kB\nRss:   4 kB\n\
            7f02-7f03 rw-p 00000000 00:00 0 \nRss:  100 kB\n7f04-7f05 r--p 0 00:01 9 /usr/lib/x.so\nRss: 4 kB\n";
        assert_eq!(guest_resident_bytes(smaps), 12 * 1024);
    }
}
