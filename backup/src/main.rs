//! The program `poold-backup`, which the daemon starts for each task on a backup target.

use backup_protocol::{Target, frame};
use backup_store::Sandbox;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::alarm;
use std::io::{self, Write as _};
use std::os::{fd::AsFd as _, unix::net::UnixStream};
use std::process::ExitCode;

const VERSION: &str = concat!("poold-backup ", env!("CARGO_PKG_VERSION"));
const USAGE: &str = "Usage: poold-backup [--help | --version]\n\n\
    Reads and writes backups for poold, which starts it with a socket as its standard input.\n\
    To manage backups, use `poolctl backup`.";
/// Time limit for opening the target. No thread can watch the socket yet, since it would be outside the sandbox.
const OPEN_SECONDS_MAX: u32 = 60;

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let result = match &arguments[..] {
        [] => run(),
        [flag] if flag == "--version" || flag == "-V" => writeln!(io::stdout(), "{VERSION}"),
        [flag] if flag == "--help" || flag == "-h" => writeln!(io::stdout(), "{USAGE}"),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    if let Err(error) = result {
        eprintln!("poold-backup: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run() -> io::Result<()> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    if socket.local_addr().is_err() {
        return Err(io::Error::other("the standard input is not a socket of poold; use `poolctl backup`"));
    }
    socket.set_nonblocking(false)?;
    tune_allocator();
    let (target, _) = frame::read::<Target>(&socket)?;
    alarm::set(OPEN_SECONDS_MAX);
    let store = backup_store::open(&target.location, Sandbox::Enter);
    alarm::cancel();
    std::thread::Builder::new().spawn(exit_on_hangup)?;
    poold_backup::serve(socket, &target, store.map_err(Into::into), || {
        if let Err(error) = lower_priority() {
            eprintln!("can't lower the priority of the backup process: {error}");
        }
    })
}

/// Ends the process when the daemon closes the socket, even if other threads are waiting for the target.
fn exit_on_hangup() {
    let socket = io::stdin();
    let mut watched = [PollFd::new(socket.as_fd(), PollFlags::empty())];
    while poll(&mut watched, PollTimeout::NONE) == Err(Errno::EINTR) {}
    // SAFETY: `_exit` has no preconditions.
    unsafe { libc::_exit(0) }
}

/// Gives guests precedence over this thread and those that it starts, on processors and disks. The idle I/O class is
/// avoided because it can starve a process.
fn lower_priority() -> nix::Result<()> {
    // From `linux/ioprio.h`.
    const IOPRIO_WHO_PROCESS: libc::c_long = 1;
    const LOWEST_BEST_EFFORT: libc::c_long = (2 << 13) | 7;
    let parameters = libc::sched_param { sched_priority: 0 };
    // SAFETY: the only pointer is to `parameters`, which outlives the call.
    unsafe {
        Errno::result(libc::setpriority(libc::PRIO_PROCESS, 0, 19))?;
        Errno::result(libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, LOWEST_BEST_EFFORT))?;
        Errno::result(libc::sched_setscheduler(0, libc::SCHED_BATCH, &raw const parameters)).map(drop)
    }
}

/// Makes all threads reuse the same large buffers. By default each thread would keep its own, or fault in new ones.
fn tune_allocator() {
    let settings =
        [(libc::M_ARENA_MAX, 1), (libc::M_MMAP_THRESHOLD, 8 << 20), (libc::M_TRIM_THRESHOLD, 64 << 20)];
    for (parameter, value) in settings {
        // SAFETY: no other thread is running yet.
        unsafe { libc::mallopt(parameter, value) };
    }
}
