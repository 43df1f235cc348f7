//! One `exec` or `cp`. Each direction has its own window, so a slow client or command stops no other session.

use super::buffer::{Buffer, Pipe, Stream};
use crate::child::{self, Place};
use crate::inside::{command, copy};
use crate::sys;
use crate::wait::Wait;
use anyhow::Result;
use guest_protocol::{Exec, Output, TerminalSize};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::unistd::Pid;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::time::{Duration, Instant};
use types::container::Process;

const WINDOW_BYTES: usize = 512 << 10;

/// A session without calls ends after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// After the command's exit, its background processes may write for this long.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The most that a pipe holds, by the kernel's default limit.
const PIPE_BYTES_MAX: usize = 1 << 20;

/// Control-D, which ends the input of a terminal.
const END_OF_FILE: u8 = 4;

pub struct Session {
    pid: Pid,
    is_copy: bool,
    terminal: Option<File>,
    stdin: Option<File>,
    input: VecDeque<u8>,
    input_offset: u64,
    is_input_ended: bool,
    pipes: Vec<(Stream, File)>,
    output: Buffer,
    /// The command's exit code, and the time at which its pipes are closed.
    exit: Option<(u32, Instant)>,
    last_call: Instant,
}

impl Session {
    /// Starts a command or a copy in the container whose first process is `init`.
    pub fn start(now: Instant, init: Pid, process: &Process, exec: &Exec) -> Result<Self> {
        let is_copy = !exec.copy_to.is_empty() || !exec.copy_from.is_empty();
        let spawn = |stdio: [&File; 3]| {
            child::spawn(Place::Container(init), stdio.map(Some), Some(stdio[2]), |_| {
                match (exec.copy_to.as_str(), exec.copy_from.as_str()) {
                    ("", "") => command::run_session(process, exec),
                    ("", source) => copy::pack(source),
                    (target, _) => copy::unpack(target),
                }
            })
        };
        Self::open(now, exec.terminal.filter(|_| !is_copy), spawn).map(|session| session.copying(is_copy))
    }

    /// Starts the copy of a client's folder into the volume of the mount `index`. It needs no running container.
    pub fn start_folder(now: Instant, index: usize) -> Result<Self> {
        let spawn = |stdio: [&File; 3]| {
            child::spawn(Place::Agent, stdio.map(Some), Some(stdio[2]), |_| crate::folder::serve(index))
        };
        Self::open(now, None, spawn).map(|session| session.copying(true))
    }

    fn copying(mut self, is_copy: bool) -> Self {
        self.is_copy = is_copy;
        self
    }

    /// Creates the streams of a session, and passes their other ends to `spawn`.
    fn open(
        now: Instant,
        terminal: Option<TerminalSize>,
        spawn: impl Fn([&File; 3]) -> Result<Pid>,
    ) -> Result<Self> {
        let (stdin, pipes, terminal, pid) = if let Some(size) = terminal {
            let (master, peer) = open_terminal()?;
            resize(&master, size);
            (
                master.try_clone()?,
                vec![(Stream::Stdout, master.try_clone()?)],
                Some(master),
                spawn([&peer; 3])?,
            )
        } else {
            let (stdin, stdout, stderr) = (sys::pipe()?, sys::output_pipe()?, sys::output_pipe()?);
            sys::set_nonblocking(&stdin.1)?;
            for pipe in [&stdin.1, &stdout.0] {
                // A pipe that holds a whole frame saves context switches.
                let _ = fcntl(pipe, FcntlArg::F_SETPIPE_SZ(guest_protocol::DATA_BYTES_MAX as i32));
            }
            let pid = spawn([&stdin.0, &stdout.1, &stderr.1])?;
            (stdin.1, vec![(Stream::Stdout, stdout.0), (Stream::Stderr, stderr.0)], None, pid)
        };
        Ok(Self {
            pid,
            is_copy: false,
            terminal,
            stdin: Some(stdin),
            input: VecDeque::new(),
            input_offset: 0,
            is_input_ended: false,
            pipes,
            output: Buffer::default(),
            exit: None,
            last_call: now,
        })
    }

