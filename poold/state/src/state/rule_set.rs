//! Firewall rule sets.

use serde::{Deserialize, Serialize};
use types::firewall::FirewallRule;
use types::labels::{Labels, Selector};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleSet {
    pub id: u64,
    pub name: String,
    pub rules: Vec<FirewallRule>,
    /// Unless it is empty, VMs that match have the rule set without naming it.
    pub selector: Selector,
    /// The scope of its creator. Its selector and its peers match only VMs in that scope.
    pub owner: Labels,
}
