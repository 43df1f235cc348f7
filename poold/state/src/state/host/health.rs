//! Conditions of a host that its lease does not show.

use serde::{Deserialize, Serialize};

/// A fault of a host that is up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Impairment {
    /// The host does not keep up with the Raft log. The leader reports this.
    LogLags,
    /// The host reaches no other block store, although other hosts reach each other's. The host reports this.
    StorageCutOff,
}

impl Impairment {
    /// Returns the fault as a clause about the host.
    #[must_use]
    pub fn problem(self) -> &'static str {
        match self {
            Self::LogLags => "it lags behind the Raft log",
            Self::StorageCutOff => "it can't reach the other hosts' block stores",
        }
    }
}

/// The state of a host whose guests may outlive its lease. Its VMs start nowhere else until it is confirmed dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unfenced {
    /// The VM processes extend their own deadlines.
    Active,
    /// Since the entry at this index, the host tells its processes to stop that.
    Ending { since: u64 },
}
