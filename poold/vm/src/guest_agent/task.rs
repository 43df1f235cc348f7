//! The task that talks to the guest agent, one command at a time.

use super::commands::{self, Change, HostName, Info, Interface, System};
use super::freeze::{FreezeState, Frozen};
use super::protocol::{ANSWER_BYTES_MAX, AgentInput, Conversation};
use super::{AgentError, AgentState, AgentView, GuestRuns, Limits, Port, Request};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// Guest agent command that resynchronises the stream of requests and replies.
const SYNCHRONISE: &str = "guest-sync-delimited";
const FREEZE: &str = "guest-fsfreeze-freeze";
const THAW: &str = "guest-fsfreeze-thaw";
const STATUS: &str = "guest-fsfreeze-status";

/// The guest's clock counts as correct within this many nanoseconds of the host's. The margin allows for a reply that
/// takes 5 s.
const CLOCK_TOLERANCE_NS: u64 = 10_000_000_000;

fn unix_ns() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_nanos()).unwrap_or(i64::MAX)
}

/// Whether any [`GuestAgent`](super::GuestAgent) handle still exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Handles {
    There,
    Gone,
}

/// State of the task that serves one VM's guest agent.
pub struct Task<P> {
    port: Arc<P>,
    runs: GuestRuns,
    news: Arc<Notify>,
    limits: Limits,
    view: watch::Sender<AgentView>,
    talk: Conversation,
    /// Number that changes each time the guest opens the agent's port, as of the current conversation; `None` while the
    /// port is closed.
    opening: Option<u64>,
    freeze_state: FreezeState,
    next_poll: Instant,
    poll_interval: Duration,
}

impl<P: Port> Task<P> {
    pub fn new(port: Arc<P>, runs: GuestRuns, limits: Limits, view: watch::Sender<AgentView>) -> Self {
        let news = Arc::new(Notify::new());
        let told = news.clone();
        port.listen(Box::new(move || told.notify_one()));
        Self {
            port,
            runs,
            news,
            limits,
            view,
            talk: Conversation::default(),
            opening: None,
            freeze_state: FreezeState::Unknown,
            next_poll: Instant::now(),
            poll_interval: limits.poll_intervals.0,
        }
    }

    /// Serves requests and polls the agent until all handles are dropped.
    pub async fn run(mut self, mut inbox: mpsc::Receiver<Request>) {
        loop {
            self.follow_port();
            if self.freeze_state == FreezeState::Frozen {
                match self.thaw(&mut inbox).await {
                    Handles::There => continue,
                    Handles::Gone => return,
                }
            }
            tokio::select! {
                request = inbox.recv() => match request {
                    Some(Request::Freeze(answer)) => self.freeze(answer).await,
                    // Ignore send errors: the requester has gone away.
                    Some(Request::Change(change, answer)) => drop(answer.send(self.change(&change).await)),
                    Some(Request::SetClock(answer)) => drop(answer.send(self.set_clock().await)),
                    None => return,
                },
                () = self.news.notified() => {}
                () = sleep_until(self.next_poll), if self.opening.is_some() => self.poll_agent().await,
            }
        }
    }

    /// Resets the guest agent's protocol state if the guest has closed or reopened the port.
    fn follow_port(&mut self) {
        let opening = self.port.opening();
        if opening == self.opening {
            return;
        }
        self.opening = opening;
        self.talk.lose();
        if self.freeze_state == FreezeState::Thawed {
            self.freeze_state = FreezeState::Unknown;
        }
        (self.next_poll, self.poll_interval) = (Instant::now(), self.limits.poll_intervals.0);
        if opening.is_none() {
            self.view.send_modify(|view| {
                let (is_stuck, clock_problem) = (view.is_stuck, view.clock_problem.take());
                *view = AgentView { is_stuck, clock_problem, ..AgentView::default() };
            });
        }
    }

    /// Polls the agent for guest information, after first checking whether a previous host left the file systems
    /// frozen.
    async fn poll_agent(&mut self) {
        if self.freeze_state == FreezeState::Unknown {
            self.freeze_state = match self.ask::<String>(STATUS, &json!({}), self.limits.answer).await {
                Ok(status) if status == "frozen" => FreezeState::Frozen,
                // An agent that refuses the freeze status query can't freeze file systems at all, so they are thawed.
                Ok(_) | Err(AgentError::Refused { .. }) => FreezeState::Thawed,
                Err(_) => FreezeState::Unknown,
            };
        }
        // Don't poll a paused guest: its silence would be blamed on the agent.
        if self.freeze_state == FreezeState::Thawed && (self.runs)() {
            self.refresh_guest_info().await;
            if self.view.borrow().clock_problem.is_some() && self.set_clock().await.is_ok() {
                tracing::info!("the guest's clock is synchronised again");
            }
        }
        self.next_poll = Instant::now() + self.poll_interval;
        self.poll_interval = (self.poll_interval * 2).min(self.limits.poll_intervals.1);
    }

