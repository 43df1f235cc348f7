//! Follows one migration through QMP.

use qemu::qmp::migration::{Capability, Migration, Phase, QueryMigration, SetCapabilities};
use qemu::qmp::{Command, Event, Qmp, QmpError, printable};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Receiver;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Interval at which a wait checks whether it should give up.
pub(super) const TICK: Duration = Duration::from_millis(20);

/// Name under which QEMU knows its end of the stream's socket.
const SOCKET_NAME: &str = "migration";

/// Reasons why QEMU's end of a stream fails.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamError {
    #[error(transparent)]
    Qmp(#[from] QmpError),
    #[error("can't create the stream's socket: {0}")]
    Socket(#[from] io::Error),
    #[error("QEMU's migration failed: {description}")]
    Failed { description: String },
    #[error("QEMU did not finish in time")]
    GivenUp,
}

/// A condition on which a wait ends with [`StreamError::GivenUp`].
pub(super) type GiveUp<'a> = &'a dyn Fn() -> bool;

/// Runs a command without QMP's timeout, because QEMU answers nothing while it writes the end of a stream or is frozen
/// for lack of a lease. The engine's watchdog ends a QEMU that hangs.
pub(super) fn call<C: Command>(qmp: &Qmp, command: &C, give_up: GiveUp<'_>) -> Result<C::Reply, StreamError> {
    if give_up() {
        return Err(StreamError::GivenUp);
    }
    let pending = qmp.send(command)?;
    loop {
        match pending.wait(TICK) {
            Err(QmpError::Timeout { .. }) if give_up() => return Err(StreamError::GivenUp),
            Err(QmpError::Timeout { .. }) => {}
            reply => return Ok(reply?),
        }
    }
}

/// Returns the migration's status, unless it has failed.
pub(super) fn query(qmp: &Qmp, give_up: GiveUp<'_>) -> Result<Migration, StreamError> {
    let migration = call(qmp, &QueryMigration {}, give_up)?;
    if matches!(migration.status, Phase::Failed | Phase::Cancelled) {
        let description = printable(migration.error_desc.as_deref().unwrap_or("it gave no reason"));
        return Err(StreamError::Failed { description });
    }
    Ok(migration)
}

/// Our end of a stream, and QEMU's events since it was opened.
pub(super) struct Monitor {
    pub(super) socket: UnixStream,
    events: Mutex<Events>,
}

struct Events {
    queue: Receiver<Event>,
    /// Time at which the vCPUs stopped, if they have run during this migration.
    stopped_at: Option<Instant>,
}

impl Monitor {
    /// Sets QEMU's capabilities and passes it a socket. Returns the monitor and the socket's URI.
    pub(super) fn open(qmp: &Qmp, mut capabilities: Vec<Capability>) -> Result<(Self, String), StreamError> {
        capabilities.push(Capability { capability: "events", state: true });
        qmp.execute(&SetCapabilities { capabilities })?;
        let (socket, theirs) = UnixStream::pair()?;
        qmp.send_fd(SOCKET_NAME, theirs.as_fd())?;
        let events = Mutex::new(Events { queue: qmp.subscribe(), stopped_at: None });
        Ok((Self { socket, events }, format!("fd:{SOCKET_NAME}")))
    }

    /// Waits up to `timeout` for an event, and returns the time at which the vCPUs stopped. Events only shorten waits;
    /// decisions rest on queries, so a lost event does no harm.
    pub(super) fn wait_event(&self, timeout: Duration) -> Option<Instant> {
        let Events { queue, stopped_at } = &mut *self.events.lock().unwrap_or_else(PoisonError::into_inner);
        let first = queue.recv_timeout(timeout).ok();
        let begun = Instant::now();
        for event in first.into_iter().chain(queue.try_iter().take_while(|_| begun.elapsed() < TICK)) {
            match event.name.as_str() {
                "STOP" => *stopped_at = Some(event.received_at),
                "RESUME" => *stopped_at = None,
                _ => {}
            }
        }
        *stopped_at
    }

    /// Waits until the migration is in `phase`.
    pub(super) fn wait_for(
        &self,
        qmp: &Qmp,
        phase: Phase,
        give_up: GiveUp<'_>,
    ) -> Result<Migration, StreamError> {
        loop {
            let migration = query(qmp, give_up)?;
            if migration.status == phase {
                return Ok(migration);
            }
            self.wait_event(TICK);
        }
    }
}
