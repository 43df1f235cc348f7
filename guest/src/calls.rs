//! Answers the host's requests. Since all are idempotent, a long poll is simply evaluated again in each turn of the loop.

use crate::machine::clock::Clock;
use crate::standby::Standby;
use crate::streams::log::Log;
use crate::streams::port::Port;
use crate::streams::session::Session;
use crate::wait::Wait;
use guest_protocol::{
    Exec, Frame, Output, ProcessState, Refusal, Request, Response, Settings, Status, WAIT_MS_MAX,
};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Bounds the memory of the sessions' windows to 64 MiB.
const SESSIONS_MAX: usize = 64;

/// Beyond these limits, a new request is answered without waiting.
const WAITING_MAX: usize = 1024;
const WAITING_BYTES_MAX: usize = 4 << 20;

/// A process that has been restarted repeatedly accepts sessions only after this time, since they would end with it.
const PROBATION: Duration = Duration::from_secs(1);

type Answer = (Response, Vec<u8>);

pub struct Calls<'a> {
    settings: &'a Settings,
    standby: Option<Standby>,
    pub log: Log,
    /// The latest lines of `/etc/hosts` for other VMs.
    pub hosts: Rc<String>,
    clock: Clock,
    sessions: BTreeMap<String, Session>,
    waiting: Vec<Call>,
    /// The container's first process, while it runs.
    init: Option<Pid>,
    /// The end of that process's [`PROBATION`].
    probation_end: Option<Instant>,
    status: Status,
    is_status_delivered: bool,
}

struct Call {
    id: u64,
    request: Request,
    data: Vec<u8>,
    deadline: Instant,
}

impl<'a> Calls<'a> {
    pub fn new(settings: &'a Settings, log: Log, clock: Clock) -> Self {
        let (sessions, waiting, status) = Default::default();
        Self {
            settings,
            standby: None,
            log,
            hosts: Rc::new(settings.hosts.clone()),
            clock,
            sessions,
            waiting,
            init: None,
            probation_end: None,
            status,
            is_status_delivered: false,
        }
    }

    pub fn publish(&mut self, now: Instant, status: Status, init: Option<Pid>) {
        if std::mem::replace(&mut self.init, init) != init {
            self.probation_end = (init.is_some() && status.restarts > 1).then(|| now + PROBATION);
        }
        self.probation_end.take_if(|end| now >= *end);
        let is_needed = match status.process {
            ProcessState::Running => !self.sessions.is_empty() || self.probation_end.is_some(),
            other => other == ProcessState::Restarting,
        };
        if let Some(mut standby) = self.standby.take_if(|_| !is_needed)
            && standby.init().is_ok()
        {
            crate::child::signal(standby.pid, libc::SIGKILL);
        }
        let status = Status { revision: self.status.revision, ..status };
        if status != self.status {
            self.status = Status { revision: status.revision + 1, ..status };
            self.is_status_delivered = false;
        }
    }

    /// Returns whether the host and its clients have fetched everything.
    pub fn is_delivered(&self) -> bool {
        self.is_status_delivered && self.log.is_delivered() && self.sessions.is_empty()
    }

    pub fn has_sessions(&self) -> bool {
        !self.sessions.is_empty()
    }

    pub fn reaped(&mut self, now: Instant, pid: Pid, code: u32) {
        self.standby.take_if(|standby| standby.pid == pid && standby.init().is_ok());
        self.sessions.values_mut().for_each(|session| session.reaped(now, pid, code));
    }

