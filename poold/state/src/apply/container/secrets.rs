//! Secrets. A limited role can change, and give to containers, only those that its scope covers.

use crate::replay::OldRule;
use crate::{
    apply::{
        Applied, Change, check_name,
        metadata::{check_metadata, outside},
    },
    limits::{CONTAINER_SECRETS_BYTES_MAX, SECRETS_BYTES_MAX, SECRETS_MAX, SEED_TEXT_BYTES_MAX},
    outcome::Outcome,
    rejection::{ContainerRejection, ObjectKind, Rejection, require_setting},
    scope::covers,
    spec::{ContainerSpec, SeedText},
    state::{ContainerSecret, EventKind, PoolState, Vm},
};
use types::{ByteCount, VmId, labels::Labels};

fn total_bytes<'a>(secrets: impl Iterator<Item = &'a ContainerSecret>) -> u64 {
    secrets.map(|secret| secret.content.bytes().len() as u64).sum()
}

/// Checks the syntax of a name, which is also the name of a file in the guest.
fn check_secret_name(name: &str) -> Result<(), Rejection> {
    check_name(ObjectKind::Vm, name, std::iter::empty())
}

impl PoolState {
    fn users_of_secret(&self, name: &str) -> impl Iterator<Item = &ContainerSpec> {
        let containers = self.live_specs().filter_map(|spec| spec.container.as_deref());
        containers
            .chain(self.container_updates().map(|(_, it)| &it.to))
            .filter(move |it| it.secrets.contains(name))
    }

    fn check_size_of_secrets(&self, container: &ContainerSpec) -> Result<(), Rejection> {
        let bytes = total_bytes(container.secrets.iter().filter_map(|name| self.secrets.get(name)));
        require_setting(bytes <= CONTAINER_SECRETS_BYTES_MAX, || {
            format!(
                "the secrets of one container can take at most {}",
                ByteCount(CONTAINER_SECRETS_BYTES_MAX)
            )
        })
    }
}

impl Change<'_> {
    /// Returns a secret that the acting principal may use.
    fn own_secret(&self, name: &str) -> Result<&ContainerSecret, Rejection> {
        check_secret_name(name)?;
        let (secret, scope) = (name.to_owned(), self.state.scope_of(self.principal));
        let own = self.state.secrets.get(&secret).filter(|it| covers(&scope, &it.labels));
        own.ok_or_else(|| ContainerRejection::NoSecret { secret }.into())
    }

    /// Checks the secrets for VM `id`. It may keep those that it has, even if another role gave them to it.
    pub(super) fn check_secrets(&self, id: VmId, container: &ContainerSpec) -> Result<(), Rejection> {
        let present = self.state.vms.get(&id).and_then(|vm| vm.spec.container.as_deref());
        for name in
            container.secrets.iter().filter(|name| present.is_none_or(|it| !it.secrets.contains(*name)))
        {
            self.own_secret(name)?;
        }
        self.state.check_size_of_secrets(container)
    }

    /// Gives a container's new owners the secrets that only it uses, and names the others in an event.
    pub(crate) fn hand_over_secrets(&mut self, id: VmId, old: &Labels) -> Result<(), Rejection> {
        let state = self.state.clone();
        let vm = state.vm(id)?;
        let (from, to) = (state.access_labels(old), state.access_labels(&vm.metadata.labels));
        if from == to || state.replays(OldRule::NoTeamHandOver) {
            return Ok(());
        }
        for name in vm.spec.container.iter().flat_map(|it| &it.secrets) {
            let uses = |vm: &&Vm| vm.spec.container.as_ref().is_some_and(|it| it.secrets.contains(name));
            let is_needed =
                state.vms.values().filter(uses).any(|vm| state.access_labels(&vm.metadata.labels) != to);
            let Some(secret) = self.state.secrets.get_mut(name).filter(|it| !covers(&to, &it.labels)) else {
                continue;
            };
            if is_needed || state.access_labels(&secret.labels) != from {
                let message = format!(
                    "secret {name} stays with its owners, so the new owners can't restore or clone the container"
                );
                self.vm_event(EventKind::VmChanged, id, message);
            } else {
                secret.labels.retain(|key, _| !from.contains_key(key));
                secret.labels.extend(to.clone());
            }
        }
        Ok(())
    }

    pub(super) fn check_secret_is_new(&self, name: &str) -> Result<(), Rejection> {
        let secret = name.to_owned();
        if self.state.secrets.contains(&secret) {
            Err(ContainerRejection::SecretExists { secret }.into())
        } else {
            Ok(())
        }
    }

    pub(super) fn store_secret(&mut self, name: &str, content: &SeedText, requested: &Labels) -> Applied {
        check_secret_name(name)?;
        let (secret, object) = (name.to_owned(), format!("secret {name}"));
        if !(1..=SEED_TEXT_BYTES_MAX).contains(&(content.bytes().len() as u64)) {
            return Err(ContainerRejection::SecretSize { secret, max: ByteCount(SEED_TEXT_BYTES_MAX) }.into());
        }
        let scope = self.state.scope_of(self.principal);
        let before = self.state.secrets.get(&secret).map_or(&scope, |old| &old.labels);
        let labels: Labels = before.clone().into_iter().chain(requested.clone()).collect();
        if !covers(&scope, before) || !covers(&scope, &labels) {
            return Err(outside(&scope, object));
        }
        check_metadata(&labels.clone().into(), || object)?;
        self.state
            .secrets
            .insert(secret, ContainerSecret { content: content.clone(), changed_ms: self.time_ms, labels });
        if self.state.secrets.len() > SECRETS_MAX
            || total_bytes(self.state.secrets.values()) > SECRETS_BYTES_MAX
        {
            let (count, size) = (SECRETS_MAX as u64, ByteCount(SECRETS_BYTES_MAX));
            return Err(ContainerRejection::SecretsFull { count, size }.into());
        }
        self.state.users_of_secret(name).try_for_each(|user| self.state.check_size_of_secrets(user))?;
        Ok(Outcome::Done)
    }

    pub(super) fn delete_secret(&mut self, name: &str) -> Applied {
        self.own_secret(name)?;
        let secret = name.to_owned();
        if self.state.users_of_secret(name).next().is_some() {
            return Err(ContainerRejection::SecretInUse { secret }.into());
        }
        self.state.secrets.remove(&secret);
        Ok(Outcome::Done)
    }
}
