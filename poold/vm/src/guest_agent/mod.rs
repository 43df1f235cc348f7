//! Client for the QEMU guest agent, which distributions package, over the VM's dedicated agent port.
//!
//! ```text
//!  snapshot, operator, stop ──▶ [`GuestAgent`] ──▶ task ──▶ protocol ──▶ port ──▶ qemu-guest-agent
//!                                                   └──▶ [`AgentView`]: system, addresses, whether it answers
//! ```
//! - [`protocol`]: matches replies to commands, and resynchronises after every missed reply.
//! - [`commands`]: the commands, and the sanitised subset of each reply that is kept.
//! - [`freeze`]: freezes file systems for a snapshot and guarantees that they are thawed.
//! - [`clock`]: sets the guest's clock after a suspend.
//!
//! The client runs in the VM process rather than in the daemon, so that a daemon exit can't leave a guest frozen. A
//! guest that migrates while frozen is thawed by the process on its new host, whose first command queries the freeze
//! status.
//!
//! The agent's output is untrusted input: it is bounded in size and time, truncated, and only displayed. No safety
//! decision depends on it. Running commands and accessing files in the guest are deliberately unsupported, because the
//! right to stop a VM must not imply root access inside it.

mod clock;
mod commands;
mod freeze;
mod protocol;
mod task;
#[cfg(test)]
mod tests;

pub use commands::{Change, NamedNic, plain};
pub use freeze::Frozen;

use guest_io::{PortFull, PortLink};
use proto::pc::{GuestOs, WINDOWS_FREEZE_TIMEOUT};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// Capacity of the queue of requests to the guest agent: enough for one VM snapshot and a few operators' commands.
const REQUESTS_MAX: usize = 8;

/// Byte stream to the guest agent. Tests supply their own implementation.
pub trait Port: Send + Sync + 'static {
    /// Returns a number that identifies the guest's current open of the port, or `None` if no agent has it open.
    fn opening(&self) -> Option<u64>;
    /// Returns and removes the bytes received so far.
    fn receive(&self) -> Vec<u8>;
    /// Sends all of `bytes` or nothing.
    ///
    /// # Errors
    /// The port's buffer is full because the guest is not reading.
    fn send(&self, bytes: &[u8]) -> Result<(), PortFull>;
    /// Registers a callback for every change of the port's state or input.
    fn listen(&self, listener: Box<dyn Fn() + Send + Sync>);
}

impl Port for PortLink {
    fn opening(&self) -> Option<u64> {
        Self::session(self)
    }

    fn receive(&self) -> Vec<u8> {
        Self::receive(self)
    }

    fn send(&self, bytes: &[u8]) -> Result<(), PortFull> {
        Self::send(self, bytes)
    }

    fn listen(&self, listener: Box<dyn Fn() + Send + Sync>) {
        Self::listen(self, listener);
    }
}

/// Callback that returns whether the guest is executing. It is not while an operator has paused it or its host has no
/// lease.
pub type GuestRuns = Box<dyn Fn() -> bool + Send + Sync>;

/// Reasons why a guest agent command fails. Text from the agent is truncated and stripped of characters that could
/// disturb a terminal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AgentError {
    /// No program in the guest has the agent port open.
    #[error("no guest agent runs in the VM; install and start qemu-guest-agent there")]
    Absent,
    /// The agent did not reply in time.
    #[error("the guest agent did not answer {command} within {limit:?}; restart it in the guest")]
    Silent { command: &'static str, limit: Duration },
    /// The agent replied with an error.
    #[error("the guest agent refused {command}: {cause}{}", remedy(command, cause))]
    Refused { command: &'static str, cause: String },
    /// The agent's reply could not be parsed.
    #[error("the guest agent's answer to {command} is invalid: {cause}")]
    Nonsense { command: &'static str, cause: String },
    /// The agent is not reading from its port.
    #[error("the guest agent is not reading its requests; restart it in the guest")]
    Full,
    /// The guest's file systems are frozen and must be thawed first.
    #[error("the file systems of the guest are still frozen; try again in a moment")]
    Frozen,
    /// The VM is paused, so its agent can't reply.
    #[error("the VM is paused; resume it first with `poolctl vm resume`")]
    Paused,
    /// The VM has no agent port, or is shutting down.
    #[error("the VM has booted without a port for a guest agent; reboot it with `poolctl vm reboot`")]
    NoPort,
}

/// Returns a remedy to append for agent errors whose usual cause the agent does not name.
fn remedy(command: &str, cause: &str) -> &'static str {
    match command {
        // Match any error that mentions `/.ssh`. SELinux hides that directory from the guest agent, so the error text
        // varies and may even be "File exists".
        "guest-ssh-add-authorized-keys" if cause.contains("/.ssh") => {
            "; on a guest with SELinux (Rocky, AlmaLinux, Fedora) run `setsebool -P virt_qemu_ga_manage_ssh on` there"
        }
        "guest-set-time" => {
            "; it needs /sbin/hwclock: install util-linux-extra in the guest and restart qemu-guest-agent, or use NTP"
        }
        _ => "",
    }
}

/// Timeouts and intervals for the guest agent. Tests use shorter ones.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Timeout for a reply from the guest agent.
    pub answer: Duration,
    /// Timeout for a freeze, which includes the guest's database hooks.
    pub hooks: Duration,
    /// Maximum time for which file systems stay frozen. Windows gives up after 10 s.
    pub frozen: Duration,
    /// Interval between thaw attempts.
    pub thaw_interval: Duration,
    /// Time after which the operator is alerted if the guest agent has not confirmed that the file systems are thawed.
    pub alarm: Duration,
    /// Initial and maximum interval between polls for guest information.
    pub poll_intervals: (Duration, Duration),
}

