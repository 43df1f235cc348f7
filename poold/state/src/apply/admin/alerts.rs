//! Stores the leader's alerts so that the next leader inherits them. The leader alone evaluates the alert rules; in
//! the state machine, only notifications depend on alerts.

use crate::state::EventCause;
use crate::{
    apply::{Applied, Change, truncate_text},
    limits::ALERTS_MAX,
    outcome::Outcome,
    state::{Alert, AlertKind, EventKind},
};
use std::collections::BTreeMap;

impl Change<'_> {
    pub(crate) fn set_alerts(&mut self, alerts: &BTreeMap<String, Option<Alert>>) -> Applied {
        for (key, alert) in alerts {
            let before = self.state.alerts.get(key).cloned();
            match alert {
                Some(alert) => {
                    // Drop new alerts beyond `ALERTS_MAX`; the leader reports the excess in a summary.
                    if before.is_none() && self.state.alerts.len() >= ALERTS_MAX {
                        continue;
                    }
                    let kept = Alert {
                        object: truncate_text(&alert.object),
                        message: truncate_text(&alert.message),
                        ..alert.clone()
                    };
                    self.state.alerts.insert(truncate_text(key), kept);
                }
                None => drop(self.state.alerts.remove(key)),
            }
            self.emit_alert_event(before.as_ref(), alert.as_ref());
        }
        self.queue_notifications();
        Ok(Outcome::Done)
    }

    fn emit_alert_event(&mut self, before: Option<&Alert>, now: Option<&Alert>) {
        let is_on = |alert: Option<&Alert>| alert.is_some_and(Alert::is_raised);
        let Some(alert) = now.or(before).filter(|_| is_on(before) != is_on(now)) else { return };
        let word = alert.kind.rule().word;
        let message = match is_on(now) {
            true => format!("alert {word}: {}", alert.message),
            false if alert.kind == AlertKind::Outage => return,
            false => format!("alert {word} is over"),
        };
        self.event(EventKind::Alert, alert.object.clone(), message);
        if alert.kind == AlertKind::Outage {
            self.note_cause(EventCause::Outage);
        }
    }
}
