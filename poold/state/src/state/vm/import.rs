//! The record of a VM whose import is not finished.

use serde::{Deserialize, Serialize};

/// An import whose source is still in use. Only its passes may change the VM's volumes, and the VM can't start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmImport {
    /// The source and the mapped disks, in the client's syntax.
    pub source: String,
    pub disks: Vec<String>,
    /// Names the source's record of the blocks in which the volumes may differ from it; empty if there is none.
    pub checkpoint: String,
    /// Unix time at which the last complete pass ended; 0 before the first.
    pub last_pass_ms: u64,
}
