//! One host of a test pool: its daemon, run as a child process, and its VM processes.

use anyhow::{Context, Result, bail};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::disks::{Disk, empty_folder, sync_tree};
use crate::process::{ProcessId, VmProcess, vm_processes_below, volume_processes_below};
use crate::running::spawn_in_session;

/// Number of bytes from the end of a daemon's log that are included in errors.
const LOG_TAIL_BYTES: usize = 4000;

/// A host of a test pool, created by its `Pool`.
#[derive(Debug)]
pub struct Host {
    pub(crate) index: usize,
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    pub(crate) disk: Option<Disk>,
    pub(crate) log_path: PathBuf,
    pub(crate) address: SocketAddr,
    /// Program and arguments that start the daemon.
    pub(crate) serve: Vec<std::ffi::OsString>,
    /// Environment variable that the daemon gets at every start.
    pub(crate) environment: Option<(String, String)>,
    pub(crate) daemon: Mutex<Option<Child>>,
    pub(crate) location: HostLocation,
}

/// Whether a host is run by the harness or is external.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostLocation {
    /// The host's daemon runs on this machine, as a child process of the test.
    Local,
    /// The host is an external machine that the harness does not control.
    External,
}

/// The way in which QEMU executes the guests of q35 VMs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Accelerator {
    /// Hardware virtualisation, as in production.
    Kvm,
    /// Emulation, which works on every machine.
    Tcg,
}

/// File name of the fault injection socket in a daemon's data directory.
pub const FAULT_SOCKET: &str = "faults.sock";

/// Timeout for a daemon's reply to a fault injection request.
const FAULT_TIMEOUT: Duration = Duration::from_secs(2);

impl Host {
    /// Returns the host's name in the pool.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the host's zero-based index in the pool.
    #[must_use]
    pub fn index(&self) -> usize {
        self.index
    }

    /// Returns the daemon's data directory (`--data`).
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the mount point for an additional disk of this host.
    #[must_use]
    pub fn mount_point(&self) -> PathBuf {
        self.data_dir.with_file_name("mnt").join(&self.name)
    }

    /// Returns the daemon's TCP and UDP listen address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the path of the daemon's log, which spans all restarts.
    #[must_use]
    pub fn log_path(&self) -> &Path {
        &self.log_path
    }

