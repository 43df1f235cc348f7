//! Selects the alerts that a notification channel gets, and raises an alert for a failing channel.

use super::{Condition, Severity, truncated};
use crate::{
    recovery::is_another_log,
    rejection::{ObjectKind, Rejection},
    state::{Alert, AlertKind, Channel, ORIGINAL_POOL, PoolState},
};

pub(super) fn conditions(state: &PoolState) -> impl Iterator<Item = Condition> {
    state.channels.values().filter_map(|Channel { name, problem, .. }| {
        Some(Condition::new(
            AlertKind::NotificationFailed,
            name,
            format!("channel {name}"),
            problem.as_ref()?,
        ))
    })
}

fn is_wanted(channel: &Channel, alert: &Alert) -> bool {
    let is_own_failure = alert.kind == AlertKind::NotificationFailed
        && alert.object.strip_prefix("channel ") == Some(&channel.name);
    !is_own_failure
        && (!channel.settings.is_critical_only || alert.kind.rule().severity == Severity::Critical)
}

impl PoolState {
    /// Returns the notification channel with this name.
    pub fn channel(&self, name: &str) -> Result<&Channel, Rejection> {
        let text = truncated(name.to_owned());
        self.channels.get(&text).ok_or(Rejection::NotFound { kind: ObjectKind::Channel, text })
    }

    /// Returns the Unix time until which an alert is silenced, if it is.
    #[must_use]
    pub fn silenced_until_ms(&self, alert: &Alert, now_ms: u64) -> Option<u64> {
        let silences = self.alert_silences.values().filter(|it| it.ends_ms > now_ms && it.matches(alert));
        silences.map(|silence| silence.ends_ms).max()
    }

    /// Returns whether this is a pool recovered from a backup that has taken over none of its targets. Its original may
    /// still run, and its channels are the original's.
    #[must_use]
    pub fn is_rehearsal(&self) -> bool {
        let inherited =
            || self.backup_targets.values().filter(|target| is_another_log(target.id.0, self.revision));
        inherited().any(|target| target.foreign_owner.as_deref() == Some(ORIGINAL_POOL))
            && inherited().all(|target| target.foreign_owner.is_some())
    }

    /// Returns whether a channel has anything to send.
    #[must_use]
    pub fn is_notification_due(&self, channel: &Channel, now_ms: u64) -> bool {
        channel.delivery.is_some()
            || !channel.queue.is_empty()
            || self.unqueued_alerts(channel, now_ms).next().is_some()
    }

    /// Returns the starts and ends of alerts that a channel has yet to queue, with their keys. The end of an announced
    /// alert ignores silences, so that no receiver keeps it open.
    pub(crate) fn unqueued_alerts<'s>(
        &'s self,
        channel: &'s Channel,
        now_ms: u64,
    ) -> impl Iterator<Item = (&'s String, Alert)> {
        let started = self.alerts.iter().filter(move |(key, alert)| {
            alert.is_raised()
                && !channel.announced.contains(key)
                && is_wanted(channel, alert)
                && self.silenced_until_ms(alert, now_ms).is_none()
        });
        let ended =
            channel.announced.iter().filter(|(key, _)| !self.alerts.get(key).is_some_and(Alert::is_raised));
        let ended = ended.map(move |(key, alert)| (key, Alert { ended_ms: Some(now_ms), ..alert.clone() }));
        started.map(|(key, alert)| (key, alert.clone())).chain(ended)
    }
}
