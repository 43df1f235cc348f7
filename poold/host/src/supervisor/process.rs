//! The operating system process of a VM, or of a volume without a VM.
//!
//! Before the fork the daemon takes an exclusive flock on `lock` in the new directory; the child inherits the open
//! file, writes its pid into it and keeps it open across the exec. Once the daemon has closed its copy, the lock lives
//! exactly as long as the child, without any cooperation from the executed program.
//!
//! A pid is only used through a pidfd, and a pidfd is only taken while the lock is seen to be held, so pid reuse can't
//! make it refer to another process.

use super::{Inherited, Launch};
use poold_core::hardware::boot_id;
use proto::ProcessKey;
use std::{
    fs, io,
    io::{Read as _, Seek as _, SeekFrom, Write as _},
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd as _, OwnedFd, RawFd},
        unix::{fs::FileTypeExt as _, process::CommandExt as _},
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

/// Number of bytes kept from the end of an exited process's log.
const LOG_TAIL_BYTES: u64 = 2048;

/// File in which a process lists the sockets that it creates outside its directory, one path per line.
const SOCKETS_FILE: &str = "sockets";

/// File in a process's directory that holds the kernel's boot id at its start, to detect that the host has rebooted
/// since.
const BOOT_FILE: &str = "boot";

/// Number of attempts to read the directory of a process that is just starting or exiting.
const SCAN_TRIES: u32 = 50;

/// Delay between attempts to read the directory of a VM process that is starting or exiting.
const SCAN_PAUSE: Duration = Duration::from_millis(10);

/// Failure to start, find or signal a VM process.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// A process directory can't be created or read.
    #[error("directory {path} of VM processes: {source}; check the disk and the permissions")]
    Directory {
        /// The process directory that can't be created or read.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The `poold-vm` program can't be executed.
    #[error("can't start {binary} for {key}: {source}; is it installed next to poold?")]
    Spawn {
        /// The process that could not be spawned.
        key: ProcessKey,
        /// Path of the `poold-vm` binary.
        binary: PathBuf,
        /// The I/O error from spawning the process.
        source: io::Error,
    },
    /// This host currently refuses to start VMs.
    #[error("{key} can't start on this host: {problem}")]
    Unable {
        /// The VM process that this host refused to start.
        key: ProcessKey,
        /// The reason why this host can't start VMs.
        problem: String,
    },
    /// The directory for this process already exists, so a process was already started at this epoch. An epoch must
    /// never be started twice.
    #[error("{key} was already started")]
    Exists { key: ProcessKey },
    /// The newly spawned process exited before it answered on its socket.
    #[error("{key} exited during startup: {log_tail}")]
    EndedAtStart {
        /// The process that exited during startup.
        key: ProcessKey,
        /// The last lines of the exited process's log.
        log_tail: String,
    },
    /// The new process did not answer on its socket in time.
    #[error("{key} did not answer on its socket and was killed")]
    Silent { key: ProcessKey },
    /// The kernel refused a pidfd or a signal.
    #[error("process {pid} of {key}: {source}")]
    Kernel { key: ProcessKey, pid: i32, source: io::Error },
    /// The spawn was cancelled because the daemon is shutting down.
    #[error("start of {key} was cancelled: {source}")]
    Join {
        /// The process whose start was cancelled.
        key: ProcessKey,
        /// The join error of the blocking task that spawns the process.
        source: tokio::task::JoinError,
    },
}

/// Handle of a running VM or volume process.
#[derive(Debug)]
pub struct Process {
    key: ProcessKey,
    directory: PathBuf,
    pid: i32,
    pidfd: OwnedFd,
}

