//! The guest agent: QEMU's, which distributions package, behind the machine's own port for it.
//!
//! ```text
//!  snapshot, operator, stop ──▶ [`GuestAgent`] ──▶ task ──▶ conversation ──▶ port ──▶ qemu-guest-agent
//!                                                   └──▶ [`AgentView`]: system, addresses, whether it answers
//! ```
//! - [`conversation`]: which bytes are whose answer; begins anew after each answer that did not come.
//! - [`questions`]: what is asked, and how little of an answer is kept.
//! - [`freeze`]: file systems that stand still for a snapshot, and go on whatever happens.
//! - [`clock`]: the time of day after a suspend.
//!
//! It runs in this process and not in the daemon, so that no end of a daemon leaves a guest frozen. A guest that has moved while it was
//! frozen is thawed by the process at its new host: that is the first thing that any process asks.
//!
//! What the agent says is hostile input: bounded in size and time, cut, and shown to people only. Nothing that safety depends on goes by it.
//! Absent on purpose: commands and files in the guest. Who may stop a VM need not be root in it.

mod clock;
mod conversation;
mod freeze;
mod questions;
mod task;
#[cfg(test)]
mod tests;

pub use freeze::Frozen;
pub use questions::{Change, NamedNic};

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use vmm::{PortFull, PortLink};

/// Requests that may wait for an agent: one snapshot, and a few operators.
const REQUESTS_MAX: usize = 8;

/// The stream of bytes to the agent; tests have one of their own.
pub trait Port: Send + Sync + 'static {
    /// Which opening of the port this is; none: no agent has it open.
    fn opening(&self) -> Option<u64>;
    /// Takes what came.
    fn receive(&self) -> Vec<u8>;
    /// Writes, all or nothing.
    ///
    /// # Errors
    /// The guest does not read.
    fn send(&self, bytes: &[u8]) -> Result<(), PortFull>;
    /// Has this called at each change.
    fn listen(&self, listener: Box<dyn Fn() + Send + Sync>);
}

impl Port for PortLink {
    fn opening(&self) -> Option<u64> {
        Self::opening(self)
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

/// Whether the guest executes: an operator may have paused it, or its host has no lease.
pub type GuestRuns = Box<dyn Fn() -> bool + Send + Sync>;

/// The agent can't be asked, or does not do it. What it says is cut and has no letters that disturb a terminal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AgentError {
    /// No program has the port open.
    #[error("no guest agent runs in the VM; install and start qemu-guest-agent there")]
    Absent,
    /// It does not answer in time.
    #[error("the guest agent did not answer {command} within {limit:?}; restart it in the guest")]
    Silent { command: &'static str, limit: Duration },
    /// It says no.
    #[error("the guest agent refuses {command}: {cause}{}", remedy(command, cause))]
    Refused { command: &'static str, cause: String },
    /// It says something else.
    #[error("the guest agent's answer to {command} makes no sense: {cause}")]
    Nonsense { command: &'static str, cause: String },
    /// It does not read.
    #[error("the guest agent does not read what it is asked; restart it in the guest")]
    Full,
    /// Its file systems stand still, and first of all they have to go on.
    #[error("the file systems of the guest are still frozen; try again in a moment")]
    Frozen,
    /// It stands still with its guest.
    #[error("the VM is paused; continue it first with `poolctl vm resume`")]
    Paused,
    /// The machine has none, or ends.
    #[error("the VM has booted without a port for a guest agent; reboot it with `poolctl vm reboot`")]
    NoPort,
}

/// The remedy for a refusal whose usual reason the agent does not name.
fn remedy(command: &str, cause: &str) -> &'static str {
    match command {
        // SELinux hides `~/.ssh`, so the cause may also be "File exists".
        "guest-ssh-add-authorized-keys" if cause.contains("/.ssh") => {
            "; on a guest with SELinux (Rocky, AlmaLinux, Fedora) run `setsebool -P virt_qemu_ga_manage_ssh on` there"
        }
        "guest-set-time" => {
            "; it needs /sbin/hwclock: install util-linux-extra in the guest and restart qemu-guest-agent, or use NTP"
        }
        _ => "",
    }
}

/// Times that the agent has. Tests have shorter ones.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// For an answer.
    pub answer: Duration,
    /// For the hooks of databases before a freeze.
    pub hooks: Duration,
    /// How long file systems stand still at most: Windows gives up after 10 s.
    pub frozen: Duration,
    /// Between two attempts to thaw them.
    pub thaw_interval: Duration,
    /// After which an operator has to know that they may still be frozen.
    pub alarm: Duration,
    /// Between two looks at what the guest is, at first and at last.
    pub looks: (Duration, Duration),
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            answer: Duration::from_secs(5),
            hooks: Duration::from_secs(30),
            frozen: Duration::from_secs(5),
            thaw_interval: Duration::from_secs(1),
            alarm: Duration::from_secs(10),
            looks: (Duration::from_secs(1), Duration::from_secs(30)),
        }
    }
}

