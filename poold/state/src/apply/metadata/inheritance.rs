//! Gives metadata to the objects, tasks and events that an entry creates.
//!
//! An object that takes several entries to create gets its metadata from its task.

use super::{access::outside, settings::check_metadata};
use crate::{
    apply::{Change, principal::continued_task},
    command::{BackupCommand, CloneSource, Command, TemplateCommand, VmCommand, VolumeCommand},
    features::Feature,
    rejection::Rejection,
    state::{BackupSource, BackupWork, Labelled, Metadata, PoolState, TaskKind},
};
use types::{
    TaskId, TemplateId, VmId, VolumeId,
    labels::{Labels, SHARED_LABEL},
};

/// Returns the metadata for whatever a command creates.
pub(super) fn for_new_objects(
    state: &PoolState,
    scope: &Labels,
    command: &Command,
    requested: Option<&Metadata>,
) -> Result<Metadata, Rejection> {
    if let Some(task) = continued_task(state, command) {
        return Ok(task.metadata.clone());
    }
    let object = || state.describe(command).map(|(_, object)| object).unwrap_or_default();
    let mut metadata = requested.cloned().unwrap_or_default();
    derive_from_source(state, command, &mut metadata);
    for (key, value) in scope {
        if metadata.labels.insert(key.clone(), value.clone()).is_some_and(|other| other != *value) {
            return Err(outside(scope, object()));
        }
    }
    check_metadata(&metadata, object)?;
    Ok(metadata)
}

/// Adds the labels that a copy takes from its source. A copy always has the source's present owners.
fn derive_from_source(state: &PoolState, command: &Command, metadata: &mut Metadata) -> Option<()> {
    let of_vm = |id: &VmId| state.vms.get(id).map(|vm| &vm.metadata.labels);
    let mut give_to = |owner: &Labels| {
        metadata.labels.retain(|key, _| !state.settings.access_keys.contains(key));
        metadata.labels.extend(state.access_labels(owner));
    };
    match command {
        Command::Vm(
            VmCommand::CloneVm { vm, .. } | VmCommand::CloneVmWithSeed { source: CloneSource::Vm(vm), .. },
        ) => {
            metadata.labels.clone_from(of_vm(vm)?);
        }
        Command::Vm(
            VmCommand::CloneVmSnapshot { snapshot, .. }
            | VmCommand::CloneVmWithSeed { source: CloneSource::Snapshot(snapshot), .. },
        ) => {
            metadata.labels.clone_from(of_vm(&state.vm_snapshots.get(snapshot)?.vm)?);
        }
        Command::Volume(
            VolumeCommand::CloneVolume { snapshot, .. } | VolumeCommand::CopySnapshot { snapshot, .. },
        ) => {
            let volume = state.volumes.get(&state.snapshots.get(snapshot)?.volume)?;
            give_to(state.volume_owner(volume));
            let others = volume.metadata.labels.clone().into_iter();
            metadata.labels.extend(others.filter(|(key, _)| !state.settings.access_keys.contains(key)));
        }
        Command::Template(TemplateCommand::TemplateFromVm { vm, .. }) => {
            give_to(of_vm(vm)?);
            // The template has the VM's data, which a team that can't see the VM must not get by default.
            if state.has_feature(Feature::PrivateTemplates) {
                metadata.labels.entry(SHARED_LABEL.to_owned()).or_insert_with(|| "false".to_owned());
            }
        }
        Command::Backup(BackupCommand::StartJob { repository, work: BackupWork::Restore { .. } }) => {
            let repository = state.backup_repositories.get(repository)?;
            // Without a known source, as in a new pool, the labels in the backup apply.
            if repository.source.is_some() || repository.last_labels.is_some() {
                give_to(state.repository_owner(repository));
            }
        }
        _ => {}
    }
    Some(())
}

