//! Generates random commands for templates and for VMs created from them.

use super::{KINDS, Roll, pick};
use crate::{
    Command,
    command::TemplateCommand,
    fixture::Pool,
    state::{AfterProvisioning, GuestSeed, NewTemplate, NewVm, SeedText, TransferKey, VmSpec},
};
use types::{ByteCount, TaskId, TemplateId, VmId, VolumeId};

pub(super) fn command(pool: &Pool, (kind, a, b, c): Roll) -> Command {
    let state = &pool.state;
    let template = pick(&state.templates.keys().copied().collect::<Vec<_>>(), a, TemplateId(9_999));
    let spec = pool.spec();
    // Use only three template names, so that some templates reach the limit on versions.
    let new = Box::new(NewTemplate {
        name: format!("t{}", b % 3),
        user: String::new(),
        spec: spec.clone(),
        source: None,
        automatic: false,
    });
    let command = match kind % KINDS {
        56 if a < 160 => {
            let vm = pick(&state.vms.keys().copied().collect::<Vec<_>>(), c, VmId(9_999));
            TemplateCommand::TemplateFromVm { vm, template: new }
        }
        56 => {
            let lent =
                state.volumes.values().filter(|volume| volume.is_being_filled()).map(|volume| volume.id);
            let volume = pick(&lent.collect::<Vec<_>>(), c, VolumeId(9_999));
            TemplateCommand::ImportTemplate { volume, key: TransferKey(1), template: new }
        }
        57 => {
            let present = state.templates.get(&template);
            let version =
                present.map_or(1, |template| template.newest().number.saturating_sub(u32::from(c % 3)));
            let texts = vec![SeedText::from(vec![c % 4])];
            let user_data = Some(texts[0].hash());
            let seed = GuestSeed { user_data, ..GuestSeed::default() };
            let vm = Box::new(NewVm {
                name: format!("m{b}"),
                new_mounts: Vec::new(),
                spec: VmSpec { seed: (a < 128).then(|| Box::new(seed)), ..spec },
                disk_size: (c < 100).then(|| ByteCount(u64::from(c) << 26)),
                then: if b < 128 { AfterProvisioning::Start } else { AfterProvisioning::Stay },
                empty_disks: vec![ByteCount(1 << 30); usize::from(b % 4 == 3)],
                host: None,
            });
            TemplateCommand::CreateFromTemplate { template, version, vm, texts }
        }
        58 if a < 220 => {
            let task = pick(&state.provisionings.keys().copied().collect::<Vec<_>>(), b, TaskId(9_999));
            TemplateCommand::StepProvisioning { task }
        }
        58 => TemplateCommand::DeleteTemplate { template, version: (b < 128).then(|| u32::from(c % 4)) },
        _ if a < 10 => TemplateCommand::DropTemplateCopy { template, version: u32::from(c % 4) },
        _ if a < 30 => {
            let version = state.templates.get(&template).map_or(1, |template| template.newest().number);
            TemplateCommand::CopyTemplate { template, version }
        }
        _ => {
            let volume = pick(&state.template_disks.keys().copied().collect::<Vec<_>>(), b, VolumeId(9_999));
            TemplateCommand::DropTemplateDisk { volume }
        }
    };
    command.into()
}
