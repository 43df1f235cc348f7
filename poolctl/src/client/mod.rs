//! The pool's API client: connects to any host and fails over to another when that host fails.
//!
//! ```text
//!           ┌─────────── no host answers: pause ──────────┐
//!           ▼                                             │
//!  call ─▶ connect (staggered, first to answer) ─▶ attempt ──▶ answer ─▶ done
//!           ▲                                        │  └────▶ refusal ─▶ failure
//!           └─ lost, UNAVAILABLE, timeout, stale answer: next host ┘    all bounded by RETRY_LIMIT and --timeout
//! ```
//!
//! A host that is partitioned from the pool answers from its last known state. The client then tries the other hosts.
//! If none has the current state, it uses the newest stale answer, and [`freshness`](crate::freshness) records its age.
//!
//! Every retry sends the same request with the same request id, so the pool applies it once. The client does not look
//! for the leader, because any host forwards requests.

mod connect;
pub mod dry_run;
mod forward;

#[cfg(test)]
mod tests;

use crate::{
    config::{Config, HostsFile, merge},
    failure::{Exit, Failure},
    freshness,
};
pub use connect::Channel;
use connect::{Attempt, Connector};
use futures::future::{Either, LocalBoxFuture};
use proto::v1::{ListHostsRequest, RequestMeta, host_service_client::HostServiceClient};
use proto::v1::{PoolShowRequest, pool_service_client::PoolServiceClient};
use proto::{AGE_HEADER, feature::OLDEST};
use std::{
    any::Any,
    collections::BTreeSet,
    net::SocketAddr,
    ops::ControlFlow,
    path::Path,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{task::JoinHandle, time::Instant};
use tonic::{Response, Status, Streaming, metadata::MetadataMap};

/// How long a call is retried while no host can serve it. Long enough for a leader election or a daemon restart.
const RETRY_LIMIT: Duration = Duration::from_secs(8);

/// Timeout for one attempt of an API call on one host. A hung host delays a call by this much before the client fails
/// over.
pub const ATTEMPT_LIMIT: Duration = Duration::from_secs(5);

/// Timeout for one attempt to create a VM from a template. For a pool's first container, the call copies about 100 MiB of
/// guest files to other hosts. Keep-alive pings still detect a hung host.
pub const PROVISION_LIMIT: Duration = Duration::from_secs(120);

/// Pause between attempts, which avoids a retry storm when all hosts fail immediately.
const RETRY_PAUSE: Duration = Duration::from_millis(150);

/// Maximum time that `poolctl` waits at exit for the pool's host list. It is short because the list is only cached for
/// the next command.
const LEARN_LIMIT: Duration = Duration::from_millis(500);

/// Calls a method of a service, failing over between hosts: `call!(client, VmServiceClient, show, request)`.
/// `transfer within LIMIT` makes the call with [`Client::transfer`].
macro_rules! call {
    ($client:expr, $service:ident, $method:ident, $request:expr) => {
        call!($client, $service, $method, $request, within $crate::client::ATTEMPT_LIMIT)
    };
    ($client:expr, $service:ident, $method:ident, $request:expr, within $limit:expr) => {
        call!(@call_within $client, $service, $method, $request, $limit)
    };
    ($client:expr, $service:ident, $method:ident, $request:expr, transfer within $limit:expr) => {
        call!(@transfer $client, $service, $method, $request, $limit)
    };
    (@$call:ident $client:expr, $service:ident, $method:ident, $request:expr, $limit:expr) => {{
        let request = $request;
        $client.$call($limit, move |channel| {
            let request = request.clone();
            async move { $service::new(channel).$method(request).await }
        })
    }};
}
pub(crate) use call;

/// A type-erased gRPC response message.
type AnyMessage = Box<dyn Any>;

/// Type-erased future for one attempt of a gRPC call.
type ErasedCall<'a> = LocalBoxFuture<'a, Result<Response<AnyMessage>, Status>>;

/// Starts one attempt of a call on a channel.
type Operation<'a> = dyn Fn(Channel) -> ErasedCall<'a> + 'a;

fn erase<'a, T: 'static>(call: impl Future<Output = Result<Response<T>, Status>> + 'a) -> ErasedCall<'a> {
    Box::pin(async { Ok(call.await?.map(|message| Box::new(message) as AnyMessage)) })
}

/// API client for one operator's command, with failover between hosts.
pub struct Client {
    connector: Connector,
    hosts_file: HostsFile,
    /// Start time of the command and its `--timeout`. Kept separate because their sum could overflow `Instant`.
    timeout: Option<(Instant, Duration)>,
    state: Mutex<State>,
    is_level_checked: AtomicBool,
}

/// Mutable connection state of a [`Client`].
struct State {
    /// Host addresses, in the order in which to try them.
    addresses: Vec<SocketAddr>,
    connection: Option<(SocketAddr, Channel)>,
    /// A second connection to the same host, for the chunks of uploads.
    chunks: Option<Channel>,
    learner: Option<JoinHandle<Vec<SocketAddr>>>,
}

/// One host's response to a call.
struct Answer<T> {
    host: SocketAddr,
    result: Result<T, Failure>,
    /// Age of the responding host's pool state if that state is stale; `None` if it is current.
    age: Option<Duration>,
}

/// Whether this `poolctl` invocation has prepared a request that changes the pool.
static IS_CHANGE: AtomicBool = AtomicBool::new(false);

/// Returns whether this `poolctl` invocation may have changed the pool, i.e. has prepared a mutating request.
#[must_use]
pub fn is_change() -> bool {
    IS_CHANGE.load(Ordering::Relaxed)
}

/// Records that this `poolctl` invocation may change the pool or a guest.
pub fn note_change() {
    IS_CHANGE.store(true, Ordering::Relaxed);
}

/// Creates the metadata of a mutating request, with a new request id. Call it once per change, outside any retry loop.
#[must_use]
pub fn new_meta() -> Option<RequestMeta> {
    note_change();
    Some(RequestMeta { request_id: uuid::Uuid::new_v4().to_string() })
}

/// Refuses to change a pool whose hosts may be too old, because they would ignore options and report success. Any other
/// problem is left to the call that follows.
async fn check_level(channel: Channel) -> Result<(), Status> {
    let pool = PoolServiceClient::new(channel).show(PoolShowRequest {}).await;
    match pool.map(|pool| pool.into_inner().feature_level) {
        Ok(level @ 1..OLDEST) => Err(Status::failed_precondition(format!(
            "the pool is at feature level {level}, and this poolctl needs level {OLDEST}: use poolctl 0.4 until the pool is upgraded"
        ))),
        _ => Ok(()),
    }
}

/// Returns the failure for an expired `--timeout`, which says whether a change may still be in progress.
#[must_use]
pub fn timed_out(limit: Duration) -> Failure {
    if is_change() {
        Failure::timed_out("command", limit, "a change that was requested may still be carried out")
            .with_remedy("`poolctl task list --state running` lists the running tasks")
    } else {
        Failure::timed_out("command", limit, "nothing was changed")
    }
}

impl Client {
    /// Returns the command's `--timeout`, if any.
    #[must_use]
    pub fn limit(&self) -> Option<Duration> {
        self.timeout.map(|(_, limit)| limit)
    }

    /// Creates a client without connecting. `timeout` bounds all of its calls together.
    ///
    /// # Errors
    /// Fails if the configuration can't be read or its certificates are invalid.
    pub fn new(config_path: &Path, timeout: Option<Duration>) -> Result<Self, Failure> {
        let config = Config::read(config_path)?;
        let hosts_file = HostsFile::beside(config_path);
        let addresses = merge(hosts_file.read(), &config.addresses);
        Ok(Self {
            connector: Connector::new(&config)?,
            hosts_file,
            timeout: timeout.map(|limit| (Instant::now(), limit)),
            state: Mutex::new(State { addresses, connection: None, chunks: None, learner: None }),
            is_level_checked: AtomicBool::new(false),
        })
    }

    /// Makes a call, retrying on other hosts until one can serve it.
    ///
    /// # Errors
    /// Fails if the pool rejects the request or no host can serve it.
    pub async fn call<T: 'static, F, Fut>(&self, operation: F) -> Result<T, Failure>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_within(ATTEMPT_LIMIT, operation).await
    }

    /// Like [`Client::call`], but with `limit` as the timeout for each attempt.
    ///
    /// # Errors
    /// Same as [`Client::call`].
    pub async fn call_within<T: 'static, F, Fut>(&self, limit: Duration, operation: F) -> Result<T, Failure>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let erased = |channel| erase(operation(channel));
        let message = self.call_erased(limit, &erased).await?;
        Ok(*message.downcast().expect("the operation returns this type"))
    }

    /// Like [`Client::call_within`], on a separate connection that tolerates a slow link or a busy host.
    ///
    /// # Errors
    /// Same as [`Client::call`].
    pub async fn transfer<T: 'static, F, Fut>(&self, limit: Duration, operation: F) -> Result<T, Failure>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let separate = || self.connector.for_transfer(self.state().connection.as_ref()?.0);
        self.call_within(limit, |shared| operation(separate().unwrap_or(shared))).await
    }

    /// Runs an API call with retries. The call's type is erased, so that this loop is compiled once and not for each
    /// call.
    async fn call_erased(&self, limit: Duration, operation: &Operation<'_>) -> Result<AnyMessage, Failure> {
        let start = Instant::now();
        let repeated = async {
            // Track the most recent answer based on stale pool state, with that state's time, and the hosts that gave
            // such answers.
            let mut old: Option<(u64, Result<AnyMessage, Failure>)> = None;
            let mut cut_off = BTreeSet::new();
            let mut unanswered = None;
            loop {
                let failure = match self.attempt(limit, operation).await {
                    Ok(Answer { result: said, age: None, .. }) => return said,
                    Ok(Answer { host, result: said, age: Some(age) }) => {
                        let since_ms = freshness::time_of(age);
                        if old.as_ref().is_none_or(|(other_ms, _)| *other_ms < since_ms) {
                            old = Some((since_ms, said));
                        }
                        // Settle for a stale answer only when a host answers for the second time, which means that all
                        // others were tried, and its state is old. While the state is recent, keep retrying, since an
                        // election may be in progress.
                        let is_settled = !cut_off.insert(host) && age >= RETRY_LIMIT;
                        if is_settled || freshness::since_ms().is_some() {
                            return stale_answer_or(old, unanswered, no_answer());
                        }
                        self.abandon(host);
                        no_answer()
                    }
                    Err(Attempt::Refused(failure)) => return Err(failure),
                    Err(Attempt::Unserved(failure)) => failure,
                };
                if start.elapsed() >= RETRY_LIMIT {
                    return stale_answer_or(old, unanswered, failure);
                }
                if failure.exit == Exit::TimedOut {
                    unanswered = Some(failure);
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        self.before_deadline(repeated).await
    }

    /// Reads a stream and reopens it whenever it fails or ends, until `each` returns `Break`.
    ///
    /// # Errors
    /// Fails like [`Client::call`], or if `each` fails.
    pub async fn follow<T: 'static, F, Fut>(
        &self,
        open: F,
        mut each: impl FnMut(T) -> Result<ControlFlow<()>, Failure>,
    ) -> Result<(), Failure>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<Response<Streaming<T>>, Status>>,
    {
        loop {
            // Forget that earlier responses were stale, because the reopened stream may reach a host that has the
            // current state.
            freshness::forget();
            let mut stream = self.call(&open).await?;
            if self.read(&mut stream, &mut each).await?.is_break() {
                return Ok(());
            }
        }
    }

    /// Passes a stream's items to `each`. Returns `Continue` if the stream failed or ended and may be reopened, and
    /// `Break` if `each` stopped it.
    ///
    /// # Errors
    /// Fails if the pool rejects the request or `each` fails.
    pub async fn read<T>(
        &self,
        stream: &mut Streaming<T>,
        mut each: impl FnMut(T) -> Result<ControlFlow<()>, Failure>,
    ) -> Result<ControlFlow<()>, Failure> {
        loop {
            match self.before_deadline(async { Ok(stream.message().await) }).await? {
                Ok(Some(item)) => {
                    if each(item)?.is_break() {
                        return Ok(ControlFlow::Break(()));
                    }
                }
                Ok(None) => break,
                Err(status) if is_unserved(&status) => {
                    self.abandon_current();
                    break;
                }
                Err(status) => return Err(status.into()),
            }
        }
        // Sleep before returning, so that a caller that reopens the stream does not flood a host that keeps closing it.
        let pause = async {
            tokio::time::sleep(RETRY_PAUSE).await;
            Ok(())
        };
        self.before_deadline(pause).await.map(|()| ControlFlow::Continue(()))
    }

    /// Saves the host addresses learned from the pool for the next command.
    pub async fn finish(&self) {
        let (learner, current) = {
            let mut state = self.state();
            (state.learner.take(), state.connection.as_ref().map(|(address, _)| *address))
        };
        let Some(learner) = learner else { return };
        let Ok(Ok(learned)) = tokio::time::timeout(LEARN_LIMIT, learner).await else { return };
        if !learned.is_empty() {
            self.hosts_file.write(&merge(current.into_iter().collect(), &learned));
        }
    }

    async fn attempt(
        &self,
        limit: Duration,
        operation: &Operation<'_>,
    ) -> Result<Answer<AnyMessage>, Attempt> {
        let (address, channel) = self.connection().await?;
        let checked = async {
            if is_change() && !self.is_level_checked.load(Ordering::Relaxed) {
                check_level(channel.clone()).await?;
                self.is_level_checked.store(true, Ordering::Relaxed);
            }
            operation(channel).await
        };
        match tokio::time::timeout(limit, checked).await {
            Ok(Ok(response)) => {
                let age = age_in(response.metadata());
                Ok(Answer { host: address, result: Ok(response.into_inner()), age })
            }
            // On UNAVAILABLE, try another host, unless the status has a state-age header. That header comes from a host
            // without quorum, and the status is then treated as a stale answer.
            Ok(Err(status)) if is_unserved(&status) && age_in(status.metadata()).is_none() => {
                self.abandon(address);
                Err(connect::failure_of_lost_call(address, status))
            }
            Ok(Err(status)) => {
                let age = age_in(status.metadata());
                Ok(Answer { host: address, result: Err(status.into()), age })
            }
            Err(_) => {
                self.abandon(address);
                let cause = format!("no answer within {limit:?}; the change may have been made");
                let failure = Failure::new(Exit::TimedOut, "NO_ANSWER", format!("host at {address}"), cause);
                Err(Attempt::Unserved(failure.with_remedy("poolctl host list")))
            }
        }
    }

    /// Returns the current connection, connecting first if necessary.
    async fn connection(&self) -> Result<(SocketAddr, Channel), Attempt> {
        let addresses = {
            let state = self.state();
            if let Some(connection) = &state.connection {
                return Ok(connection.clone());
            }
            state.addresses.clone()
        };
        let (address, channel) = self.connector.connect_any(&addresses).await?;
        let mut state = self.state();
        state.connection = Some((address, channel.clone()));
        state.chunks = None;
        state.learner = Some(tokio::spawn(learn(channel.clone())));
        Ok((address, channel))
    }

    /// Drops the connection to a host and moves its address to the end of the list.
    fn abandon(&self, address: SocketAddr) {
        let mut state = self.state();
        state.connection = None;
        let told = match state.learner.take() {
            // Add the host addresses that the background query has fetched from the pool, if it has already finished.
            Some(learner) if learner.is_finished() => {
                futures::FutureExt::now_or_never(learner).and_then(Result::ok).unwrap_or_default()
            }
            _ => Vec::new(),
        };
        let mut addresses = merge(std::mem::take(&mut state.addresses), &told);
        addresses.retain(|other| *other != address);
        addresses.push(address);
        state.addresses = addresses;
    }

    fn abandon_current(&self) {
        let current = self.state().connection.as_ref().map(|(address, _)| *address);
        if let Some(address) = current {
            self.abandon(address);
        }
    }

    /// Awaits `step`, and fails if the command's `--timeout` expires first.
    async fn before_deadline<T>(&self, step: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let Some((begun, limit)) = self.timeout else { return step.await };
        let expiry = std::pin::pin!(tokio::time::sleep(limit.saturating_sub(begun.elapsed())));
        match futures::future::select(std::pin::pin!(step), expiry).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(timed_out(limit)),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Poisoning is harmless: no update under this lock can be left half done.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns how old the answering host's pool state is, if the response headers mark it as stale.
fn age_in(headers: &MetadataMap) -> Option<Duration> {
    let ms = headers.get(AGE_HEADER)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_millis(ms))
}

/// After no host gave a current answer, returns the newest answer that was based on a stale pool state, or `failure` if
/// there is none. `unanswered` is the failure of an attempt that timed out, if any.
fn stale_answer_or<T>(
    old: Option<(u64, Result<T, Failure>)>,
    unanswered: Option<Failure>,
    failure: Failure,
) -> Result<T, Failure> {
    let Some((since_ms, said)) = old else { return Err(failure) };
    freshness::note(since_ms);
    match (said, unanswered) {
        // Report an earlier attempt's timeout rather than "no quorum", because the host that timed out may have applied
        // the change.
        (Err(Failure { exit: Exit::NoQuorum, .. }), Some(open)) => Err(open),
        (said, _) => said,
    }
}

fn no_answer() -> Failure {
    Failure::new(Exit::NoQuorum, "NO_QUORUM", "pool", "no host has the current state")
}

/// Returns whether to retry a call on another host: the host is unavailable, or the connection broke. A broken
/// connection shows as a status with a source error.
fn is_unserved(status: &Status) -> bool {
    status.code() == tonic::Code::Unavailable || std::error::Error::source(status).is_some()
}

/// Fetches the addresses of all hosts. They are only cached, so an error yields an empty list.
async fn learn(channel: Channel) -> Vec<SocketAddr> {
    let Ok(response) = HostServiceClient::new(channel).list(ListHostsRequest::default()).await else {
        return Vec::new();
    };
    let members = response.into_inner().hosts.into_iter().filter(|host| host.state != "removed");
    members.filter_map(|host| host.address.parse().ok()).collect()
}
