//! Notification channels, their outboxes, and silences.

use crate::{
    apply::{Applied, Change, audit::Action, check_name, check_object_limit, find_mut, truncate_text},
    command::NotificationCommand,
    limits::{CHANNEL_QUEUE_MAX, CHANNELS_MAX, SILENCE_MS_MAX, SILENCES_MAX},
    outcome::Outcome,
    rejection::{Field, ObjectKind, Rejection, check_range},
    state::{AlertKind, AlertSilence, Channel, ChannelSettings, Delivery, Table},
};

impl Change<'_> {
    pub(crate) fn dispatch_notification(&mut self, command: &NotificationCommand) -> Applied {
        match command {
            NotificationCommand::CreateChannel { name, settings } => self.create_channel(name, settings)?,
            NotificationCommand::SetChannel { name, settings } => {
                let channel = self.channel_mut(name)?;
                if channel.settings != **settings {
                    channel.settings.clone_from(settings);
                    channel.problem = None;
                }
            }
            NotificationCommand::DeleteChannel { name } => {
                self.state.channel(name)?;
                self.state.channels.remove(name);
            }
            NotificationCommand::BeginDelivery { name } => {
                self.queue_notifications();
                // The index alone could repeat after a recovery from a backup.
                let id = format!("{}-{}", self.time_ms, self.index);
                let channel = self.channel_mut(name)?;
                if channel.delivery.is_none() && !channel.queue.is_empty() {
                    channel.delivery = Some(Delivery { id, alerts: std::mem::take(&mut channel.queue) });
                }
            }
            NotificationCommand::EndDelivery { name, id, problem } => {
                let (time_ms, channel) = (self.time_ms, self.channel_mut(name)?);
                if channel.delivery.as_ref().is_some_and(|delivery| delivery.id == *id) {
                    channel.problem = problem.as_deref().map(truncate_text);
                    if problem.is_none() {
                        (channel.delivery, channel.sent_ms) = (None, time_ms);
                    }
                }
            }
            NotificationCommand::EndPartialDelivery { name, id, problem } => {
                let (time_ms, channel) = (self.time_ms, self.channel_mut(name)?);
                if channel.delivery.take_if(|delivery| delivery.id == *id).is_some() {
                    (channel.problem, channel.sent_ms) = (Some(truncate_text(problem)), time_ms);
                }
            }
            NotificationCommand::CreateSilence { kind, object, comment, duration_ms } => {
                return self.create_silence(*kind, object, comment, *duration_ms);
            }
            NotificationCommand::DeleteSilence { id } => {
                find_mut(&mut self.state.alert_silences, id, ObjectKind::Silence)?;
                self.state.alert_silences.remove(id);
            }
        }
        Ok(Outcome::Done)
    }

    fn channel_mut(&mut self, name: &str) -> Result<&mut Channel, Rejection> {
        find_mut(&mut self.state.channels, &truncate_text(name), ObjectKind::Channel)
    }

    fn create_channel(&mut self, name: &str, settings: &ChannelSettings) -> Result<(), Rejection> {
        check_name(ObjectKind::Channel, name, self.state.channels.keys().map(String::as_str))?;
        check_object_limit(ObjectKind::Channel, self.state.channels.len(), CHANNELS_MAX)?;
        let channel = Channel {
            name: name.to_owned(),
            settings: settings.clone(),
            announced: Table::default(),
            queue: Vec::new(),
            delivery: None,
            sent_ms: 0,
            problem: None,
        };
        self.state.channels.insert(name.to_owned(), channel);
        Ok(())
    }

    fn create_silence(
        &mut self,
        kind: Option<AlertKind>,
        object: &str,
        comment: &str,
        duration_ms: u64,
    ) -> Applied {
        check_range(Field::SilenceDuration, duration_ms, 1_000, SILENCE_MS_MAX)?;
        let silences = &mut self.state.alert_silences;
        for (id, _) in silences.clone().iter().filter(|(_, silence)| silence.ends_ms <= self.time_ms) {
            silences.remove(id);
        }
        check_object_limit(ObjectKind::Silence, silences.len(), SILENCES_MAX)?;
        let silence = AlertSilence {
            kind,
            object: truncate_text(object),
            comment: truncate_text(comment),
            principal: self.principal.to_owned(),
            ends_ms: self.time_ms.saturating_add(duration_ms),
        };
        silences.insert(self.index, silence);
        Ok(Outcome::Silence(self.index))
    }

    /// Adds the alerts that have started or ended to each channel's queue, as far as it has capacity.
    pub(super) fn queue_notifications(&mut self) {
        let before = self.state.clone();
        for old in before.channels.values() {
            let capacity = CHANNEL_QUEUE_MAX.saturating_sub(old.queue.len());
            for (key, alert) in before.unqueued_alerts(old, self.time_ms).take(capacity) {
                let Some(channel) = self.state.channels.get_mut(&old.name) else { continue };
                match alert.ended_ms {
                    None => channel.announced.insert(key.clone(), alert.clone()),
                    Some(_) => drop(channel.announced.remove(key)),
                }
                if alert.ended_ms.is_none() || alert.kind != AlertKind::Outage {
                    channel.queue.push(alert);
                }
            }
        }
    }
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe(command: &NotificationCommand) -> Option<Action> {
    Some(match command {
        NotificationCommand::CreateChannel { name, .. } => ("notification.create", format!("channel {name}")),
        NotificationCommand::SetChannel { name, .. } => ("notification.set", format!("channel {name}")),
        NotificationCommand::DeleteChannel { name } => ("notification.delete", format!("channel {name}")),
        NotificationCommand::CreateSilence { kind, object, .. } => {
            let kind = kind.map_or("all alerts", |kind| kind.rule().word);
            let object = if object.is_empty() { "all objects" } else { object };
            ("alert.silence", truncate_text(&format!("{kind} of {object}")))
        }
        NotificationCommand::DeleteSilence { id } => ("alert.unsilence", format!("silence {id}")),
        NotificationCommand::BeginDelivery { .. }
        | NotificationCommand::EndDelivery { .. }
        | NotificationCommand::EndPartialDelivery { .. } => return None,
    })
}
