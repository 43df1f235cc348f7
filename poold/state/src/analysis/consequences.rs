//! The consequences of a change, found by comparing the states before and after it.
//!
//! Some changes only begin an operation. Its end is then read from the record that the change has created.

use crate::differences::{Difference, Fate};
use crate::{
    limits::TEMPLATE_VERSIONS_MAX,
    scope::HIDDEN,
    state::{
        BackupSource, Desired, PoolState, Product, RuleSet, SnapshotPurpose, SnapshotState, StopMode,
        TaskKind, Vm, Volume, VolumeWork,
    },
};
use std::collections::BTreeSet;
use types::{firewall::Peer, traffic::Direction};

/// The kinds of consequences, the gravest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    Deleted,
    Warning,
    Changed,
    Created,
    Kept,
}

impl Effect {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Deleted => "deleted",
            Self::Warning => "warning",
            Self::Changed => "changed",
            Self::Created => "created",
            Self::Kept => "kept",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Consequence {
    pub effect: Effect,
    /// The object, such as `volume web-disk0`.
    pub object: String,
    /// A sentence that follows the object.
    pub text: String,
}

struct Survey<'s> {
    before: &'s PoolState,
    after: &'s PoolState,
    found: BTreeSet<Consequence>,
}

/// Returns the consequences of going from one state to another. Both may be the views of a scope.
#[must_use]
pub fn between(before: &PoolState, after: &PoolState) -> BTreeSet<Consequence> {
    let mut survey = Survey { before, after, found: BTreeSet::new() };
    before.differences(after).into_iter().for_each(|difference| survey.difference(difference));
    before.vms.changes(&after.vms, |_, old, new| {
        old.zip(new).into_iter().for_each(|(old, new)| survey.vm(old, new))
    });
    before.volumes.changes(&after.volumes, |_, old, new| {
        old.zip(new).into_iter().for_each(|(old, new)| survey.volume(old, new));
    });
    survey.snapshots();
    survey.templates();
    survey.protection();
    survey.credentials();
    survey.lost_found();
    survey.host_tasks();
    survey.found
}

/// Returns the rules of a set whose peer is a rule set that the pool lacks.
#[must_use]
pub fn rules_without_peer(state: &PoolState, set: &RuleSet) -> Vec<String> {
    let warnings = set.rules.iter().filter_map(|rule| match &rule.peer {
        Peer::RuleSet(name) if !state.rule_sets.contains(name) => {
            Some(format!("`{rule}` allows nothing, since there is no rule set {name}"))
        }
        _ => None,
    });
    warnings.collect()
}

