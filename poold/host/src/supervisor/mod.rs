//! Supervisor of this host's VM processes: spawns, re-adopts, monitors and stops them.
//!
//! ```text
//!              spawn                  socket answers            exit seen (pidfd)         destroy
//!  (nothing) ─────────▶ directory+lock ─────────────▶ answering ─────────────────▶ gone ─────────▶ (nothing)
//!                            ▲                          │  ▲                        ▲
//!                            │ found by a new daemon    ▼  │ answers again          │ found without a lock
//!                            └───────────────────  unresponsive                     └── by a new daemon
//! ```
//!
//! - [`process`]: one operating system process: spawn, lock, pidfd, signals. [`launch`]: its arguments and privileges.
//! - [`ability`]: checks whether VMs can run on this host at all. [`gate`]: admission control for VM starts.
//! - [`qemu_ability`]: finds QEMU and swtpm, and checks whether q35 VMs can run.
//! - [`memory_cache`]: memory of VMs that have migrated away. [`consoles`]: the last console output of guests.
//! - [`machine`]: client for a process's gRPC service `Machine` on a Unix socket. [`status`]: the status that a process
//!   reports.
//! - [`monitor`]: the task that watches one process. [`scope`]: the process's control group, separate from the
//!   daemon's.
//!
//! Invariants:
//! - A process holds an flock on `lock` in its directory from before its first instruction to its end. A process is
//!   present exactly as long as that lock is held, whether or not its socket answers.
//! - A process's directory remains until `destroy`. It marks the epoch as started, so that no epoch is started twice,
//!   even by a daemon that was down when the process exited.
//! - A VM process runs in its own session and is not stopped when the daemon exits.
//!
//! The supervisor makes no decisions; `reconcile` determines what should run.

pub mod ability;
mod consoles;
mod gate;
mod hand_over;
pub mod launch;
mod machine;
mod memory_cache;
mod monitor;
mod outdated;
mod owners;
mod process;
pub mod qemu_ability;
mod reboots;
mod scope;
pub mod status;
#[cfg(test)]
mod tests;

pub use ability::Ability;
pub(crate) use ability::own_paths;
pub use consoles::SavedConsole;
pub use gate::Gate;
pub use launch::{Inherited, Launch, Privilege};
pub use machine::{Machine, MachineError};
pub use memory_cache::{CachedMemory, MemoryCache, budget as kept_budget};
pub use outdated::outdated_processes;
pub use owners::owner_of;
pub use process::ProcessError;
pub use proto::{ProcessKey, StopMode, Subject};
pub use scope::raise_oom_score;
pub use status::{MigrationStatus, ProcessStatus};

use consoles::Consoles;
use pool_state::limits::{STOP_REST_S, STOP_TIMEOUT_S_DEFAULT};
use process::{Process, ScannedProcess};
use proto::{GuestExit, MacAddress, ProcessState, VmId, v1::MachineStatus};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::fd::OwnedFd,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::sync::watch;

/// Timeout for a new process to answer on its socket. Starting takes far less than a second on an idle host.
const READY_TIMEOUT: Duration = Duration::from_secs(15);

/// Time that a process gets beyond its guest's shutdown timeout to flush and close its volumes.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(STOP_REST_S as u64);

/// Default shutdown timeout of a guest.
const GUEST_TIMEOUT: Duration = Duration::from_secs(STOP_TIMEOUT_S_DEFAULT as u64);

/// Timeout for a process to answer a forced stop, after which it is killed.
const FORCED_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for a process to exit after an answered stop or a SIGKILL.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Error message for a request to start a VM while this machine is shutting down.
const SHUTTING_DOWN: &str = "this machine is shutting down; VMs start here again after its next boot";

/// A snapshot of the supervisor's knowledge of one process.
#[derive(Debug, Clone)]
pub struct ProcessView {
    /// The VM or volume that the process serves, and its epoch.
    pub key: ProcessKey,
    pub pid: i32,
    /// The process's last status, or `None` if it has not answered this daemon yet.
    pub status: Option<ProcessStatus>,
    /// Whether the process answers status requests in time.
    pub responsive: bool,
    /// Whether the daemon is stopping this VM or volume process.
    pub ending: bool,
    /// Whether the process is being stopped because this machine shuts down.
    pub goes_with_host: bool,
}

