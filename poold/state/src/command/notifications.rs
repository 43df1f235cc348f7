//! Commands for notification channels and silences.

use crate::state::{AlertKind, ChannelSettings};
use serde::{Deserialize, Serialize};

/// A change to the notification channels, their deliveries or the silences.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum NotificationCommand {
    /// Creates a channel, which then gets the alerts that are already raised.
    CreateChannel {
        name: String,
        settings: Box<ChannelSettings>,
    },
    /// Replaces a channel's settings, and keeps its unsent messages.
    SetChannel {
        name: String,
        settings: Box<ChannelSettings>,
    },
    DeleteChannel {
        name: String,
    },
    /// Turns a channel's queue into a delivery, unless it has one. Proposed by the leader.
    BeginDelivery {
        name: String,
    },
    /// Reports an attempt at a delivery, which stays due if there was a problem.
    EndDelivery {
        name: String,
        id: String,
        problem: Option<String>,
    },
    CreateSilence {
        kind: Option<AlertKind>,
        object: String,
        comment: String,
        duration_ms: u64,
    },
    DeleteSilence {
        id: u64,
    },
    /// Ends a delivery that only some of its recipients accepted.
    EndPartialDelivery {
        name: String,
        id: String,
        problem: String,
    },
}