    /// Queries the guest agent for the guest's details. `guest-info` is sent even to an unresponsive agent, to detect
    /// its recovery.
    async fn refresh_guest_info(&mut self) {
        if let Ok(info) = self.ask::<Info>("guest-info", &json!({}), self.limits.answer).await {
            self.view.send_modify(|view| view.version = commands::name(&info.version));
        }
        if let Some(system) = self.query_optional::<System>("guest-get-osinfo").await {
            self.view.send_modify(|view| view.system = commands::name(&system.name));
        }
        if let Some(host) = self.query_optional::<HostName>("guest-get-host-name").await {
            self.view.send_modify(|view| view.host_name = commands::name(&host.name));
        }
        if let Some(interfaces) = self.query_optional::<Vec<Interface>>("guest-network-get-interfaces").await
        {
            self.view.send_modify(|view| view.nics = commands::nics(interfaces));
        }
    }

    /// Runs a query that some guest agents don't support. An unresponsive agent is skipped until the next poll.
    async fn query_optional<T: DeserializeOwned>(&mut self, command: &'static str) -> Option<T> {
        if self.view.borrow().state == AgentState::Silent {
            return None;
        }
        self.ask(command, &json!({}), self.limits.answer).await.ok()
    }

    async fn freeze(&mut self, answer: oneshot::Sender<Result<Frozen, AgentError>>) {
        // Synchronise with the guest agent first; if that fails, nothing is frozen and no thaw is needed.
        let listens = self.synchronise().await;
        self.note(&listens);
        let asked = match listens {
            Ok(()) => {
                self.freeze_state = FreezeState::Frozen;
                self.ask::<i64>(FREEZE, &json!({}), self.limits.hooks).await
            }
            Err(error) => Err(error),
        };
        let refused = match asked {
            Ok(1..) => {
                let (frozen, is_released) = Frozen::new();
                if answer.send(Ok(frozen)).is_ok() {
                    // Keep the guest's file systems frozen until the requester drops its guard or the time limit
                    // expires.
                    let _ = timeout(self.limits.frozen, is_released).await;
                }
                return;
            }
            Ok(_) => {
                AgentError::Refused { command: FREEZE, cause: "there is no file system to freeze".to_owned() }
            }
            Err(error) => error,
        };
        // Ignore a send error, which only means that the requester of the freeze has gone away.
        let _ = answer.send(Err(refused));
    }

    /// Thaws the guest's file systems, retrying until the guest agent confirms it.
    async fn thaw(&mut self, inbox: &mut mpsc::Receiver<Request>) -> Handles {
        let mut begun = Instant::now();
        loop {
            self.follow_port();
            if self.has_thawed().await {
                self.freeze_state = FreezeState::Thawed;
                self.view.send_modify(|view| view.is_stuck = false);
                return Handles::There;
            }
            // Restart the timer for the stuck-freeze alert while the guest is paused, because its agent can't confirm a
            // thaw then.
            if !(self.runs)() {
                begun = Instant::now();
            }
            if begun.elapsed() >= self.limits.alarm && !self.view.borrow().is_stuck {
                tracing::warn!(
                    "the guest's file systems may still be frozen: its agent does not confirm a thaw"
                );
                self.view.send_modify(|view| view.is_stuck = true);
            }
            let next = Instant::now() + self.limits.thaw_interval;
            while let Ok(request) = timeout_at(next, inbox.recv()).await {
                // Until the next thaw attempt, reject all requests for the guest agent, since the guest may still be
                // frozen. Send errors are ignored: they only mean that the requester is gone.
                match request {
                    Some(Request::Freeze(answer)) => drop(answer.send(Err(AgentError::Frozen))),
                    Some(Request::Change(_, answer) | Request::SetClock(answer)) => {
                        drop(answer.send(Err(AgentError::Frozen)))
                    }
                    None => return Handles::Gone,
                }
            }
        }
    }

    async fn has_thawed(&mut self) -> bool {
        match self.ask::<i64>(THAW, &json!({}), self.limits.answer).await {
            Ok(_) => true,
            // A refused thaw means that nothing is frozen or that thawing failed; query the freeze status to tell
            // which.
            Err(AgentError::Refused { .. }) => {
                let status = self.ask::<String>(STATUS, &json!({}), self.limits.answer).await;
                matches!(&status, Ok(status) if status != "frozen")
                    || matches!(status, Err(AgentError::Refused { .. }))
            }
            Err(_) => false,
        }
    }

