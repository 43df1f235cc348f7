//! Labels, descriptions and protection.

use crate::form::is_default;
use serde::{Deserialize, Serialize};
use types::{BackupPlanId, GroupId, NetworkId, TemplateId, VmId, VolumeId, labels::Labels};

/// The metadata of a VM, volume or template. It is not part of a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: Labels,
    #[serde(default, skip_serializing_if = "is_default")]
    pub description: String,
    /// Whether requests to delete or revert the object are rejected.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protected: bool,
}

impl From<Labels> for Metadata {
    fn from(labels: Labels) -> Self {
        Self { labels, ..Self::default() }
    }
}

/// An object that has metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Labelled {
    Vm(VmId),
    Volume(VolumeId),
    Template(TemplateId),
}

/// An object that a set of `apply` files owns. A restored VM or volume counts under the ID of its original.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SetMember {
    Vm(VmId),
    Volume(VolumeId),
    Network(NetworkId),
    Group(GroupId),
    BackupPlan(BackupPlanId),
    RuleSet(u64),
}
