//! The keeper: a child process that starts, stops and kills QEMU and swtpm, which the sandboxed VM process can't do.
//!
//! ```text
//!  poold-vm ── socket pair ──▶ keeper (process 1 of a jail) ─┬─ QEMU
//!                                                            └─ swtpm
//! ```
//! Invariants: QEMU is stopped at the lease's deadline even if the VM process hangs. The keeper exits when the VM process
//! does, and its children die with it.

mod links;
mod protocol;
mod server;
mod userfaultfd;

pub use protocol::QemuArguments;
pub(super) use protocol::{Program, Request, TPM_STATE_FILE, Userfaultfds};

use super::error::QemuError;
use super::os::{lock, socket_pair, spawn_relay};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, setsockopt, socketpair, sockopt};
use nix::sys::time::TimeVal;
use nix::unistd::fork;
use proto::pc::Accelerator;
use protocol::{FIRST_FD, Reply};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::path::Path;
use std::sync::{Arc, Mutex};

/// Time that the keeper gets to answer.
const REPLY_TIMEOUT: TimeVal = TimeVal::new(30, 0);
/// Number of output lines that an error message quotes.
const QUOTED_LINES: usize = 5;
/// Limits on the logged output of each program, since a guest can provoke any amount.
const LOGGED_LINES_MAX: usize = 1000;
const LINE_BYTES_MAX: u64 = 1024;

/// The descriptors that a program will inherit.
#[derive(Default)]
pub(super) struct InheritedFds(Vec<OwnedFd>);

impl InheritedFds {
    /// Adds a descriptor, and returns the number that it will have in the program.
    pub(super) fn add(&mut self, fd: impl Into<OwnedFd>) -> RawFd {
        let number = FIRST_FD + RawFd::try_from(self.0.len()).expect("a VM has few devices");
        self.0.push(fd.into());
        number
    }
}

/// Handle to the keeper process.
pub struct Keeper {
    /// `None` after a failure, since a late reply would be taken for that of the next request.
    socket: Mutex<Option<OwnedFd>>,
    last_output: Arc<Mutex<VecDeque<String>>>,
    pub(super) accelerator: Accelerator,
}

impl Keeper {
    /// Forks the keeper, and waits until it has entered its sandbox.
    ///
    /// # Errors
    /// The process or its sandbox can't be created.
    ///
    /// # Safety
    /// This process must have only one thread.
    pub unsafe fn fork(dir: &Path, arguments: &QemuArguments, memory_files: &[File]) -> anyhow::Result<Self> {
        let (ours, theirs) =
            socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?;
        setsockopt(&ours, sockopt::ReceiveTimeout, &REPLY_TIMEOUT)?;
        let own_namespace = arguments.qemu_uid.map(|_| File::open("/proc/self/ns/pid")).transpose()?;
        if own_namespace.is_some() {
            unshare(CloneFlags::CLONE_NEWPID)?;
        }
        // SAFETY: there is no other thread, so the child can do anything.
        if unsafe { fork() }?.is_child() {
            let kept =
                Vec::from_iter(memory_files.iter().map(|file| file.as_raw_fd()).chain([theirs.as_raw_fd()]));
            // SAFETY: the child exits below, without using or dropping its other descriptors.
            let ended = unsafe { close_others(&kept) }
                .and_then(|()| server::run(&theirs, dir, arguments, memory_files));
            if let Err(error) = &ended {
                // The VM process may be gone.
                let _ = protocol::send(&theirs, &Reply::Err(format!("{error:#}")), &[]);
            }
            std::process::exit(ended.is_err().into());
        }
        drop(theirs);
        if let Some(namespace) = own_namespace {
            // A process can't create threads while its children go to another PID namespace.
            setns(namespace, CloneFlags::CLONE_NEWPID)?;
        }
        protocol::receive::<Reply>(&ours)?.0.map_err(anyhow::Error::msg)?;
        Ok(Self {
            socket: Mutex::new(Some(ours)),
            last_output: Arc::default(),
            accelerator: arguments.accelerator,
        })
    }

    /// Starts a program and logs its output. Returns the `userfaultfds` for its memory.
    pub(super) fn spawn(
        &self,
        program: Program,
        arguments: Vec<String>,
        timezone: Option<String>,
        userfaultfds: Option<Userfaultfds>,
        mut fds: InheritedFds,
    ) -> Result<Vec<OwnedFd>, QemuError> {
        tracing::info!(arguments = arguments.join(" "), "starting {}", program.name());
        let ((output, theirs), last) = (socket_pair()?, self.last_output.clone());
        spawn_relay("output", move || log_output(output, &last))?;
        fds.add(theirs);
        let fds: Vec<_> = fds.0.iter().map(AsFd::as_fd).collect();
        self.exchange(&Request::Spawn { program, arguments, timezone, userfaultfds }, &fds)
    }

    pub(super) fn call(&self, request: &Request) -> Result<(), QemuError> {
        self.exchange(request, &[]).map(drop)
    }

    /// Makes a request whose reply has files.
    pub(super) fn open<const COUNT: usize>(&self, request: &Request) -> Result<[File; COUNT], QemuError> {
        let fds: [OwnedFd; COUNT] =
            self.exchange(request, &[])?.try_into().map_err(|_| QemuError::KeeperGone)?;
        Ok(fds.map(File::from))
    }

    /// Returns the last lines that the programs have printed.
    pub(super) fn last_output(&self) -> String {
        lock(&self.last_output).make_contiguous().join("; ")
    }

    fn exchange(&self, request: &Request, fds: &[BorrowedFd<'_>]) -> Result<Vec<OwnedFd>, QemuError> {
        let mut slot = lock(&self.socket);
        let socket = slot.take().ok_or(QemuError::KeeperGone)?;
        let answer = protocol::send(&socket, request, fds).and_then(|()| protocol::receive::<Reply>(&socket));
        let (reply, fds) = answer.map_err(|_| QemuError::KeeperGone)?;
        *slot = Some(socket);
        reply.map(|()| fds).map_err(|cause| QemuError::KeeperRefused { cause })
    }
}

/// Closes all descriptors but `kept` and the standard streams: above all the taps and the directory's lock.
///
/// # Safety
/// The owners of the other descriptors must never be used or dropped.
unsafe fn close_others(kept: &[RawFd]) -> anyhow::Result<()> {
    let entries = std::fs::read_dir("/proc/self/fd")?.flatten();
    let open: Vec<RawFd> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for fd in open.into_iter().filter(|fd| *fd > libc::STDERR_FILENO && !kept.contains(fd)) {
        // SAFETY: the caller has given the descriptor up.
        unsafe { libc::close(fd) };
    }
    Ok(())
}

fn log_output(output: impl Read, last: &Mutex<VecDeque<String>>) -> io::Result<()> {
    let (mut output, mut bytes, mut count) = (BufReader::new(output), Vec::new(), 0_usize);
    while (&mut output).take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes)? > 0 {
        let text = String::from_utf8_lossy(&bytes);
        // QEMU repeats a faulty option before the cause, and options in JSON are long.
        let line = qemu::qmp::printable(text.rsplit("}: ").next().unwrap_or_default().trim());
        bytes.clear();
        count += 1;
        if count <= LOGGED_LINES_MAX {
            tracing::warn!("{line}");
        }
        let mut last = lock(last);
        if last.len() == QUOTED_LINES {
            last.pop_front();
        }
        last.push_back(line);
    }
    Ok(())
}