impl Survey<'_> {
    fn add(&mut self, effect: Effect, object: String, text: impl Into<String>) {
        if !object.contains(HIDDEN) {
            self.found.insert(Consequence { effect, object, text: text.into() });
        }
    }

    fn difference(&mut self, Difference { object, fate, .. }: Difference) {
        match fate {
            Fate::Created => self.add(Effect::Created, object, "is created"),
            Fate::Deleted => self.add(Effect::Deleted, object, "is deleted"),
            Fate::Changed(changes) => {
                changes.iter().for_each(|change| {
                    self.add(Effect::Changed, object.clone(), format!("changes {change}"))
                });
            }
        }
    }

    fn vm(&mut self, old: &Vm, new: &Vm) {
        let mut add = |effect, text: &str| self.add(effect, format!("vm {}", old.name), text);
        let is_stopping = old.desired != Desired::Stopped && new.desired == Desired::Stopped;
        match new.reboot.filter(|_| old.reboot.is_none()).or(is_stopping.then_some(new.stop_mode)) {
            Some(StopMode::Force) if old.placement.is_some() => {
                add(Effect::Warning, "is powered off, and loses what its guest has not flushed");
            }
            Some(_) if old.placement.is_some() => add(Effect::Changed, "is asked to shut down"),
            _ if old.placement.is_some() && new.placement != old.placement => {
                add(Effect::Warning, "no longer counts as running on its host, and may start on another");
            }
            _ => {}
        }
        if old.is_suspended() && !new.is_suspended() && new.placement.is_none() {
            add(Effect::Deleted, "loses its saved memory");
        }
        let waiting: Vec<_> =
            new.pending().filter(|setting| old.pending().all(|other| other != *setting)).collect();
        for setting in waiting {
            let until = if new.waits_for_guest(setting) { "its guest accepts that" } else { "its next boot" };
            add(Effect::Kept, &format!("keeps its present {} until {until}", setting.as_str()));
        }
    }

    fn volume(&mut self, old: &Volume, new: &Volume) {
        let mut add = |effect, text: String| self.add(effect, format!("volume {}", old.name), text);
        if old.trashed.is_none() && new.trashed.is_some() {
            add(Effect::Deleted, "moves to the trash, which keeps it for up to a week".to_owned());
        }
        if old.attached_to.is_some() && new.attached_to.is_none() {
            add(Effect::Kept, "is kept without a VM".to_owned());
        }
        let is_revert = |volume: &Volume| {
            volume.rewriting.as_ref().is_some_and(|it| matches!(it.work, VolumeWork::Revert { .. }))
        };
        if is_revert(new) && !is_revert(old) {
            add(Effect::Deleted, "loses all that was written after the snapshot".to_owned());
        }
        if new.isr.len() < old.isr.len() {
            add(
                Effect::Warning,
                format!("has {} of {} replicas in sync", new.isr.len(), new.replicas_wanted),
            );
        }
    }

    fn snapshots(&mut self) {
        let (before, after) = (self.before, self.after);
        before.vm_snapshots.changes(&after.vm_snapshots, |id, old, new| match (old, new) {
            (Some(old), None)
                if matches!(old.purpose, SnapshotPurpose::Ordinary | SnapshotPurpose::Plan(_)) =>
            {
                let text =
                    if old.memory.is_some() { "is deleted with its saved memory" } else { "is deleted" };
                self.add(Effect::Deleted, format!("vm snapshot {}", before.vm_snapshot_name(*id)), text);
            }
            (None, Some(new)) => {
                if let Some(revert) = new.revert {
                    let to = before.vm_snapshot_name(revert.to);
                    let text =
                        format!("keeps the present disks for up to a week, while the VM returns to {to}");
                    self.add(Effect::Warning, format!("vm snapshot {}", after.vm_snapshot_name(*id)), text);
                }
            }
            _ => {}
        });
        before.snapshots.changes(&after.snapshots, |id, old, new| {
            let is_live = |state: &SnapshotState| !matches!(state, SnapshotState::Deleting { .. });
            let is_shown = |purpose| matches!(purpose, SnapshotPurpose::Ordinary | SnapshotPurpose::Plan(_));
            let Some(old) = old.filter(|old| is_live(&old.state) && is_shown(old.purpose)) else { return };
            let object = format!("snapshot {}", before.snapshot_name(*id));
            match new.filter(|new| is_live(&new.state)) {
                None => self.add(Effect::Deleted, object, "is deleted"),
                Some(new) if old.of_vm.is_some() && new.of_vm.is_none() => {
                    self.add(Effect::Kept, object, "is kept as a snapshot of its volume");
                }
                Some(_) => {}
            }
        });
    }

    fn templates(&mut self) {
        let (before, after) = (self.before, self.after);
        before.provisionings.changes(&after.provisionings, |_, old, new| {
            let (None, Some(Product::Template(new))) = (old, new.map(|it| &it.product)) else { return };
            let object = format!("template {}", new.name);
            let Some(present) = before.templates.values().find(|template| template.name == new.name) else {
                return self.add(Effect::Created, object, "is created");
            };
            let number = present.newest().number + 1;
            let text = format!(
                "exists: this adds version {number}, from which new VMs get their disks and settings"
            );
            self.add(Effect::Warning, object.clone(), text);
            if let Some(oldest) =
                present.versions.first().filter(|_| present.versions.len() >= TEMPLATE_VERSIONS_MAX)
            {
                let text = format!("loses version {}, since it keeps {TEMPLATE_VERSIONS_MAX}", oldest.number);
                self.add(Effect::Deleted, object, text);
            }
        });
    }

    /// Finds the VMs and volumes that lose their firewall or their backups, and the rules that lose their peers.
    fn protection(&mut self) {
        let (before, after) = (self.before, self.after);
        for set in after.rule_sets.values() {
            let known = before
                .rule_sets
                .get(&set.name)
                .map(|old| rules_without_peer(before, old))
                .unwrap_or_default();
            for warning in rules_without_peer(after, set).into_iter().filter(|text| !known.contains(text)) {
                self.add(
                    Effect::Warning,
                    format!("firewall {}", set.name),
                    format!("has a rule that fails: {warning}"),
                );
            }
        }
        for (old, new) in before.vms.values().filter_map(|old| Some((old, after.vms.get(&old.id)?))) {
            if before.is_filtered(old, Direction::In) && !after.is_filtered(new, Direction::In) {
                self.add(
                    Effect::Warning,
                    format!("vm {}", old.name),
                    "loses its firewall, and lets everything in",
                );
            }
        }
        let remaining: BTreeSet<BackupSource> = after.user_sources().collect();
        for source in before.user_sources().filter(|source| remaining.contains(source)) {
            if before.is_planned(source) && !after.is_planned(source) {
                self.add(Effect::Warning, before.source_object(source), "is no longer backed up by any plan");
            }
        }
        before.backup_repositories.changes(&after.backup_repositories, |key, old, new| {
            if let (Some(old), None) = (old, new) {
                let target = before.backup_target_name(key.target);
                self.add(
                    Effect::Kept,
                    old.object(),
                    format!("keeps its files on target {target}, but the pool no longer lists them"),
                );
            }
        });
    }

    fn credentials(&mut self) {
        self.before.access_tokens.changes(&self.after.access_tokens, |id, old, new| {
            if let (Some(old), None) = (old, new) {
                let noun = if old.session_ends_ms.is_some() { "session" } else { "access token" };
                self.add(Effect::Deleted, format!("{noun} {id}"), format!("of user {} ends", old.user));
            }
        });
    }

    fn lost_found(&mut self) {
        self.before.unclaimed.changes(&self.after.unclaimed, |id, old, _| {
            if old.is_some() {
                self.add(
                    Effect::Deleted,
                    format!("lost-found data {id}"),
                    "loses a copy, which can't be recovered",
                );
            }
        });
    }

    /// Lists what the tasks that empty a host or a disk will move.
    fn host_tasks(&mut self) {
        let (before, after) = (self.before, self.after);
        before.tasks.changes(&after.tasks, |_, old, new| {
            let (None, Some(task)) = (old, new) else { return };
            let (host, stores): (_, Vec<_>) = match task.kind {
                TaskKind::HostDrain { host } => (Some(host), Vec::new()),
                TaskKind::HostRemove { host, .. } => {
                    (Some(host), before.stores_of(host).map(|it| it.id()).collect())
                }
                TaskKind::DiskRemove { disk, .. } => (None, vec![disk]),
                _ => return,
            };
            for vm in before.vms.values().filter(|vm| host.is_some() && vm.placement == host) {
                let object = format!("vm {}", vm.name);
                match after.migration_blockers(vm.id, None).first() {
                    Some(obstacle) => {
                        self.add(Effect::Warning, object, format!("can't leave its host: {obstacle}"))
                    }
                    None => self.add(Effect::Changed, object, "migrates to another host"),
                }
            }
            for volume in before.listed_volumes() {
                if let Some(store) = volume.replicas.iter().find(|store| stores.contains(store)) {
                    let text = format!("loses its replica on {}", before.store_name(*store));
                    self.add(Effect::Changed, format!("volume {}", volume.name), text);
                }
            }
        });
    }
}