/// Describes how a process has exited.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProcessEnd {
    /// The process's state in its last status, if it reported one.
    pub last_state: Option<ProcessState>,
    /// How the guest had exited, according to the process's last status report.
    pub guest_exit: GuestExit,
    /// Whether the supervisor stopped the process.
    pub requested: bool,
    /// The end of the process's log, joined into one line.
    pub log_tail: String,
    /// Whether the process was ended by the host's shutdown, as opposed to exiting by itself.
    pub went_with_host: bool,
    /// The last report of a container's agent.
    pub container: Option<pool_state::state::ContainerStatus>,
}

impl ProcessEnd {
    /// Describes how the process ended, in one sentence for an operator.
    pub fn describe(&self) -> String {
        let state = self.last_state.unwrap_or(ProcessState::Unknown).word();
        format!("its process ended in state {state}: {}", self.log_tail)
    }
}

struct Entry {
    process: Arc<Process>,
    machine: Machine,
    status: Option<ProcessStatus>,
    responsive: bool,
    ending: bool,
    goes_with_host: bool,
    poke: Arc<tokio::sync::Notify>,
    gone: watch::Receiver<bool>,
}

impl Entry {
    fn view(&self) -> ProcessView {
        ProcessView {
            key: self.process.key(),
            pid: self.process.pid(),
            status: self.status.clone(),
            responsive: self.responsive,
            ending: self.ending,
            goes_with_host: self.goes_with_host,
        }
    }
}

/// Marks a process as starting until dropped.
struct Starting<'a> {
    supervisor: &'a Supervisor,
    key: ProcessKey,
}

impl<'a> Starting<'a> {
    /// Marks a process as starting. For a VM process, returns `None` until it has been decided whether this host may
    /// start VMs.
    fn begin(supervisor: &'a Supervisor, key: ProcessKey) -> Result<Option<Self>, ProcessError> {
        let mut table = supervisor.table();
        if table.goes_down {
            return Err(ProcessError::Unable { key, problem: SHUTTING_DOWN.to_owned() });
        }
        match (&table.gate, key.subject) {
            (Gate::Closed(problem), Subject::Vm(_)) => {
                return Err(ProcessError::Unable { key, problem: problem.clone() });
            }
            (Gate::Undecided, Subject::Vm(_)) => return Ok(None),
            _ => {}
        }
        table.starting.insert(key);
        Ok(Some(Self { supervisor, key }))
    }
}

impl Drop for Starting<'_> {
    fn drop(&mut self) {
        self.supervisor.table().starting.remove(&self.key);
        self.supervisor.bump();
    }
}

#[derive(Default)]
struct Table {
    entries: BTreeMap<ProcessKey, Entry>,
    gone: BTreeMap<ProcessKey, ProcessEnd>,
    /// Processes that have been spawned but are not ready yet. If one of them exits, `spawn` reports the cause and
    /// cleans up.
    starting: BTreeSet<ProcessKey>,
    gate: Gate,
    /// Path of a VM process binary that was discovered after startup. If set, it overrides the path in [`Launch`].
    program: Option<PathBuf>,
    /// Whether this machine is shutting down. No process starts then, and stops are attributed to the shutdown.
    goes_down: bool,
    reboots: reboots::Reboots,
}

struct Shared {
    vms: PathBuf,
    consoles: Consoles,
    launch: Launch,
    table: Mutex<Table>,
    changed: watch::Sender<u64>,
}

/// Handle to the supervisor of this host's VM and volume processes. Clones share their state.
#[derive(Clone)]
pub struct Supervisor {
    shared: Arc<Shared>,
}

impl Supervisor {
    /// Opens the `vms` directory, adopts the running processes found in it and records the exits of dead ones.
    ///
    /// Must run inside a tokio runtime: each process is watched by a task.
    ///
    /// # Errors
    /// Fails if the directory can't be created or read.
    pub fn open(vms: PathBuf, launch: Launch) -> Result<Self, ProcessError> {
        std::fs::create_dir_all(&vms)
            .map_err(|source| ProcessError::Directory { path: vms.clone(), source })?;
        let found = process::scan(&vms)?;
        let consoles = Consoles::at(vms.with_file_name("consoles"));
        let (table, changed) = (Mutex::new(Table::default()), watch::Sender::new(0));
        let shared = Shared { vms, consoles, launch, table, changed };
        let supervisor = Self { shared: Arc::new(shared) };
        for process in found {
            match process {
                ScannedProcess::Present(process) => {
                    tracing::info!(process = %process.key(), pid = process.pid(), "reattached to a running VM process");
                    supervisor.adopt(process);
                }
                ScannedProcess::Gone { key, log_tail, went_with_host } => {
                    tracing::warn!(process = %key, went_with_host, log = log_tail, "a VM process exited while the daemon was \
                     not running");
                    let end = ProcessEnd { log_tail, went_with_host, ..ProcessEnd::default() };
                    supervisor.table().gone.insert(key, end);
                }
            }
        }
        Ok(supervisor)
    }