impl Change<'_> {
    pub(super) fn pass_on_metadata(
        &mut self,
        before: &PoolState,
        command: &Command,
        inherited: &Metadata,
    ) -> Result<(), Rejection> {
        // A new object's ID is the index of its entry.
        for object in [Labelled::Vm(VmId(self.index)), Labelled::Template(TemplateId(self.index))] {
            if self.state.metadata_of(object).is_ok_and(|(own, _)| own.description.is_empty()) {
                self.metadata_mut(object)?.clone_from(inherited);
            }
        }
        self.label_volumes(before, command, inherited)?;
        self.keep_owners_of_backups(before);
        self.label_task(before, inherited);
        if !self.state.settings.access_keys.is_empty() {
            let after = self.state.clone();
            self.state.events.label_revision(self.index, |object| {
                after
                    .named_owner(object)
                    .or_else(|| before.named_owner(object))
                    .map(|it| after.access_labels(it))
            });
        }
        Ok(())
    }

    fn label_volumes(
        &mut self,
        before: &PoolState,
        command: &Command,
        inherited: &Metadata,
    ) -> Result<(), Rejection> {
        // Restored volumes have their own metadata.
        if matches!(command, Command::Backup(BackupCommand::Restored { details, .. }) if !details.volumes.is_empty())
        {
            return Ok(());
        }
        let mut labelled: Vec<(VolumeId, Labels)> = Vec::new();
        before.volumes.changes(&self.state.volumes, |id, old, new| {
            let Some(new) = new else { return };
            let was_attached = old.and_then(|old| old.attached_to);
            let labels = match (old, was_attached, new.attached_to) {
                (None, _, None) => inherited.labels.clone(),
                (_, None, Some(vm))
                    if old.is_none_or(|old| old.created_with != Some(vm) && new.created_with == Some(vm)) =>
                {
                    self.state.volume_owner(new).clone()
                }
                // A detached disk stays with the owners of its VM.
                (Some(old), Some(_), None) => before.access_labels(before.volume_owner(old)),
                _ => return,
            };
            labelled.push((*id, labels));
        });
        for (id, labels) in labelled {
            self.volume_mut(id)?.metadata.labels.extend(labels);
        }
        let product = match command {
            Command::Volume(VolumeCommand::CreateVolume { .. }) => Some(VolumeId(self.index)),
            Command::Backup(BackupCommand::Restored { disks, vm: None, .. }) => {
                disks.first().map(|disk| disk.volume)
            }
            _ => None,
        };
        if let Some(volume) = product {
            self.volume_mut(volume)?.metadata.clone_from(inherited);
        }
        Ok(())
    }

    /// Lets the owners of a deleted VM or volume still restore it.
    fn keep_owners_of_backups(&mut self, before: &PoolState) {
        before.backup_repositories.changes(&self.state.backup_repositories.clone(), |key, old, new| {
            if let Some(old) = old.filter(|old| old.source.is_some_and(|it| it != BackupSource::Pool))
                && new.is_some_and(|new| new.source.is_none())
                && let Some(repository) = self.state.backup_repositories.get_mut(key)
            {
                repository.last_labels = Some(before.repository_owner(old).clone());
            }
        });
    }

    fn label_task(&mut self, before: &PoolState, inherited: &Metadata) {
        let (state, id) = (&*self.state, TaskId(self.index));
        let Some(task) = state.tasks.get(&id) else { return };
        let job = state.backup_jobs.get(&id);
        let creates =
            matches!(task.kind, TaskKind::VmCreate | TaskKind::VmClone { .. } | TaskKind::TemplateCreate)
                || job.is_some_and(|job| matches!(job.work, BackupWork::Restore { .. }));
        let owner = match (job, task.vm.and_then(|vm| state.vms.get(&vm))) {
            _ if creates || state.settings.access_keys.is_empty() => None,
            (Some(job), _) => {
                state.backup_repositories.get(&job.repository).map(|it| state.repository_owner(it))
            }
            (None, Some(vm)) => Some(&vm.metadata.labels),
            (None, None) => state.named_owner(&task.object).or_else(|| before.named_owner(&task.object)),
        };
        let metadata = if creates {
            inherited.clone()
        } else {
            state.access_labels(owner.unwrap_or(&inherited.labels)).into()
        };
        if let Some(task) = self.state.tasks.get_mut(&id) {
            task.metadata = metadata;
        }
    }
}
