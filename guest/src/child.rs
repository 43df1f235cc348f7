//! Child processes, and the namespaces in which they run.

use crate::sys;
use anyhow::{Context as _, Result};
use nix::fcntl::{FcntlArg, fcntl};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::SigSet;
use nix::unistd::{ForkResult, Pid, fork, setsid};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::fd::FromRawFd as _;
use std::os::unix::process::ExitStatusExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitStatus;

/// Docker's exit code for a container that could not be set up.
pub const SETUP_FAILED: u32 = 125;

/// Maximum length of a child's report, which ends up in the pool's state.
const REPORT_BYTES_MAX: usize = 512;

/// The namespaces of a child process.
#[derive(Clone, Copy)]
pub enum Place {
    Agent,
    /// As process 1 of new PID and mount namespaces.
    NewContainer,
    /// In the namespaces of this process.
    Container(Pid),
}

/// An error that selects the child's exit code. Other errors exit with 1.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub code: u32,
    pub message: String,
}

/// Runs `body` in a new process and session, with `stdio` as its standard streams. The body receives `report`, which is
/// closed by `exec`, and the body's error is written there. It must not use other descriptors of the agent.
pub fn spawn(
    place: Place,
    stdio: [Option<&File>; 3],
    report: Option<&File>,
    body: impl FnOnce(&File) -> Result<()>,
) -> Result<Pid> {
    let null = File::options().read(true).write(true).open("dev/null")?;
    let own = File::open("/proc/self/ns/pid")?;
    match place {
        Place::Agent => {}
        Place::NewContainer => unshare(CloneFlags::CLONE_NEWPID)?,
        Place::Container(init) => setns(namespace(init, "pid")?, CloneFlags::CLONE_NEWPID)?,
    }
    // SAFETY: the agent has one thread.
    let forked = match unsafe { fork() } {
        Ok(ForkResult::Parent { child }) => Ok(child),
        Ok(ForkResult::Child) => {
            let files = [stdio[0], stdio[1], stdio[2], report].map(|file| file.unwrap_or(&null));
            let code = catch_unwind(AssertUnwindSafe(|| run(place, files, body))).unwrap_or(SETUP_FAILED);
            // SAFETY: ends the child without running the agent's destructors.
            unsafe { libc::_exit(code as i32) }
        }
        Err(error) => Err(error),
    };
    setns(own, CloneFlags::CLONE_NEWPID)?;
    forked.context("can't create a process")
}

fn run(place: Place, files: [&File; 4], body: impl FnOnce(&File) -> Result<()>) -> u32 {
    let copies = files.map(|file| fcntl(file, FcntlArg::F_DUPFD(4)).expect("descriptors are available"));
    // SAFETY: the child never returns to the owners of the descriptors that are replaced or closed here.
    let mut report = unsafe {
        for (number, copy) in (0..).zip(copies) {
            libc::dup3(copy, number, if number == 3 { libc::O_CLOEXEC } else { 0 });
        }
        libc::syscall(libc::SYS_close_range, 4, u32::MAX, 0);
        File::from_raw_fd(3)
    };
    let Err(error) = enter(place).and_then(|()| body(&report)) else { return 0 };
    let _ = report.write_all(format!("{error:#}\n").as_bytes());
    error.downcast_ref::<Failure>().map_or(1, |failure| failure.code)
}

fn enter(place: Place) -> Result<()> {
    SigSet::empty().thread_set_mask()?;
    setsid()?;
    // Unlike the agent's own helpers, the container's processes may be killed for lack of memory.
    let expose = || drop(fs::write("/proc/self/oom_score_adj", "0"));
    match place {
        Place::Agent => {}
        Place::NewContainer => {
            expose();
            unshare(CloneFlags::CLONE_NEWNS)?;
        }
        Place::Container(init) => {
            expose();
            let group = sys::text(format!("/proc/{init}/cgroup"));
            if let Some((_, group)) = group.split_once("0::/").filter(|(_, group)| !group.is_empty()) {
                // A command also works outside the container's control group.
                let _ = fs::write(format!("sys/fs/cgroup/{group}/cgroup.procs"), "0");
            }
            setns(namespace(init, "cgroup")?, CloneFlags::CLONE_NEWCGROUP)?;
            setns(namespace(init, "mnt")?, CloneFlags::CLONE_NEWNS)?;
        }
    }
    Ok(())
}

fn namespace(process: Pid, kind: &str) -> Result<File> {
    File::open(format!("/proc/{process}/ns/{kind}")).context("the container's process has ended")
}

/// Appends the available text of a report pipe. Returns whether the pipe is closed.
pub fn read_report(mut pipe: &File, report: &mut String) -> bool {
    let mut bytes = Vec::new();
    let result = pipe.read_to_end(&mut bytes);
    report.push_str(&String::from_utf8_lossy(&bytes));
    report.truncate(report.floor_char_boundary(REPORT_BYTES_MAX));
    !result.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

/// Collects one child that has ended.
pub fn reap() -> Option<(Pid, ExitStatus)> {
    let mut status = 0;
    // SAFETY: `status` is writable. The wrapper of `nix` would fail on real-time signals.
    let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) };
    (pid > 0).then(|| (Pid::from_raw(pid), ExitStatus::from_raw(status)))
}

/// Returns the exit code as a shell reports it.
pub fn exit_code(status: ExitStatus) -> u32 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)) as u32
}

/// Sends a signal, which may be a real-time signal, to a process if it still exists.
pub fn signal(process: Pid, number: i32) {
    // SAFETY: the call takes no pointers.
    unsafe { libc::kill(process.as_raw(), number) };
}

/// Kills a child and its process group.
pub fn kill_group(child: Pid) {
    signal(Pid::from_raw(-child.as_raw()), libc::SIGKILL);
    signal(child, libc::SIGKILL);
}

/// Runs a program to its end, and fails with its error output.
pub fn run_tool(program: &str, arguments: &[&str]) -> Result<()> {
    let output = std::process::Command::new(program).args(arguments).output();
    let output = output.with_context(|| format!("can't run {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(
        output.status.success(),
        "{} ({})",
        errors.lines().last().unwrap_or(program),
        output.status
    );
    Ok(())
}
