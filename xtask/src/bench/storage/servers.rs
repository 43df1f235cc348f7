//! Servers that the storage benchmark runs outside a pool: the standalone block store with an owner and three replicas,
//! and nbdkit on a file.

use super::fio::Target;
use anyhow::{Context, Result, bail};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use std::fs;
use std::io::{BufRead, BufReader, Lines, Write};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};
use tests::Running;
use tests::wait::{wait_for, wait_until};

/// Timeout for a server process to become ready.
const PATIENCE: Duration = Duration::from_secs(60);

/// A standalone block store: one owner process and three replica processes.
pub struct Cluster {
    owner: Running,
    input: Option<ChildStdin>,
    output: Lines<BufReader<ChildStdout>>,
    replicas: Vec<u32>,
    socket: PathBuf,
}

impl Cluster {
    /// Starts the cluster in `dir`, reusing any existing data. `map_pages` optionally limits each replica's block map
    /// cache.
    pub fn start(program: &Path, dir: &Path, mib: u64, map_pages: Option<usize>) -> Result<Self> {
        let socket = dir.join("nbd.sock");
        for name in ["nbd.sock", "pool.sock"] {
            if dir.join(name).exists() {
                fs::remove_file(dir.join(name))?;
            }
        }
        let mut command = Command::new(program);
        command.arg(dir).arg(mib.to_string()).stdin(Stdio::piped()).stdout(Stdio::piped());
        command.envs(map_pages.map(|pages| ("MAP_PAGES", pages.to_string())));
        let mut owner = Running(command.spawn().with_context(|| format!("start {}", program.display()))?);
        let input = owner.stdin.take();
        let mut lines = BufReader::new(owner.stdout.take().context("the process has no stdout")?).lines();
        let replicas = read_replicas(&mut lines)?;
        Ok(Self { owner, input, output: lines, replicas, socket })
    }

    /// Returns the NBD export of the benchmark's replicated volume as a fio target.
    pub fn volume(&self) -> Target {
        Target::Nbd { socket: self.socket.clone(), export: "volume".to_owned() }
    }

    /// Returns the total CPU time of the owner and the replicas.
    pub fn cpu(&self) -> Result<Duration> {
        let pids = self.replicas.iter().copied().chain([self.owner.id()]);
        pids.map(|pid| cpu_of(i32::try_from(pid)?)).sum()
    }

    /// Tells the volume's owner process to run `command` for the replica on `host`. Returns the number of bytes that
    /// the owner has sent to that replica.
    pub fn send_command(&mut self, command: &str, host: u64) -> Result<u64> {
        let input = self.input.as_mut().context("the volume process has no stdin")?;
        writeln!(input, "{command} {host}")?;
        let line = self.output.next().context("the volume process exited")??;
        let sent = line.strip_prefix(&format!("{command} {host} "));
        Ok(sent.with_context(|| format!("unexpected output from the volume process: `{line}`"))?.parse()?)
    }

    /// Shuts down the benchmark's volume owner and replica processes gracefully.
    pub fn stop(mut self) -> Result<()> {
        drop(self.input.take());
        let status = self.owner.wait()?;
        if !status.success() {
            bail!("the volume processes exited with {status}");
        }
        Ok(())
    }

    /// Kills all replicas and the owner to simulate a crash.
    pub fn kill(self) -> Result<()> {
        // Kill the replicas before the owner. Otherwise its death would close their standard input, and they would exit
        // cleanly.
        for pid in &self.replicas {
            let pid = nix::unistd::Pid::from_raw(i32::try_from(*pid)?);
            nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL)?;
        }
        drop(self);
        Ok(())
    }
}

fn read_replicas(lines: &mut Lines<BufReader<ChildStdout>>) -> Result<Vec<u32>> {
    let mut replicas = Vec::new();
    for line in lines {
        let line = line?;
        if line == "ready" {
            return Ok(replicas);
        }
        let pid = line.strip_prefix("replica ").and_then(|rest| rest.split(' ').nth(1));
        replicas.push(
            pid.with_context(|| format!("unexpected output from the volume process: `{line}`"))?.parse()?,
        );
    }
    bail!("the volume process exited before it was ready")
}

/// Measures the time from starting a replica on an existing directory until it serves requests.
pub fn restart_time(program: &Path, dir: &Path, mib: u64) -> Result<Duration> {
    // A killed process may hold its directory lock until its in-flight I/O has completed.
    let lock = fs::File::open(dir.join("1/lock")).context("open the lock of the replica's directory")?;
    wait_for(PATIENCE, "the killed replica releases its directory lock", || Ok(lock.try_lock().is_ok()))?;
    drop(lock);
    let mut command = Command::new(program);
    command.args(["replica"]).arg(dir).args(["1", &mib.to_string()]);
    let begun = Instant::now();
    let mut replica = Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
    let mut line = String::new();
    BufReader::new(replica.stdout.take().context("the process has no stdout")?).read_line(&mut line)?;
    if line.is_empty() {
        bail!("the replica exited before it was ready");
    }
    Ok(begun.elapsed())
}

/// Evicts the files in `dir` from the page cache.
pub fn drop_page_cache(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir).with_context(|| format!("list {}", dir.display()))? {
        let file = fs::File::open(entry?.path())?;
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    }
    Ok(())
}

/// Returns the user and system CPU time of a process.
pub fn cpu_of(pid: i32) -> Result<Duration> {
    let clock = nix::time::clock_getcpuclockid(nix::unistd::Pid::from_raw(pid));
    Ok(clock.and_then(nix::time::clock_gettime).with_context(|| format!("process {pid} has exited"))?.into())
}

/// Returns the bytes that a process has written to disk.
pub fn written_by(pid: i32) -> Result<u64> {
    let io = fs::read_to_string(format!("/proc/{pid}/io")).context("a volume process has exited")?;
    let written = io.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok());
    written.with_context(|| format!("/proc/{pid}/io: `{io}`"))
}

/// An nbdkit process that serves a file with its file plugin.
pub struct Nbdkit {
    _process: Running,
    socket: PathBuf,
}

impl Nbdkit {
    /// Starts nbdkit on `file`, listening at a unix socket in `dir`.
    pub fn start(dir: &Path, file: &Path) -> Result<Self> {
        let socket = dir.join("nbdkit.sock");
        let mut command = Command::new("nbdkit");
        command.arg("--foreground").arg("--unix").arg(&socket).arg("file").arg(file);
        let process = Running(command.stdin(Stdio::null()).spawn().context("start nbdkit")?);
        wait_until(PATIENCE, "nbdkit listens", || Ok(socket.exists().then_some(())))?;
        Ok(Self { _process: process, socket })
    }

    /// Returns the path of nbdkit's unix socket.
    pub fn socket(&self) -> &Path {
        &self.socket
    }
}
