//! Child processes that end with their handle, thread or parent.

use nix::errno::Errno;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::{Pid, setsid};
use std::ops::{Deref, DerefMut};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::sync::mpsc;
use std::{io, thread};

/// A child process that is killed and reaped on drop.
#[derive(Debug)]
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Ignore errors: `kill` and `wait` fail only if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Deref for Running {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Running {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

/// Makes the kernel kill the child when the calling thread exits, even if that thread dies from SIGKILL.
pub fn end_with_us(command: &mut Command) {
    let pid = std::process::id();
    let prepare = move || {
        set_pdeathsig(Signal::SIGKILL)?;
        // The parent may have exited before the parent-death signal was set.
        if nix::unistd::getppid().as_raw().unsigned_abs() == pid {
            Ok(())
        } else {
            Err(io::ErrorKind::Other.into())
        }
    };
    // SAFETY: two system calls and no allocation between fork and exec.
    unsafe { command.pre_exec(prepare) };
}

/// Starts a child in its own session, as a service manager does. Ctrl-C doesn't reach it, so it dies with this process.
///
/// The scheduler's autogroups divide CPU time among sessions. Each VM has its own, so daemons in the test's session
/// would together get the share of one guest, and miss their heartbeats.
///
/// # Errors
/// Fails if the program can't be started.
pub fn spawn_in_session(mut command: Command) -> io::Result<Child> {
    end_with_us(&mut command);
    // SAFETY: one system call and no allocation between fork and exec.
    unsafe { command.pre_exec(|| Ok(setsid().map(drop)?)) };
    let (sender, started) = mpsc::channel();
    // The caller's thread may end first, so the parent is a thread that stays until the child has exited.
    thread::spawn(move || {
        let child = command.spawn();
        let pid = child.as_ref().ok().map(|child| Pid::from_raw(child.id().cast_signed()));
        drop(sender.send(child));
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        while pid.is_some_and(|pid| waitid(Id::Pid(pid), flags) == Err(Errno::EINTR)) {}
    });
    started.recv().map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    #[test]
    fn a_child_in_its_own_session_outlives_the_calling_thread() {
        let mut command = Command::new("cat");
        command.stdin(std::process::Stdio::piped());
        let mut child = Running(thread::spawn(|| spawn_in_session(command)).join().unwrap().unwrap());
        let pid = Pid::from_raw(child.id().cast_signed());
        assert_eq!(nix::unistd::getsid(Some(pid)), Ok(pid));
        // Waiting closes the input, which ends `cat`.
        assert!(child.wait().unwrap().success());
    }

    #[test]
    fn a_machine_ends_with_the_thread_that_runs_it() {
        let starter = std::thread::spawn(|| {
            let mut command = Command::new("sleep");
            end_with_us(command.arg("1000"));
            command.spawn().unwrap()
        });
        let mut child = starter.join().unwrap();
        // The thread that spawned the child has exited, so the parent-death signal must now kill the child.
        let deadline = Instant::now() + Duration::from_secs(10);
        while child.try_wait().unwrap().is_none() {
            if Instant::now() >= deadline {
                child.kill().unwrap();
                panic!("the process outlived the thread that started it");
            }
            std::thread::park_timeout(Duration::from_millis(5));
        }
    }
}
