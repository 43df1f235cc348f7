//! Routes each family of commands to the module that defines its handlers and audit actions.

use super::{
    Applied, Change, admin, audit::Action, backup, container, host, metadata, migration, network, placement,
    template, vm, volume,
};
use crate::{
    command::{AlertCommand, Command, PoolCommand},
    rejection::Rejection,
    state::PoolState,
};

impl Change<'_> {
    pub(super) fn dispatch(&mut self, command: &Command) -> Applied {
        if let Command::Pool(PoolCommand::InitPool(init)) = command {
            return self.init_pool(init);
        }
        if !self.state.settings.is_initialised() {
            return Err(Rejection::PoolNotInitialised);
        }
        self.state.check_level(command)?;
        match command {
            Command::Pool(command) => self.dispatch_pool(command),
            Command::Host(command) => self.dispatch_host(command),
            Command::Image(command) => self.dispatch_image(command),
            Command::Volume(command) => self.dispatch_volume(command),
            Command::Vm(command) => self.dispatch_vm(command),
            Command::Migration(command) => self.dispatch_migration(command),
            Command::Group(command) => self.dispatch_group(command),
            Command::Network(command) => self.dispatch_network(command),
            Command::User(command) => self.dispatch_user(command),
            Command::Govern(change) => self.govern(change),
            Command::Cluster(change) => self.change_cluster(change),
            Command::Disk(command) => self.dispatch_disk(command),
            Command::Unclaimed(command) => self.dispatch_unclaimed(command),
            Command::Template(command) => self.dispatch_template(command),
            Command::Notification(command) => self.dispatch_notification(command),
            Command::Alert(AlertCommand::SetAlerts { alerts }) => self.set_alerts(alerts),
            Command::Container(command) => self.dispatch_container(command),
            Command::Backup(command) => self.dispatch_backup(command),
            Command::Metadata(command) => self.dispatch_metadata(command),
        }
    }
}

impl PoolState {
    /// Returns the audit action of a command, such as `vm.start`, and the name of its object. Reports of hosts have none.
    #[must_use]
    pub fn describe(&self, command: &Command) -> Option<Action> {
        match command {
            Command::Pool(command) => admin::commands::describe_pool(self, command),
            Command::User(command) => admin::commands::describe_user(command),
            Command::Govern(command) => admin::commands::describe_governance(self, command),
            Command::Notification(command) => admin::notifications::describe(command),
            Command::Alert(_) => None,
            Command::Container(command) => container::commands::describe(self, command),
            Command::Backup(command) => backup::commands::describe_backup(self, command),
            Command::Host(command) => host::commands::describe_host(self, command),
            Command::Disk(_) => None,
            Command::Metadata(command) => metadata::describe(self, command),
            Command::Template(command) => template::commands::describe_template(self, command),
            Command::Image(command) => template::commands::describe_image(self, command),
            Command::Volume(command) => volume::commands::describe_volume(self, command),
            Command::Unclaimed(command) => volume::commands::describe_lost_found(self, command),
            Command::Vm(command) => vm::commands::describe_vm(self, command),
            Command::Migration(command) => migration::commands::describe_migration(self, command),
            Command::Group(command) => placement::commands::describe_group(self, command),
            Command::Cluster(command) => Some(placement::commands::describe_cluster(self, command)),
            Command::Network(command) => network::commands::describe_network(self, command),
        }
    }
}
