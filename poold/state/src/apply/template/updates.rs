//! Automatic updates of templates that were created from a distributor's image.
//!
//! ```text
//!  SetTemplate weekly ─▶ due ── Begun ─▶ due in an hour ─┬─ Current ─▶ due in a week    the new version came by an import of its own
//!                         ▲                              ├─ Failed ──▶ an event, due in a day
//!                         └───── the leader has died ────┘
//! ```
//! `Begun` is accepted only once per due update, so that two leaders never fetch the same image.

use crate::{
    apply::{Applied, Change, find_mut, truncate_text},
    command::{UpdateStep, Updates},
    limits::{TEMPLATE_UPDATE_CLAIM_MS, TEMPLATE_UPDATE_MS, TEMPLATE_UPDATE_RETRY_MS},
    outcome::Outcome,
    rejection::{ObjectKind, Rejection, TemplateRejection},
    state::{EventKind, PoolState, Template},
};
use types::TemplateId;

impl PoolState {
    /// Returns the templates for which the leader should check for a newer image now.
    pub fn updates_due(&self, now_ms: u64) -> impl Iterator<Item = &Template> {
        self.templates.values().filter(move |template| {
            template.update_at_ms.is_some_and(|at_ms| at_ms <= now_ms) && template.newest().source.is_some()
        })
    }
}

impl Change<'_> {
    pub(crate) fn set_template(&mut self, id: TemplateId, updates: Updates) -> Applied {
        let template = self.state.template(id)?;
        let (name, is_fetched) = (template.name.clone(), template.newest().source.is_some());
        let update_at_ms = match updates {
            Updates::Never => None,
            Updates::Weekly if !is_fetched => {
                return Err(TemplateRejection::NotFetched { template: name }.into());
            }
            // If weekly updates are newly enabled, schedule the first check now, because the age of the template's
            // image is unknown.
            Updates::Weekly => template.update_at_ms.or(Some(self.time_ms)),
        };
        find_mut(&mut self.state.templates, &id, ObjectKind::Template)?.update_at_ms = update_at_ms;
        Ok(Outcome::Done)
    }

    pub(crate) fn update_template(&mut self, id: TemplateId, step: &UpdateStep) -> Applied {
        let template = self.state.template(id)?;
        let name = template.name.clone();
        let not_due = || Rejection::from(TemplateRejection::UpdateNotDue { template: name.clone() });
        let at_ms = template.update_at_ms.ok_or_else(not_due)?;
        let after_ms = match step {
            UpdateStep::Begun if at_ms > self.time_ms => return Err(not_due()),
            UpdateStep::Begun => TEMPLATE_UPDATE_CLAIM_MS,
            UpdateStep::Current => TEMPLATE_UPDATE_MS,
            UpdateStep::Failed { .. } => TEMPLATE_UPDATE_RETRY_MS,
        };
        let next_ms = self.time_ms.saturating_add(after_ms);
        find_mut(&mut self.state.templates, &id, ObjectKind::Template)?.update_at_ms = Some(next_ms);
        if let UpdateStep::Failed { problem } = step {
            let message = format!("not updated, its versions stay: {}", truncate_text(problem));
            self.event(EventKind::Template, format!("template {name}"), message);
        }
        Ok(Outcome::Done)
    }
}
