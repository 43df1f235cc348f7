//! Notification channels, each with its outbox, and silences of alerts.
//!
//! ```text
//!  alert is raised or ends ─▶ queue ── BeginDelivery ─▶ delivery with an ID ── EndDelivery ─▶ removed
//!                                                          └── failure, or a new leader: sent again unchanged
//! ```

use super::alert::{Alert, AlertKind};
use crate::state::table::Table;
use serde::{Deserialize, Serialize};
use types::backup::SecretText;

/// A receiver of the pool's alerts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Channel {
    pub name: String,
    pub settings: ChannelSettings,
    /// The alerts whose start has been queued and whose end has not, by key.
    pub announced: Table<String, Alert>,
    /// Starts and ends of alerts for the next delivery, oldest first.
    pub queue: Vec<Alert>,
    pub delivery: Option<Delivery>,
    /// Unix time of the last successful delivery; 0 if there was none.
    pub sent_ms: u64,
    /// Why the last attempt failed.
    pub problem: Option<String>,
}

/// One message that the receiver has yet to accept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// The same in every attempt, so that a receiver can drop duplicates.
    pub id: String,
    pub alerts: Vec<Alert>,
}

/// The settings of a channel. The API validates them, since that takes URL, address and certificate parsers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelSettings {
    pub transport: ChannelTransport,
    pub is_critical_only: bool,
    /// CAs that are trusted in addition to the host's.
    pub ca_pem: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChannelTransport {
    Webhook(Webhook),
    Mail(Mail),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    pub url: SecretText,
    /// The bearer token; empty if there is none.
    pub token: SecretText,
    pub format: WebhookFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebhookFormat {
    Json,
    Slack,
    Teams,
    Ntfy,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mail {
    /// The SMTP server, as `HOST[:PORT]`.
    pub server: String,
    pub security: MailSecurity,
    /// Empty if the server needs no login.
    pub user: String,
    pub password: SecretText,
    pub from: String,
    pub to: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MailSecurity {
    StartTls,
    Tls,
    None,
}

/// Defers the notifications of matching alerts until `ends_ms`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertSilence {
    /// `None` matches every kind.
    pub kind: Option<AlertKind>,
    /// An object such as `host h2`, or only its name; empty matches every object.
    pub object: String,
    pub comment: String,
    pub principal: String,
    pub ends_ms: u64,
}

impl AlertSilence {
    #[must_use]
    pub fn matches(&self, alert: &Alert) -> bool {
        let name = alert.object.rsplit(' ').next().unwrap_or_default();
        self.kind.is_none_or(|kind| kind == alert.kind)
            && ["", &alert.object, name].contains(&self.object.as_str())
    }
}