    pub fn watch<'w>(&'w self, wait: &mut Wait<'w>, port: &Port) {
        self.log.watch(wait);
        wait.until(self.probation_end);
        self.sessions.values().for_each(|session| session.watch(wait));
        if !port.is_congested() {
            wait.until(self.waiting.iter().map(|call| call.deadline));
        }
    }

    pub fn accept(&mut self, now: Instant, id: u64, request: Request, data: Vec<u8>) {
        // The supervisor must see the lines in this turn of the loop, and it runs before the calls are answered.
        if request == Request::SetHosts {
            self.hosts = Rc::new(String::from_utf8_lossy(&data).into_owned());
        }
        let bytes: usize = self.waiting.iter().map(|call| call.data.len()).sum();
        let wait_ms = match request {
            _ if self.waiting.len() >= WAITING_MAX || bytes + data.len() > WAITING_BYTES_MAX => 0,
            Request::Status { wait_ms, .. }
            | Request::Console { wait_ms, .. }
            | Request::Logs { wait_ms, .. }
            | Request::Read { wait_ms, .. }
            | Request::Write { wait_ms, .. } => wait_ms.min(WAIT_MS_MAX),
            Request::Start { .. }
            | Request::StartFolder { .. }
            | Request::Close { .. }
            | Request::ReadClock
            | Request::AdjustClock { .. }
            | Request::SetHosts
            | Request::Unknown => 0,
        };
        self.waiting.push(Call { id, request, data, deadline: now + Duration::from_millis(wait_ms) });
    }

    /// Moves the sessions' data, and answers each call that has news or is due.
    pub fn advance(&mut self, now: Instant, port: &mut Port) {
        self.sessions.retain(|_, session| !session.is_abandoned(now));
        self.sessions.values_mut().for_each(|session| session.advance(now));
        // One call can unblock an earlier one, such as a write that has overtaken its predecessor.
        let mut count = 0;
        while count != self.waiting.len() {
            count = self.waiting.len();
            for mut call in std::mem::take(&mut self.waiting) {
                match if port.is_congested() { None } else { self.answer(now, &mut call) } {
                    Some((response, data)) => port.send(&Frame::Response { id: call.id, response, data }),
                    None => self.waiting.push(call),
                }
            }
        }
    }

    fn answer(&mut self, now: Instant, call: &mut Call) -> Option<Answer> {
        let is_due = now >= call.deadline;
        let is_ready = |(output, data): &(Output, Vec<u8>)| is_due || output.ended || !data.is_empty();
        let no_session = || Some(refuse(Refusal::NoSession, "the session has ended"));
        let (output, data) = match &mut call.request {
            Request::Status { known, .. } => {
                let is_known = known.as_ref().is_some_and(|known| known.revision == self.status.revision);
                self.is_status_delivered |= is_known;
                return (is_due || !is_known).then(|| (Response::Status(self.status.clone()), Vec::new()));
            }
            Request::Console { offset, .. } => {
                Some(self.log.read_console(*offset)).filter(|(_, data)| is_due || !data.is_empty())?
            }
            Request::Logs { boot, offset, wait_ms } => {
                let (output, data) = Some(self.log.read(boot, *offset)).filter(is_ready)?;
                if *wait_ms > 0 {
                    self.log.follow(now, &output, data.len());
                }
                (output, data)
            }
            Request::Start { session, exec } => return Some(self.start(now, session, exec)),
            Request::StartFolder { session, path } => return Some(self.start_folder(now, session, path)),
            Request::Read { session, offset, .. } => {
                let Some(session) = self.sessions.get_mut(session) else { return no_session() };
                match session.read(now, *offset) {
                    None => {
                        return Some(refuse(
                            Refusal::Invalid,
                            "the offset is outside the unacknowledged output",
                        ));
                    }
                    read => read.filter(is_ready)?,
                }
            }
            Request::Write { session, offset, end, resize, .. } => {
                let Some(session) = self.sessions.get_mut(session) else { return no_session() };
                if let Some(size) = resize.take() {
                    session.resize(size);
                }
                let next_offset = session.write(now, *offset, &call.data);
                let wanted = offset.saturating_add(call.data.len() as u64);
                if *end && next_offset == wanted {
                    session.end_input();
                }
                return (is_due || next_offset >= wanted)
                    .then(|| (Response::Written { next_offset }, Vec::new()));
            }
            Request::Close { session } => {
                self.sessions.remove(session);
                return Some((Response::Done, Vec::new()));
            }
            Request::ReadClock => return Some((Response::Clock { time_ns: self.clock.read() }, Vec::new())),
            Request::AdjustClock { time_ns, offset_ns } => {
                return Some(conclude(self.clock.adjust(*time_ns, *offset_ns)));
            }
            Request::SetHosts => return Some((Response::Done, Vec::new())),
            Request::Unknown => {
                return Some(refuse(
                    Refusal::Unsupported,
                    "the container's agent is too old: restart the container",
                ));
            }
        };
        Some((Response::Output(output), data))
    }

    /// Returns the process whose namespaces a new session enters.
    fn entrance(&mut self) -> anyhow::Result<Option<Pid>> {
        if self.status.process != ProcessState::Restarting {
            return Ok(self.init.filter(|_| self.probation_end.is_none()));
        }
        match &mut self.standby {
            Some(standby) => standby.init(),
            none => none.insert(Standby::start(self.settings)?).init(),
        }
    }

    fn start(&mut self, now: Instant, name: &str, exec: &Exec) -> Answer {
        let init = match self.entrance() {
            Ok(init) => init,
            Err(error) => return refuse(Refusal::Failed, &format!("{error:#}")),
        };
        let init = init.ok_or_else(|| match self.status.process {
            ProcessState::Starting | ProcessState::Restarting | ProcessState::Running => {
                refuse(Refusal::Starting, "the container is still starting")
            }
            _ => refuse(Refusal::NotRunning, "the container's process is not running: see its logs"),
        });
        let process = &self.settings.process;
        self.open(name, || Session::start(now, init?, process, exec).map_err(|error| conclude(Err(error))))
    }

    fn start_folder(&mut self, now: Instant, name: &str, path: &str) -> Answer {
        match self.settings.mounts.iter().position(|mount| mount.path == path).filter(|_| self.status.mounted)
        {
            Some(index) => {
                self.open(name, || Session::start_folder(now, index).map_err(|error| conclude(Err(error))))
            }
            None => refuse(Refusal::NotRunning, "the volume is not mounted: see the container's logs"),
        }
    }

    /// Adds the session that `start` returns, unless one of that name exists.
    fn open(&mut self, name: &str, start: impl FnOnce() -> Result<Session, Answer>) -> Answer {
        if !self.sessions.contains_key(name) {
            if self.sessions.len() >= SESSIONS_MAX {
                let message = format!("the container has {SESSIONS_MAX} open sessions: end one");
                return refuse(Refusal::Exhausted, &message);
            }
            match start() {
                Ok(session) => drop(self.sessions.insert(name.to_owned(), session)),
                Err(refusal) => return refusal,
            }
        }
        (Response::Done, Vec::new())
    }
}

fn conclude(result: anyhow::Result<()>) -> Answer {
    match result {
        Ok(()) => (Response::Done, Vec::new()),
        Err(error) => refuse(Refusal::Failed, &format!("{error:#}")),
    }
}

fn refuse(reason: Refusal, message: &str) -> Answer {
    (Response::Refused { reason, message: message.to_owned() }, Vec::new())
}
