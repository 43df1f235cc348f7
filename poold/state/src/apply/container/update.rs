//! Updates of containers.
//!
//! ```text
//!  Update or Undo ─▶ new disks are provisioned ─▶ one entry: new settings and a reboot ─▶ running
//!                        └── failed, cancelled, timed out ─▶ the new disks are deleted; the container is unchanged
//! ```
//! From that entry on the update is an ordinary pending change, which any boot completes, also after a host failure.

use super::volumes::root_size;
use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, check_range, find_mut},
    command::{SetVm, UpdateContainer},
    limits::CONTAINER_KEEP_MS,
    outcome::Outcome,
    rejection::{ContainerRejection, Field, ObjectKind, Rejection, TemplateRejection, VmRejection},
    spec::{ContainerSpec, VmSpec},
    state::{
        BackupPlan, ContainerUndo, ContainerUpdate, DiskProvisioning, PoolState, Product, Provisioning,
        StopMode, TaskKind, TaskState, Vm, VmSnapshot,
    },
};
use types::{
    SnapshotId, TaskId, TemplateId, VmId, VolumeId,
    container::{ContainerImage, ContainerKind},
};

impl PoolState {
    pub(crate) fn container_updates(&self) -> impl Iterator<Item = (TaskId, &ContainerUpdate)> {
        self.provisionings.values().filter_map(|provisioning| match &provisioning.product {
            Product::Update(update) => Some((provisioning.task, &**update)),
            _ => None,
        })
    }

    /// Returns whether an update must wait for the end of a container's start, stop, migration, snapshot or revert.
    pub(crate) fn delays_update(&self, id: VmId) -> bool {
        let Some(vm) = self.vms.get(&id) else { return false };
        let is_steady = vm.is_reported_running()
            && vm.placement.and_then(|host| self.hosts.get(&host)).is_some_and(|host| host.is_up())
            && (vm.task, vm.intent, vm.reboot) == (None, None, None);
        (vm.placement.is_some() && !is_steady)
            || self.snapshots_of_vm(id).any(|it| !it.is_ready() || it.revert.is_some())
    }

    /// Returns the image of a template version, and the snapshot from which a container's new root disk is cloned.
    fn new_root(
        &self,
        vm: &Vm,
        (id, number): (TemplateId, u32),
    ) -> Result<(ContainerImage, SnapshotId), Rejection> {
        let template = self.template(id)?;
        let no_version = || TemplateRejection::NoVersion { template: template.name.clone(), version: number };
        let version = template.version(number).ok_or_else(no_version)?;
        let origins = self.disks_for(template, version, || vm.placement)?;
        let (Some(new), [origin]) = (&version.spec.container, origins.as_slice()) else {
            return Err(
                ContainerRejection::NotAContainer { object: format!("template {}", template.name) }.into()
            );
        };
        if [vm.as_container()?.0.image.kind, new.image.kind].contains(&ContainerKind::System) {
            return Err(ContainerRejection::WholeSystem { vm: vm.name.clone() }.into());
        }
        Ok((new.image.clone(), *origin))
    }
}

/// Returns a container's spec with other settings and another root disk.
fn updated_spec(vm: &Vm, settings: &ContainerSpec, root: VolumeId) -> Result<VmSpec, Rejection> {
    if vm.is_suspended() {
        return Err(VmRejection::Suspended { vm: vm.name.clone() }.into());
    }
    let mut spec = vm.spec.clone();
    spec.set_container(settings.clone());
    spec.disks.splice(..1, [root.into()]);
    Ok(spec)
}

