//! The keeper process's main loop.

use super::protocol::{self, FIRST_FD, Program, QemuArguments, Reply, Request, TPM_STATE_FILE, Userfaultfds};
use super::{links, userfaultfd};
use crate::confine;
use crate::frame::clock::{boot_time, until};
use crate::frame::lease::BootTime;
use anyhow::{Context as _, anyhow, bail, ensure};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Longest sleep between two checks of the deadline, whose clock also advances while the host is suspended.
const TICK: Duration = Duration::from_millis(250);

/// The `fcntl` command that chooses the signal of `O_ASYNC`. The `libc` crate lacks it.
const F_SETSIG: libc::c_int = 10;

struct Server {
    paths: Vec<(Program, PathBuf)>,
    children: Vec<(Program, Child)>,
    /// A failure matters only to a VM with a NIC.
    links: io::Result<Vec<[OwnedFd; 2]>>,
    deadline: BootTime,
    rest_end: BootTime,
    is_stopped: bool,
    /// Reported instead of the exits that the keeper has caused itself.
    exit_before_kill: Option<String>,
}

/// Enters the sandbox and serves `socket` until the VM process closes it. The programs die with this process.
pub(super) fn run(
    socket: &OwnedFd,
    dir: &Path,
    arguments: &QemuArguments,
    memory_files: &[File],
) -> anyhow::Result<()> {
    prctl::set_name(c"poold-keeper")?;
    // systemd sends SIGTERM to all processes of a scope, but only the VM process can shut the guest down.
    SigSet::from(Signal::SIGTERM).thread_block()?;
    continue_on_input(socket).context("can't enable signals on the keeper's socket")?;
    let resolve = |path: &PathBuf| path.canonicalize().unwrap_or_else(|_| path.clone());
    let paths = [(Program::Qemu, &arguments.qemu), (Program::Swtpm, &arguments.swtpm)].into_iter();
    let paths: Vec<_> =
        paths.filter_map(|(program, path)| Some((program, resolve(path.as_ref()?)))).collect();
    let programs: Vec<_> =
        paths.iter().map(|(_, path)| path.as_path()).filter(|path| path.exists()).collect();
    let mut links = Err(io::Error::other("poold must run as root"));
    if arguments.qemu_uid.is_some() {
        unshare(CloneFlags::CLONE_NEWNET).context("can't create a network namespace")?;
        links = links::create_all();
    }
    confine::emulator::enter(dir, &programs, memory_files, arguments.qemu_uid)?;
    protocol::send(socket, &Reply::Ok(()), &[])?;
    let mut server = Server {
        paths,
        children: Vec::new(),
        links,
        deadline: BootTime(u64::MAX),
        rest_end: BootTime(0),
        is_stopped: false,
        exit_before_kill: None,
    };
    loop {
        let before = boot_time();
        server.enforce_deadline()?;
        let now = boot_time();
        let changes = [server.deadline, server.rest_end].into_iter().filter(|time| *time > before);
        let timeout = changes.map(|time| until(now, time)).fold(TICK, Duration::min);
        match ppoll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)], Some(timeout.into()), None) {
            Ok(0) | Err(Errno::EINTR) => continue,
            ready => ready?,
        };
        let Ok((request, fds)) = protocol::receive(socket) else { return Ok(server.kill()?) };
        match server.handle(request, fds) {
            Ok(fds) => {
                protocol::send(socket, &Reply::Ok(()), &fds.iter().map(AsFd::as_fd).collect::<Vec<_>>())?
            }
            Err(error) => protocol::send(socket, &Reply::Err(format!("{error:#}")), &[])?,
        }
    }
}

/// Makes the kernel send SIGCONT to this process when `socket` has a request or is closed. A stopped keeper would
/// otherwise let QEMU outlive the VM process. A parent-death signal would not arrive, because the two have different users.
fn continue_on_input(socket: &OwnedFd) -> nix::Result<()> {
    let settings =
        [(libc::F_SETOWN, Pid::this().as_raw()), (F_SETSIG, libc::SIGCONT), (libc::F_SETFL, libc::O_ASYNC)];
    for (command, value) in settings {
        // SAFETY: these commands take an integer, and the descriptor is open.
        Errno::result(unsafe { libc::fcntl(socket.as_raw_fd(), command, value) })?;
    }
    Ok(())
}

