//! The pool state as a scope sees it. The API answers a limited caller only from this view.
//!
//! Other VMs, volumes and templates stay in the view, so that placement and capacity are computed correctly, but they are
//! named [`HIDDEN`]. Thus no reference resolves to them, and no sentence that is built from the view can name them.

use super::{
    owners::covers,
    redaction::{HIDDEN, Redaction},
};
use crate::{
    outcome::Outcome,
    state::{PoolState, Table, TaskState},
};
use types::labels::Labels;

fn hide<K: Ord + Clone, V: Clone>(
    table: &mut Table<K, V>,
    is_visible: impl Fn(&V) -> bool,
    name: fn(&mut V) -> &mut String,
) {
    table.update(|it| !is_visible(it), |it| HIDDEN.clone_into(name(it)));
}

impl PoolState {
    /// Returns the state as `scope` sees it. It is only for reading.
    #[must_use]
    pub fn visible_to(&self, scope: &Labels) -> Self {
        let has_vm = |id: &_| self.vms.get(id).is_some_and(|vm| covers(scope, &vm.metadata.labels));
        let has_volume = |id: &_| self.volumes.get(id).is_some_and(|it| covers(scope, self.volume_owner(it)));
        let mut view = Self { unclaimed: Table::default(), ..self.clone() };
        view.tasks.retain(|task| self.covers_task(scope, task));
        view.backup_repositories.retain(|it| covers(scope, self.repository_owner(it)));
        view.rule_sets.retain(|it| it.owner.is_empty() || covers(scope, &it.owner));
        hide(&mut view.networks, |it| self.may_use_network(scope, it.id), |it| &mut it.name);
        view.secrets.retain(|it| covers(scope, &it.labels));
        view.alerts.retain(|it| self.named_owner(&it.object).is_some_and(|labels| covers(scope, labels)));
        view.migrations.retain(|it| view.tasks.contains(&it.task));
        hide(&mut view.vms, |it| has_vm(&it.id), |it| &mut it.name);
        hide(&mut view.volumes, |it| has_volume(&it.id), |it| &mut it.name);
        hide(&mut view.snapshots, |it| has_volume(&it.volume), |it| &mut it.name);
        hide(&mut view.vm_snapshots, |it| has_vm(&it.vm), |it| &mut it.name);
        hide(&mut view.templates, |it| self.may_use_template(scope, it), |it| &mut it.name);
        hide(&mut view.groups, |it| it.vms.iter().any(has_vm), |it| &mut it.name);

        let redaction = Redaction::new(self, scope);
        let redact = |text: &mut String| *text = redaction.apply(text);
        view.events = self.events.filtered(
            |event| covers(scope, &event.labels),
            |event| event.changes.iter_mut().chain([&mut event.message]).for_each(redact),
        );
        view.alerts.update(|_| true, |alert| redact(&mut alert.message));
        view.vms.update(|vm| vm.problem.is_some(), |vm| vm.problem.iter_mut().for_each(redact));
        view.migrations.update(|it| it.error.is_some(), |it| it.error.iter_mut().for_each(redact));
        view.tasks.update(
            |task| task.state != TaskState::Done || !task.notes.is_empty(),
            |task| {
                task.notes.iter_mut().for_each(redact);
                if let TaskState::Failed { problem } = &mut task.state {
                    redact(problem);
                }
            },
        );
        view.update_index();
        view
    }

    /// Returns whether an outcome refers to an object that this view hides, as that of another caller's request ID may.
    #[must_use]
    pub fn hides(&self, outcome: Outcome) -> bool {
        match outcome {
            Outcome::Vm(id) => self.vms.get(&id).is_some_and(|vm| vm.name == HIDDEN),
            Outcome::Volume(id) => self.volumes.get(&id).is_some_and(|volume| volume.name == HIDDEN),
            _ => false,
        }
    }
}
