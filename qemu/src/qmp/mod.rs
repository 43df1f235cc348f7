//! A blocking client for the QEMU Machine Protocol (QMP), shared by several threads.
//!
//! QEMU is untrusted, since a guest may have taken it over: messages, queues and waits are bounded, and a message that
//! violates the protocol closes the connection.

pub mod commands;
pub mod migration;
#[cfg(test)]
mod tests;

use crate::fds;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::marker::PhantomData;
use std::net::Shutdown;
use std::os::fd::BorrowedFd;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Time that QEMU gets to answer a command.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a message. The largest reply that we ask for has a few KiB.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Maximum size of an event that subscribers get, which bounds the memory of their queues.
const EVENT_BYTES_MAX: usize = 4096;
/// Maximum number of queued events of a subscriber. Further ones are dropped.
const EVENTS_MAX: usize = 1024;
/// Maximum number of unanswered commands. They fit into the socket's buffer, so sending does not block.
const PENDING_MAX: usize = 64;
/// Bounds a send to a QEMU that answers commands without reading them.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// A QMP command. The value is serialised as its arguments.
pub trait Command: Serialize {
    const NAME: &'static str;
    type Reply: DeserializeOwned;
}

/// The reply of a command without a result.
#[derive(Debug, Deserialize)]
pub struct Empty {}

/// An asynchronous notification from QEMU.
#[derive(Debug, Clone, Deserialize)]
pub struct Event {
    #[serde(rename = "event")]
    pub name: String,
    #[serde(default)]
    pub data: Value,
    #[serde(skip, default = "Instant::now")]
    pub received_at: Instant,
}

/// A release of QEMU.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub struct Version {
    pub major: u32,
    pub minor: u32,
    pub micro: u32,
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.micro)
    }
}

