//! Finds a principal's scope, and the labels that decide who may access an object.

use crate::{
    features::Feature,
    rejection::Rejection,
    state::{BackupRepository, BackupSource, Labelled, Metadata, PoolState, Role, Task, Template, Volume},
};
use types::{
    TokenId,
    labels::{Labels, SHARED_LABEL},
};

/// Prefix of the principals that are users, as opposed to hosts.
pub(crate) const USER_PREFIX: &str = "user-";
/// Stands for two contradictory values in a scope. It is no valid label value, so nothing has it.
const CONTRADICTION: &str = "(none)";
static NOBODY: Labels = Labels::new();

/// Splits a principal such as `user-ann/token-7` into its user and token. Returns `None` for a host.
pub(crate) fn parse_principal(principal: &str) -> Option<(&str, Option<TokenId>)> {
    let rest = principal.strip_prefix(USER_PREFIX)?;
    Some(match rest.split_once("/token-") {
        Some((user, token)) => (user, token.parse().ok().map(TokenId)),
        None => (rest, None),
    })
}

/// Returns whether `labels` include all of `scope`.
#[must_use]
pub fn covers(scope: &Labels, labels: &Labels) -> bool {
    scope.iter().all(|(key, value)| labels.get(key) == Some(value))
}

impl PoolState {
    /// Returns the scope of a principal: its user's labels together with its token's.
    #[must_use]
    pub fn scope_of(&self, principal: &str) -> Labels {
        let Some((user, token)) = parse_principal(principal) else { return Labels::new() };
        let mut scope = self.users.get(&user.to_owned()).map(|user| user.scope.clone()).unwrap_or_default();
        for (key, value) in
            token.and_then(|id| self.access_tokens.get(&id)).into_iter().flat_map(|it| &it.scope)
        {
            if scope.insert(key.clone(), value.clone()).is_some_and(|of_user| of_user != *value) {
                scope.insert(key.clone(), CONTRADICTION.to_owned());
            }
        }
        scope
    }

    /// Returns an object's metadata and its name as in events, such as `vm web`.
    pub fn metadata_of(&self, object: Labelled) -> Result<(&Metadata, String), Rejection> {
        match object {
            Labelled::Vm(id) => self.vm(id).map(|it| (&it.metadata, format!("vm {}", it.name))),
            Labelled::Volume(id) => self.volume(id).map(|it| (&it.metadata, format!("volume {}", it.name))),
            Labelled::Template(id) => {
                self.template(id).map(|it| (&it.metadata, format!("template {}", it.name)))
            }
        }
    }

