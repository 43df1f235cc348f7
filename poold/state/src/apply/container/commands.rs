//! Handler and audit action of each container command.

use crate::{
    apply::{
        Applied, Change,
        audit::{Action, vm},
    },
    command::ContainerCommand,
    state::PoolState,
};

impl Change<'_> {
    pub(crate) fn dispatch_container(&mut self, command: &ContainerCommand) -> Applied {
        match command {
            ContainerCommand::Update(update) => self.update_container(update),
            ContainerCommand::Undo { vm } => self.undo_update(*vm),
            ContainerCommand::ReportStatus { vm, epoch, status } => {
                self.report_container(*vm, *epoch, status)
            }
            ContainerCommand::CreateSecret { name, content, labels, replace } => {
                if !replace {
                    self.check_secret_is_new(name)?;
                }
                self.store_secret(name, content, labels)
            }
            ContainerCommand::DeleteSecret { name } => self.delete_secret(name),
            ContainerCommand::SetGuest { package } => self.set_guest(*package),
            ContainerCommand::SetLowMemory { host, is_low: true } => self.note_low_memory(*host),
            ContainerCommand::SetLowMemory { host, is_low: false } => {
                self.state.low_memory_hosts.remove(host);
                Ok(crate::Outcome::Done)
            }
            ContainerCommand::CollectGarbage => self.collect_container_garbage(),
        }
    }
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe(state: &PoolState, command: &ContainerCommand) -> Option<Action> {
    Some(match command {
        ContainerCommand::Update(update) => ("container.update", vm(state, update.vm)),
        ContainerCommand::Undo { vm: id } => ("container.undo", vm(state, *id)),
        ContainerCommand::CreateSecret { name, .. } => (
            if state.secrets.contains(name) { "secret.replace" } else { "secret.create" },
            format!("secret {name}"),
        ),
        ContainerCommand::DeleteSecret { name } => ("secret.delete", format!("secret {name}")),
        _ => return None,
    })
}
