//! Commands for firewall rule sets.

use serde::{Deserialize, Serialize};
use types::{Epoch, VmId, firewall::FirewallRule, labels::Selector};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FirewallCommand {
    CreateRuleSet(RuleSetChange),
    SetRuleSet(RuleSetChange),
    DeleteRuleSet {
        name: String,
    },
    /// A host reports a VM process that does not know network policies.
    ProcessUnfiltered {
        vm: VmId,
        epoch: Epoch,
    },
}

/// New settings of a rule set. `None` keeps a setting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleSetChange {
    pub name: String,
    pub inbound: Option<Vec<FirewallRule>>,
    pub outbound: Option<Vec<FirewallRule>>,
    pub selector: Option<Selector>,
}
