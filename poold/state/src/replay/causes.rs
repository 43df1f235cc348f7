//! Derives the causes of events that were recorded below level 8 from their texts.

use crate::{
    features::Feature,
    state::{Event, EventCause, EventKind, PoolState},
};

/// Recognises the wordings of all releases up to 0.4.
fn cause_in_text(Event { kind, message, .. }: &Event) -> Option<EventCause> {
    let is_about_host = || {
        let words = message.strip_prefix("host ").and_then(|rest| rest.split_once(' '));
        matches!(words, Some((_, "was lost" | "went down")))
    };
    match kind {
        EventKind::PoolRecoveryHold if message.ends_with(" at once") => Some(EventCause::HoldSet),
        EventKind::VmFailed if is_about_host() => Some(EventCause::HostDown),
        EventKind::Alert if message.starts_with("alert outage:") => Some(EventCause::Outage),
        _ => None,
    }
}

impl PoolState {
    /// Returns the cause of one of this state's events.
    #[must_use]
    pub fn cause_of(&self, event: &Event) -> Option<EventCause> {
        if self.has_feature(Feature::EventCauses) { event.cause } else { cause_in_text(event) }
    }

    /// Stores the causes of all events, if the pool has gained that feature since level `before`.
    pub(crate) fn derive_event_causes(&mut self, before: u32) {
        if before < Feature::EventCauses.level() && self.has_feature(Feature::EventCauses) {
            self.events = self.events.filtered(|_| true, |event| event.cause = cause_in_text(event));
        }
    }
}
