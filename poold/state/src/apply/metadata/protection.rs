//! Rejects requests that would delete or revert a protected object. A VM's protection includes its disks.

use crate::replay::OldRule;
use crate::{
    command::{BackupCommand, Command, ContainerCommand, TemplateCommand, VmCommand, VolumeCommand},
    rejection::{MetadataRejection, Rejection},
    state::{BackupWork, Labelled, PoolState},
};
use types::VolumeId;

pub(super) fn check(state: &PoolState, command: &Command) -> Result<(), Rejection> {
    let at_risk = at_risk(state, command).unwrap_or_default();
    match at_risk.into_iter().flat_map(|object| state.metadata_of(object)).find(|(it, _)| it.protected) {
        Some((_, object)) => Err(MetadataRejection::Protected { object }.into()),
        None => Ok(()),
    }
}

/// Returns the objects whose protection forbids a command.
fn at_risk(state: &PoolState, command: &Command) -> Option<Vec<Labelled>> {
    let (vm, volumes): (_, Vec<VolumeId>) = match command {
        Command::Vm(VmCommand::DeleteVm { vm }) => (Some(*vm), Vec::new()),
        Command::Vm(VmCommand::DeleteVmWithDisks { vm }) => {
            (Some(*vm), state.own_disks(state.vms.get(vm)?).map(|disk| disk.id).collect())
        }
        Command::Vm(VmCommand::RevertVm { snapshot, .. }) => {
            let snapshot = state.vm_snapshots.get(snapshot)?;
            let vm = state.vms.get(&snapshot.vm)?;
            let mut attached = vm.attached();
            // A container gets the disks from before its update back.
            let is_updated =
                vm.spec.root().is_some_and(|root| snapshot.disks.iter().all(|it| it.volume != root));
            if is_updated && !state.replays(OldRule::PartialRestores) {
                attached.extend(snapshot.disks.iter().map(|disk| disk.volume));
            }
            (
                Some(snapshot.vm),
                snapshot.disks.iter().map(|disk| disk.volume).filter(|it| attached.contains(it)).collect(),
            )
        }
        Command::Container(ContainerCommand::Update(update)) if update.image.is_some() => {
            (Some(update.vm), vec![state.vms.get(&update.vm)?.spec.root()?])
        }
        Command::Container(ContainerCommand::Undo { vm }) => {
            let vm = state.vms.get(vm)?;
            let earlier = vm.container.undo.as_ref()?.root;
            (Some(vm.id), vec![vm.spec.root().filter(|root| *root != earlier)?])
        }
        Command::Volume(VolumeCommand::DeleteVolume { volume } | VolumeCommand::TrashVolume { volume }) => {
            (None, vec![*volume])
        }
        Command::Volume(VolumeCommand::RevertVolume { snapshot }) => {
            let volume = state.volumes.get(&state.snapshots.get(snapshot)?.volume)?;
            (volume.attached_to, vec![volume.id])
        }
        Command::Backup(BackupCommand::StartJob { work: BackupWork::Restore { options, .. }, .. }) => {
            if state.replaces_lost(options) {
                return None;
            }
            let holder = options.replace_volume.and_then(|id| state.volumes.get(&id)?.attached_to);
            (options.replace.or(holder), options.replace_volume.into_iter().collect())
        }
        Command::Template(TemplateCommand::DeleteTemplate { template, .. }) => {
            return Some(vec![Labelled::Template(*template)]);
        }
        _ => return None,
    };
    Some(vm.map(Labelled::Vm).into_iter().chain(volumes.into_iter().map(Labelled::Volume)).collect())
}