impl Process {
    /// Starts a process in `VMS/KEY`, in its own session. It becomes the only holder of the taps, which vanish with it.
    ///
    /// # Errors
    /// See [`ProcessError`]; no new directory remains then.
    pub fn spawn(
        vms: &Path,
        launch: &Launch,
        key: ProcessKey,
        inherited: &Inherited,
    ) -> Result<Self, ProcessError> {
        let directory = vms.join(key.to_string());
        let at = |source| ProcessError::Directory { path: directory.clone(), source };
        match fs::create_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(ProcessError::Exists { key });
            }
            made => made.map_err(at)?,
        }
        let spawned = Self::spawn_in(&directory, launch, key, inherited);
        if spawned.is_err() {
            let _ = fs::remove_dir_all(&directory);
        }
        spawned
    }

    fn spawn_in(
        directory: &Path,
        launch: &Launch,
        key: ProcessKey,
        inherited: &Inherited,
    ) -> Result<Self, ProcessError> {
        let at = |source| ProcessError::Directory { path: directory.to_owned(), source };
        note_boot(directory).map_err(at)?;
        let lock = fs::File::create_new(directory.join("lock")).map_err(at)?;
        lock.lock().map_err(at)?;
        let log = fs::File::create_new(directory.join("log")).map_err(at)?;
        let log_too = log.try_clone().map_err(at)?;
        let lock_fd = lock.as_raw_fd();
        let inherited_fds = inherited.descriptors();
        let mut command = Command::new(&launch.binary);
        command.args(launch.arguments(key, directory, inherited)).current_dir("/");
        command.stdin(Stdio::null()).stdout(log).stderr(log_too);
        // SAFETY: `prepare_child` makes only async-signal-safe calls and allocates nothing.
        unsafe { command.pre_exec(move || prepare_child(lock_fd, &inherited_fds)) };
        let child = command.spawn().map_err(|source| ProcessError::Spawn {
            key,
            binary: launch.binary.clone(),
            source,
        })?;
        let pid = child.id().cast_signed();
        // Open a pidfd for the child. It has not been reaped yet, so its pid can't have been reused.
        let pidfd = pidfd_open(pid).map_err(|source| ProcessError::Kernel { key, pid, source })?;
        Ok(Self { key, directory: directory.to_owned(), pid, pidfd })
    }

    /// Returns the process's key: its VM or volume, and its epoch.
    pub fn key(&self) -> ProcessKey {
        self.key
    }

    /// Returns the process id.
    pub fn pid(&self) -> i32 {
        self.pid
    }

    /// Sends a signal through the process's pidfd.
    ///
    /// # Errors
    /// Fails if the system call fails, except when the process has already exited.
    pub fn signal(&self, signal: i32) -> io::Result<()> {
        // SAFETY: the pidfd is open, and the info pointer may be null.
        let result = unsafe {
            libc::syscall(
                libc::SYS_pidfd_send_signal,
                self.pidfd.as_raw_fd(),
                signal,
                std::ptr::null::<libc::siginfo_t>(),
                0,
            )
        };
        let error = io::Error::last_os_error();
        if result == 0 || error.raw_os_error() == Some(libc::ESRCH) { Ok(()) } else { Err(error) }
    }

    /// Blocks the thread until the process has exited.
    pub fn wait_exit(&self) {
        let mut poll = libc::pollfd { fd: self.pidfd.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: one valid pollfd on this stack frame; an interrupted call is simply made again.
        while unsafe { libc::poll(&raw mut poll, 1, -1) } < 1 {}
    }

    /// Reaps the process if it is a child of this daemon, and returns the signal that killed it, if any. SIGSYS means a
    /// forbidden system call made while the signal's handler was unavailable.
    pub fn reap(&self) -> Option<nix::sys::signal::Signal> {
        use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
        // An adopted process is not a child of this daemon, so `waitid` fails for it.
        match waitid(Id::PIDFd(self.pidfd.as_fd()), WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG) {
            Ok(WaitStatus::Signaled(_, signal, _)) => Some(signal),
            _ => None,
        }
    }

    /// Returns the end of the process's log, joined into one line.
    pub fn log_tail(&self) -> String {
        log_tail(&self.directory).unwrap_or_default()
    }
}

/// Removes the directory of an exited process. A missing directory is not an error.
///
/// # Errors
/// Fails on a file system error.
pub fn remove_directory(directory: &Path) -> io::Result<()> {
    remove_sockets(directory);
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Removes the Unix sockets that a killed process left outside its directory. A process lists each such socket in
/// `SOCKETS_FILE` before creating it. A socket that accepts connections now belongs to another process, and is kept.
fn remove_sockets(directory: &Path) {
    let listed = fs::read_to_string(directory.join(SOCKETS_FILE)).unwrap_or_default();
    for path in listed.lines().map(Path::new).filter(|path| path.is_absolute()) {
        let is_socket = fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket());
        let is_dead = || {
            let answer = std::os::unix::net::UnixStream::connect(path);
            answer.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        };
        if is_socket
            && is_dead()
            && let Err(error) = fs::remove_file(path)
        {
            tracing::warn!(path = %path.display(), %error, "can't remove the socket of an exited process");
        }
    }
}

impl AsRawFd for Process {
    fn as_raw_fd(&self) -> RawFd {
        self.pidfd.as_raw_fd()
    }
}

impl AsFd for Process {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pidfd.as_fd()
    }
}