impl Server {
    fn handle(&mut self, request: Request, fds: Vec<OwnedFd>) -> anyhow::Result<Vec<OwnedFd>> {
        match request {
            Request::Spawn { program, arguments, timezone, userfaultfds } => {
                let pid = self.spawn(program, &arguments, timezone, userfaultfds, fds)?;
                if let Some(Userfaultfds { device, count }) = userfaultfds {
                    return userfaultfd::take(pid, device, count)
                        .context("post-copy needs ptrace for its page faults");
                }
            }
            Request::Rest { until_ns } => {
                self.rest_end = BootTime(until_ns);
                self.enforce_deadline()?;
                if until_ns == u64::MAX {
                    self.await_stop().inspect_err(|_| self.rest_end = BootTime(0))?;
                }
            }
            Request::OpenMaps => {
                let pid = self.qemu().context("QEMU is not running")?;
                return Ok(vec![
                    File::open(format!("/proc/{pid}/maps")).context("can't find QEMU's memory")?.into(),
                ]);
            }
            Request::RunUntil { deadline_ns } => {
                self.deadline = BootTime(deadline_ns);
                self.enforce_deadline()?;
                if let Some(exit) = self.find_exit()? {
                    bail!(exit);
                }
            }
            Request::CreateTpmState => {
                return File::create_new(TPM_STATE_FILE)
                    .map(|file| vec![file.into()])
                    .context("can't create the TPM's state file");
            }
            Request::OpenThreadStat { thread } => {
                let pid = self.qemu().context("QEMU is not running")?;
                return File::open(format!("/proc/{pid}/task/{thread}/stat"))
                    .map(|file| vec![file.into()])
                    .context("can't find a vCPU's thread");
            }
            Request::OpenLink { position } => {
                let links =
                    self.links.as_ref().map_err(|error| anyhow!("can't create a tap for QEMU: {error}"))?;
                let [socket, tap] = links.get(usize::from(position)).context("there is no such NIC")?;
                return Ok(vec![socket.try_clone()?, tap.try_clone()?]);
            }
            Request::Kill => self.kill()?,
        }
        Ok(Vec::new())
    }

    /// Describes the exit of a program, if one has exited.
    fn find_exit(&mut self) -> io::Result<Option<String>> {
        if self.exit_before_kill.is_some() {
            return Ok(self.exit_before_kill.clone());
        }
        // swtpm exits when QEMU does, so look at QEMU first.
        for (program, child) in self.children.iter_mut().rev() {
            if let Some(status) = child.try_wait()? {
                return Ok(Some(format!("{} has exited ({status})", program.name())));
            }
        }
        Ok(None)
    }

    fn kill(&mut self) -> io::Result<()> {
        self.exit_before_kill = self.find_exit().unwrap_or_default();
        self.children.iter_mut().rev().try_for_each(|(_, child)| child.kill())
    }

    fn spawn(
        &mut self,
        program: Program,
        arguments: &[String],
        timezone: Option<String>,
        userfaultfds: Option<Userfaultfds>,
        mut fds: Vec<OwnedFd>,
    ) -> anyhow::Result<Pid> {
        let name = program.name();
        ensure!(self.children.iter().all(|(other, _)| *other != program), "{name} was already started");
        let path = self.paths.iter().find(|(other, _)| *other == program);
        let (_, path) = path.with_context(|| format!("{name} is not installed on this host"))?;
        let output = fds.pop().context("the output descriptor is missing")?;
        let mut command = Command::new(path);
        command.args(arguments).env_clear().stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        if let Some(zone) = timezone {
            // The C library would silently use UTC.
            let is_known = Path::new("/usr/share/zoneinfo").join(&zone).is_file();
            ensure!(is_known, "this host does not know the time zone {zone}: install the package tzdata");
            command.env("TZ", zone);
        }
        let prepare = move || {
            for (fd, number) in fds.iter().zip(FIRST_FD..) {
                // SAFETY: `dup2` takes only integers, and nothing in this process has the new number.
                Errno::result(unsafe { libc::dup2(fd.as_raw_fd(), number) })?;
            }
            SigSet::from(Signal::SIGTERM).thread_block()?;
            if userfaultfds.is_some() {
                userfaultfd::prepare_child()?;
            }
            Ok(prctl::set_pdeathsig(Signal::SIGKILL)?)
        };
        // SAFETY: the closure makes only system calls.
        let child = unsafe { command.pre_exec(prepare) }.spawn();
        let child = child.with_context(|| format!("can't run {}", path.display()))?;
        let pid = Pid::from_raw(child.id().cast_signed());
        self.children.push((program, child));
        Ok(pid)
    }

    /// Waits until all threads of QEMU have stopped. One that waits for a disk or a page may not, and QEMU must not stay
    /// half stopped for long.
    fn await_stop(&mut self) -> anyhow::Result<()> {
        let (pid, begun) = (self.qemu().context("QEMU is not running")?, Instant::now());
        let flags = WaitPidFlag::WSTOPPED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        while waitid(Id::Pid(pid), flags)? == WaitStatus::StillAlive {
            ensure!(begun.elapsed() < TICK, "QEMU does not stop");
            std::thread::sleep(Duration::from_micros(50));
        }
        Ok(())
    }

    /// Returns QEMU's process ID, unless it has exited and the ID may belong to another process.
    fn qemu(&mut self) -> Option<Pid> {
        let (_, child) = self.children.iter_mut().find(|(program, _)| *program == Program::Qemu)?;
        matches!(child.try_wait(), Ok(None)).then(|| Pid::from_raw(child.id().cast_signed()))
    }

    fn enforce_deadline(&mut self) -> nix::Result<()> {
        let must_stop = !(self.rest_end..self.deadline).contains(&boot_time());
        if std::mem::replace(&mut self.is_stopped, must_stop) != must_stop
            && let Some(pid) = self.qemu()
        {
            kill(pid, if must_stop { Signal::SIGSTOP } else { Signal::SIGCONT })?;
        }
        Ok(())
    }
}
