//! Adds to the events of a user's request who made it, and which settings it changed from what to what.

use super::Change;
use crate::{
    differences::{Difference, Fate},
    features::Feature,
    scope::{USER_PREFIX, parse_principal},
    state::{EventKind, PoolState},
};

/// Maximum number of objects whose changes one entry records. A rename can change the text of many.
const OBJECTS_MAX: usize = 16;

impl Change<'_> {
    /// Completes the events of this entry. An object without an event gets one.
    pub(super) fn attribute_events(&mut self, before: &PoolState) {
        let principal = self.principal;
        let Some((name, token)) = parse_principal(principal) else { return };
        if !before.has_feature(Feature::AttributedEvents) {
            return;
        }
        for Difference { object, kind, fate } in before.differences(self.state).into_iter().take(OBJECTS_MAX)
        {
            let has_event = self.state.events.of_revision(self.index).any(|event| event.object == object);
            let (verb, changes) = match fate {
                Fate::Changed(changes) => ("changed", changes),
                // Other kinds report their creation and deletion themselves, under more specific kinds of events.
                Fate::Created if kind == EventKind::Firewall => ("created", Vec::new()),
                Fate::Deleted if kind == EventKind::Firewall => ("deleted", Vec::new()),
                Fate::Created | Fate::Deleted => continue,
            };
            if !has_event {
                self.event(kind, object.clone(), verb.to_owned());
            }
            let mut changes = Some(changes);
            self.state.events.edit_revision(self.index, |event| {
                event.changes.extend(changes.take_if(|_| event.object == object).unwrap_or_default());
            });
        }
        // The token of a browser's session is an internal detail, whereas an access token tells programs apart.
        let is_session =
            |id: &_| before.access_tokens.get(id).is_some_and(|token| token.session_ends_ms.is_some());
        let (user, shown) = match token.filter(|id| !is_session(id)) {
            Some(token) => (format!("{name} ({token})"), principal.to_owned()),
            None => (name.to_owned(), format!("{USER_PREFIX}{name}")),
        };
        self.state.events.edit_revision(self.index, |event| {
            event.message = event.message.replace(principal, &shown);
            event.user.clone_from(&user);
        });
    }
}
