//! Client for the agent of a container.
//!
//! ```text
//!  ExecService ──▶ calls ───────┐
//!  status, console ◀── polls ───┼──▶ link ── frames on the agent port ──▶ the agent
//!  guest_agent ─────────────────┘
//! ```
//! - [`link`]: sends requests in frames, and matches the responses.
//! - [`calls`]: converts the calls of `ExecService`.
//! - [`follow`]: sends the host's time and the names of other VMs.
//! - [`log`]: a copy of the container's output, for when its agent can't answer.
//!
//! The agent keeps all state, so a migration's target simply asks again. All of its responses are untrusted.

mod calls;
mod follow;
mod link;
mod log;
#[cfg(test)]
mod tests;

pub use link::Presence;

use crate::guest_agent::plain;
use guest_io::{ConsoleRing, PortLink};
use guest_protocol::{DATA_BYTES_MAX, ProcessState, Request, Response};
use link::{CallError, Link, TEXT_CHARS_MAX};
use log::Log;
use proto::{limits::CONSOLE_RING_BYTES, v1};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::sleep;

/// Duration of the long polls for status and output, and thus how rarely they wake an idle guest.
const POLL_WAIT_MS: u64 = 60_000;

/// Minimum interval between two polls, which bounds the work for an agent that answers at once.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Interval between attempts after a failed poll.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Number of requests that fetch the whole log, with a margin for responses that are not full.
const FETCHES_MAX: usize = 8 * CONSOLE_RING_BYTES / DATA_BYTES_MAX;

/// Limits on the reported file systems, which end up in the pool's state.
const MOUNTS_MAX: usize = 16;
const PATH_BYTES_MAX: usize = 512;

/// The host side of one container's agent.
pub struct Container {
    pub link: Arc<Link>,
    status: Mutex<Option<v1::ContainerStatus>>,
    log: Mutex<Log>,
}

impl Container {
    /// Starts following the agent's status, and copying its output to `console`. Must be called within the async runtime.
    pub fn spawn(port: Arc<PortLink>, console: ConsoleRing) -> Arc<Self> {
        let log = Mutex::new(Log::new(console));
        let container = Arc::new(Self { link: Link::spawn(port), status: Mutex::default(), log });
        tokio::spawn(container.clone().poll_status());
        tokio::spawn(container.clone().poll_log());
        container
    }

    /// Returns the agent's last report to this process.
    pub fn status(&self) -> Option<v1::ContainerStatus> {
        lock(&self.status).clone()
    }

    /// Returns all output that this process keeps, with the exit code if the process has exited for good.
    pub fn kept_output(&self) -> v1::ContainerOutput {
        let ended = self.link.presence() == Presence::Ended;
        let exit_code = self
            .status()
            .filter(|status| status.process == ProcessState::Exited.name())
            .and_then(|it| it.exit_code);
        v1::ContainerOutput { ended, exit_code, ..lock(&self.log).output() }
    }

    async fn poll_status(self: Arc<Self>) {
        let mut known = None;
        loop {
            self.link.wait_until_open().await;
            let wait_ms = if known.is_some() { POLL_WAIT_MS } else { 0 };
            let request = Request::Status { known: known.take(), wait_ms };
            let Ok((Response::Status(mut status), _)) = self.link.call(request, Vec::new()).await else {
                sleep(RETRY_INTERVAL).await;
                continue;
            };
            *lock(&self.status) = Some(v1::ContainerStatus {
                process: status.process.name().to_owned(),
                health: status.health.map_or("", |health| health.name()).to_owned(),
                restarts: status.restarts,
                exit_code: status.exit_code,
                out_of_memory: status.out_of_memory,
                problem: plain(&std::mem::take(&mut status.problem), TEXT_CHARS_MAX),
                mounted: status.mounted,
                used_percent: bounded_usage(std::mem::take(&mut status.used_percent)),
            });
            known = Some(status);
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn poll_log(self: Arc<Self>) {
        loop {
            self.link.wait_until_open().await;
            let mut polled = self.fetch_log().await;
            while polled.is_ok() {
                let request = Request::Console { offset: Some(lock(&self.log).end()), wait_ms: POLL_WAIT_MS };
                polled = self.ask(request, Vec::new()).await.map(|output| lock(&self.log).append(output));
                sleep(POLL_INTERVAL).await;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Brings the copy of the log up to date.
    async fn fetch_log(&self) -> Result<(), CallError> {
        for _ in 0..FETCHES_MAX {
            let request = lock(&self.log).next_request();
            let output = self.ask(request, Vec::new()).await?;
            let is_last = output.chunks.is_empty();
            lock(&self.log).append(output);
            if is_last {
                break;
            }
        }
        Ok(())
    }
}

fn bounded_usage(used_percent: BTreeMap<String, u32>) -> BTreeMap<String, u32> {
    used_percent
        .into_iter()
        .filter(|(path, _)| path.len() <= PATH_BYTES_MAX && !path.contains(char::is_control))
        .take(MOUNTS_MAX)
        .map(|(path, percent)| (path, percent.min(100)))
        .collect()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
