//! Labels, descriptions and protection, and the limits of roles with a [scope](crate::scope).
//!
//! These rules wrap the handlers of all other commands, so that no way to create or delete an object can omit them.

mod access;
mod inheritance;
mod protection;
mod sets;
mod settings;
#[cfg(test)]
mod tests;

pub(super) use access::outside;
pub(super) use settings::check_metadata;

use super::{Applied, Change, audit::Action};
use crate::{
    command::{Command, MetadataCommand},
    state::{Labelled, PoolState},
};

impl Change<'_> {
    /// Dispatches a command that `proposer` has sent, under the rules of this module.
    pub(super) fn dispatch_with_metadata(&mut self, proposer: &str, command: &Command) -> Applied {
        let (before, scope) = (self.state.clone(), self.state.scope_of(proposer));
        let (command, requested) = match command {
            Command::Metadata(MetadataCommand::CreateWith { metadata, creation }) => {
                (&Command::from(&**creation), Some(metadata))
            }
            _ => (command, None),
        };
        access::check_command(&before, &scope, command)?;
        protection::check(&before, command)?;
        let inherited = inheritance::for_new_objects(&before, &scope, command, requested)?;
        let outcome = self.dispatch(command)?;
        access::check_effects(&before, self.state, &scope, command)?;
        self.attribute_events(&before);
        self.pass_on_metadata(&before, command, &inherited)?;
        self.check_enforceable(&before)?;
        Ok(outcome)
    }

    pub(super) fn dispatch_metadata(&mut self, command: &MetadataCommand) -> Applied {
        match command {
            MetadataCommand::UpdateSet { name, add, remove } => self.update_set(name, add, remove),
            MetadataCommand::SetMetadata { object, change } => self.set_metadata(*object, change),
            MetadataCommand::CreateWith { creation, .. } => self.dispatch(&Command::from(&**creation)),
        }
    }
}

pub(super) fn describe(state: &PoolState, command: &MetadataCommand) -> Option<Action> {
    match command {
        MetadataCommand::CreateWith { creation, .. } => state.describe(&Command::from(&**creation)),
        MetadataCommand::UpdateSet { name, .. } => Some(("apply-set.update", format!("apply set {name}"))),
        MetadataCommand::SetMetadata { object, .. } => {
            let action = match object {
                Labelled::Vm(_) => "vm.metadata",
                Labelled::Volume(_) => "volume.metadata",
                Labelled::Template(_) => "template.metadata",
            };
            Some((action, state.metadata_of(*object).ok()?.1))
        }
    }
}