/// Runs in the child between fork and exec: starts a new session, keeps `lock` and `inherited` open across the exec,
/// and writes the child's pid into the lock file.
fn prepare_child(lock: RawFd, inherited: &[RawFd]) -> io::Result<()> {
    let check = |result: i32| if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) };
    let mut text = [0u8; 12];
    // SAFETY: the system calls take only integers and a buffer on this stack frame.
    unsafe {
        check(libc::setsid())?;
        check(libc::fcntl(lock, libc::F_SETFD, 0))?;
        for fd in inherited {
            check(libc::fcntl(*fd, libc::F_SETFD, 0))?;
        }
        let digits = decimal(libc::getpid().unsigned_abs(), &mut text);
        let written = libc::pwrite(lock, digits.as_ptr().cast(), digits.len(), 0);
        if written != digits.len().cast_signed() {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Formats `number` in decimal with a newline, without allocating.
fn decimal(mut number: u32, text: &mut [u8; 12]) -> &[u8] {
    let mut start = text.len() - 1;
    text[start] = b'\n';
    loop {
        start -= 1;
        // The cast to `u8` is lossless, because the value is a single decimal digit.
        text[start] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return &text[start..];
        }
    }
}

fn pidfd_open(pid: i32) -> io::Result<OwnedFd> {
    // SAFETY: the system call takes only integers, and the returned descriptor has no other owner.
    unsafe {
        let fd = libc::syscall(libc::SYS_pidfd_open, pid, libc::PIDFD_NONBLOCK);
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(OwnedFd::from_raw_fd(RawFd::try_from(fd).map_err(io::Error::other)?))
    }
}

/// Returns whether any process holds the lock of this directory.
fn is_locked(directory: &Path) -> io::Result<bool> {
    let lock = match fs::File::open(directory.join("lock")) {
        Ok(lock) => lock,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    match lock.try_lock() {
        // Unlock explicitly, because a child that is being forked may have a copy of the descriptor.
        Ok(()) => lock.unlock().map(|()| false),
        Err(fs::TryLockError::WouldBlock) => Ok(true),
        Err(fs::TryLockError::Error(error)) => Err(error),
    }
}

/// The result of scanning one process directory.
#[derive(Debug)]
pub enum ScannedProcess {
    /// The process is running.
    Present(Process),
    /// The process has exited.
    Gone {
        key: ProcessKey,
        /// The last part of the exited process's log.
        log_tail: String,
        /// Whether the process was started before this machine's last reboot, which ended it if it was still running.
        went_with_host: bool,
    },
}

/// Finds the processes that an earlier daemon started.
///
/// # Errors
/// Fails if the directory can't be read or a process's liveness can't be determined, since restarting its VM would then
/// be unsafe.
pub fn scan(vms: &Path) -> Result<Vec<ScannedProcess>, ProcessError> {
    let at = |source| ProcessError::Directory { path: vms.to_owned(), source };
    let mut found = Vec::new();
    for entry in fs::read_dir(vms).map_err(at)? {
        let entry = entry.map_err(at)?;
        let name = entry.file_name();
        let Some(key) = name.to_str().and_then(|name| name.parse().ok()) else {
            tracing::warn!(path = %entry.path().display(), "ignoring an entry that is not a VM process directory");
            continue;
        };
        found.push(find(&entry.path(), key)?);
    }
    Ok(found)
}

fn find(directory: &Path, key: ProcessKey) -> Result<ScannedProcess, ProcessError> {
    let at = |source| ProcessError::Directory { path: directory.to_owned(), source };
    for _ in 0..SCAN_TRIES {
        if !is_locked(directory).map_err(at)? {
            let log_tail = log_tail(directory).unwrap_or_default();
            return Ok(ScannedProcess::Gone { key, log_tail, went_with_host: is_of_earlier_boot(directory) });
        }
        // If the daemon was killed during a spawn, the child may not have written its pid yet.
        let text = fs::read_to_string(directory.join("lock")).map_err(at)?;
        if let Some(pid) = text.strip_suffix('\n').and_then(|digits| digits.parse::<i32>().ok())
            && let Ok(pidfd) = pidfd_open(pid)
            // Check the lock again after opening the pidfd. If it is still held, the pid was not reused by another
            // process.
            && is_locked(directory).map_err(at)?
        {
            return Ok(ScannedProcess::Present(Process { key, directory: directory.to_owned(), pid, pidfd }));
        }
        std::thread::sleep(SCAN_PAUSE);
    }
    let source = io::Error::other("its lock is held but names no process");
    Err(ProcessError::Directory { path: directory.to_owned(), source })
}

/// Records the host's current boot id in a VM or volume process's directory, unless one is already recorded.
fn note_boot(directory: &Path) -> io::Result<()> {
    // Use `create_new`, which never follows a symlink: the process that the daemon is adopting could have planted one
    // in its directory.
    match fs::File::create_new(directory.join(BOOT_FILE)) {
        Ok(mut file) => file.write_all(boot_id()?.as_bytes()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns whether a process ran in an earlier boot of this machine; false if no boot id was recorded.
fn is_of_earlier_boot(directory: &Path) -> bool {
    let noted = fs::read_to_string(directory.join(BOOT_FILE)).unwrap_or_default();
    !noted.is_empty() && boot_id().is_ok_and(|present| noted != present)
}

fn log_tail(directory: &Path) -> io::Result<String> {
    let mut file = fs::File::open(directory.join("log"))?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.lines().filter(|line| !line.trim().is_empty()).collect::<Vec<_>>().join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimal_digits_end_with_a_newline() {
        let mut text = [0; 12];
        for (number, expected) in [(0, "0\n"), (7, "7\n"), (u32::MAX, "4294967295\n")] {
            assert_eq!(decimal(number, &mut text), expected.as_bytes());
        }
    }
}
