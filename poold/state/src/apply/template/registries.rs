//! Adds and deletes container registries.

use crate::{
    apply::{Applied, Change, check_object_limit, find_mut},
    limits::REGISTRIES_MAX,
    outcome::Outcome,
    rejection::ObjectKind,
    state::Registry,
};

impl Change<'_> {
    pub(super) fn add_registry(&mut self, registry: &Registry) -> Applied {
        if !self.state.registries.contains(&registry.host) {
            check_object_limit(ObjectKind::Registry, self.state.registries.len(), REGISTRIES_MAX)?;
        }
        self.state.registries.insert(registry.host.clone(), registry.clone());
        Ok(Outcome::Done)
    }

    pub(super) fn delete_registry(&mut self, host: &String) -> Applied {
        find_mut(&mut self.state.registries, host, ObjectKind::Registry)?;
        self.state.registries.remove(host);
        Ok(Outcome::Done)
    }
}
