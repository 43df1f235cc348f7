//! Conditions of a host that its lease does not show.

use serde::{Deserialize, Serialize};
use types::HostId;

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

/// The record of a VM that may run after the lease of its host has expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestLease {
    pub host: HostId,
    /// Index of the entry that created the record.
    pub since: u64,
    /// Whether an operator has stopped the renewals.
    pub is_revoked: bool,
}

/// A VM process, or its start, with which a host has made no progress for a while.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StuckProcess {
    pub vm: types::VmId,
    pub epoch: types::Epoch,
    pub fault: ProcessFault,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProcessFault {
    /// The process does not answer its daemon.
    Hangs,
    /// Every attempt at a step fails. `text` has the step and the error, as in "pause it: …".
    Fails { text: String },
}