impl Limits {
    /// Returns the limits for a guest's operating system, if that is known.
    pub fn of(os: Option<GuestOs>) -> Self {
        match os {
            Some(GuestOs::Windows) => Self { hooks: WINDOWS_FREEZE_TIMEOUT, ..Self::default() },
            _ => Self::default(),
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            answer: Duration::from_secs(5),
            hooks: Duration::from_secs(30),
            frozen: Duration::from_secs(5),
            thaw_interval: Duration::from_secs(1),
            alarm: Duration::from_secs(10),
            poll_intervals: (Duration::from_secs(1), Duration::from_secs(30)),
        }
    }
}

/// Connection state of the guest agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AgentState {
    /// No program in the guest has the agent port open.
    #[default]
    Absent,
    /// A program in the guest has the agent port open but does not reply.
    Silent,
    /// The guest agent replies to commands.
    Connected,
}

impl AgentState {
    /// Returns the name under which the VM process reports this guest agent state.
    pub fn word(self) -> &'static str {
        match self {
            Self::Absent => "absent",
            Self::Silent => "silent",
            Self::Connected => "connected",
        }
    }
}

/// Guest information reported by the agent. It is for display only, because a guest can report anything.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AgentView {
    pub state: AgentState,
    /// Version of the guest agent.
    pub version: String,
    /// Name of the operating system, such as `Debian GNU/Linux 12 (bookworm)`.
    pub system: String,
    pub host_name: String,
    pub nics: Vec<NamedNic>,
    /// Whether a thaw of the guest's file systems has gone unconfirmed for too long.
    pub is_stuck: bool,
    /// Reason why the guest's clock is still behind after a suspend.
    pub clock_problem: Option<AgentError>,
}

/// A request to the guest agent task.
enum Request {
    Freeze(oneshot::Sender<Result<Frozen, AgentError>>),
    Change(Change, oneshot::Sender<Result<(), AgentError>>),
    SetClock(oneshot::Sender<Result<(), AgentError>>),
}

/// Handle to the guest agent of one VM. The agent task ends when the last handle is dropped.
#[derive(Clone)]
pub struct GuestAgent {
    requests: mpsc::Sender<Request>,
    view: watch::Receiver<AgentView>,
}

impl GuestAgent {
    /// Spawns the task that talks to the agent over `port`. Must be called within the async runtime.
    pub fn spawn(port: Arc<impl Port>, runs: GuestRuns, limits: Limits) -> Self {
        let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
        let (views, view) = watch::channel(AgentView::default());
        tokio::spawn(task::Task::new(port, runs, limits, views).run(inbox));
        Self { requests, view }
    }

    /// Returns the latest guest information.
    pub fn view(&self) -> AgentView {
        self.view.borrow().clone()
    }

    /// Returns whether the guest agent is connected, i.e. has replied to the last command.
    pub fn is_connected(&self) -> bool {
        self.view.borrow().state == AgentState::Connected
    }

    /// Flushes and freezes the guest's file systems until the returned guard is dropped or the freeze times out.
    ///
    /// # Errors
    /// The agent is unavailable or refuses. Anything that it may have frozen is thawed again.
    pub async fn freeze(&self) -> Result<Frozen, AgentError> {
        self.ask(Request::Freeze).await
    }

    /// Applies a change inside the guest.
    ///
    /// # Errors
    /// The agent is unavailable or refuses.
    pub async fn change(&self, change: Change) -> Result<(), AgentError> {
        self.ask(|answer| Request::Change(change, answer)).await
    }

    async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T, AgentError>>) -> Request,
    ) -> Result<T, AgentError> {
        let (reply, answer) = oneshot::channel();
        // The agent task ends only when all handles are dropped, so sending fails only during shutdown.
        self.requests.send(request(reply)).await.map_err(|_| AgentError::NoPort)?;
        answer.await.map_err(|_| AgentError::NoPort)?
    }
}
