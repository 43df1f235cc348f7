//! The gRPC service `EventService`: lists and watches events, and reads the audit log.

use crate::rpc::freshness::{QuorumWatch, watched};
use crate::{rpc::pagination, views};
use pool_state::PoolState;
use poold_core::auth::require_user;
use poold_core::context::NodeContext;
use poold_core::scope;
use proto::v1::{
    AuditRequest, AuditResponse, Event, ListEventsRequest, ListEventsResponse, WatchEventsRequest,
    event_service_server::EventService,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Maximum number of events queued for a slow client of the event stream; later ones wait in the pool state's event
/// log.
const QUEUED_EVENTS: usize = 64;

/// gRPC service `EventService`.
pub struct EventApi {
    context: NodeContext,
}

impl EventApi {
    pub fn new(context: NodeContext) -> Self {
        Self { context }
    }
}

/// Returns the events of revision `from` and later.
fn events_since(state: &PoolState, from: u64) -> Result<Vec<Event>, Status> {
    let too_old = || {
        let oldest = state.events.oldest_revision();
        Status::out_of_range(format!(
            "events before revision {oldest} are no longer available; list the objects and watch from there"
        ))
    };
    Ok(state.events.since(from).ok_or_else(too_old)?.map(views::event).collect())
}

/// Returns the events that match a request. With a limit, returns the newest events first and never splits a revision,
/// so that the next request can continue before it.
fn matching_events(state: &PoolState, request: &ListEventsRequest) -> Vec<Event> {
    let ListEventsRequest { from_revision, object, before_revision, limit, .. } = request;
    let matching = state.events.iter().filter(|event| {
        (object.is_empty() || event.object == *object)
            && event.revision >= *from_revision
            && (*before_revision == 0 || event.revision < *before_revision)
    });
    let mut events: Vec<_> = matching.map(views::event).collect();
    let limit = usize::try_from(*limit).unwrap_or(usize::MAX);
    if limit > 0 {
        events.reverse();
        if let Some(last) = events.get(limit - 1).map(|event| event.revision) {
            events.retain(|event| event.revision >= last);
        }
    }
    events
}

/// Streams all events from revision `next` on, without gaps: each batch starts right after the last revision sent.
async fn watch(context: NodeContext, mut next: u64, sender: mpsc::Sender<Result<Event, Status>>) {
    let mut changes = context.consensus.watch();
    loop {
        let state = changes.borrow_and_update().clone();
        let state = scope::visible(state);
        // Send nothing until this host's pool state has reached revision `next`.
        if state.revision >= next {
            match events_since(&state, next) {
                Ok(events) => {
                    for event in events {
                        if sender.send(Ok(event)).await.is_err() {
                            return;
                        }
                    }
                }
                Err(status) => {
                    let _ = sender.send(Err(status)).await;
                    return;
                }
            }
            next = state.revision + 1;
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = sender.closed() => return,
            () = context.shutdown.cancelled() => return,
        }
    }
}

#[tonic::async_trait]
impl EventService for EventApi {
    type WatchStream = QuorumWatch<Event>;

    async fn watch(
        &self,
        request: Request<WatchEventsRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        require_user(&request)?;
        let from = request.get_ref().from_revision;
        // Called only so that the response reports how stale this host's state is: a host without quorum gets no new
        // events.
        self.context.fresh().await;
        let (sender, receiver) = mpsc::channel(QUEUED_EVENTS);
        scope::spawn(watch(self.context.clone(), from, sender));
        Ok(Response::new(watched(&self.context.consensus, ReceiverStream::new(receiver))))
    }

    async fn list(
        &self,
        request: Request<ListEventsRequest>,
    ) -> Result<Response<ListEventsResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let events = matching_events(&state, request.get_ref());
        let list = ListEventsResponse { revision: state.revision, events, ..Default::default() };
        pagination::answer(request.get_ref(), list)
    }

    async fn audit(&self, request: Request<AuditRequest>) -> Result<Response<AuditResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let records = state.audit.since(request.get_ref().from_revision).map(views::audit).collect();
        pagination::answer(
            request.get_ref(),
            AuditResponse { revision: state.revision, records, ..Default::default() },
        )
    }
}

#[cfg(test)]
mod tests {
    use crate::monitoring::events::*;
    use pool_state::state::{self, EventLog};

    fn event(revision: u64, ordinal: u32, object: &str) -> state::Event {
        let (object, message) = (object.to_owned(), String::new());
        state::Event {
            cause: None,
            revision,
            ordinal,
            time_ms: 0,
            kind: state::EventKind::VmRunning,
            object,
            message,
            labels: [].into(),
            user: String::new(),
            changes: Vec::new(),
        }
    }

    #[test]
    fn an_object_has_its_own_history_which_is_read_backwards_in_steps() {
        let log = [
            event(3, 0, "vm a"),
            event(4, 0, "vm b"),
            event(5, 0, "vm a"),
            event(5, 1, "vm a"),
            event(9, 0, "vm a"),
        ];
        let state = PoolState { revision: 9, events: log.into_iter().collect(), ..PoolState::default() };
        let read = |before_revision, limit| {
            let object = "vm a".to_owned();
            let request = ListEventsRequest { object, before_revision, limit, ..Default::default() };
            matching_events(&state, &request).iter().map(|it| (it.revision, it.ordinal)).collect::<Vec<_>>()
        };
        assert_eq!(read(0, 2), [(9, 0), (5, 1), (5, 0)], "a revision is never cut in two");
        assert_eq!(read(5, 2), [(3, 0)]);
        assert_eq!(read(0, 0), [(3, 0), (5, 0), (5, 1), (9, 0)]);
    }

    #[test]
    fn an_empty_log_has_no_events_and_no_gap() {
        let state = PoolState { events: EventLog::default(), ..PoolState::default() };
        assert_eq!(events_since(&state, 0).map_err(|status| status.code()), Ok(vec![]));
    }
}
