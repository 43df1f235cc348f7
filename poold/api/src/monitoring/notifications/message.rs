//! The wording of a notification, in plain text.

use crate::monitoring::alerts::view;
use pool_state::plural::counted;
use pool_state::state::{Delivery, Settings};
use proto::v1::Alert;
use std::collections::BTreeMap;

/// One notification. A test message has no alerts.
pub(super) struct Message {
    pub id: String,
    pub pool: String,
    /// Critical alerts first, grouped by kind, and otherwise oldest first.
    pub alerts: Vec<Alert>,
}

/// The reason why a message has not reached all of its recipients.
pub(super) struct Undelivered {
    pub problem: String,
    /// Whether some recipients have it. It is then not repeated, so that they get the next messages.
    pub is_partial: bool,
}

/// Replaces control characters, so that a text can't add lines or headers.
pub(super) fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn status(alert: &Alert) -> &str {
    if alert.state == "ended" { "resolved" } else { &alert.severity }
}

fn headline(alert: &Alert) -> String {
    one_line(&format!("{} {} ({})", status(alert).to_uppercase(), alert.alert, alert.object))
}

impl Message {
    pub fn new(pool: &Settings, delivery: &Delivery) -> Self {
        let mut alerts: Vec<Alert> = delivery.alerts.iter().map(view).collect();
        alerts.sort_by_cached_key(|alert| (alert.severity != "critical", alert.alert.clone()));
        Self { id: format!("{}@{}", delivery.id, pool.pool_id), pool: pool.name.clone(), alerts }
    }

    /// Returns the highest severity of the raised alerts, or else `resolved` or `test`.
    pub fn status(&self) -> &str {
        let raised = self.alerts.iter().find(|alert| alert.state != "ended");
        raised.or(self.alerts.first()).map_or("test", status)
    }

    pub fn title(&self) -> String {
        let summary = match self.alerts.as_slice() {
            [] => "Test notification".to_owned(),
            [alert] => headline(alert),
            all => format!("{}: {}", counted(all.len() as u64, "alert"), tally(all.iter().map(status))),
        };
        format!("[{}] {summary}", self.pool)
    }

    /// Returns the body's lines. After `bytes_max`, one more line counts the remaining alerts by kind.
    pub fn lines(&self, bytes_max: usize) -> Vec<String> {
        if self.alerts.is_empty() {
            return vec![format!("Alerts of pool {} will arrive here.", self.pool)];
        }
        let (mut lines, mut bytes, mut advised) = (Vec::new(), 0, "");
        for (position, alert) in self.alerts.iter().enumerate() {
            let mut entry = vec![headline(alert)];
            if alert.state != "ended" {
                let since =
                    jiff::Timestamp::from_millisecond(alert.since_ms.cast_signed()).unwrap_or_default();
                entry[0] += &format!(" since {}: {}", since.strftime("%F %R UTC"), one_line(&alert.message));
                if std::mem::replace(&mut advised, &alert.alert) != alert.alert {
                    entry.push(format!("Next: {}", alert.remedy));
                }
            }
            bytes += entry.iter().map(|line| line.len() + 1).sum::<usize>();
            if bytes > bytes_max {
                let rest = self.alerts[position..].iter();
                let rest =
                    tally(rest.map(|it| if it.state == "ended" { "resolved" } else { it.alert.as_str() }));
                lines.push(format!("Not shown: {rest}. See `poolctl alert list`."));
                break;
            }
            lines.append(&mut entry);
        }
        lines
    }
}

/// Counts equal words, as in `2 critical, 1 resolved`.
fn tally<'a>(words: impl Iterator<Item = &'a str>) -> String {
    let mut counts = BTreeMap::<&str, usize>::new();
    words.for_each(|word| *counts.entry(word).or_default() += 1);
    counts.iter().map(|(word, count)| format!("{count} {word}")).collect::<Vec<_>>().join(", ")
}
