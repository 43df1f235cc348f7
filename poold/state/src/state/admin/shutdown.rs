//! The record of a `pool shutdown`.

use crate::state::table::Table;
use serde::{Deserialize, Serialize};
use types::{HostId, VmId};

/// Lasts from `pool shutdown` until the last VM has been started again.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Shutdown {
    /// The boot ID of each host at the shutdown.
    pub boots: Table<HostId, String>,
    /// The VMs to start again, each with its last host.
    pub vms: Table<VmId, HostId>,
    /// Unix time at which the pool began to start them.
    pub started_ms: Option<u64>,
}
