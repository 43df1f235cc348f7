//! Requests of the VM process and responses of the agent. They mirror `exec.proto`.
//!
//! Either may be lost, so every request can be repeated. A request with `wait_ms` is a long poll: the agent responds as
//! soon as it has news, and otherwise after that time. Responses therefore arrive in any order.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The agent shortens longer waits to this, so that the long polls of a previous host expire.
pub const WAIT_MS_MAX: u64 = 300_000;

/// A call to the agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Returns [`Response::Status`] once the status differs from `known`.
    Status { known: Option<Status>, wait_ms: u64 },
    /// Returns the log as [`Response::Output`] for the VM's console, and acknowledges the bytes before `offset`. `None`
    /// continues after the last acknowledgement, which may have come from another host.
    Console { offset: Option<u64>, wait_ms: u64 },
    /// Returns the log as [`Response::Output`], from its start unless `boot` is the current one. A caller that waits is a
    /// follower, whose unread output is retained for a limited time.
    Logs { boot: String, offset: u64, wait_ms: u64 },
    /// Starts a session unless it exists, and returns [`Response::Done`].
    Start { session: String, exec: Exec },
    /// Like `Start`, for a session that copies a [folder](crate::folder) into the volume that is mounted at `path`. It is a
    /// request of its own, because an older agent would run the input of an unknown `Exec` in a shell.
    StartFolder { session: String, path: String },
    /// Returns a session's [`Response::Output`], and acknowledges the bytes before `offset`.
    Read { session: String, offset: u64, wait_ms: u64 },
    /// Sends the frame's data as input, and returns [`Response::Written`]. The data is accepted completely or not at all;
    /// `end` takes effect with it.
    Write { session: String, offset: u64, end: bool, resize: Option<TerminalSize>, wait_ms: u64 },
    /// Ends a session if it exists, and returns [`Response::Done`].
    Close { session: String },
    /// Returns [`Response::Clock`].
    ReadClock,
    /// Corrects the clock by the error of the reading `time_ns`, and returns [`Response::Done`]. The agent refuses unless
    /// that is its last reading and the clock has not been changed since, so a late or repeated request does no harm.
    AdjustClock { time_ns: i64, offset_ns: i64 },
    /// Replaces [`crate::Settings::hosts`] with the frame's data, and returns [`Response::Done`].
    SetHosts,
    /// A request that this release can't decode.
    Unknown,
}

/// The command or copy of a session; see `StartExecRequest`. Empty fields are unset.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Exec {
    pub command: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub user: String,
    pub workdir: String,
    pub terminal: Option<TerminalSize>,
    pub copy_to: String,
    pub copy_from: String,
}

/// The size of a terminal in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    pub rows: u16,
    pub columns: u16,
}

/// The agent's response. The host can trust neither its numbers nor its texts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    Status(Status),
    /// Describes the frame's data.
    Output(Output),
    /// The input is accepted up to `next_offset`.
    Written {
        next_offset: u64,
    },
    /// The guest's time since the Unix epoch.
    Clock {
        time_ns: i64,
    },
    Done,
    Refused {
        reason: Refusal,
        message: String,
    },
    /// A response that this release can't decode.
    Unknown,
}

/// The reason why the agent refuses a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The session has ended or belongs to another boot.
    NoSession,
    /// The container is still starting; the request can be repeated.
    Starting,
    /// The container's process is not running.
    NotRunning,
    /// There are too many sessions.
    Exhausted,
    /// An offset or another argument is wrong.
    Invalid,
    /// The agent is too old for the request.
    Unsupported,
    #[serde(other)]
    Failed,
}

/// A part of the log or of a session's output; see `ContainerOutput`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Output {
    pub chunks: Vec<Chunk>,
    pub next_offset: u64,
    pub boot: String,
    pub skipped_bytes: u64,
    pub ended: bool,
    pub exit_code: Option<u32>,
}

/// Consecutive bytes of one output stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    pub bytes: usize,
    pub stderr: bool,
}

impl Output {
    /// Pairs each chunk with its part of the frame's data. Returns `None` if their lengths disagree.
    #[must_use]
    pub fn split<'a>(&self, mut data: &'a [u8]) -> Option<Vec<(Chunk, &'a [u8])>> {
        let parts = self.chunks.iter().map(|chunk| Some((*chunk, data.split_off(..chunk.bytes)?)));
        parts.collect::<Option<_>>().filter(|_| data.is_empty())
    }
}

/// The state of the container's process; see `ContainerStatus`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// Counts the changes since the boot. The agent compares only this number with that of a known status.
    pub revision: u64,
    pub process: ProcessState,
    pub health: Option<Health>,
    pub restarts: u32,
    pub exit_code: Option<u32>,
    pub out_of_memory: bool,
    pub problem: String,
    pub mounted: bool,
    /// How full the root and each writable volume are, by path.
    pub used_percent: BTreeMap<String, u32>,
}

/// The lifecycle of the container's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ProcessState {
    #[default]
    Starting,
    Running,
    Restarting,
    /// The process won't be restarted. The VM powers off once the host has acknowledged this status and the log.
    Exited,
}

/// The result of the health checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Health {
    Starting,
    Healthy,
    Unhealthy,
}

impl ProcessState {
    /// Returns the name that the API uses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Restarting => "restarting",
            Self::Exited => "exited",
        }
    }
}

impl Health {
    /// Returns the name that the API uses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
        }
    }
}
