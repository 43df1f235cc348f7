//! The task that speaks with the agent: one question after the other.

use super::conversation::{ANSWER_BYTES_MAX, Conversation, Heard};
use super::freeze::{Files, Frozen};
use super::questions::{self, Change, HostName, Info, Interface, System};
use super::{AgentError, AgentState, AgentView, GuestRuns, Limits, Port, Request};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// By which both ends begin anew.
const SYNCHRONISE: &str = "guest-sync-delimited";
const FREEZE: &str = "guest-fsfreeze-freeze";
const THAW: &str = "guest-fsfreeze-thaw";
const STATUS: &str = "guest-fsfreeze-status";

/// A guest's clock within this many nanoseconds of the host's counts as set: an answer may take 5 s.
const CLOCK_TOLERANCE_NS: u64 = 10_000_000_000;

fn unix_ns() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_nanos()).unwrap_or(i64::MAX)
}

/// Whether the handles are still there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Handles {
    There,
    Gone,
}

/// The task of one machine's agent.
pub struct Task<P> {
    port: Arc<P>,
    runs: GuestRuns,
    news: Arc<Notify>,
    limits: Limits,
    view: watch::Sender<AgentView>,
    talk: Conversation,
    /// Of the port, to which the conversation belongs.
    opening: Option<u64>,
    files: Files,
    next_look: Instant,
    look_interval: Duration,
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
            files: Files::Unknown,
            next_look: Instant::now(),
            look_interval: limits.looks.0,
        }
    }

    /// Until nobody has a handle any more.
    pub async fn run(mut self, mut inbox: mpsc::Receiver<Request>) {
        loop {
            self.follow_port();
            if self.files == Files::Standing {
                match self.thaw(&mut inbox).await {
                    Handles::There => continue,
                    Handles::Gone => return,
                }
            }
            tokio::select! {
                request = inbox.recv() => match request {
                    Some(Request::Freeze(answer)) => self.freeze(answer).await,
                    // Whoever has gone does not want to know.
                    Some(Request::Change(change, answer)) => drop(answer.send(self.change(&change).await)),
                    Some(Request::SetClock(answer)) => drop(answer.send(self.set_clock().await)),
                    None => return,
                },
                () = self.news.notified() => {}
                () = sleep_until(self.next_look), if self.opening.is_some() => self.look().await,
            }
        }
    }

    /// Notices that another program has the port open, or none.
    fn follow_port(&mut self) {
        let opening = self.port.opening();
        if opening == self.opening {
            return;
        }
        self.opening = opening;
        self.talk.lose();
        if self.files == Files::Going {
            self.files = Files::Unknown;
        }
        (self.next_look, self.look_interval) = (Instant::now(), self.limits.looks.0);
        if opening.is_none() {
            self.view.send_modify(|view| {
                let (is_stuck, clock_problem) = (view.is_stuck, view.clock_problem.take());
                *view = AgentView { is_stuck, clock_problem, ..AgentView::default() };
            });
        }
    }

    /// What the guest is. First of all whether it stands still since it was elsewhere.
    async fn look(&mut self) {
        if self.files == Files::Unknown {
            self.files = match self.ask::<String>(STATUS, &json!({}), self.limits.answer).await {
                Ok(status) if status == "frozen" => Files::Standing,
                // Some can't freeze any.
                Ok(_) | Err(AgentError::Refused { .. }) => Files::Going,
                Err(_) => Files::Unknown,
            };
        }
        // A guest that stands still says nothing, which is no fault of its agent.
        if self.files == Files::Going && (self.runs)() {
            self.look_around().await;
            if self.view.borrow().clock_problem.is_some() && self.set_clock().await.is_ok() {
                tracing::info!("the guest's clock is right again");
            }
        }
        self.next_look = Instant::now() + self.look_interval;
        self.look_interval = (self.look_interval * 2).min(self.limits.looks.1);
    }

    /// One that was silent is asked the first question, too: it may answer again.
    async fn look_around(&mut self) {
        if let Ok(info) = self.ask::<Info>("guest-info", &json!({}), self.limits.answer).await {
            self.view.send_modify(|view| view.version = questions::name(&info.version));
        }
        if let Some(system) = self.fact::<System>("guest-get-osinfo").await {
            self.view.send_modify(|view| view.system = questions::name(&system.name));
        }
        if let Some(host) = self.fact::<HostName>("guest-get-host-name").await {
            self.view.send_modify(|view| view.host_name = questions::name(&host.name));
        }
        if let Some(interfaces) = self.fact::<Vec<Interface>>("guest-network-get-interfaces").await {
            self.view.send_modify(|view| view.nics = questions::nics(interfaces));
        }
    }

    /// Something that some agents can't say. One that has fallen silent is not asked for more before the next look.
    async fn fact<T: DeserializeOwned>(&mut self, command: &'static str) -> Option<T> {
        if self.view.borrow().state == AgentState::Silent {
            return None;
        }
        self.ask(command, &json!({}), self.limits.answer).await.ok()
    }

    async fn freeze(&mut self, answer: oneshot::Sender<Result<Frozen, AgentError>>) {
        // One that does not even listen has frozen nothing.
        let listens = self.synchronise().await;
        self.note(&listens);
        let asked = match listens {
            Ok(()) => {
                self.files = Files::Standing;
                self.ask::<i64>(FREEZE, &json!({}), self.limits.hooks).await
            }
            Err(error) => Err(error),
        };
        let refused = match asked {
            Ok(1..) => {
                let (frozen, is_released) = Frozen::new();
                if answer.send(Ok(frozen)).is_ok() {
                    // Either is its end.
                    let _ = timeout(self.limits.frozen, is_released).await;
                }
                return;
            }
            Ok(_) => {
                AgentError::Refused { command: FREEZE, cause: "there is no file system to freeze".to_owned() }
            }
            Err(error) => error,
        };
        // Whoever has gone does not want to know.
        let _ = answer.send(Err(refused));
    }

    /// Has the file systems go on, for as long as it takes.
    async fn thaw(&mut self, inbox: &mut mpsc::Receiver<Request>) -> Handles {
        let mut begun = Instant::now();
        loop {
            self.follow_port();
            if self.has_thawed().await {
                self.files = Files::Going;
                self.view.send_modify(|view| view.is_stuck = false);
                return Handles::There;
            }
            // Its agent can confirm nothing before the guest goes on.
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
                // Whoever has gone does not want to know.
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
            // It has nothing to thaw, or can't.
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
            // A guest that goes down says nothing more.
            Err(AgentError::Silent { command: unanswered, .. })
                if !change.is_answered() && unanswered == command =>
            {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Sets the guest's clock, and notes in the view if the agent refuses and the clock is wrong.
    async fn set_clock(&mut self) -> Result<(), AgentError> {
        let problem = match self.change(&Change::Time { ns: unix_ns() }).await {
            Ok(()) => None,
            // The agent also reports an error if only the hardware clock could not be set, and NTP may have been faster.
            Err(refusal @ AgentError::Refused { .. }) => {
                let time = self.fact::<i64>("guest-get-time").await;
                time.is_none_or(|ns| ns.abs_diff(unix_ns()) > CLOCK_TOLERANCE_NS).then_some(refusal)
            }
            Err(error) => return Err(error),
        };
        self.view.send_modify(|view| view.clock_problem.clone_from(&problem));
        problem.map_or(Ok(()), Err)
    }

    /// Asks, and notes whether the agent answers.
    async fn ask<T: DeserializeOwned>(
        &mut self,
        command: &'static str,
        arguments: &Value,
        limit: Duration,
    ) -> Result<T, AgentError> {
        let line = self.line(command, arguments, limit).await;
        let answer = line.and_then(|line| questions::read(command, &line));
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
            Heard::Line(line) => Ok(line),
            Heard::Synchronised | Heard::TooLong => {
                let cause = format!("it is longer than {ANSWER_BYTES_MAX} bytes");
                Err(AgentError::Nonsense { command, cause })
            }
        }
    }

    /// Begins anew, unless the next answer is sure to be that to the next question.
    async fn synchronise(&mut self) -> Result<(), AgentError> {
        self.follow_port();
        // What came unasked answers nothing.
        if !self.port.receive().is_empty() {
            self.talk.lose();
        }
        if self.talk.is_idle() {
            return Ok(());
        }
        let begin = self.talk.begin();
        self.exchange(SYNCHRONISE, &begin, self.limits.answer).await.map(drop)
    }

    /// Sends something and waits for the next news. After a failure the conversation has to begin anew.
    async fn exchange(
        &mut self,
        command: &'static str,
        bytes: &[u8],
        limit: Duration,
    ) -> Result<Heard, AgentError> {
        let deadline = Instant::now() + limit;
        let heard = self.send_and_hear(bytes, deadline).await;
        if heard.is_err() {
            self.talk.lose();
        }
        heard.map_err(|error| error.unwrap_or(AgentError::Silent { command, limit }))
    }

    /// An error of none: nothing of use has come in time.
    async fn send_and_hear(&mut self, bytes: &[u8], deadline: Instant) -> Result<Heard, Option<AgentError>> {
        if self.opening.is_none() {
            return Err(Some(AgentError::Absent));
        }
        self.port.send(bytes).map_err(|_| AgentError::Full)?;
        // One that never ends what it says is not listened to for ever.
        let mut left = 2 * ANSWER_BYTES_MAX;
        while left > 0 {
            if self.port.opening() != self.opening {
                return Err(Some(AgentError::Absent));
            }
            let received = self.port.receive();
            left = left.saturating_sub(received.len());
            if let Some(heard) = self.talk.hear(&received) {
                return Ok(heard);
            }
            if timeout_at(deadline, self.news.notified()).await.is_err() {
                return Err(None);
            }
        }
        Err(None)
    }
}
