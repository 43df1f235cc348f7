//! Deletes the replaced root disks, pulled images and guest files that containers no longer need.

use crate::{
    apply::{Applied, Change},
    limits::CONTAINER_KEEP_MS,
    outcome::Outcome,
    rejection::{ContainerRejection, Rejection},
    spec::{GuestImages, VmSpec},
    state::{Image, Template, Vm},
};
use std::collections::BTreeSet;

/// Age below which an unused guest file stays, because its host may still be importing the other files.
const IMPORT_MS: u64 = 3_600_000;

fn digest(spec: &VmSpec) -> Option<&String> {
    spec.container.as_ref().map(|container| &container.image.digest)
}

fn digests(template: &Template) -> impl Iterator<Item = &String> {
    template.versions.iter().filter_map(|version| digest(&version.spec))
}

impl Change<'_> {
    /// Restarts the retention of a pulled image when a container gives it up.
    pub(crate) fn keep_image_of(&mut self, spec: &VmSpec) {
        let Some(own) = digest(spec) else { return };
        let expires_ms = Some(self.time_ms.saturating_add(CONTAINER_KEEP_MS));
        let has_it = |it: &Template| it.expires_ms.is_some() && digests(it).any(|other| other == own);
        self.state.templates.update(has_it, |template| template.expires_ms = expires_ms);
    }

    /// Restarts the retention of all replaced root disks and pulled images.
    pub(crate) fn restart_container_retention(&mut self) {
        let until_ms = self.time_ms.saturating_add(CONTAINER_KEEP_MS);
        let extend = |vm: &mut Vm| {
            let of_undo = vm.container.undo.iter_mut().map(|undo| &mut undo.until_ms);
            vm.container.old_roots.values_mut().chain(of_undo).for_each(|ms| *ms = until_ms);
        };
        self.state.vms.update(|vm| vm.spec.container.is_some(), extend);
        self.state.templates.update(|it| it.expires_ms.is_some(), |it| it.expires_ms = Some(until_ms));
    }

    pub(super) fn collect_container_garbage(&mut self) -> Applied {
        let before = self.state.clone();
        let mut has_changed = false;
        for vm in before.vms.values() {
            has_changed |= self.expire_update_history(vm)?;
        }
        let used: BTreeSet<_> = before.live_specs().filter_map(digest).collect();
        for template in before.templates.values().filter(|it| !it.metadata.protected) {
            if template.expires_ms.is_some_and(|ms| ms <= self.time_ms)
                && !digests(template).any(|it| used.contains(it))
            {
                self.delete_template(template.id, None)?;
                has_changed = true;
            }
        }
        for image in before.images.values() {
            // An image that a running or suspended container needs is rejected without any change.
            has_changed |= self.is_old_guest_file(image) && self.delete_image(image.id).is_ok();
        }
        self.prune_seed_texts();
        if has_changed { Ok(Outcome::Done) } else { Err(ContainerRejection::NotDue.into()) }
    }

    fn is_old_guest_file(&self, image: &Image) -> bool {
        GuestImages::FILES.iter().any(|file| image.name == GuestImages::image_name(file, image.blake3))
            && self.state.guest.is_none_or(|package| !package.images.all().contains(&image.id))
            && image.created_ms.saturating_add(IMPORT_MS) <= self.time_ms
    }

    /// Returns whether anything has expired. An old root disk stays while it has snapshots or is protected, and for good
    /// once a user has attached it to a VM.
    fn expire_update_history(&mut self, vm: &Vm) -> Result<bool, Rejection> {
        let mut record = vm.container.clone();
        record.undo.take_if(|undo| undo.until_ms <= self.time_ms);
        for (id, until_ms) in &vm.container.old_roots {
            let is_settled = match self.state.volumes.get(id) {
                None => true,
                Some(root) if root.attached_to.is_some() => vm.running_spec().root() != Some(*id),
                Some(root) if root.metadata.protected || self.time_ms < *until_ms => false,
                Some(_) => self.attempt(|change| change.delete_volume(*id)).is_ok(),
            };
            if is_settled {
                record.old_roots.remove(id);
            }
        }
        let has_changed = record != vm.container;
        if has_changed {
            self.vm_mut(vm.id)?.container = record;
        }
        Ok(has_changed)
    }
}
