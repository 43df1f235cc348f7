//! Gives restored volumes their identity back: name, serial number, metadata, plans and repositories.
//!
//! Every restored volume begins as a copy, which has only the serial number, the description and the labels that claim
//! nothing. It becomes the original if that is gone, or if the restore replaces it. A replaced volume is kept as `NAME-old`.

use super::{free_name, require};
use crate::replay::OldRule;
use crate::{
    apply::Change,
    command::{RestoreDetails, SetVm},
    limits::BACKUP_PLAN_MEMBERS_MAX,
    rejection::Rejection,
    state::{
        BackupJob, BackupPlan, BackupSource, FormerMember, PoolState, RestoreOptions, VmSpec, Volume,
        VolumeIdentity,
    },
};
use std::collections::BTreeMap;
use types::{
    BackupPlanId, TaskId, VmId, VolumeId,
    labels::{CLAIM_LABEL, is_claim, is_claim_name},
};

impl VolumeIdentity {
    fn is_claim(&self) -> bool {
        self.metadata
            .as_ref()
            .map_or_else(|| is_claim_name(&self.name), |it| is_claim(&self.name, &it.labels))
    }
}

impl PoolState {
    /// Returns what a backup records of a volume.
    #[must_use]
    pub fn volume_identity(&self, volume: &Volume) -> VolumeIdentity {
        VolumeIdentity {
            name: volume.name.clone(),
            serial: volume.serial().to_owned(),
            path: self.backup_path(BackupSource::Volume(volume.id)),
            metadata: Some(volume.metadata.clone()),
            is_own: volume.created_with.is_some() && volume.created_with == volume.attached_to,
            replicas: volume.replicas_explicit.then_some(volume.replicas_wanted),
        }
    }

    /// Checks that no guest, client or task uses a volume.
    pub(super) fn check_replaceable(&self, id: VolumeId) -> Result<(), Rejection> {
        let volume = self.volume(id)?;
        let vm = volume.attached_to.and_then(|vm| self.vms.get(&vm));
        if let Some(vm) = vm.filter(|vm| vm.placement.is_some() || vm.is_suspended()) {
            return Err(Rejection::VmNotStopped { vm: vm.name.clone() });
        }
        let is_idle =
            self.has_user_data(volume) && !self.is_served_over_nbd(id) && volume.rewriting.is_none();
        require(
            is_idle,
            &format!("volume {}", volume.name),
            "it can't be replaced while an NBD server, a task or the pool uses it",
        )
    }

    /// Returns the saved volume if the `replaced` VM still has it under any name, or else the volume with its name.
    fn holder_of(&self, saved: &VolumeIdentity, new: VolumeId, replaced: Option<VmId>) -> Option<&Volume> {
        let Some(BackupSource::Volume(same)) = self.source_at(&saved.path) else {
            return self.volume_named(&saved.name).filter(|it| it.id != new);
        };
        let same = self.volumes.get(&same).filter(|it| replaced.is_some() && it.attached_to == replaced);
        same.or_else(|| self.volume_named(&saved.name)).filter(|it| it.id != new)
    }

    fn volume_named(&self, name: &str) -> Option<&Volume> {
        self.volumes.values().find(|volume| volume.name == name)
    }
}

