//! The output of the container's process, over all its restarts.
//!
//! The last MiB is kept. Older output is retained while a follower has not read it, so that a client can reconnect after a
//! migration. If that backlog reaches its limit, the process waits until the follower reads or times out.

use super::buffer::{Buffer, Pipe, Stream};
use crate::sys;
use crate::wait::Wait;
use guest_protocol::Output;
use std::fs::File;
use std::io;
use std::time::{Duration, Instant};

const KEPT_BYTES: u64 = 1 << 20;
const BACKLOG_BYTES_MAX: usize = 4 << 20;

/// Limits one read, so that the two pipes and the port take turns.
const READ_BYTES_MAX: usize = 128 << 10;

const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(15);
const FOLLOWERS_MAX: usize = 64;

pub struct Log {
    boot: String,
    buffer: Buffer,
    stdout: (File, File),
    stderr: (File, File),
    followers: Vec<Follower>,
    /// The offset up to which the VM's console has acknowledged the log.
    console: u64,
    /// Set when the process has ended for good and the pipes are empty.
    exit_code: Option<u32>,
}

/// The last response to a follower, who is recognised by the offset of the next request.
struct Follower {
    unacknowledged: std::ops::Range<u64>,
    deadline: Instant,
}

impl Log {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            boot: sys::text("/proc/sys/kernel/random/uuid"),
            buffer: Buffer::default(),
            stdout: sys::output_pipe()?,
            stderr: sys::output_pipe()?,
            followers: Vec::new(),
            console: 0,
            exit_code: None,
        })
    }

    /// Returns the standard streams of the container's process.
    pub fn stdio(&self) -> [Option<&File>; 3] {
        [None, Some(&self.stdout.1), Some(&self.stderr.1)]
    }

    /// Adds a line of the agent's own.
    pub fn note(&mut self, line: &str) {
        self.buffer.push(Stream::Stderr, format!("poold-guest: {line}\n").as_bytes());
    }

    pub fn watch<'a>(&'a self, wait: &mut Wait<'a>) {
        if self.buffer.capacity(BACKLOG_BYTES_MAX) > 0 {
            wait.readable(&self.stdout.0);
            wait.readable(&self.stderr.0);
        }
        wait.until(self.followers.iter().map(|follower| follower.deadline));
    }

    /// Reads the pipes. `exit_code` is set when the process has ended for good.
    pub fn advance(&mut self, now: Instant, exit_code: Option<u32>) {
        self.followers.retain(|follower| now < follower.deadline);
        self.trim();
        if self.buffer.capacity(BACKLOG_BYTES_MAX) > 0 || exit_code.is_some() {
            for (stream, pipe) in [(Stream::Stdout, &self.stdout.0), (Stream::Stderr, &self.stderr.0)] {
                while self.buffer.fill(stream, pipe, READ_BYTES_MAX) == Pipe::Readable && exit_code.is_some()
                {
                }
            }
        }
        self.exit_code = exit_code;
    }

    fn trim(&mut self) {
        let held = self.followers.iter().map(|follower| follower.unacknowledged.start);
        self.buffer.discard_before(held.fold(self.buffer.end().saturating_sub(KEPT_BYTES), u64::min));
    }

    /// Returns the output from `offset`, or from the start if the offset belongs to another boot.
    pub fn read(&self, boot: &str, offset: u64) -> (Output, Vec<u8>) {
        let (output, data) = self.buffer.read(if boot == self.boot { offset } else { 0 }, self.exit_code);
        (Output { boot: self.boot.clone(), ..output }, data)
    }

    /// Records a response with `bytes` of data to a follower.
    pub fn follow(&mut self, now: Instant, output: &Output, bytes: usize) {
        let unacknowledged = output.next_offset - bytes as u64..output.next_offset;
        if let Some(index) =
            self.followers.iter().position(|old| old.unacknowledged.end == unacknowledged.start)
        {
            self.followers.remove(index);
        }
        if !output.ended && self.followers.len() < FOLLOWERS_MAX {
            self.followers.push(Follower { unacknowledged, deadline: now + FOLLOWER_TIMEOUT });
        }
        self.trim();
    }

    pub fn read_console(&mut self, offset: Option<u64>) -> (Output, Vec<u8>) {
        self.console = self.console.max(offset.unwrap_or(0).min(self.buffer.end()));
        self.read(&self.boot, offset.unwrap_or(self.console))
    }

    /// Returns whether the console and all followers have the whole log.
    pub fn is_delivered(&self) -> bool {
        self.console == self.buffer.end() && self.followers.is_empty()
    }
}
