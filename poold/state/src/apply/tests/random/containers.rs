//! Generates random commands for containers and secrets.

use super::{Roll, pick};
use crate::{
    Command,
    apply::container::tests::{new_mount, secret},
    command::{ContainerCommand, TemplateCommand, UpdateContainer},
    fixture::Pool,
    spec::{ContainerFile, Mount, SeedText},
    state::{ContainerPhase, ContainerStatus},
};
use types::{TemplateId, VolumeId};

pub(super) fn command(pool: &Pool, (_, a, b, c): Roll) -> Command {
    let (state, name) = (&pool.state, format!("s{}", c % 2));
    let Some((record, (present, _))) = state.vms.values().find_map(|vm| Some((vm, vm.as_container().ok()?)))
    else {
        return ContainerCommand::DeleteSecret { name }.into();
    };
    if let Some((task, _)) = state.container_updates().next().filter(|_| a < 200) {
        return TemplateCommand::StepProvisioning { task }.into();
    }
    let (vm, mut settings, text) = (record.id, present.clone(), SeedText::from(vec![c]));
    let path = format!("/p{c}");
    let mut new_mounts = Vec::new();
    match b % 5 {
        0 => settings.secrets = [name.clone()].into(),
        1 => settings.mounts.clear(),
        2 => new_mounts.push(new_mount(&format!("v{c}"), &path)),
        3 => {
            settings.files =
                vec![ContainerFile { path, content: Some(text.hash()), sha256: String::new(), mode: 0o600 }]
        }
        _ => {
            let volume = pick(&state.volumes.keys().copied().collect::<Vec<_>>(), c, VolumeId(9_999));
            settings.mounts.push(Mount { volume, path, read_only: false, folder_digest: String::new() });
        }
    }
    let command = match a % 10 {
        0 => return secret(&name),
        1 => return pool.set_vm(vm, |spec| spec.set_container(settings)),
        2 => ContainerCommand::DeleteSecret { name },
        3 => ContainerCommand::Undo { vm },
        4 => ContainerCommand::CollectGarbage,
        5 | 6 => {
            let phase = if b < 128 { ContainerPhase::Running } else { ContainerPhase::Exited };
            let status = ContainerStatus { phase, mounted: c < 128, ..ContainerStatus::default() };
            ContainerCommand::ReportStatus { vm, epoch: record.epoch, status }
        }
        _ => {
            let template = pick(&state.templates.keys().copied().collect::<Vec<_>>(), c, TemplateId(9_999));
            let (image, settings) = ((b < 64).then_some((template, 1)), Some(settings));
            ContainerCommand::Update(Box::new(UpdateContainer {
                vm,
                image,
                settings,
                new_mounts,
                texts: vec![text],
            }))
        }
    };
    command.into()
}
