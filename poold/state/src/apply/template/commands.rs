//! Handler, feature and audit action of each template and image command.

use crate::{
    apply::{Applied, Change, audit::Action},
    command::{ImageCommand, TemplateCommand},
    state::PoolState,
};

impl Change<'_> {
    pub(crate) fn dispatch_template(&mut self, command: &TemplateCommand) -> Applied {
        match command {
            TemplateCommand::ImportTemplate { volume, key, template } => {
                self.import_template(*volume, *key, template)
            }
            TemplateCommand::TemplateFromVm { vm, template } => self.template_from_vm(*vm, template),
            TemplateCommand::CreateFromTemplate { template, version, vm, texts } => {
                self.store_seed_texts(texts)?;
                self.create_from_template(*template, *version, vm)
            }
            TemplateCommand::StepProvisioning { task } => self.step_provisioning(*task),
            TemplateCommand::DeleteTemplate { template, version } => {
                self.delete_template(*template, *version)
            }
            TemplateCommand::SetTemplate { template, updates } => self.set_template(*template, *updates),
            TemplateCommand::UpdateTemplate { template, step } => self.update_template(*template, step),
            TemplateCommand::CopyTemplate { template, version } => self.copy_template(*template, *version),
            TemplateCommand::DropTemplateCopy { template, version } => {
                self.drop_template_copy(*template, *version)
            }
            TemplateCommand::DropTemplateDisk { volume } => self.drop_template_disk(*volume),
            TemplateCommand::AddRegistry { registry } => self.add_registry(registry),
            TemplateCommand::DeleteRegistry { host } => self.delete_registry(host),
        }
    }

    pub(crate) fn dispatch_image(&mut self, command: &ImageCommand) -> Applied {
        match command {
            ImageCommand::CreateImage { name, blake3, size, holders } => {
                self.create_image(name, *blake3, *size, holders, None)
            }
            ImageCommand::CreateFirmwareImage { name, blake3, size, holders, support } => {
                self.create_image(name, *blake3, *size, holders, Some(*support))
            }
            ImageCommand::AddImageHolder { image, host } => self.add_image_holder(*image, *host),
            ImageCommand::DeleteImage { image } => self.delete_image(*image),
        }
    }
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe_template(state: &PoolState, change: &TemplateCommand) -> Option<Action> {
    Some(match change {
        TemplateCommand::ImportTemplate { template, .. } => {
            ("template.import", format!("template {}", template.name))
        }
        TemplateCommand::TemplateFromVm { template, .. } => {
            ("template.create", format!("template {}", template.name))
        }
        TemplateCommand::CreateFromTemplate { vm, .. } => ("vm.create", format!("vm {}", vm.name)),
        TemplateCommand::DeleteTemplate { template, version } => {
            let name = state.templates.get(template).map(|template| template.name.clone());
            let version = version.map(|version| format!("@{version}")).unwrap_or_default();
            let name = name.unwrap_or_else(|| template.to_string());
            ("template.delete", format!("template {name}{version}"))
        }
        TemplateCommand::SetTemplate { template, .. } => {
            let name = state.templates.get(template).map(|template| template.name.clone());
            ("template.set", format!("template {}", name.unwrap_or_else(|| template.to_string())))
        }
        TemplateCommand::AddRegistry { registry } => ("registry.add", format!("registry {}", registry.host)),
        TemplateCommand::DeleteRegistry { host } => ("registry.delete", format!("registry {host}")),
        TemplateCommand::StepProvisioning { .. }
        | TemplateCommand::UpdateTemplate { .. }
        | TemplateCommand::CopyTemplate { .. }
        | TemplateCommand::DropTemplateCopy { .. }
        | TemplateCommand::DropTemplateDisk { .. } => return None,
    })
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe_image(state: &PoolState, command: &ImageCommand) -> Option<Action> {
    Some(match command {
        ImageCommand::CreateImage { name, .. } | ImageCommand::CreateFirmwareImage { name, .. } => {
            ("image.create", format!("image {name}"))
        }
        ImageCommand::DeleteImage { image } => {
            let name = state.images.get(image).map_or_else(|| image.to_string(), |image| image.name.clone());
            ("image.delete", format!("image {name}"))
        }
        _ => return None,
    })
}