impl Change<'_> {
    pub(super) fn update_container(&mut self, request: &UpdateContainer) -> Applied {
        self.store_seed_texts(&request.texts)?;
        let vm = self.state.vm(request.vm)?;
        let (from, root) = vm.as_container()?;
        let (image, origin) = request.image.map(|image| self.state.new_root(vm, image)).transpose()?.unzip();
        let image = image.unwrap_or_else(|| from.image.clone());
        let mut to = ContainerSpec { image, ..request.settings.as_ref().unwrap_or(from).clone() };
        // The volumes that the pool created for the image stay even if the request omits them.
        let uncovered = to.uncovered_volumes(&request.new_mounts);
        for mount in from.mounts.iter().filter(|mount| uncovered.contains(&mount.path)) {
            if self.state.volume(mount.volume)?.created_with == Some(vm.id) && !to.is_mounted(mount.volume) {
                to.mounts.push(mount.clone());
            }
        }
        let new_mounts = self.with_image_volumes(&to, &request.new_mounts)?;
        let (name, root) = (vm.name.clone(), origin.is_none().then_some(root));
        self.begin_update(
            ContainerUpdate { vm: vm.id, name, from: from.clone(), to, root, new_mounts },
            origin,
        )
    }

    pub(super) fn undo_update(&mut self, id: VmId) -> Applied {
        let vm = self.state.vm(id)?;
        let (name, from) = (vm.name.clone(), vm.as_container()?.0.clone());
        let Some(ContainerUndo { root, settings: to, .. }) = vm.container.undo_at(self.time_ms).cloned()
        else {
            return Err(ContainerRejection::NothingToUndo { vm: name }.into());
        };
        if !to
            .mounts
            .iter()
            .map(|mount| mount.volume)
            .chain([root])
            .all(|id| self.state.volumes.contains(&id))
        {
            return Err(ContainerRejection::UndoLostDisk { vm: name }.into());
        }
        self.begin_update(
            ContainerUpdate { vm: id, name, from, to, root: Some(root), new_mounts: Vec::new() },
            None,
        )
    }

    /// Validates an update as far as is possible without its new disks, and starts its task.
    fn begin_update(&mut self, update: ContainerUpdate, origin: Option<SnapshotId>) -> Applied {
        let vm = self.state.vm(update.vm)?;
        self.state.check_not_provisional(vm.id)?;
        if let Some((task, _)) = self.state.container_updates().find(|(_, other)| other.vm == vm.id) {
            return Err(ContainerRejection::Updating { vm: update.name, task }.into());
        }
        let spec = updated_spec(vm, &update.to, update.root.unwrap_or(vm.as_container()?.1))?;
        self.check_container_boots(&vm.name, &self.checked_spec(vm.id, &spec)?)?;
        let disks = spec.disks.len() + update.new_mounts.len();
        check_range(Field::Disks, disks as u64, 1, self.state.disks_max(&spec) as u64)?;
        let root = origin.map(|_| DiskProvisioning { origin, ..DiskProvisioning::default() });
        let disks = root
            .into_iter()
            .chain(update.new_mounts.iter().map(|it| DiskProvisioning::of_size(it.size)))
            .collect();
        Ok(Outcome::Task(self.begin_provisioning(
            TaskKind::ContainerUpdate,
            Product::Update(Box::new(update)),
            disks,
        )))
    }

    pub(crate) fn finish_update(
        &mut self,
        provisioning: &Provisioning,
        update: &ContainerUpdate,
    ) -> Result<(), Rejection> {
        let (vm, task) = (self.state.vm(update.vm)?.clone(), provisioning.task);
        let (present, old_root) = vm.as_container()?;
        if !present.has_settings_of(&update.from) {
            return Err(VmRejection::SettingsChanged { vm: vm.name }.into());
        }
        let mut created = provisioning.disks.iter().filter_map(|disk| disk.volume);
        let root = update.root.or_else(|| created.next()).ok_or(Rejection::TaskEnded { task })?;
        let mut to = updated_spec(&vm, &update.to, root)?;
        to.add_mounts(&update.new_mounts, &created.collect::<Vec<_>>());
        for volume in provisioning.own_volumes() {
            self.volume_mut(volume)?.created_with = Some(vm.id);
        }

        if update.root.is_none() {
            self.configure_like(root, old_root)?;
        }
        self.switch_container(&vm, &update.to, to)?;
        self.state.provisionings.remove(&task);
        self.restart_for_update(vm.id, task)
    }

    /// Gives a stopped container the root, image and mounts of a snapshot from before an update, if they still exist.
    pub(crate) fn return_to_root_of(&mut self, snapshot: &VmSnapshot) -> Result<(), Rejection> {
        let vm = self.state.vm(snapshot.vm)?.clone();
        let (Some(then), Some(root)) = (&snapshot.container, snapshot.disks.first()) else { return Ok(()) };
        if self.state.replays(OldRule::PartialRestores)
            || self.state.old_roots(&vm, &vm.metadata.labels).all(|it| it.id != root.volume)
        {
            return Ok(());
        }
        let settings = ContainerSpec {
            image: then.image.clone(),
            mounts: then.mounts.clone(),
            ..vm.as_container()?.0.clone()
        };
        self.switch_container(&vm, &settings, updated_spec(&vm, &settings, root.volume)?)
    }

    /// Sets a container's spec, and keeps the present root and settings for an undo.
    fn switch_container(&mut self, vm: &Vm, settings: &ContainerSpec, to: VmSpec) -> Result<(), Rejection> {
        let (present, old_root) = vm.as_container()?;
        let (root, until_ms) =
            (to.root().unwrap_or(old_root), self.time_ms.saturating_add(CONTAINER_KEEP_MS));
        if root != old_root {
            self.keep_image_of(&vm.spec);
            let old_roots = &mut self.vm_mut(vm.id)?.container.old_roots;
            old_roots.remove(&root);
            old_roots.insert(old_root, until_ms);
            let follow = |plan: &mut BackupPlan| {
                plan.selection.volumes.remove(&old_root);
                plan.selection.volumes.insert(root);
            };
            self.state.backup_plans.update(|plan| plan.selection.volumes.contains(&old_root), follow);
        }
        if to.disks != vm.spec.disks || !present.has_settings_of(settings) {
            let undo = ContainerUndo { root: old_root, settings: present.clone(), until_ms };
            self.vm_mut(vm.id)?.container.undo = Some(Box::new(undo));
        }
        self.set_vm(&SetVm {
            vm: vm.id,
            name: None,
            from: vm.spec.clone(),
            to,
            seed: None,
            texts: Vec::new(),
            disks_until_boot: None,
        })
        .map(drop)
    }

    /// Gives a new root disk the size, the limits and the chosen replica count of the old one.
    fn configure_like(&mut self, id: VolumeId, old: VolumeId) -> Result<(), Rejection> {
        let old = self.state.volume(old)?.clone();
        self.resize_volume(id, root_size(self.state.volume(id)?.size, old.size))?;
        let root = self.volume_mut(id)?;
        root.limits = old.limits;
        if old.replicas_explicit && !root.would_stall(root.replicas.len(), old.replicas_wanted) {
            (root.replicas_wanted, root.replicas_explicit) = (old.replicas_wanted, true);
        }
        Ok(())
    }

    fn restart_for_update(&mut self, id: VmId, task: TaskId) -> Result<(), Rejection> {
        let Some(host) = self.state.vm(id)?.placement else {
            self.end_task(task, TaskState::Done);
            return Ok(());
        };
        self.state.check_steady(id)?;
        let limit_ms = self.stop_limit_ms(id)? + self.state.settings.timing.vm_start_ms;
        let vm = self.vm_mut(id)?;
        (vm.task, vm.reboot) = (Some(task), Some(StopMode::Clean));
        let task = find_mut(&mut self.state.tasks, &task, ObjectKind::Task)?;
        (task.vm, task.executor, task.deadline_ms) =
            (Some(id), Some(host), self.time_ms.saturating_add(limit_ms));
        Ok(())
    }
}