    /// Returns those of `labels` that decide which scopes may access an object.
    #[must_use]
    pub fn access_labels(&self, labels: &Labels) -> Labels {
        let access = labels.iter().filter(|(key, _)| self.settings.access_keys.contains(*key));
        access.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Returns the labels that govern access to a volume. A disk belongs to the owners of its VM, and no scope covers
    /// the disk of a template.
    #[must_use]
    pub fn volume_owner<'a>(&'a self, volume: &'a Volume) -> &'a Labels {
        match volume.attached_to.and_then(|vm| self.vms.get(&vm)) {
            Some(vm) => &vm.metadata.labels,
            None if self.template_disks.contains(&volume.id) => &NOBODY,
            None => &volume.metadata.labels,
        }
    }

    /// Returns the labels that govern access to a repository: those of its source, or the last that the source had.
    pub(crate) fn repository_owner<'a>(&'a self, repository: &'a BackupRepository) -> &'a Labels {
        let live = match repository.source {
            Some(BackupSource::Vm(id)) => self.vms.get(&id).map(|vm| &vm.metadata.labels),
            Some(BackupSource::Volume(id)) => self.volumes.get(&id).map(|volume| self.volume_owner(volume)),
            Some(BackupSource::Template(id)) => self.templates.get(&id).map(|it| &it.metadata.labels),
            Some(BackupSource::Pool) | None => None,
        };
        live.or(repository.last_labels.as_ref()).unwrap_or(&NOBODY)
    }

    /// Returns the labels that govern access to an object that is named as in events.
    pub(crate) fn named_owner(&self, object: &str) -> Option<&Labels> {
        let vm = |name: &str| self.vms.values().find(|it| it.name == name);
        let volume = |name: &str| self.volumes.values().find(|it| it.name == name);
        match object.split_once(' ')? {
            ("vm", name) => vm(name).map(|vm| &vm.metadata.labels),
            ("volume", name) => volume(name).map(|volume| self.volume_owner(volume)),
            ("template", name) => {
                self.templates.values().find(|it| it.name == name).map(|it| &it.metadata.labels)
            }
            ("task", id) => self.tasks.get(&id.parse().ok()?).map(|task| &task.metadata.labels),
            // A VM and a volume of different owners may have the same name.
            ("snapshot", name) => {
                let (of, name) = name.split_once('@')?;
                let vm = vm(of).filter(|vm| self.snapshots_of_vm(vm.id).any(|it| it.name == name));
                let volume =
                    volume(of).filter(|volume| self.snapshots_of(volume.id).any(|it| it.name == name));
                match (vm.map(|vm| &vm.metadata.labels), volume.map(|volume| self.volume_owner(volume))) {
                    (Some(one), Some(other)) if self.access_labels(one) != self.access_labels(other) => None,
                    (one, other) => one.or(other),
                }
            }
            _ => None,
        }
    }

    pub(crate) fn covers_task(&self, scope: &Labels, task: &Task) -> bool {
        let vm = task.vm.and_then(|vm| self.vms.get(&vm));
        covers(scope, &task.metadata.labels) && vm.is_none_or(|vm| covers(scope, &vm.metadata.labels))
    }

    /// Returns whether a scope may read and instantiate a template.
    pub(crate) fn may_use_template(&self, scope: &Labels, template: &Template) -> bool {
        covers(scope, &template.metadata.labels) || self.is_shared(template)
    }

    /// Returns whether a template is marked as shared, or has neither that mark nor a label that names an owner.
    pub(crate) fn is_shared(&self, template: &Template) -> bool {
        let (labels, of_tokens) = (&template.metadata.labels, &self.settings.token_labels);
        match labels.get(SHARED_LABEL).map(String::as_str) {
            Some("true") => true,
            Some("false") if self.has_feature(Feature::PrivateTemplates) => false,
            _ => self
                .access_labels(labels)
                .iter()
                .all(|(key, value)| of_tokens.get(key).is_some_and(|used| !used.contains(value))),
        }
    }

    /// Returns whether a VM or volume that `scope` covered in `before` has left the scope.
    #[must_use]
    pub fn has_left_scope(&self, before: &Self, scope: &Labels) -> bool {
        let mut has_left = false;
        let mut compare = |old: bool, new: bool| has_left |= old && !new;
        before.vms.changes(&self.vms, |_, old, new| {
            if let (Some(old), Some(new)) = (old, new) {
                compare(covers(scope, &old.metadata.labels), covers(scope, &new.metadata.labels));
            }
        });
        before.volumes.changes(&self.volumes, |id, old, new| {
            if let (Some(old), Some(new), false) = (old, new, self.template_disks.contains(id)) {
                compare(covers(scope, before.volume_owner(old)), covers(scope, self.volume_owner(new)));
            }
        });
        has_left
    }
}

impl PoolState {
    /// Returns whether a principal is an admin, or the pool itself.
    #[must_use]
    pub fn is_admin(&self, principal: &str) -> bool {
        parse_principal(principal).is_none_or(|(user, token)| {
            self.user(user).is_ok_and(|user| user.role == Some(Role::Admin))
                && token.is_none_or(|id| self.access_tokens.get(&id).is_some_and(|it| it.role == Role::Admin))
        })
    }

    pub(crate) fn may_use_network(&self, scope: &Labels, id: types::NetworkId) -> bool {
        self.private_networks.get(&id).is_none_or(|it| it.owner.is_empty() || covers(scope, &it.owner))
    }
}
