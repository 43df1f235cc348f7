//! Handler and audit action of each group and cluster command.

use crate::{
    apply::{
        Applied, Change,
        audit::{Action, host, vm},
    },
    command::{ClusterCommand, GroupCommand},
    state::PoolState,
};

impl Change<'_> {
    pub(crate) fn dispatch_group(&mut self, command: &GroupCommand) -> Applied {
        match command {
            GroupCommand::CreateGroup(create) => self.create_group(create),
            GroupCommand::ChangeGroup(change) => self.change_group(change),
            GroupCommand::DeleteGroup { group } => self.delete_group(*group),
            GroupCommand::SetGroup(set) => self.set_group(set),
        }
    }
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe_group(state: &PoolState, command: &GroupCommand) -> Option<Action> {
    let group = |id: &types::GroupId| {
        state.groups.get(id).map_or_else(|| id.to_string(), |group| format!("group {}", group.name))
    };
    Some(match command {
        GroupCommand::CreateGroup(create) => ("group.create", format!("group {}", create.name)),
        GroupCommand::ChangeGroup(change) => ("group.change", group(&change.group)),
        GroupCommand::DeleteGroup { group: id } => ("group.delete", group(id)),
        GroupCommand::SetGroup(set) => ("group.set", group(&set.group)),
    })
}

/// Returns the action and object for the audit log.
pub(crate) fn describe_cluster(state: &PoolState, change: &ClusterCommand) -> Action {
    match change {
        ClusterCommand::CreateCluster { name, .. } => ("cluster.create", format!("cluster {name}")),
        ClusterCommand::DeleteCluster { cluster } => {
            ("cluster.delete", format!("cluster {}", state.cluster_name(Some(*cluster))))
        }
        ClusterCommand::SetHostCluster { host: id, .. } => ("cluster.add", host(state, *id)),
        ClusterCommand::SetVmCluster { vm: id, .. } => ("cluster.add", vm(state, *id)),
    }
}
