//! Commands for VM groups (affinity, anti-affinity and start order).

use crate::state::{GroupRule, GroupStrength};
use serde::{Deserialize, Serialize};
use types::{GroupId, HostId, VmId};

/// A command that creates, changes or deletes a VM group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum GroupCommand {
    /// Creates a VM group. Returns `Outcome::Group`.
    CreateGroup(CreateGroup),
    /// Adds and removes members of a VM group. Returns `Outcome::Group`.
    ChangeGroup(ChangeGroup),
    /// Deletes a group.
    DeleteGroup { group: GroupId },
    /// Updates several settings of a VM group atomically. Returns `Outcome::Group`.
    SetGroup(SetGroup),
}

/// Content of [`GroupCommand::SetGroup`]. A field that is `None` is left unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetGroup {
    pub group: GroupId,
    /// The group's new name.
    pub name: Option<String>,
    /// The group's new rule.
    pub rule: Option<GroupRule>,
    /// Whether the group's rule is mandatory or only preferred.
    pub strength: Option<GroupStrength>,
    /// The complete new list of the group's VMs.
    pub vms: Option<Vec<VmId>>,
    /// The complete new list of the group's hosts.
    pub hosts: Option<Vec<HostId>>,
}

/// Content of [`GroupCommand::CreateGroup`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateGroup {
    pub name: String,
    /// The group's placement or start order rule.
    pub rule: GroupRule,
    /// Whether the group's rule is mandatory or only preferred.
    pub strength: GroupStrength,
    /// The VMs in the group.
    pub vms: Vec<VmId>,
    /// The hosts that the group's rule refers to.
    pub hosts: Vec<HostId>,
}

/// Arguments of [`GroupCommand::ChangeGroup`]: the VMs and hosts to add to or remove from a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeGroup {
    pub group: GroupId,
    /// VMs to add to the group.
    pub add_vms: Vec<VmId>,
    /// VMs to remove from the group.
    pub remove_vms: Vec<VmId>,
    /// Hosts to add to the placement group's host list.
    pub add_hosts: Vec<HostId>,
    /// Hosts to remove from the group.
    pub remove_hosts: Vec<HostId>,
}
