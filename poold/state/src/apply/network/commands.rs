//! Handler and audit action of each network command.

use crate::{
    apply::{Applied, Change, audit::Action},
    command::NetworkCommand,
    state::PoolState,
};

impl Change<'_> {
    pub(crate) fn dispatch_network(&mut self, command: &NetworkCommand) -> Applied {
        match command {
            NetworkCommand::CreateNetwork(create) => self.create_network(create),
            NetworkCommand::DeleteNetwork { network } => self.delete_network(*network),
            NetworkCommand::SetNetwork(set) => self.set_network(set),
            NetworkCommand::CreatePrivate { create, automatic, change } => {
                self.create_private(create, automatic, change)
            }
            NetworkCommand::SetPrivate { set, change } => self.set_private(set, change),
            NetworkCommand::Private(command) => self.dispatch_private(command),
            NetworkCommand::Firewall(command) => self.dispatch_firewall(command),
            NetworkCommand::HostNetwork { host, network } => self.host_network(*host, network),
            NetworkCommand::AddressInUse { vm, epoch, network, found } => {
                self.address_in_use((*vm, *epoch), *network, found)
            }
        }
    }
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe_network(state: &PoolState, command: &NetworkCommand) -> Option<Action> {
    let network = |id: &types::NetworkId| {
        state.networks.get(id).map_or_else(|| id.to_string(), |network| format!("network {}", network.name))
    };
    Some(match command {
        NetworkCommand::CreateNetwork(create) => ("network.create", format!("network {}", create.name)),
        NetworkCommand::DeleteNetwork { network: id } => ("network.delete", network(id)),
        NetworkCommand::SetNetwork(set) => ("network.set", network(&set.network)),
        NetworkCommand::CreatePrivate { create, .. } => {
            ("network.create", format!("network {}", create.name))
        }
        NetworkCommand::SetPrivate { set, .. } => ("network.set", network(&set.network)),
        NetworkCommand::Firewall(command) => return super::rule_sets::describe(command),
        _ => return None,
    })
}