/// Whether there is an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AgentState {
    /// No program has the port open.
    #[default]
    Absent,
    /// One has, and does not answer.
    Silent,
    /// It answers.
    Connected,
}

impl AgentState {
    /// As the status has it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Absent => "absent",
            Self::Silent => "silent",
            Self::Connected => "connected",
        }
    }
}

/// What is known of the guest by its agent. For people: a guest may say anything.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AgentView {
    pub state: AgentState,
    /// Of the agent.
    pub version: String,
    /// Such as `Debian GNU/Linux 12 (bookworm)`.
    pub system: String,
    pub host_name: String,
    pub nics: Vec<NamedNic>,
    /// Its file systems should go on, and it has not confirmed that for too long.
    pub is_stuck: bool,
    /// Why its clock is still behind after a suspend.
    pub clock_problem: Option<AgentError>,
}

/// What others want of the agent.
enum Request {
    Freeze(oneshot::Sender<Result<Frozen, AgentError>>),
    Change(Change, oneshot::Sender<Result<(), AgentError>>),
    SetClock(oneshot::Sender<Result<(), AgentError>>),
}

/// Handle of the agent of one machine; its task ends with the last one.
#[derive(Clone)]
pub struct GuestAgent {
    requests: mpsc::Sender<Request>,
    view: watch::Receiver<AgentView>,
}

impl GuestAgent {
    /// Follows the agent at the other end of a port. Must be called within the runtime.
    pub fn spawn(port: Arc<impl Port>, runs: GuestRuns, limits: Limits) -> Self {
        let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
        let (views, view) = watch::channel(AgentView::default());
        tokio::spawn(task::Task::new(port, runs, limits, views).run(inbox));
        Self { requests, view }
    }

    /// What is known now.
    pub fn view(&self) -> AgentView {
        self.view.borrow().clone()
    }

    /// Whether it answered when it was last asked.
    pub fn is_connected(&self) -> bool {
        self.view.borrow().state == AgentState::Connected
    }

    /// Has the guest write everything down and its file systems stand still, until the answer is dropped or the time for it is over.
    ///
    /// # Errors
    /// It can't, or does not: nothing is frozen then, or will be for long.
    pub async fn freeze(&self) -> Result<Frozen, AgentError> {
        self.ask(Request::Freeze).await
    }

    /// Changes something in the guest.
    ///
    /// # Errors
    /// It does not do it.
    pub async fn change(&self, change: Change) -> Result<(), AgentError> {
        self.ask(|answer| Request::Change(change, answer)).await
    }

    async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T, AgentError>>) -> Request,
    ) -> Result<T, AgentError> {
        let (reply, answer) = oneshot::channel();
        // The task ends with its handles alone.
        self.requests.send(request(reply)).await.map_err(|_| AgentError::NoPort)?;
        answer.await.map_err(|_| AgentError::NoPort)?
    }
}
