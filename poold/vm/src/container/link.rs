//! Multiplexes requests and the protocol of QEMU's guest agent over a container's agent port.
//!
//! Frames are lost when the guest changes hosts or reopens its port. A call then fails at once, and its caller repeats it.

use super::lock;
use crate::guest_agent::{Port, plain};
use guest_io::{PortFull, PortLink};
use guest_protocol::{DATA_BYTES_MAX, Frame, FrameReader, Refusal, Request, Response};
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep};

/// Maximum length of a text from the agent.
pub const TEXT_CHARS_MAX: usize = 300;

/// Time for a response, in addition to the wait that the request allows.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);

/// How long after its first missed response the agent counts as hung. A guest that is short of memory is slow.
const HUNG_AFTER: Duration = Duration::from_secs(20);

/// After parsing for this long, the reader rests as long, so that a flood of frames can't occupy a runtime thread.
const BUSY_MAX: Duration = Duration::from_millis(5);

/// Whether the guest runs in this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Presence {
    /// The guest is starting, migrating or fenced. It may soon run here or on another host.
    #[default]
    Away,
    Running,
    Paused,
    OutOfSpace,
    Ended,
}

/// Reasons why a call to the agent fails.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    #[error("it is starting, migrating or stopping; try again in a moment")]
    Away,
    #[error("it is paused; resume it with `poolctl vm resume`")]
    Paused,
    #[error("it is paused until its volumes have space again")]
    OutOfSpace,
    #[error("its agent has not answered in time")]
    Late,
    #[error("its agent does not answer; see `poolctl console log`, and restart it with `poolctl vm reboot`")]
    Hung,
    #[error("its agent has sent an invalid response")]
    Invalid,
    #[error(
        "the session has ended: the container was restarted or reverted, or the session was unused for five minutes"
    )]
    NoSession,
    #[error("{message}")]
    Refused { reason: Refusal, message: String },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct State {
    presence: Presence,
    /// Identifies the guest's current open of the port.
    opening: Option<u64>,
}

impl State {
    fn check(self) -> Result<(), CallError> {
        match self.presence {
            Presence::Running if self.opening.is_some() => Ok(()),
            Presence::Paused => Err(CallError::Paused),
            Presence::OutOfSpace => Err(CallError::OutOfSpace),
            Presence::Running | Presence::Away | Presence::Ended => Err(CallError::Away),
        }
    }
}

#[derive(Default)]
struct Calls {
    last_id: u64,
    pending: HashMap<u64, oneshot::Sender<(Response, Vec<u8>)>>,
    /// Time of the first missed response since the last one that arrived.
    silent_since: Option<Instant>,
}

