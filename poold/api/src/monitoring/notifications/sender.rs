//! Sends the deliveries of each channel in a task of its own, so that a slow receiver delays no other.
//!
//! The leader commits a delivery, confirms its leadership with a quorum, sends, and commits the result. A failure between
//! the last two steps repeats the message under the same ID. A host without quorum can commit nothing, so it sends its own
//! `no-quorum` alert directly.

use super::message::{Message, Undelivered, one_line};
use super::{mail, webhook};
use crate::monitoring::alerts::{POLL_INTERVAL, no_quorum_notification};
use pool_http::http_client::TIMEOUT;
use pool_state::command::NotificationCommand::{BeginDelivery, EndDelivery, EndPartialDelivery};
use pool_state::limits::TEXT_BYTES_MAX;
use pool_state::state::{Alert, Channel, ChannelSettings, ChannelTransport, Delivery};
use poold_core::{clock::pool_ms, context::NodeContext, polling};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// Minimum time between a channel's messages, in which further alerts accumulate. It doubles with each failure.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Keeps a sender running for each channel until the daemon shuts down.
pub async fn run(context: NodeContext) {
    let mut senders = BTreeMap::new();
    while context.shutdown.run_until_cancelled(polling::next(POLL_INTERVAL)).await.is_some() {
        let state = context.consensus.local();
        senders.retain(|name, _| state.channels.contains(name));
        for name in state.channels.keys() {
            let start =
                || AbortOnDropHandle::new(tokio::spawn(Sender::default().run(context.clone(), name.clone())));
            senders.entry(name.clone()).or_insert_with(start);
        }
    }
}

/// Makes one attempt at a delivery. The error is one line without secrets.
pub(super) async fn send(
    context: &NodeContext,
    settings: &ChannelSettings,
    delivery: &Delivery,
) -> Result<(), Undelivered> {
    let message = Message::new(&context.consensus.local().settings, delivery);
    let sent = match &settings.transport {
        ChannelTransport::Webhook(to) => {
            Box::pin(webhook::send(&context.proxy, to, &settings.ca_pem, &message))
                .await
                .map_err(|problem| Undelivered { problem, is_partial: false })
        }
        ChannelTransport::Mail(to) => Box::pin(mail::send(to, &settings.ca_pem, &message)).await,
    };
    sent.map_err(|Undelivered { problem, is_partial }| Undelivered {
        problem: one_line(&problem[..problem.floor_char_boundary(TEXT_BYTES_MAX)]),
        is_partial,
    })
}

#[derive(Default)]
struct Sender {
    /// The end of the current pause, and the settings of the last attempt. New settings are tried at once.
    paused: Option<(Instant, ChannelSettings)>,
    backoff: Duration,
    /// The Raft term in which this host has taken the channel over.
    term: u64,
    /// ID of the last delivery that the receiver accepted from this host, whose report may have been lost.
    delivered: String,
    /// This host's `no-quorum` alert, once its start has been sent.
    no_quorum: Option<Alert>,
    /// The start or end of that alert, until the receiver has accepted it.
    local: Option<Delivery>,
}

impl Sender {
    async fn run(mut self, context: NodeContext, name: String) {
        loop {
            polling::next(POLL_INTERVAL).await;
            let state = context.consensus.local();
            let Some(channel) = state.channels.get(&name).filter(|_| !state.is_rehearsal()) else { continue };
            // The network fault that held up the `no-quorum` alert is over, so its backoff must not delay other alerts.
            if context.consensus.is_in_contact() && self.no_quorum.is_none() && self.local.take().is_some() {
                (self.paused, self.backoff) = (None, Duration::ZERO);
            }
            let is_paused = self
                .paused
                .as_ref()
                .is_some_and(|(end, tried)| Instant::now() < *end && *tried == channel.settings);
            let is_unreported = channel.delivery.as_ref().is_some_and(|it| it.id == self.delivered);
            if is_unreported && context.consensus.is_in_contact() {
                context
                    .report(
                        EndDelivery { name: name.clone(), id: self.delivered.clone(), problem: None }.into(),
                    )
                    .await;
            } else if !is_paused {
                self.send_no_quorum(&context, channel).await;
                if context.consensus.may_accept() && state.is_notification_due(channel, pool_ms()) {
                    self.send_as_leader(&context, channel).await;
                }
            }
        }
    }

    async fn send_no_quorum(&mut self, context: &NodeContext, channel: &Channel) {
        let unsent = self.local.take();
        let Some(alert) = no_quorum_notification(context, self.no_quorum.as_ref()) else { return };
        let delivery =
            unsent.unwrap_or_else(|| Delivery { id: uuid::Uuid::new_v4().to_string(), alerts: vec![alert] });
        match self.attempt(context, channel, &delivery).await {
            Ok(()) | Err(Undelivered { is_partial: true, .. }) => {
                self.no_quorum = delivery.alerts.into_iter().find(Alert::is_raised)
            }
            Err(_) => self.local = Some(delivery),
        }
    }

    async fn send_as_leader(&mut self, context: &NodeContext, channel: &Channel) {
        let (consensus, name) = (&context.consensus, channel.name.clone());
        let term = consensus.term();
        let is_new_leader = std::mem::replace(&mut self.term, term) != term;
        if channel.delivery.is_none() {
            context.report_as_leader(term, BeginDelivery { name: name.clone() }.into()).await;
        } else if is_new_leader {
            // The former leader may still be sending this delivery, and will then report it.
            tokio::time::sleep(TIMEOUT).await;
        }
        let Ok(state) = consensus.read_linearizable().await else { return };
        let leads = consensus.may_accept() && consensus.term() == term;
        let Some(channel) = state.channels.get(&name).filter(|_| leads) else { return };
        let Some(delivery) = channel.delivery.as_ref().filter(|it| it.id != self.delivered) else { return };
        let failure = self.attempt(context, channel, delivery).await.err();
        if failure.as_ref().is_none_or(|it| it.is_partial) {
            self.delivered.clone_from(&delivery.id);
        }
        let problem = match failure {
            Some(Undelivered { problem, is_partial: true }) => {
                return context
                    .report(EndPartialDelivery { name, id: delivery.id.clone(), problem }.into())
                    .await;
            }
            failure => failure.map(|it| it.problem),
        };
        if problem.is_none() || problem != channel.problem {
            context.report(EndDelivery { name, id: delivery.id.clone(), problem }.into()).await;
        }
    }

    async fn attempt(
        &mut self,
        context: &NodeContext,
        channel: &Channel,
        delivery: &Delivery,
    ) -> Result<(), Undelivered> {
        let sent = send(context, &channel.settings, delivery).await;
        self.backoff = match &sent {
            Ok(()) => Duration::ZERO,
            Err(Undelivered { problem, is_partial }) => {
                tracing::warn!(channel = %channel.name, %problem, "a notification was not delivered");
                if *is_partial { Duration::ZERO } else { (self.backoff * 2).clamp(PAUSE_MIN, PAUSE_MAX) }
            }
        };
        self.paused = Some((Instant::now() + self.backoff.max(PAUSE_MIN), channel.settings.clone()));
        sent
    }
}
