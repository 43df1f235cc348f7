//! Keeps the changes of a limited role within its scope.
//!
//! The API resolves names only within the scope. These checks cover objects that are addressed by number or are shared,
//! and objects that left the scope after their name was resolved.

use crate::{
    command::{
        CloneSource, Command, ContainerCommand, ImageCommand, MetadataCommand, MigrationCommand, PoolCommand,
        TemplateCommand, VmCommand,
    },
    rejection::{MetadataRejection, ObjectKind, Rejection},
    scope::covers,
    state::{Labelled, PoolState},
};
use types::{
    TaskId,
    labels::{Labels, format_pairs},
};

pub(crate) fn outside(scope: &Labels, object: String) -> Rejection {
    MetadataRejection::OutsideScope { object, selector: format_pairs(scope) }.into()
}

pub(super) fn check_command(state: &PoolState, scope: &Labels, command: &Command) -> Result<(), Rejection> {
    let has_task = |id| state.tasks.get(&id).is_some_and(|task| state.covers_task(scope, task));
    let require = |holds: bool, object| if holds { Ok(()) } else { Err(outside(scope, object)) };
    match command {
        _ if scope.is_empty() => Ok(()),
        Command::Network(network) => {
            require(state.scope_permits(scope, network), state.describe(command).unwrap_or_default().1)
        }
        Command::Pool(PoolCommand::CancelTask { task }) if !has_task(*task) => {
            Err(Rejection::NotFound { kind: ObjectKind::Task, text: task.to_string() })
        }
        Command::Migration(MigrationCommand::CancelMigration { migration })
            if !has_task(TaskId(migration.0)) =>
        {
            Err(Rejection::NotFound { kind: ObjectKind::Migration, text: migration.to_string() })
        }
        Command::Metadata(MetadataCommand::SetMetadata { object, change }) => {
            let keeps = |(key, value): (&String, &String)| {
                change.labels.get(key).is_none_or(|new| new.as_ref() == Some(value))
            };
            require(scope.iter().all(keeps), state.metadata_of(*object)?.1)
        }
        Command::Template(TemplateCommand::DeleteTemplate { template, .. }) => {
            let (metadata, object) = state.metadata_of(Labelled::Template(*template))?;
            require(covers(scope, &metadata.labels), object)
        }
        // A template with a known name becomes the next version of that template.
        Command::Template(
            TemplateCommand::ImportTemplate { template, .. }
            | TemplateCommand::TemplateFromVm { template, .. },
        ) => {
            let object = format!("template {}", template.name);
            let pending = state
                .provisionings
                .keys()
                .filter_map(|id| state.tasks.get(id))
                .filter(|task| task.object == object);
            let is_own = pending
                .map(|task| &task.metadata.labels)
                .chain(state.named_owner(&object))
                .all(|it| covers(scope, it));
            require(is_own, object)
        }
        // A VM snapshot may include a disk that has since been detached and given away.
        Command::Vm(
            VmCommand::CloneVmSnapshot { snapshot, .. }
            | VmCommand::CloneVmWithSeed { source: CloneSource::Snapshot(snapshot), .. },
        ) => {
            let mut disks =
                state.vm_snapshot(*snapshot)?.disks.iter().filter_map(|disk| state.volumes.get(&disk.volume));
            require(
                disks.all(|disk| covers(scope, state.volume_owner(disk))),
                format!("snapshot {}", state.vm_snapshot_name(*snapshot)),
            )
        }
        // The disks from before an update may have been given away as well.
        Command::Container(ContainerCommand::Undo { vm }) => {
            let vm = state.vm(*vm)?;
            let disks = vm
                .container
                .undo
                .iter()
                .flat_map(|it| it.settings.mounts.iter().map(|it| it.volume).chain([it.root]));
            let mut disks = disks.filter_map(|id| state.volumes.get(&id));
            require(disks.all(|disk| covers(scope, state.volume_owner(disk))), format!("vm {}", vm.name))
        }
        Command::Image(ImageCommand::CreateImage { name, .. }) => {
            Err(outside(scope, format!("image {name}")))
        }
        _ => Ok(()),
    }
}

/// Checks the object of an accepted command, and the volumes that it has attached.
pub(super) fn check_effects(
    before: &PoolState,
    after: &PoolState,
    scope: &Labels,
    command: &Command,
) -> Result<(), Rejection> {
    if scope.is_empty() {
        return Ok(());
    }
    // A repository outlives its source, whose name another object may have now.
    let object =
        before.describe(command).filter(|_| !matches!(command, Command::Backup(_))).map(|(_, object)| object);
    let mut foreign =
        object.filter(|object| before.named_owner(object).is_some_and(|owner| !covers(scope, owner)));
    before.volumes.changes(&after.volumes, |id, old, new| {
        if let (Some(old), Some(new)) = (old, new)
            && old.attached_to.is_none()
            && new.attached_to.is_some()
            && !covers(scope, before.volume_owner(old))
            && !before.holds_memory(old)
        {
            foreign = Some(id.to_string());
        }
    });
    foreign.map_or(Ok(()), |object| Err(outside(scope, object)))
}