    /// Returns the current settings for launching VM processes.
    pub fn launch(&self) -> Launch {
        let launch = self.shared.launch.clone();
        Launch { binary: self.table().program.clone().unwrap_or(launch.binary), ..launch }
    }

    /// Spawns the process for `key` with the inherited descriptors and waits until its socket answers. Idempotent: an
    /// existing process is left as it is.
    ///
    /// # Errors
    /// Fails if the process can't be spawned, VM starts are refused, or the process exits or doesn't answer within
    /// [`READY_TIMEOUT`]. Nothing of it remains then.
    pub async fn spawn(&self, key: ProcessKey, inherited: Inherited) -> Result<Machine, ProcessError> {
        if let Some(machine) = self.machine(key) {
            return Ok(machine);
        }
        let _starting = self.admit(key).await?;
        let (vms, launch) = (self.shared.vms.clone(), self.launch());
        let supervisor = self.clone();
        // Start supervising the new process within the blocking task, so that cancelling this call can't leave it
        // unmonitored.
        let spawned = tokio::task::spawn_blocking(move || {
            Process::spawn(&vms, &launch, key, &inherited).map(|process| supervisor.adopt(process))
        });
        let spawned = spawned.await.map_err(|source| ProcessError::Join { key, source })?;
        let machine = spawned.map_err(|error| self.classify_spawn_error(error))?;
        match self.wait_ready(key, &machine).await {
            Ok(()) => Ok(machine),
            Err(error) => {
                self.destroy(key, StopMode::Kill).await;
                Err(error)
            }
        }
    }

    async fn wait_ready(&self, key: ProcessKey, machine: &Machine) -> Result<(), ProcessError> {
        let deadline = tokio::time::Instant::now() + READY_TIMEOUT;
        let mut gone = self.gone_flag(key);
        let socket = self.socket(key);
        loop {
            // Poll for the socket file before connecting, since a failed connect would make the channel back off.
            if socket.exists()
                && let Ok(status) = machine.status().await
            {
                self.record(key, status);
                return Ok(());
            }
            tokio::select! {
                () = tokio::time::sleep(Duration::from_millis(2)) => {}
                () = wait_true(&mut gone) => {
                    let log_tail = self.table().gone.get(&key).map(|end| end.log_tail.clone()).unwrap_or_default();
                    return Err(ProcessError::EndedAtStart { key, log_tail });
                }
            }
            if tokio::time::Instant::now() >= deadline {
                return Err(ProcessError::Silent { key });
            }
        }
    }

    /// Stops the process, if any, and removes its directory.
    pub async fn destroy(&self, key: ProcessKey, mode: StopMode) {
        let had_guest = self.had_guest(key);
        self.stop(key, mode).await;
        let (directory, consoles) = (self.directory(key), self.shared.consoles.clone());
        let removed = tokio::task::spawn_blocking(move || {
            if had_guest && let Err(error) = consoles.keep(key, &directory) {
                tracing::warn!(process = %key, %error, "can't save the guest's last console output");
            }
            process::remove_directory(&directory)
        });
        let removed = removed.await;
        match removed {
            Ok(Ok(())) => {
                if self.table().gone.remove(&key).is_some() {
                    self.bump();
                }
            }
            Ok(Err(error)) => {
                tracing::warn!(process = %key, %error, "can't remove the directory of an exited VM process")
            }
            Err(error) => {
                tracing::debug!(process = %key, %error, "removal was cancelled; the daemon is shutting down")
            }
        }
    }

    /// Returns whether the process holds its guest, or did until it exited. False for the source of a completed
    /// migration and the target of an incomplete one.
    fn had_guest(&self, key: ProcessKey) -> bool {
        let table = self.table();
        let status = table.entries.get(&key).and_then(|entry| entry.status.as_ref());
        let has_left = status.and_then(|status| status.migration.as_ref()).is_some_and(|it| it.has_left());
        let gone = || table.gone.get(&key).and_then(|end| end.last_state);
        let state = status.map(|status| status.state).or_else(gone);
        !has_left && state != Some(ProcessState::Incoming)
    }