impl Change<'_> {
    pub(super) fn label_as_copies(
        &mut self,
        task: TaskId,
        details: &RestoreDetails,
    ) -> Result<(), Rejection> {
        let of_task = self.state.task(task)?.metadata.labels.clone();
        for (id, saved) in &details.volumes {
            let mut metadata = saved.metadata.clone().unwrap_or_else(|| of_task.clone().into());
            metadata
                .labels
                .retain(|key, _| key != CLAIM_LABEL && !self.state.settings.access_keys.contains(key));
            metadata.labels.extend(self.state.access_labels(&of_task));
            metadata.protected = false;
            let volume = self.volume_mut(*id)?;
            (volume.metadata, volume.unclean) = (metadata, details.unclean);
            volume.serial = Some(saved.serial.clone());
        }
        Ok(())
    }

    /// Completes the restore of a single volume.
    pub(super) fn finish_volume(
        &mut self,
        job: &BackupJob,
        options: &RestoreOptions,
        details: &RestoreDetails,
    ) -> Result<(), Rejection> {
        let Some(&(new, ref saved)) = details.volumes.first() else { return self.complete_job(job) };
        self.label_as_copies(job.task, details)?;
        self.volume_mut(new)?.serial = None;
        let is_lost = self.state.replaces_lost(options);
        let done = self.attempt(|change| {
            match options.replace_volume.filter(|old| change.state.volumes.contains(old)) {
                Some(old) => change.replace_volume(old, new).map(|()| Some(old)),
                None if options.is_original => {
                    change.become_original(new, saved, &options.name)?;
                    change.rejoin_plan(job, BackupSource::Volume(new), details.plan).map(|()| None)
                }
                None => {
                    change.volume_mut(new)?.metadata.protected =
                        change.state.task(job.task)?.metadata.protected;
                    change.rename_volume(new, &options.name).map(|()| None)
                }
            }
        });
        match done {
            Ok(Some(old)) if is_lost => self.discard_lost(job.task, BackupSource::Volume(old), &[new]),
            Ok(_) => {}
            Err(problem) => {
                let name = &self.state.volume(new)?.name;
                return self
                    .fail_job(job.task, &format!("{problem}; the restored data is kept as volume {name}"));
            }
        }
        self.complete_job(job)
    }

    /// Turns the disks of a restored VM into the originals where that is possible, and returns those. A volume that has left
    /// the `replaced` VM for another, or that Kubernetes may have given to another, has later data and keeps its place.
    pub(super) fn return_volumes(
        &mut self,
        task: TaskId,
        volumes: &[(VolumeId, VolumeIdentity)],
        replaced: Option<VmId>,
    ) -> Result<Vec<VolumeId>, Rejection> {
        let mut returned = Vec::new();
        for &(new, ref saved) in
            volumes.iter().filter(|(id, _)| self.state.volumes.contains(id)).collect::<Vec<_>>()
        {
            let state = &*self.state;
            let owners = state.access_labels(&state.task(task)?.metadata.labels);
            let gives_way = |old: &Volume| {
                replaced.is_some()
                    && match old.attached_to {
                        None => {
                            (state.is_lost(BackupSource::Volume(old.id))
                                || !old.metadata.protected && !is_claim(&old.name, &old.metadata.labels))
                                && state.access_labels(&old.metadata.labels) == owners
                                && state.check_replaceable(old.id).is_ok()
                        }
                        holder => holder == replaced,
                    }
            };
            let holder = state.holder_of(saved, new, replaced).map(|old| (old.id, gives_way(old)));
            let done = match holder {
                None => self.attempt(|change| change.become_original(new, saved, &saved.name)).is_ok(),
                Some((old, gives_way)) => {
                    gives_way && self.attempt(|change| change.succeed(old, new, &saved.serial)).is_ok()
                }
            };
            let volume = self.volume_mut(new)?;
            if done {
                volume.created_with.take_if(|_| !saved.is_own);
                returned.push(new);
            } else {
                // The node would mount this copy in place of the claim's volume.
                volume.serial.take_if(|_| saved.is_claim());
                let note = format!(
                    "volume {} still exists, so its backup is restored as {}",
                    saved.name, volume.name
                );
                self.note_in_task(task, &note);
            }
        }
        Ok(returned)
    }

    fn become_original(&mut self, id: VolumeId, saved: &VolumeIdentity, name: &str) -> Result<(), Rejection> {
        self.rename_volume(id, name)?;
        let volume = self.volume_mut(id)?;
        volume.serial = (saved.serial != name).then(|| saved.serial.clone());
        volume.metadata.protected = saved.metadata.as_ref().is_some_and(|it| it.protected);
        volume.metadata.labels.extend(saved.is_claim().then(|| (CLAIM_LABEL.to_owned(), saved.name.clone())));
        self.rejoin(BackupSource::Volume(id), &saved.path)
    }

    /// Puts `new` in the place of `old`, also in its stopped VM.
    fn replace_volume(&mut self, old: VolumeId, new: VolumeId) -> Result<(), Rejection> {
        fn rekey<V>(map: &mut BTreeMap<VolumeId, V>, old: VolumeId, new: VolumeId) {
            let value = map.remove(&old);
            map.extend(value.map(|value| (new, value)));
        }
        self.state.check_replaceable(old)?;
        let before = self.state.volume(old)?.clone();
        self.succeed(old, new, before.serial())?;
        self.volume_mut(new)?.created_with = before.created_with;
        let Some(vm) = before.attached_to else { return Ok(()) };
        self.edit_spec(vm, |spec| {
            let mounts = spec.container.iter_mut().flat_map(|it| &mut it.mounts).map(|it| &mut it.volume);
            spec.disks
                .iter_mut()
                .map(|it| &mut it.volume)
                .chain(mounts)
                .filter(|it| **it == old)
                .for_each(|it| *it = new);
            spec.pci.iter_mut().for_each(|bus| rekey(&mut bus.disks, old, new));
            spec.pc.iter_mut().for_each(|pc| rekey(&mut pc.disk_models, old, new));
        })
    }

    pub(super) fn edit_spec(&mut self, vm: VmId, edit: impl FnOnce(&mut VmSpec)) -> Result<(), Rejection> {
        let from = self.state.vm(vm)?.spec.clone();
        let mut to = from.clone();
        edit(&mut to);
        self.set_vm(&SetVm {
            vm,
            name: None,
            from,
            to,
            seed: None,
            texts: Vec::new(),
            disks_until_boot: None,
        })
        .map(drop)
    }

    /// Hands a volume's name, metadata, plans and repositories to its successor. It keeps its serial number and its owners.
    fn succeed(&mut self, old: VolumeId, new: VolumeId, serial: &str) -> Result<(), Rejection> {
        let before = self.state.volume(old)?.clone();
        self.rename_volume(
            old,
            &free_name(&before.name, "old", |name| self.state.volume_named(name).is_none()),
        )?;
        self.rename_volume(new, &before.name)?;
        let owners = self.state.access_labels(self.state.volume_owner(&before));
        let retired = self.volume_mut(old)?;
        (retired.metadata, retired.backed_up_as) = (owners.into(), Some(new));
        retired.serial = Some(before.serial().to_owned());
        let restored = self.volume_mut(new)?;
        (restored.metadata, restored.backed_up_as) = (before.metadata, before.backed_up_as.or(Some(old)));
        restored.serial = (serial != before.name).then(|| serial.to_owned());
        self.state.backup_plans.update(
            |plan| plan.selection.volumes.contains(&old),
            |plan| _ = plan.selection.volumes.insert(new),
        );
        self.replace_in_plans(BackupSource::Volume(old), None)?;
        let keys = self.source_keys(BackupSource::Volume(old));
        keys.iter().try_for_each(|key| self.set_source(key, Some(BackupSource::Volume(new))))
    }

    /// Records the places that a source has in plans, before it is deleted.
    pub(super) fn remember_in_plans(&mut self, source: BackupSource) -> Result<(), Rejection> {
        let state = self.state.clone();
        for plan in state.backup_plans.values().filter(|_| !state.replays(OldRule::PartialRestores)) {
            let selection = &plan.selection;
            let (was_named, was_excepted) = match source {
                BackupSource::Vm(id) => {
                    let mut groups = selection.groups.iter().filter_map(|group| state.groups.get(group));
                    (
                        selection.vms.contains(&id) || groups.any(|it| it.vms.contains(&id)),
                        selection.except.contains(&id),
                    )
                }
                BackupSource::Volume(id) => (selection.volumes.contains(&id), false),
                BackupSource::Pool | BackupSource::Template(_) => continue,
            };
            if was_named || was_excepted {
                let former = &mut self.plan_mut(plan.id)?.former;
                former.push(FormerMember { path: state.backup_path(source), was_excepted });
                former.drain(..former.len().saturating_sub(BACKUP_PLAN_MEMBERS_MAX));
            }
        }
        Ok(())
    }

    /// Gives a source the plans and repositories of this pool's deleted object whose repositories have `path`.
    pub(crate) fn rejoin(&mut self, source: BackupSource, path: &str) -> Result<(), Rejection> {
        if self.state.source_at(path).is_some_and(|other| other != source) {
            return Ok(());
        }
        // An original in the trash gives up its identity like one that is replaced.
        if let (BackupSource::Volume(id), Some(original)) = (source, self.state.id_in::<VolumeId>(path)) {
            self.state.volumes.update(
                |it| it.id != id && it.backed_up_as.unwrap_or(it.id) == original,
                |it| it.backed_up_as = Some(id),
            );
        }
        match source {
            BackupSource::Vm(id) => self.vm_mut(id)?.backed_up_as = self.state.id_in(path),
            BackupSource::Volume(id) => self.volume_mut(id)?.backed_up_as = self.state.id_in(path),
            BackupSource::Pool | BackupSource::Template(_) => {}
        }
        if self.state.backup_path(source) != path {
            return Ok(());
        }
        let place = |plan: &BackupPlan| plan.former.iter().position(|it| it.path == path);
        self.state.backup_plans.update(
            |plan| place(plan).is_some(),
            |plan| match (place(plan).map(|at| plan.former.remove(at).was_excepted), source) {
                (Some(true), BackupSource::Vm(id)) => _ = plan.selection.except.insert(id),
                _ => select(plan, source),
            },
        );
        for key in self.state.backup_repositories.clone().keys().filter(|key| key.path == path) {
            if self.state.repository_of(source, key.target).is_none() {
                self.set_source(key, Some(source))?;
            }
        }
        Ok(())
    }

    /// Adds a restored source to the plan that took its backup, unless that selects it by other means than its name.
    pub(super) fn rejoin_plan(
        &mut self,
        job: &BackupJob,
        source: BackupSource,
        plan: Option<BackupPlanId>,
    ) -> Result<(), Rejection> {
        let is_own = self.state.backup_repository(&job.repository)?.source == Some(source);
        if let Some(plan) = plan.and_then(|id| self.state.backup_plans.get_mut(&id))
            && is_own
            && !plan.selection.all
            && plan.selection.selector.is_empty()
        {
            select(plan, source);
        }
        Ok(())
    }
}

fn select(plan: &mut BackupPlan, source: BackupSource) {
    match source {
        BackupSource::Vm(id) if !plan.selection.except.contains(&id) => _ = plan.selection.vms.insert(id),
        BackupSource::Volume(id) => _ = plan.selection.volumes.insert(id),
        _ => {}
    }
}