/// The connection to a container's agent.
pub struct Link {
    port: Arc<PortLink>,
    state: watch::Sender<State>,
    calls: Mutex<Calls>,
    /// Unread bytes of the protocol of QEMU's guest agent, and its client's callback.
    tunnelled: Mutex<Vec<u8>>,
    listener: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Link {
    pub(super) fn spawn(port: Arc<PortLink>) -> Arc<Self> {
        // Responses to the previous host's requests may still arrive.
        let calls = Calls { last_id: RandomState::new().hash_one(0), ..Calls::default() };
        let link = Arc::new(Self {
            port,
            state: watch::Sender::default(),
            calls: Mutex::new(calls),
            tunnelled: Mutex::default(),
            listener: OnceLock::new(),
        });
        tokio::spawn(link.clone().read());
        link
    }

    pub fn set_presence(&self, presence: Presence) {
        if self.state.send_if_modified(|state| std::mem::replace(&mut state.presence, presence) != presence) {
            lock(&self.calls).silent_since = None;
        }
    }

    pub(super) fn presence(&self) -> Presence {
        self.state.borrow().presence
    }

    /// Waits until the guest runs and has its port open.
    pub(super) async fn wait_until_open(&self) {
        // The channel can't close, since `self` holds its sender.
        let _ = self.state.subscribe().wait_for(|state| state.check().is_ok()).await;
    }

    /// Returns a future that completes once the guest has stopped, resumed or reopened its port after this call.
    pub(super) fn interruption(&self) -> impl Future<Output = ()> {
        let mut state = self.state.subscribe();
        async move { state.changed().await.unwrap_or_default() }
    }

    /// Sends a request once, and returns the response with its data.
    pub(super) async fn call(
        &self,
        request: Request,
        data: Vec<u8>,
    ) -> Result<(Response, Vec<u8>), CallError> {
        let mut state = self.state.subscribe();
        state.borrow_and_update().check()?;
        let (sender, receiver) = oneshot::channel();
        let id = {
            let mut calls = lock(&self.calls);
            let id = calls.last_id.wrapping_add(1);
            calls.last_id = id;
            calls.pending.retain(|_, sender| !sender.is_closed());
            calls.pending.insert(id, sender);
            id
        };
        let limit = wait_of(&request) + RESPONSE_TIMEOUT;
        self.port
            .send(&Frame::Request { id, request, data }.encode())
            .map_err(|PortFull| self.note_silence(Instant::now()))?;
        let response = tokio::select! {
            biased;
            Ok(response) = receiver => response,
            _ = state.changed() => return Err(CallError::Away),
            () = sleep(limit) => return Err(self.note_silence(Instant::now())),
        };
        match response.0 {
            Response::Refused { reason: Refusal::NoSession, .. } => Err(CallError::NoSession),
            Response::Refused { reason, message } => {
                Err(CallError::Refused { reason, message: plain(&message, TEXT_CHARS_MAX) })
            }
            _ => Ok(response),
        }
    }

    pub(super) fn note_silence(&self, now: Instant) -> CallError {
        let since = *lock(&self.calls).silent_since.get_or_insert(now);
        if now - since < HUNG_AFTER { CallError::Late } else { CallError::Hung }
    }

    async fn read(self: Arc<Self>) {
        let changed = Arc::new(Notify::new());
        let notifier = changed.clone();
        PortLink::listen(&self.port, move || notifier.notify_one());
        let (mut reader, mut busy) = (FrameReader::default(), Duration::ZERO);
        loop {
            let (begun, opening) = (Instant::now(), self.port.session());
            reader.push(&self.port.receive()).into_iter().for_each(|frame| self.deliver(frame));
            if self.state.send_if_modified(|state| std::mem::replace(&mut state.opening, opening) != opening)
            {
                self.notify();
            }
            busy += begun.elapsed();
            if busy >= BUSY_MAX {
                sleep(std::mem::take(&mut busy)).await;
            }
            changed.notified().await;
        }
    }

    fn deliver(&self, frame: Frame) {
        match frame {
            Frame::Response { id, response, data } => {
                let mut calls = lock(&self.calls);
                if let Some(caller) = calls.pending.remove(&id) {
                    calls.silent_since = None;
                    // The caller may have given up.
                    let _ = caller.send((response, data));
                }
            }
            Frame::Agent(data) => {
                let mut unread = lock(&self.tunnelled);
                // The client resynchronises after lost bytes.
                if unread.len() < DATA_BYTES_MAX {
                    unread.extend(data);
                    self.notify();
                }
            }
            Frame::Request { .. } => {}
        }
    }

    fn notify(&self) {
        if let Some(listener) = self.listener.get() {
            listener();
        }
    }
}

fn wait_of(request: &Request) -> Duration {
    match request {
        Request::Status { wait_ms, .. }
        | Request::Console { wait_ms, .. }
        | Request::Logs { wait_ms, .. }
        | Request::Read { wait_ms, .. }
        | Request::Write { wait_ms, .. } => Duration::from_millis(*wait_ms),
        Request::Start { .. }
        | Request::StartFolder { .. }
        | Request::Close { .. }
        | Request::ReadClock
        | Request::AdjustClock { .. }
        | Request::SetHosts
        | Request::Unknown => Duration::ZERO,
    }
}

impl Port for Link {
    fn opening(&self) -> Option<u64> {
        self.port.session()
    }

    fn receive(&self) -> Vec<u8> {
        std::mem::take(&mut lock(&self.tunnelled))
    }

    fn send(&self, bytes: &[u8]) -> Result<(), PortFull> {
        self.port.send(&Frame::Agent(bytes.to_vec()).encode())
    }

    fn listen(&self, listener: Box<dyn Fn() + Send + Sync>) {
        self.listener.get_or_init(|| listener);
    }
}