    /// Returns the last console output of a VM's exited process, or `None` if this host has none. Blocks briefly.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn kept_console(&self, vm: VmId) -> std::io::Result<Option<SavedConsole>> {
        self.shared.consoles.of(vm)
    }

    /// Deletes the saved console output of deleted VMs. Blocks briefly.
    pub fn trim_consoles(&self, exists: impl Fn(VmId) -> bool) {
        if let Err(error) = self.shared.consoles.trim(exists) {
            tracing::warn!(%error, "can't delete the console output of deleted VMs");
        }
    }

    /// Stops the process, if any, and waits until it has exited. Its directory remains until [`Self::destroy`].
    pub async fn stop(&self, key: ProcessKey, mode: StopMode) {
        self.stop_within(key, mode, GUEST_TIMEOUT).await;
    }

    /// Stops the process like [`Self::stop`], but gives the guest `guest` to shut down. Returns how the guest exited,
    /// if known.
    pub async fn stop_within(&self, key: ProcessKey, mode: StopMode, guest: Duration) -> GuestExit {
        let Some((process, machine, mut gone)) = self.begin_ending(key) else { return GuestExit::None };
        let answer_in = match mode {
            StopMode::Shutdown => guest + FLUSH_TIMEOUT,
            StopMode::PowerOff => FLUSH_TIMEOUT,
            StopMode::Kill => FORCED_STOP_TIMEOUT,
        };
        // Send the stop request, but also watch for the process's exit: it may exit before replying, which must not
        // count as an error.
        let answer = tokio::select! {
            biased;
            answer = machine.stop(mode, guest, answer_in) => answer,
            () = wait_true(&mut gone) => return GuestExit::None,
        };
        let mut exit = GuestExit::None;
        match answer {
            Ok(status) => {
                exit = GuestExit::of_word(&status.guest_exit);
                self.record(key, status);
                if tokio::time::timeout(EXIT_TIMEOUT, wait_true(&mut gone)).await.is_ok() {
                    return exit;
                }
            }
            // A process that did not reply to the stop request is killed without further waiting.
            Err(error) => tracing::debug!(process = %key, %error, "no reply to the stop request"),
        }
        // Kill the process without trying SIGTERM, which would only ask the guest to shut down again.
        if let Err(error) = process.signal(libc::SIGKILL) {
            tracing::warn!(process = %key, %error, "the VM process could not be signalled");
        }
        if tokio::time::timeout(EXIT_TIMEOUT, wait_true(&mut gone)).await.is_ok() {
            return exit;
        }
        tracing::error!(process = %key, "the VM process did not exit on SIGKILL; it is stuck in the kernel");
        wait_true(&mut gone).await;
        exit
    }

    /// Marks this machine as shutting down: no process starts any more, and those stopped from now on don't count as
    /// failed.
    pub fn go_down(&self) {
        self.table().goes_down = true;
        self.bump();
    }

    /// Returns the message with which process starts are refused while this machine is shutting down, or `None` if it
    /// is not.
    #[must_use]
    pub fn goes_down(&self) -> Option<&'static str> {
        self.table().goes_down.then_some(SHUTTING_DOWN)
    }

    fn begin_ending(&self, key: ProcessKey) -> Option<(Arc<Process>, Machine, watch::Receiver<bool>)> {
        let found = {
            let mut table = self.table();
            let goes_down = table.goes_down;
            let entry = table.entries.get_mut(&key)?;
            entry.ending = true;
            entry.goes_with_host |= goes_down;
            (entry.process.clone(), entry.machine.clone(), entry.gone.clone())
        };
        self.bump();
        Some(found)
    }

    /// Returns all processes, ordered by VM and epoch.
    pub fn processes(&self) -> Vec<ProcessView> {
        self.table().entries.values().map(Entry::view).collect()
    }

    /// Returns the state of the supervised process `key`, or `None` if the supervisor has no such process.
    pub fn process(&self, key: ProcessKey) -> Option<ProcessView> {
        self.table().entries.get(&key).map(Entry::view)
    }

    /// Returns the gRPC client of a process, if it is present.
    pub fn machine(&self, key: ProcessKey) -> Option<Machine> {
        self.table().entries.get(&key).map(|entry| entry.machine.clone())
    }

    /// Returns the processes that have exited but that the daemon has not cleaned up yet, each with how it ended.
    pub fn gone_processes(&self) -> Vec<(ProcessKey, ProcessEnd)> {
        let table = self.table();
        let gone = table.gone.iter().filter(|(key, _)| !table.starting.contains(key));
        gone.map(|(key, end)| (*key, end.clone())).collect()
    }

    /// Returns a counter that changes whenever a process starts, exits or reports a new status.
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.shared.changed.subscribe()
    }

    /// Records a process status that arrived in a reply or stream, without waiting for the next poll. A status older
    /// than the stored one is ignored.
    pub fn record(&self, key: ProcessKey, mut status: MachineStatus) {
        let reboot_state = std::mem::take(&mut status.reboot_state);
        let status = ProcessStatus::from(status);
        let news = {
            let mut table = self.table();
            let Some(entry) = table.entries.get_mut(&key) else { return };
            if entry.status.as_ref().is_some_and(|known| status.is_overtaken_by(known)) {
                return;
            }
            let was = entry.status.as_ref().map(|known| known.guest_exit);
            if status.guest_exit == GuestExit::Crash && was != Some(GuestExit::Crash) {
                // Log the crash's cause in the daemon, because the VM process's own log is deleted when the VM
                // restarts.
                tracing::warn!(process = %key, cause = status.error, "a guest has crashed");
            }
            let news = !entry.responsive || entry.status.as_ref() != Some(&status);
            let has_rebooted = status.guest_exit == GuestExit::Reboot && was != Some(GuestExit::Reboot);
            entry.status = Some(status);
            entry.responsive = true;
            if has_rebooted {
                table.reboots.record(key, reboot_state);
            }
            news
        };
        if news {
            self.bump();
        }
    }

    /// Polls the process's status now instead of at the next interval.
    pub fn poke(&self, key: ProcessKey) {
        if let Some(entry) = self.table().entries.get(&key) {
            entry.poke.notify_one();
        }
    }

    fn adopt(&self, process: Process) -> Machine {
        let key = process.key();
        let process = Arc::new(process);
        let machine = Machine::at(self.socket(key), key);
        let poke = Arc::new(tokio::sync::Notify::new());
        let (gone_sender, gone) = watch::channel(false);
        let entry = Entry {
            process: process.clone(),
            machine: machine.clone(),
            status: None,
            responsive: true,
            ending: false,
            goes_with_host: false,
            poke: poke.clone(),
            gone,
        };
        self.table().entries.insert(key, entry);
        self.bump();
        tokio::spawn(scope::isolate(key, process.pid()));
        tokio::spawn(monitor::run(self.clone(), process, machine.clone(), poke, gone_sender));
        machine
    }

    fn unresponsive(&self, key: ProcessKey) {
        let news = {
            let mut table = self.table();
            let Some(entry) = table.entries.get_mut(&key) else { return };
            std::mem::replace(&mut entry.responsive, false)
        };
        if news {
            self.bump();
        }
    }

    /// Records that a process has exited.
    fn note_exit(&self, key: ProcessKey, log_tail: String) {
        {
            let mut table = self.table();
            let Some(entry) = table.entries.remove(&key) else { return };
            let end = ProcessEnd {
                last_state: entry.status.as_ref().map(|status| status.state),
                container: entry.status.as_ref().and_then(|status| status.container.clone()),
                guest_exit: entry.status.map_or(GuestExit::None, |status| status.guest_exit),
                requested: entry.ending,
                log_tail,
                went_with_host: entry.goes_with_host,
            };
            if !end.requested && end.guest_exit == GuestExit::None {
                tracing::error!(process = %key, state = ?end.last_state, log = end.log_tail, "a VM process has died");
            }
            table.gone.insert(key, end);
        }
        self.bump();
    }

    fn gone_flag(&self, key: ProcessKey) -> watch::Receiver<bool> {
        // A process that is not in the table has already exited, so return a flag that is already set.
        self.table().entries.get(&key).map_or_else(|| watch::channel(true).1, |entry| entry.gone.clone())
    }

    /// Returns the directory of a process.
    pub fn directory(&self, key: ProcessKey) -> PathBuf {
        self.shared.vms.join(key.to_string())
    }

    fn socket(&self, key: ProcessKey) -> PathBuf {
        self.directory(key).join(machine::SOCKET)
    }

    /// Passes the tap of a hot-plugged NIC to a running process.
    ///
    /// # Errors
    /// Fails if the process does not accept the tap.
    pub async fn hand_tap(&self, key: ProcessKey, nic: MacAddress, tap: OwnedFd) -> io::Result<()> {
        let socket = self.directory(key).join("taps.sock");
        let work = move || hand_over::hand_over(&socket, nic, &tap);
        tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)))
    }

    fn bump(&self) {
        self.shared.changed.send_modify(|revision| *revision += 1);
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        // The table is only changed by single assignments, so it is consistent even if the lock is poisoned.
        self.shared.table.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Waits until a process is gone: either `flag` becomes true, or the monitor task that owns its sender ends.
async fn wait_true(flag: &mut watch::Receiver<bool>) {
    let _ = flag.wait_for(|gone| *gone).await;
}
