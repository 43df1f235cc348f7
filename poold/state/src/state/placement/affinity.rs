//! VM groups: affinity, anti-affinity, host affinity and start order rules.

use crate::form::is_default;
use serde::{Deserialize, Serialize};
use types::{GroupId, HostId, VmId};

/// A placement or start order rule, and the VMs that it applies to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Log index of the entry that created the group.
    pub id: GroupId,
    /// Name, unique among groups.
    pub name: String,
    pub rule: GroupRule,
    /// Whether the group's placement rule is mandatory or only a preference.
    pub strength: GroupStrength,
    /// The member VMs, sorted by id; in a start order group, in start order.
    pub vms: Vec<VmId>,
    /// The hosts of a host affinity rule, sorted by id; empty for other rules.
    pub hosts: Vec<HostId>,
    /// Unix time of the group's creation; 0 if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub created_ms: u64,
}

/// The constraint that a group places on its VMs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum GroupRule {
    /// Affinity: all of the VMs run on the same host.
    #[serde(rename = "Together")]
    Affinity,
    /// Anti-affinity: no two of the VMs run on the same host.
    #[serde(rename = "Apart")]
    AntiAffinity,
    /// Host affinity: the VMs run only on the group's hosts.
    OnHosts,
    /// Host anti-affinity: the VMs never run on the group's hosts.
    NotOnHosts,
    /// Start order: the VMs start one after another, and stop in reverse order.
    InOrder {
        /// Seconds to wait before the next VM starts, if a VM has no guest agent to report readiness.
        delay_s: u32,
    },
    /// Anti-affinity by zone: no two of the VMs run in the same zone.
    ZoneAntiAffinity,
}

/// Whether a group's rule is mandatory or a preference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum GroupStrength {
    /// Mandatory: a VM stays down rather than violate the rule.
    Must,
    /// Preferred: the rule is followed when possible.
    Should,
}

impl Group {
    /// Returns whether the group defines a start order.
    #[must_use]
    pub fn is_in_order(&self) -> bool {
        matches!(self.rule, GroupRule::InOrder { .. })
    }
}

impl GroupRule {
    /// Returns the rule's name as operators read and type it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Affinity => "together",
            Self::AntiAffinity => "apart",
            Self::ZoneAntiAffinity => "apart-zones",
            Self::OnHosts => "on-hosts",
            Self::NotOnHosts => "not-on-hosts",
            Self::InOrder { .. } => "in-order",
        }
    }
}

impl GroupStrength {
    /// Returns the keyword for the group rule's strength, as used on the command line and in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Must => "must",
            Self::Should => "should",
        }
    }
}
