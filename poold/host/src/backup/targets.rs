//! Requests to a target outside of jobs, made on whichever host reaches it.

use super::process::{Process, STALL_TIMEOUT, descriptor, unexpected_reply};
use backup_protocol::{Answer, Event, Listing, Reply, Request, Target};
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use pool_state::state::{BackupTarget, RepositoryKey};
use poold_core::{clock::milliseconds, context::NodeContext, status::found};
use proto::{BackupTargetId, HostId, v1::BackupAgentRequest};
use std::{sync::Arc, time::Duration};
use tokio::sync::Semaphore;
use tonic::{Code, Status};

/// Time without progress after which a request fails while an operator waits.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of these requests on a host. Each has a process, and viewers can make them.
const REQUESTS_MAX: usize = 24;
/// Number of hosts that are tried for one request.
const HOSTS_TRIED: usize = 3;

/// The events of one request with their data. The last one is `Done`, unless the stream breaks off.
pub type EventStream = BoxStream<'static, Result<(Event, Vec<u8>), Status>>;

/// Access to the pool's backup targets. Clones share the limit of requests.
#[derive(Clone)]
pub struct Targets {
    pub context: NodeContext,
    slots: Arc<Semaphore>,
}

impl Targets {
    #[must_use]
    pub fn new(context: NodeContext) -> Self {
        Self { context, slots: Arc::new(Semaphore::new(REQUESTS_MAX)) }
    }

    /// Starts a request on a host.
    ///
    /// # Errors
    /// The host does not answer, is busy, or can't start the process.
    pub async fn events(
        &self,
        host: HostId,
        target: &Target,
        request: &Request,
    ) -> Result<EventStream, Status> {
        if host != self.context.host {
            return self.remote_events(host, target, request).await;
        }
        let slot = tokio::time::timeout(ANSWER_TIMEOUT, self.slots.clone().acquire_owned()).await;
        let slot = slot.map_err(|_| Status::aborted("too many requests are waiting for backup targets"))?;
        let timeout = if matches!(request, Request::Files { .. }) { STALL_TIMEOUT } else { ANSWER_TIMEOUT };
        let mut process = Process::start(&self.context, target, timeout).await?;
        process.input.send(request).await;
        let events = stream::try_unfold(Some((process, slot)), |running| async {
            let Some((mut process, slot)) = running else { return Ok(None) };
            let mut frame = process.events.next().await?;
            // Of these requests, only unpinning removes a file, which holds no data.
            while matches!(frame.0, Event::MayRemove) {
                process.input.send(&Answer::Permit { valid_ms: milliseconds(ANSWER_TIMEOUT) }).await;
                frame = process.events.next().await?;
            }
            let running = (!matches!(frame.0, Event::Done(_))).then_some((process, slot));
            Ok(Some((frame, running)))
        });
        Ok(events.boxed())
    }

    async fn remote_events(
        &self,
        host: HostId,
        target: &Target,
        request: &Request,
    ) -> Result<EventStream, Status> {
        let malformed = |error: serde_json::Error| Status::internal(error.to_string());
        let call = BackupAgentRequest {
            target: serde_json::to_vec(target).map_err(malformed)?,
            request: serde_json::to_vec(request).map_err(malformed)?,
        };
        let mut client = self
            .context
            .clients
            .backup_agent(host)
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let response = tokio::time::timeout(ANSWER_TIMEOUT, client.call(call)).await;
        let response = response.map_err(|_| Status::unavailable(format!("{host} did not answer")))??;
        let events = response.into_inner().map(move |message| {
            let message = message?;
            Ok((serde_json::from_slice(&message.event).map_err(malformed)?, message.data))
        });
        Ok(events.boxed())
    }

    /// Makes a request on a host, and returns its reply.
    ///
    /// # Errors
    /// The host or the request fails.
    pub async fn ask_at(&self, host: HostId, target: &Target, request: &Request) -> Result<Reply, Status> {
        let mut events = self.events(host, target, request).await?;
        loop {
            match events.try_next().await? {
                Some((Event::Done(reply), _)) => return Ok(reply),
                Some((Event::Progress { .. }, _)) => {}
                Some(_) => return Err(unexpected_reply()),
                None => return Err(Status::unavailable(format!("the connection to {host} broke"))),
            }
        }
    }

    /// Makes a request on the first host that reaches the target.
    ///
    /// # Errors
    /// The request fails, or no host reaches the target.
    pub async fn ask(&self, target: BackupTargetId, request: &Request) -> Result<Reply, Status> {
        let state = self.context.consensus.local();
        let target = found(state.backup_target(target))?;
        self.ask_any(&self.hosts_for(target), &descriptor(&state, target), request).await
    }

    /// Makes a request on the first of `hosts` that reaches the target.
    ///
    /// # Errors
    /// See [`Self::ask`].
    pub async fn ask_any(
        &self,
        hosts: &[HostId],
        target: &Target,
        request: &Request,
    ) -> Result<Reply, Status> {
        let (mut first, start) = (None, tokio::time::Instant::now());
        for host in hosts.iter().take_while(|_| start.elapsed() < ANSWER_TIMEOUT) {
            match self.ask_at(*host, target, request).await {
                Err(status) if matches!(status.code(), Code::Aborted | Code::Unavailable | Code::Unknown) => {
                    first.get_or_insert(status);
                }
                result => return result,
            }
        }
        Err(first.unwrap_or_else(|| Status::unavailable("no host that can use backup targets is up")))
    }

    /// Reads the list of a repository's backups.
    ///
    /// # Errors
    /// See [`Self::ask`].
    pub async fn list(&self, key: &RepositoryKey) -> Result<Listing, Status> {
        match self.ask(key.target, &Request::List { repository: key.path.clone() }).await? {
            Reply::Listing(listing) => Ok(listing),
            _ => Err(unexpected_reply()),
        }
    }

    /// Returns the hosts that can use targets now, this one first.
    #[must_use]
    pub fn hosts(&self) -> Vec<HostId> {
        let state = self.context.consensus.local();
        let up = state.members().filter(|host| host.is_up() && !host.is_witness());
        let mut hosts: Vec<HostId> = up.map(|host| host.id).collect();
        hosts.sort_by_key(|host| *host != self.context.host);
        hosts
    }

    /// Returns the hosts to try for a target, beginning with those that last reached it.
    #[must_use]
    pub fn hosts_for(&self, target: &BackupTarget) -> Vec<HostId> {
        let mut hosts = self.hosts();
        hosts.sort_by_key(|host| target.hosts.get(host) != Some(&None));
        hosts.truncate(HOSTS_TRIED);
        hosts
    }
}