/// Failure of a QMP command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QmpError {
    #[error("QEMU refused `{command}`: {description}")]
    Refused { command: &'static str, description: String },
    #[error("QEMU does not answer `{command}`")]
    Timeout { command: &'static str },
    #[error("QEMU's answer to `{command}` is invalid")]
    InvalidReply { command: &'static str },
    #[error("QEMU sent an invalid message on its control socket")]
    InvalidMessage,
    #[error("QEMU closed its control socket")]
    Closed,
}

/// Makes text from QEMU safe for messages and logs.
#[must_use]
pub fn printable(text: &str) -> String {
    text.chars().take(300).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

type Reply = Result<Value, QmpError>;

#[derive(Default)]
struct State {
    version: Version,
    next_id: u64,
    pending: BTreeMap<u64, (&'static str, SyncSender<Reply>)>,
    subscribers: Vec<SyncSender<Event>>,
    /// Whether the last of the events `STOP` and `RESUME` was `RESUME`.
    is_running: bool,
    closed: Option<QmpError>,
}

impl State {
    /// An unanswered `cont` may still start the vCPUs, whatever event came last.
    fn may_run(&self) -> bool {
        self.is_running || self.pending.values().any(|(name, _)| *name == commands::Cont::NAME)
    }

    /// Handles a message from QEMU. Returns `None` if it is invalid.
    fn dispatch(&mut self, line: &[u8]) -> Option<()> {
        let mut message: Value = serde_json::from_slice(line).ok()?;
        if let Some(version) = message.pointer("/QMP/version/qemu") {
            self.version = Version::deserialize(version).ok()?;
        } else if let Ok(event) = Event::deserialize(&message) {
            match event.name.as_str() {
                "STOP" => self.is_running = false,
                "RESUME" => self.is_running = true,
                _ => {}
            }
            if line.len() <= EVENT_BYTES_MAX {
                self.subscribers
                    .retain(|to| !matches!(to.try_send(event.clone()), Err(TrySendError::Disconnected(_))));
            }
        } else {
            let (command, caller) = self.pending.remove(&message.get("id")?.as_u64()?)?;
            let reply = match message.pointer("/error/desc").and_then(Value::as_str) {
                Some(text) => Err(QmpError::Refused { command, description: printable(text) }),
                None => message.get_mut("return").map(Value::take).ok_or(QmpError::InvalidReply { command }),
            };
            if let Err(TrySendError::Disconnected(Err(error))) = caller.try_send(reply) {
                tracing::warn!(%error, "a command failed in the background");
            }
        }
        Some(())
    }
}

struct Shared {
    socket: UnixStream,
    state: Mutex<State>,
    changed: Condvar,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read_messages(&self) {
        let (mut reader, mut line) = (BufReader::new(&self.socket), Vec::new());
        let error = loop {
            line.clear();
            if !matches!((&mut reader).take(MESSAGE_BYTES_MAX).read_until(b'\n', &mut line), Ok(1..)) {
                break QmpError::Closed;
            }
            if self.state().dispatch(&line).is_none() {
                break QmpError::InvalidMessage;
            }
            self.changed.notify_all();
        };
        let mut state = self.state();
        for (_, caller) in state.pending.values() {
            // The caller may have stopped waiting.
            let _ = caller.try_send(Err(error.clone()));
        }
        state.subscribers.clear();
        state.closed = Some(error);
        self.changed.notify_all();
    }

    fn close(&self) {
        // This fails only if the socket is already closed.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

/// The connection to a QEMU that starts with stopped vCPUs.
pub struct Qmp(Arc<Shared>);

/// A command that was sent. If this is dropped, a failure of the command is only logged.
pub struct Pending<C>(Receiver<Reply>, PhantomData<fn() -> C>);

impl<C: Command> Pending<C> {
    /// Waits for the reply. May be called again after a timeout.
    ///
    /// # Errors
    /// See [`QmpError`].
    pub fn wait(&self, timeout: Duration) -> Result<C::Reply, QmpError> {
        let command = C::NAME;
        match self.0.recv_timeout(timeout) {
            Ok(reply) => serde_json::from_value(reply?).map_err(|_| QmpError::InvalidReply { command }),
            Err(RecvTimeoutError::Timeout) => Err(QmpError::Timeout { command }),
            Err(RecvTimeoutError::Disconnected) => Err(QmpError::Closed),
        }
    }
}

impl Qmp {
    /// Starts reading from `socket`. The first command must be [`commands::Capabilities`].
    ///
    /// # Errors
    /// The reader thread can't be started.
    pub fn new(socket: UnixStream) -> io::Result<Self> {
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        let shared = Arc::new(Shared { socket, state: Mutex::default(), changed: Condvar::new() });
        let reader = shared.clone();
        std::thread::Builder::new().name("qmp".to_owned()).spawn(move || reader.read_messages())?;
        Ok(Self(shared))
    }

    /// Runs a command and waits for its reply.
    ///
    /// # Errors
    /// See [`QmpError`].
    pub fn execute<C: Command>(&self, command: &C) -> Result<C::Reply, QmpError> {
        self.send(command)?.wait(REPLY_TIMEOUT)
    }

    /// Sends a command without waiting. QEMU runs commands in order.
    ///
    /// # Errors
    /// The connection is closed, or too many commands are unanswered.
    pub fn send<C: Command>(&self, command: &C) -> Result<Pending<C>, QmpError> {
        self.send_with(command, &[])
    }

    /// Passes a descriptor to QEMU, which a later command can refer to by `name`.
    ///
    /// # Errors
    /// See [`QmpError`].
    pub fn send_fd(&self, name: &str, fd: BorrowedFd<'_>) -> Result<(), QmpError> {
        self.send_with(&commands::GetFd { fdname: name.to_owned() }, &[fd])?.wait(REPLY_TIMEOUT).map(drop)
    }

    fn send_with<C: Command>(&self, command: &C, fds: &[BorrowedFd<'_>]) -> Result<Pending<C>, QmpError> {
        let mut state = self.0.state();
        if let Some(error) = &state.closed {
            return Err(error.clone());
        }
        if state.pending.len() >= PENDING_MAX {
            return Err(QmpError::Timeout { command: C::NAME });
        }
        state.next_id += 1;
        let id = state.next_id;
        let arguments = Some(json!(command)).filter(Value::is_object).unwrap_or_else(|| json!({}));
        let line = format!("{}\n", json!({ "execute": C::NAME, "arguments": arguments, "id": id }));
        if fds::send(&self.0.socket, line.as_bytes(), fds).is_err() {
            self.0.close();
            return Err(QmpError::Closed);
        }
        let (caller, reply) = sync_channel(1);
        state.pending.insert(id, (C::NAME, caller));
        Ok(Pending(reply, PhantomData))
    }

    /// Returns a queue of all later events, which ends with the connection.
    #[must_use]
    pub fn subscribe(&self) -> Receiver<Event> {
        let (subscriber, events) = sync_channel(EVENTS_MAX);
        let mut state = self.0.state();
        if state.closed.is_none() {
            state.subscribers.push(subscriber);
        }
        events
    }

    /// Waits until QEMU has reported that its vCPUs are stopped, and returns whether it has. The reply to `stop` would
    /// also wait for the disks.
    #[must_use]
    pub fn wait_stopped(&self, timeout: Duration) -> bool {
        let waits = |state: &mut State| state.may_run() && state.closed.is_none();
        let waited = self.0.changed.wait_timeout_while(self.0.state(), timeout, waits);
        !waited.unwrap_or_else(PoisonError::into_inner).0.may_run()
    }

    /// Returns the reason why the connection has ended, if it has.
    #[must_use]
    pub fn closed(&self) -> Option<QmpError> {
        self.0.state().closed.clone()
    }

    /// Returns QEMU's version, which is known after the first reply.
    #[must_use]
    pub fn version(&self) -> Version {
        self.0.state().version
    }
}

impl Drop for Qmp {
    fn drop(&mut self) {
        self.0.close();
    }
}
