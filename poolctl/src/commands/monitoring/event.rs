//! The `poolctl event` commands: list and watch events, and show the audit log.

use crate::{
    broken_pipe,
    cells::{is_kind, is_object, keep_last, timestamp},
    client::call,
    failure::Failure,
    output::Object,
    reference,
    session::Session,
};
use clap::{Args, Subcommand};
use proto::v1::{
    self, AuditRequest, Event, ListEventsRequest, PoolShowRequest, WatchEventsRequest,
    event_service_client::EventServiceClient, pool_service_client::PoolServiceClient,
};
use std::{cell::Cell, ops::ControlFlow};

/// `poolctl event …`
#[derive(Debug, Subcommand)]
pub enum EventCommand {
    /// List the events that the pool has retained, oldest first
    List(Filter),
    /// Print events as they happen, until interrupted
    Watch {
        /// First revision to print [default: the next one]
        #[arg(long, value_name = "REVISION", value_parser = reference::whole(0, u64::MAX))]
        from: Option<u64>,
    },
    /// Show the audit log, oldest entry first
    Audit {
        /// First revision to print
        #[arg(long, value_name = "REVISION", default_value_t, value_parser = reference::whole(0, u64::MAX))]
        from: u64,
        /// Show only this many of the newest entries
        #[arg(long, value_name = "NUMBER", value_parser = reference::whole(1, u32::MAX))]
        last: Option<u32>,
    },
}

/// Runs a `poolctl event` subcommand.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn run(command: EventCommand, session: &mut Session) -> Result<(), Failure> {
    let from = match command {
        EventCommand::List(filter) => return list(filter, session).await,
        EventCommand::Watch { from } => from,
        EventCommand::Audit { from, last } => return audit(from, last, session).await,
    };
    let from = match from {
        Some(from) => from,
        None => call!(session.client, PoolServiceClient, show, PoolShowRequest {}).await?.revision + 1,
    };
    let Session { client, output, .. } = session;
    let cursor = Cursor::new(from);
    let open = |channel| {
        let request = WatchEventsRequest { from_revision: cursor.revision.get() };
        async move { EventServiceClient::new(channel).watch(request).await }
    };
    let print = |event: Event| {
        if cursor.is_news(&event) {
            output.stream(&event)?;
        }
        Ok(ControlFlow::Continue(()))
    };
    broken_pipe::while_read(client.follow(open, print)).await
}

/// Filter options of `poolctl event list`.
#[derive(Debug, Args)]
pub struct Filter {
    /// First revision to list [default: the oldest one]
    #[arg(long, value_name = "REVISION", value_parser = reference::whole(0, u64::MAX))]
    from: Option<u64>,
    /// List only this event, such as vm.started, or all events of a kind, such as vm
    #[arg(long, value_name = "EVENT", value_parser = reference::name)]
    event: Option<String>,
    /// List only the events of this object, such as web or "vm web"
    #[arg(long, value_parser = reference::name)]
    object: Option<String>,
    /// List only this many of the newest events
    #[arg(long, value_name = "NUMBER", value_parser = reference::whole(1, u32::MAX))]
    last: Option<u32>,
}

async fn list(filter: Filter, session: &mut Session) -> Result<(), Failure> {
    let Filter { from, event, object, last } = filter;
    let request = ListEventsRequest { from_revision: from.unwrap_or(0), ..ListEventsRequest::default() };
    let mut answer = call!(session.client, EventServiceClient, list, request).await?;
    answer.events.retain(|it| {
        event.as_ref().is_none_or(|wanted| is_kind(&it.kind, wanted))
            && object.as_ref().is_none_or(|wanted| is_object(&it.object, wanted))
    });
    keep_last(&mut answer.events, last);
    session.output.list(answer.revision, &answer.events)
}

async fn audit(from_revision: u64, last: Option<u32>, session: &mut Session) -> Result<(), Failure> {
    let request = AuditRequest { from_revision, ..AuditRequest::default() };
    let mut answer = call!(session.client, EventServiceClient, audit, request).await?;
    keep_last(&mut answer.records, last);
    session.output.list(answer.revision, &answer.records)
}

/// Position of an event watch. After a failover the stream restarts at the first event of a revision, so duplicates
/// must be filtered out.
struct Cursor {
    revision: Cell<u64>,
    /// Position, among the events of `revision`, of the first event that the watch has not received yet.
    ordinal: Cell<u32>,
}

impl Cursor {
    fn new(from: u64) -> Self {
        Self { revision: Cell::new(from), ordinal: Cell::new(0) }
    }

    /// Returns whether an event is new and, if so, advances the cursor past it.
    fn is_news(&self, event: &Event) -> bool {
        if (event.revision, event.ordinal) < (self.revision.get(), self.ordinal.get()) {
            return false;
        }
        self.revision.set(event.revision);
        self.ordinal.set(event.ordinal.saturating_add(1));
        true
    }
}

/// Returns an event's message, with its changes and its user.
fn sentence(event: &Event) -> String {
    let user = Some(&event.user).filter(|user| !user.is_empty()).map(|user| format!("user: {user}"));
    match Vec::from_iter(event.changes.iter().cloned().chain(user)).join("; ").as_str() {
        "" => event.message.clone(),
        details => format!("{} ({details})", event.message),
    }
}

impl Object for v1::Event {
    const KIND: &'static str = "Event";
    const COLUMNS: &'static [&'static str] = &["TIME", "REVISION", "EVENT", "OBJECT", "MESSAGE"];
    const WIDE: &'static [&'static str] = &["ORDINAL"];

    fn name(&self) -> String {
        self.kind.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![
            timestamp(self.time_ms),
            self.revision.to_string(),
            self.kind.clone(),
            self.object.clone(),
            crate::cells::printable(&sentence(self)),
            self.ordinal.to_string(),
        ]
    }
}

impl Object for v1::AuditRecord {
    const KIND: &'static str = "AuditRecord";
    const COLUMNS: &'static [&'static str] = &["TIME", "BY", "ACTION", "OBJECT"];
    const WIDE: &'static [&'static str] = &["REVISION", "REQUEST", "DETAIL"];
    const WHEN_SET: &'static [&'static str] = &["DETAIL"];

    fn name(&self) -> String {
        self.revision.to_string()
    }

    fn cells(&self) -> Vec<String> {
        vec![
            timestamp(self.time_ms),
            self.principal.clone(),
            self.action.clone(),
            self.object.clone(),
            self.revision.to_string(),
            self.request_id.clone(),
            crate::cells::printable(&self.detail),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_that_begins_again_shows_no_event_twice_and_leaves_none_out() {
        let event = |revision, ordinal| Event { revision, ordinal, ..Default::default() };
        let cursor = Cursor::new(5);
        assert!(!cursor.is_news(&event(4, 9)));
        assert!(cursor.is_news(&event(5, 0)));
        assert!(cursor.is_news(&event(7, 0)));
        // Resume after a disconnect between two events of one revision: only the unseen events count as new.
        assert_eq!(cursor.revision.get(), 7);
        assert!(!cursor.is_news(&event(7, 0)));
        assert!(cursor.is_news(&event(7, 1)));
        assert!(cursor.is_news(&event(8, 0)));
    }
}