    async fn change(&mut self, change: &Change) -> Result<(), AgentError> {
        let command = change.command();
        let done = self.ask::<IgnoredAny>(command, &change.arguments(), self.limits.answer).await;
        match done {
            Ok(_) => Ok(()),
            // Treat a missing reply as success for a shutdown command, which the agent never answers.
            Err(AgentError::Silent { command: unanswered, .. })
                if !change.is_answered() && unanswered == command =>
            {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Sets the guest's clock through the agent. If the agent refuses and the clock is wrong, publishes that as
    /// `clock_problem`.
    async fn set_clock(&mut self) -> Result<(), AgentError> {
        let problem = match self.change(&Change::Time { ns: unix_ns() }).await {
            Ok(()) => None,
            // The agent refused to set the time, but the guest's clock may be right anyway: the agent also fails if it
            // can't set just the hardware clock, and NTP may have corrected the time. Record a problem only if the
            // clock is wrong.
            Err(refusal @ AgentError::Refused { .. }) => {
                let time = self.query_optional::<i64>("guest-get-time").await;
                time.is_none_or(|ns| ns.abs_diff(unix_ns()) > CLOCK_TOLERANCE_NS).then_some(refusal)
            }
            Err(error) => return Err(error),
        };
        self.view.send_modify(|view| view.clock_problem.clone_from(&problem));
        problem.map_or(Ok(()), Err)
    }

    /// Sends a command, parses the reply, and updates the agent's connection state.
    async fn ask<T: DeserializeOwned>(
        &mut self,
        command: &'static str,
        arguments: &Value,
        limit: Duration,
    ) -> Result<T, AgentError> {
        let line = self.line(command, arguments, limit).await;
        let answer = line.and_then(|line| commands::read(command, &line));
        self.note(&answer);
        answer
    }

    fn note<T>(&self, answer: &Result<T, AgentError>) {
        let state = match answer {
            Ok(_) | Err(AgentError::Refused { .. }) => AgentState::Connected,
            Err(AgentError::Absent) => AgentState::Absent,
            Err(_) => AgentState::Silent,
        };
        self.view.send_if_modified(|view| std::mem::replace(&mut view.state, state) != state);
    }

    async fn line(
        &mut self,
        command: &'static str,
        arguments: &Value,
        limit: Duration,
    ) -> Result<Vec<u8>, AgentError> {
        self.synchronise().await?;
        let question = self.talk.ask(command, arguments);
        match self.exchange(command, &question, limit).await? {
            AgentInput::Line(line) => Ok(line),
            AgentInput::Synchronised | AgentInput::TooLong => {
                let cause = format!("it is longer than {ANSWER_BYTES_MAX} bytes");
                Err(AgentError::Nonsense { command, cause })
            }
        }
    }

    /// Resynchronises the connection to the guest agent, unless requests and replies are known to be in step.
    async fn synchronise(&mut self) -> Result<(), AgentError> {
        self.follow_port();
        // Input that arrived while no command was pending means that the guest agent's replies no longer line up with
        // commands.
        if !self.port.receive().is_empty() {
            self.talk.lose();
        }
        if self.talk.is_idle() {
            return Ok(());
        }
        let begin = self.talk.begin();
        self.exchange(SYNCHRONISE, &begin, self.limits.answer).await.map(drop)
    }

    /// Sends `bytes` and waits for the next complete reply. After a failure the stream must be resynchronised.
    async fn exchange(
        &mut self,
        command: &'static str,
        bytes: &[u8],
        limit: Duration,
    ) -> Result<AgentInput, AgentError> {
        let deadline = Instant::now() + limit;
        let heard = self.send_and_receive(bytes, deadline).await;
        if heard.is_err() {
            self.talk.lose();
        }
        heard.map_err(|error| error.unwrap_or(AgentError::Silent { command, limit }))
    }

    /// Sends `bytes` to the guest agent and waits for its reply. `Err(None)` means that no usable reply arrived in
    /// time.
    async fn send_and_receive(
        &mut self,
        bytes: &[u8],
        deadline: Instant,
    ) -> Result<AgentInput, Option<AgentError>> {
        if self.opening.is_none() {
            return Err(Some(AgentError::Absent));
        }
        self.port.send(bytes).map_err(|_| AgentError::Full)?;
        // Limit the bytes read, so that an agent that sends endlessly can't keep this loop running.
        let mut left = 2 * ANSWER_BYTES_MAX;
        while left > 0 {
            if self.port.opening() != self.opening {
                return Err(Some(AgentError::Absent));
            }
            let received = self.port.receive();
            left = left.saturating_sub(received.len());
            if let Some(heard) = self.talk.parse_input(&received) {
                return Ok(heard);
            }
            if timeout_at(deadline, self.news.notified()).await.is_err() {
                return Err(None);
            }
        }
        Err(None)
    }
}