    /// Returns the tail of the daemon's log.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let bytes = fs::read(&self.log_path).unwrap_or_default();
        String::from_utf8_lossy(&bytes[bytes.len().saturating_sub(LOG_TAIL_BYTES)..]).into_owned()
    }

    /// Returns the daemon's process, or `None` if it is not running.
    #[must_use]
    pub fn daemon(&self) -> Option<ProcessId> {
        let mut child = self.child();
        let running = child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)));
        running.then(|| child.as_ref().and_then(|child| ProcessId::of(child.id().cast_signed()))).flatten()
    }

    /// Starts the daemon.
    ///
    /// # Errors
    /// Fails if the daemon is already running or can't be started.
    pub fn start_daemon(&self) -> Result<()> {
        self.start_daemon_with(&[])
    }

    /// Starts the daemon with extra environment variables, e.g. to simulate a wrong clock.
    ///
    /// # Errors
    /// Fails in the same cases as [`Host::start_daemon`].
    pub fn start_daemon_with(&self, environment: &[(String, String)]) -> Result<()> {
        self.spawn_daemon(&[], None, environment)
    }

    /// Starts `poold` as after a boot of the machine: with a new boot ID, and an uptime of at most a second.
    ///
    /// # Errors
    /// Fails if the daemon runs already.
    pub fn boot(&self, poold: &Path) -> Result<()> {
        const SCRIPT: &str = r#"cat /proc/sys/kernel/random/uuid >"$0" && mount --bind "$0" /proc/sys/kernel/random/boot_id &&
            exec unshare --time --boottime "-$(cut -d. -f1 /proc/uptime)" "$@""#;
        let id_file = self.log_path.with_extension("boot");
        self.spawn_daemon(
            &["unshare", "--mount", "sh", "-c", SCRIPT, &id_file.to_string_lossy()],
            Some(poold),
            &[],
        )
    }

    fn spawn_daemon(
        &self,
        wrapper: &[&str],
        poold: Option<&Path>,
        environment: &[(String, String)],
    ) -> Result<()> {
        if self.daemon().is_some() {
            bail!("the daemon of {} runs already", self.name);
        }
        let log = File::options().create(true).append(true).open(&self.log_path)?;
        let serve = self
            .serve
            .iter()
            .map(Path::new)
            .map(|word| poold.filter(|_| word.ends_with("poold")).unwrap_or(word));
        let mut words = wrapper.iter().map(Path::new).chain(serve);
        let mut command = Command::new(words.next().context("the command of the daemon has a program")?);
        command
            .args(words)
            .env("no_proxy", "*")
            .env("POOLD_QEMU", "none")
            .envs(self.environment.iter().chain(environment).cloned())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let child =
            spawn_in_session(command).with_context(|| format!("start the daemon of {}", self.name))?;
        *self.child() = Some(child);
        Ok(())
    }

    /// Returns whether the host has joined a pool.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.location == HostLocation::External || self.data_dir.join("poold.toml").exists()
    }

    /// Sets a key in the host's `poold.toml`. It takes effect when the daemon restarts.
    ///
    /// # Errors
    /// Fails if the configuration file does not exist or can't be written.
    pub fn configure(&self, key: &str, value: impl Into<Value>) -> Result<()> {
        let path = self.data_dir.join("poold.toml");
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let is_other = |line: &&str| line.split('=').next().is_none_or(|name| name.trim() != key);
        // Format the value as JSON, whose strings, numbers and arrays are also valid TOML.
        let value: Value = value.into();
        let mut changed = format!("{key} = {value}\n");
        for line in text.lines().filter(is_other) {
            changed.push_str(line);
            changed.push('\n');
        }
        fs::write(&path, changed).with_context(|| format!("write {}", path.display()))?;
        sync_tree(&path)
    }

    /// Turns QEMU on in the host's `poold.toml`. It takes effect when the daemon restarts.
    ///
    /// # Errors
    /// Fails like [`Host::configure`].
    pub fn enable_qemu(&self, accelerator: Accelerator) -> Result<()> {
        self.configure("qemu", "qemu-system-x86_64")?;
        self.configure("qemu_accelerator", if accelerator == Accelerator::Kvm { "kvm" } else { "tcg" })
    }

    /// Kills all of the host's processes and empties its data directory, simulating a reinstall.
    ///
    /// # Errors
    /// Fails if a process does not exit or a file can't be removed.
    pub fn wipe(&self) -> Result<()> {
        self.kill9_host()?;
        empty_folder(&self.data_dir)
    }

    /// Kills the host, deletes its block store and starts the daemon again.
    ///
    /// # Errors
    /// Fails if a process does not exit or the daemon does not start.
    pub fn empty_store(&self) -> Result<()> {
        self.kill9_host()?;
        fs::remove_dir_all(self.data_dir.join("store"))?;
        self.start_daemon()
    }

    /// Returns the daemon's start counter from the last "this start is counted" line in its log.
    #[must_use]
    pub fn counted_start(&self) -> Option<u64> {
        let log = fs::read_to_string(&self.log_path).unwrap_or_default();
        let counted = log.lines().filter(|line| line.contains("this start is counted"));
        let number = |line: &str| line.split_once("start=")?.1.split(' ').next()?.parse().ok();
        counted.filter_map(number).next_back()
    }

    /// Injects a fault into the daemon (see `poold --fault-socket`). A restart clears all injected faults.
    ///
    /// # Errors
    /// Fails if the daemon is not running, has fault injection disabled, or does not know the fault.
    pub fn inject(&self, fault: &str) -> Result<()> {
        let path = self.data_dir.join(FAULT_SOCKET);
        let mut stream = UnixStream::connect(&path).with_context(|| format!("connect {}", path.display()))?;
        stream.set_read_timeout(Some(FAULT_TIMEOUT))?;
        writeln!(stream, "{fault}")?;
        let mut answer = String::new();
        BufReader::new(stream).read_line(&mut answer)?;
        if answer.trim() != "ok" {
            bail!("{} does not take the fault `{fault}`: {}", self.name, answer.trim());
        }
        Ok(())
    }

    /// Kills only the daemon with SIGKILL; its VMs keep running.
    ///
    /// # Errors
    /// Fails if waiting for the daemon's exit fails.
    pub fn kill9_daemon(&self) -> Result<()> {
        if let Some(mut child) = self.child().take() {
            child.kill().ok();
            child.wait().with_context(|| format!("wait for the daemon of {}", self.name))?;
        }
        Ok(())
    }

    /// Kills the daemon (if it runs) and starts it again.
    ///
    /// # Errors
    /// Fails if the daemon can't be killed or started.
    pub fn restart_daemon(&self) -> Result<()> {
        self.kill9_daemon()?;
        self.start_daemon()
    }

    /// Restarts the daemon from another binary, as after an installation to a different path. Only for pools on
    /// loopback.
    ///
    /// # Errors
    /// Fails if the daemon can't be killed or started.
    pub fn restart_daemon_as(&self, program: &Path) -> Result<()> {
        self.kill9_daemon()?;
        self.spawn_daemon(&[], Some(program), &[])
    }

    /// Kills the daemon and all VM and volume processes with SIGKILL, simulating a host crash.
    ///
    /// # Errors
    /// Fails if a process does not exit.
    pub fn kill9_host(&self) -> Result<()> {
        self.kill9_daemon()?;
        // Signal all processes before waiting for any, so that they die together as in a power cut.
        let processes = self.all_processes();
        for process in &processes {
            process.signal(Signal::SIGKILL)?;
        }
        let starting = crate::process::log_writers_below(&self.data_dir.join("vms"));
        processes.iter().chain(&starting).try_for_each(|process| process.kill9())
    }

    /// Simulates a power cut: kills all of the host's processes and discards unsynced data on its volatile disk.
    ///
    /// # Errors
    /// Fails if a process does not exit, or the host's disk is not volatile.
    pub fn cut_power(&self) -> Result<()> {
        let disk = self.disk.as_ref().context("the host has no disk of its own")?;
        // Check that the power can be cut before killing the host: after an error, the caller would not restart it.
        disk.check_power()?;
        self.kill9_host()?;
        disk.cut_power()
    }

    /// Freezes or thaws the file system of the host's data directory.
    ///
    /// # Errors
    /// Fails if the host has no volatile disk.
    pub fn set_frozen(&self, is_frozen: bool) -> Result<()> {
        self.disk.as_ref().context("the host has no disk of its own")?.set_frozen(is_frozen)
    }

    /// Sends SIGSTOP to the VM processes and the daemon, simulating a hung host.
    ///
    /// # Errors
    /// Fails if a signal can't be sent.
    pub fn stop_all(&self) -> Result<()> {
        let stopped = self.all_processes();
        self.signal_with_daemon(&stopped, Signal::SIGSTOP)?;
        // If a VM process has exited meanwhile, nothing would find and continue its children later.
        let remaining = self.all_processes();
        stopped.iter().filter(|it| !remaining.contains(it)).try_for_each(|it| it.signal(Signal::SIGCONT))
    }

    /// Sends SIGCONT to the VM processes and the daemon, resuming a hung host.
    ///
    /// # Errors
    /// Fails if a signal can't be sent.
    pub fn cont_all(&self) -> Result<()> {
        self.signal_with_daemon(&self.all_processes(), Signal::SIGCONT)
    }

    /// Returns the VM processes of this host.
    #[must_use]
    pub fn vm_processes(&self) -> Vec<VmProcess> {
        vm_processes_below(&self.data_dir)
    }

    /// Returns this host's volume processes, which own a volume but run no VM.
    #[must_use]
    pub fn volume_processes(&self) -> Vec<ProcessId> {
        volume_processes_below(&self.data_dir).into_iter().map(|(process, _)| process).collect()
    }

    fn all_processes(&self) -> Vec<ProcessId> {
        let vms = self.vm_processes().into_iter().flat_map(|process| process.process.family());
        vms.chain(self.volume_processes()).collect()
    }

    fn signal_with_daemon(&self, processes: &[ProcessId], signal: Signal) -> Result<()> {
        for process in processes {
            process.signal(signal)?;
        }
        self.daemon().map_or(Ok(()), |daemon| daemon.signal(signal))
    }

    fn child(&self) -> MutexGuard<'_, Option<Child>> {
        self.daemon.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
