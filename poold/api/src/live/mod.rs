//! The gRPC service `LiveService`: streams the state of the whole pool to the web console.
//!
//! Each watcher remembers the rows that it sent last and, when polled, sends the difference to the current rows. A slow
//! reader therefore needs no buffer and misses nothing; it just gets fewer messages.

mod board;
mod rows;

pub use board::Board;

use crate::access::{StreamCredential, session_ended};
use futures::{Stream, StreamExt as _};
use pool_state::PoolState;
use poold_core::auth::require_user;
use poold_core::clock::{milliseconds, pool_ms, unix_ms};
use poold_core::context::NodeContext;
use poold_core::sessions::pass_of;
use proto::labels::Labels;
use proto::v1::{LiveRequest, LiveUpdate, live_service_server::LiveService};
use rows::{Rows, updates};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

/// Heartbeat interval of a stream. A client that misses several heartbeats fails over to another host.
const HEARTBEAT: Duration = Duration::from_secs(2);

/// Interval at which a browser gets a new failover pass, the credential with which it can switch to another host. Each
/// pass is valid for three intervals.
const PASS_INTERVAL: Duration = Duration::from_secs(60);

/// gRPC service `LiveService`.
pub struct LiveApi {
    context: NodeContext,
    board: Board,
}

impl LiveApi {
    #[must_use]
    pub fn new(context: NodeContext, board: Board) -> Self {
        Self { context, board }
    }
}

/// The server's state for one client's stream of live view updates.
struct Watcher {
    context: NodeContext,
    caller: Option<StreamCredential>,
    scope: Labels,
    board: Board,
    rows: watch::Receiver<Option<Arc<Rows>>>,
    /// The rows of the live view that were last sent to the client.
    sent: Option<Arc<Rows>>,
    queue: VecDeque<LiveUpdate>,
    /// Time at which the browser gets its next failover token, with which it can continue its session on another host.
    pass_due: Instant,
    /// The stream has ended with an error and yields nothing more.
    is_over: bool,
}

impl Watcher {
    /// Waits for the next message. Returns `None` when the daemon shuts down.
    async fn next(&mut self) -> Option<Result<LiveUpdate, Status>> {
        let silence_ends = Instant::now() + HEARTBEAT;
        while self.queue.is_empty() {
            tokio::select! {
                changed = self.rows.changed() => {
                    changed.ok()?;
                    let Some(now) = self.rows.borrow_and_update().clone() else { continue };
                    let now = self.board.limited(now, &self.scope, self.sent.as_deref());
                    self.queue.extend(updates(&now, self.sent.as_deref()));
                    self.sent = Some(now);
                }
                () = tokio::time::sleep_until(silence_ends) => self.queue.push_back(LiveUpdate::default()),
                () = self.context.shutdown.cancelled() => return None,
            }
        }
        let state = self.context.consensus.local();
        if !self.caller.as_ref().is_some_and(|caller| caller.is_valid(&state, pool_ms())) {
            return Some(Err(session_ended()));
        }
        let pass = self.pass(&state);
        self.queue.pop_front().map(|update| Ok(self.with_head(LiveUpdate { pass, ..update })))
    }

    /// Returns a failover pass, with which the browser can continue its session on another host. Empty if no new one is
    /// due.
    fn pass(&mut self, state: &PoolState) -> String {
        let Some(StreamCredential::Token(id)) = &self.caller else { return String::new() };
        let session = state.access_tokens.get(id).filter(|token| token.is_session());
        let Some(session) = session.filter(|_| Instant::now() >= self.pass_due) else { return String::new() };
        self.pass_due = Instant::now() + PASS_INTERVAL;
        pass_of(state, session, pool_ms())
    }

    fn with_head(&self, update: LiveUpdate) -> LiveUpdate {
        let consensus = &self.context.consensus;
        let state = consensus.local();
        let age = if consensus.is_in_contact() { Duration::ZERO } else { consensus.silence() };
        let sent = self.sent.as_deref();
        LiveUpdate {
            host: state.host_name(self.context.host),
            time_ms: unix_ms(),
            revision: sent.map_or(0, |rows| rows.state.revision),
            state_age_ms: milliseconds(age),
            missing_hosts: sent
                .filter(|_| !age.is_zero())
                .map(|it| it.missing_hosts.clone())
                .unwrap_or_default(),
            ..update
        }
    }
}

/// The stream of updates sent to a client.
type Updates = Pin<Box<dyn Stream<Item = Result<LiveUpdate, Status>> + Send>>;

#[tonic::async_trait]
impl LiveService for LiveApi {
    type WatchStream = Updates;

    async fn watch(&self, request: Request<LiveRequest>) -> Result<Response<Updates>, Status> {
        require_user(&request)?;
        let watcher = Watcher {
            context: self.context.clone(),
            caller: StreamCredential::of(request.extensions()),
            rows: self.board.watch(),
            sent: None,
            scope: poold_core::scope::current(),
            board: self.board.clone(),
            queue: VecDeque::new(),
            pass_due: Instant::now(),
            is_over: false,
        };
        let updates = futures::stream::unfold(watcher, |mut watcher| async move {
            if watcher.is_over {
                return None;
            }
            let update = watcher.next().await?;
            watcher.is_over = update.is_err();
            Some((update, watcher))
        });
        Ok(Response::new(updates.boxed()))
    }
}