    pub fn reaped(&mut self, now: Instant, pid: Pid, code: u32) {
        if pid == self.pid {
            self.exit.get_or_insert((code, now + DRAIN_TIMEOUT));
        }
    }

    pub fn is_abandoned(&self, now: Instant) -> bool {
        now >= self.last_call + IDLE_TIMEOUT
    }

    pub fn watch<'a>(&'a self, wait: &mut Wait<'a>) {
        if self.output.capacity(WINDOW_BYTES) > 0 {
            self.pipes.iter().for_each(|(_, pipe)| wait.readable(pipe));
        }
        if let Some(stdin) = self.stdin.as_ref().filter(|_| !self.input.is_empty()) {
            wait.writable(stdin);
        }
        wait.until(self.exit.filter(|_| !self.pipes.is_empty()).map(|(_, deadline)| deadline));
        wait.until([self.last_call + IDLE_TIMEOUT]);
    }

    pub fn advance(&mut self, now: Instant) {
        let is_last = self.exit.is_some_and(|(_, deadline)| now >= deadline);
        let limit = if is_last { PIPE_BYTES_MAX } else { self.output.capacity(WINDOW_BYTES) };
        self.pipes
            .retain(|(stream, pipe)| self.output.fill(*stream, pipe, limit) != Pipe::Closed && !is_last);
        if self.pipes.is_empty() && (self.exit.is_some() || self.terminal.is_some()) {
            self.stdin = None;
        }
        self.feed();
    }

    /// Passes input to the command. If the command has closed its input, the data is dropped.
    fn feed(&mut self) {
        while let Some(mut stdin) = self.stdin.as_ref().filter(|_| !self.input.is_empty()) {
            match stdin.write(self.input.as_slices().0) {
                Ok(count @ 1..) => drop(self.input.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                _ => self.stdin = None,
            }
        }
        self.input.clear();
        self.stdin.take_if(|_| self.is_input_ended);
    }

    /// Acknowledges the output before `offset` and returns the rest, or `None` if the offset is outside the window.
    pub fn read(&mut self, now: Instant, offset: u64) -> Option<(Output, Vec<u8>)> {
        self.last_call = now;
        (self.output.start()..=self.output.end()).contains(&offset).then(|| {
            self.output.discard_before(offset);
            self.output.read(offset, self.exit.filter(|_| self.pipes.is_empty()).map(|(code, _)| code))
        })
    }

    /// Accepts the new part of `data` unless it follows a gap or the window is full. Returns the offset of the next input.
    pub fn write(&mut self, now: Instant, offset: u64, data: &[u8]) -> u64 {
        self.last_call = now;
        let new = self.input_offset.checked_sub(offset).and_then(|known| data.get(known as usize..));
        if let Some(new) =
            new.filter(|new| !self.is_input_ended && self.input.len() + new.len() <= WINDOW_BYTES)
        {
            self.input.extend(new);
            self.input_offset += new.len() as u64;
            self.feed();
        }
        self.input_offset
    }

    pub fn end_input(&mut self) {
        if !std::mem::replace(&mut self.is_input_ended, true) && self.terminal.is_some() {
            // The first one may only complete an unfinished line.
            self.input.extend([END_OF_FILE; 2]);
        }
        self.feed();
    }

    pub fn resize(&self, size: TerminalSize) {
        self.terminal.iter().for_each(|terminal| resize(terminal, size));
    }
}

/// Ends the command. A copy ends by itself when its pipes close, and removes its unfinished file.
impl Drop for Session {
    fn drop(&mut self) {
        if self.exit.is_none() && !self.is_copy {
            child::kill_group(self.pid);
        }
    }
}

/// Returns the master and the peer of a new pseudoterminal.
fn open_terminal() -> Result<(File, File)> {
    let master = sys::open_device("dev/pts/ptmx")?;
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: the calls take no pointers, and the second returns a new descriptor.
    let peer = unsafe {
        Errno::result(libc::unlockpt(master.as_raw_fd()))?;
        File::from_raw_fd(Errno::result(libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags))?)
    };
    Ok((master, peer))
}

fn resize(terminal: &File, size: TerminalSize) {
    let size = libc::winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the call reads one `winsize`.
    unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) };
}
