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
    /// A host reports why a VM's process does not enforce its whole policy, or with `None` that it does again.
    PolicyProblem {
        vm: VmId,
        epoch: Epoch,
        problem: Option<String>,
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
