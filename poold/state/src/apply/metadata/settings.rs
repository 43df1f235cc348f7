//! Changes an object's metadata, and validates metadata and scopes.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, find_mut, truncate_text},
    command::MetadataChange,
    outcome::Outcome,
    rejection::{MetadataRejection, ObjectKind, Rejection},
    state::{EventKind, Labelled, Metadata, PoolState, Role},
};
use std::collections::BTreeSet;
use types::{
    VmId,
    labels::{Labels, SHARED_LABEL, check_description, check_labels},
};

pub(crate) fn check_metadata(metadata: &Metadata, object: impl FnOnce() -> String) -> Result<(), Rejection> {
    check_labels(&metadata.labels)
        .and_then(|()| check_description(&metadata.description))
        .map_err(|error| MetadataRejection::Invalid { object: object(), problem: error.to_string() }.into())
}

fn relabel<'a>(labels: &mut Labels, changes: impl Iterator<Item = (&'a String, &'a Option<String>)>) {
    for (key, value) in changes {
        match value {
            Some(value) => labels.insert(key.clone(), value.clone()),
            None => labels.remove(key),
        };
    }
}

fn summary(change: &MetadataChange) -> String {
    let labels = change.labels.iter().map(|(key, value)| match value {
        Some(value) => format!("label {key}={value} set"),
        None => format!("label {} removed", key.escape_debug()),
    });
    let protection = change.protected.map(|on| if on { "protection enabled" } else { "protection disabled" });
    let others = [protection, change.description.as_ref().map(|_| "description changed")];
    others.into_iter().flatten().map(str::to_owned).chain(labels).collect::<Vec<_>>().join(", ")
}

impl Change<'_> {
    pub(super) fn metadata_mut(&mut self, object: Labelled) -> Result<&mut Metadata, Rejection> {
        Ok(match object {
            Labelled::Vm(id) => &mut self.vm_mut(id)?.metadata,
            Labelled::Volume(id) => &mut self.volume_mut(id)?.metadata,
            Labelled::Template(id) => {
                &mut find_mut(&mut self.state.templates, &id, ObjectKind::Template)?.metadata
            }
        })
    }

    pub(super) fn set_metadata(&mut self, object: Labelled, change: &MetadataChange) -> Applied {
        let (old, name) = self.state.metadata_of(object)?;
        let mut new = Metadata {
            labels: old.labels.clone(),
            description: change.description.as_ref().unwrap_or(&old.description).clone(),
            protected: change.protected.unwrap_or(old.protected),
        };
        relabel(&mut new.labels, change.labels.iter());
        if new == *old {
            return Ok(Outcome::Done);
        }
        check_metadata(&new, || name.clone())?;
        let old = std::mem::replace(self.metadata_mut(object)?, new);
        let kind = match object {
            Labelled::Template(_) => EventKind::Template,
            Labelled::Volume(id) => {
                // The pool deletes these volumes by itself, and they are governed by their template or VM.
                self.check_not_template_disk(id)?;
                self.state.check_no_memory(id)?;
                EventKind::VolumeChanged
            }
            Labelled::Vm(id) => {
                self.relabel_volumes_of(id, &old.labels, change)?;
                self.hand_over_secrets(id, &old.labels)?;
                EventKind::VmChanged
            }
        };
        self.event(kind, name, format!("{} by {}", truncate_text(&summary(change)), self.principal));
        Ok(Outcome::Done)
    }

    /// Repeats a VM's label change on its volumes. Access labels follow on all of them. Other labels follow on its own disks
    /// and saved memory, where these had the VM's `old` value.
    fn relabel_volumes_of(
        &mut self,
        id: VmId,
        old: &Labels,
        change: &MetadataChange,
    ) -> Result<(), Rejection> {
        let (vm, access_keys) = (self.state.vm(id)?, self.state.settings.access_keys.clone());
        let of_snapshots = self.state.snapshots_of_vm(id).filter_map(|it| Some(it.memory.as_ref()?.volume));
        let memory: BTreeSet<_> = of_snapshots.chain(vm.memory_volume()).collect();
        let disks: BTreeSet<_> =
            self.state.old_roots(vm, old).map(|root| root.id).chain(vm.attached()).collect();
        for volume in disks.union(&memory) {
            let Some(volume) = self.state.volumes.get_mut(volume) else { continue };
            let (is_own, had) = (
                volume.created_with == Some(id) || memory.contains(&volume.id),
                volume.metadata.labels.clone(),
            );
            let follows =
                |key: &String| access_keys.contains(key) || (is_own && had.get(key) == old.get(key));
            relabel(&mut volume.metadata.labels, change.labels.iter().filter(|(key, _)| follows(key)));
            check_metadata(&volume.metadata, || format!("volume {}", volume.name))?;
        }
        Ok(())
    }

    /// Checks that a role of `user` can be limited to `scope`, and records the scope's keys as those of access labels.
    pub(crate) fn admit_scope(&mut self, user: &str, role: Role, scope: &Labels) -> Result<(), Rejection> {
        let before = self.state.clone();
        self.state.settings.token_labels.retain(|key, _| !scope.contains_key(key));
        self.add_access_keys(&before, user, role, scope)
    }

    /// Like `admit_scope`, for a token.
    pub(crate) fn admit_token_scope(
        &mut self,
        user: &str,
        role: Role,
        scope: &Labels,
    ) -> Result<(), Rejection> {
        let (before, settings) = (self.state.clone(), &mut self.state.settings);
        for (key, value) in scope.iter().filter(|_| !before.replays(OldRule::NoTeamHandOver)) {
            if !settings.access_keys.contains(key) || settings.token_labels.contains_key(key) {
                settings.token_labels.entry(key.clone()).or_default().insert(value.clone());
            }
        }
        self.add_access_keys(&before, user, role, scope)
    }

    fn add_access_keys(
        &mut self,
        before: &PoolState,
        user: &str,
        role: Role,
        scope: &Labels,
    ) -> Result<(), Rejection> {
        if role == Role::Admin && !scope.is_empty() {
            return Err(MetadataRejection::ScopedAdmin { user: user.to_owned() }.into());
        }
        check_metadata(&scope.clone().into(), || format!("user {user}"))?;
        self.state.settings.access_keys.extend(scope.keys().cloned());
        for template in before.templates.values().filter(|_| !before.replays(OldRule::NoTeamHandOver)) {
            if before.is_shared(template) && !self.state.is_shared(template) {
                let message = format!(
                    "no longer shared, since a selector now uses one of its labels; the label {SHARED_LABEL}=true shares it"
                );
                self.event(EventKind::Template, format!("template {}", template.name), message);
            }
        }
        Ok(())
    }
}
